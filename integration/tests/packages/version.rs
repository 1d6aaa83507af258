//! The version that a build prints, from each kind of source tree. A small program stands in for
//! `kelda`, with the same macro and the same layout.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Result;
use integration::harness::{repository, run, skip};

use super::LIMIT;

const UNRELEASED: &str = "# Changelog\n\n## Unreleased\n\n## 1.2.3\n";
const RELEASED: &str = "# Changelog\n\n## 1.2.3\n\nNews.\n";

fn git(tree: &Path, line: &str) -> Result<String> {
    let mut git = Command::new("git");
    git.envs([("GIT_CONFIG_GLOBAL", "/dev/null"), ("GIT_CONFIG_NOSYSTEM", "1")]).current_dir(tree);
    git.args(["-c", "user.name=test", "-c", "user.email=test@localhost"]);
    Ok(run(git.args(line.split(' ')), LIMIT)?.trim().to_owned())
}

/// Commits all files, and returns the version of a build between releases.
fn commit(tree: &Path) -> Result<String> {
    git(tree, "add .")?;
    git(tree, "commit -q --allow-empty -m change")?;
    Ok(format!("1.2.3+{:.8}", git(tree, "rev-parse HEAD")?))
}

fn write_sources(tree: &Path) -> Result<()> {
    fs::create_dir_all(tree.join("broker/src"))?;
    fs::create_dir_all(tree.join("broker/version"))?;
    let manifest = format!(
        "[package]\nname = 'program'\nversion = '1.2.3'\nedition = '2024'\n[workspace]\n\
         [dependencies]\nkelda-version.path = '{}'\n",
        repository().join("broker/version").display()
    );
    for (name, text) in [
        ("broker/Cargo.toml", &*manifest),
        ("broker/src/lib.rs", ""),
        ("broker/src/main.rs", r#"fn main() { print!("{}", kelda_version::of_build!()) }"#),
        ("broker/version/commit.txt", "$Format:%H$\n"),
        (".gitignore", "Cargo.lock\n"),
        ("CHANGELOG.md", UNRELEASED),
    ] {
        fs::write(tree.join(name), text)?;
    }
    Ok(fs::copy(repository().join(".gitattributes"), tree.join(".gitattributes")).map(drop)?)
}

#[test]
fn only_a_release_prints_the_plain_version() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let (tree, target) = (&folder.path().join("tree"), folder.path().join("target"));
    write_sources(tree)?;
    if git(tree, "--version").is_err() {
        skip("needs git");
        return Ok(());
    }
    let build = |tree: &Path, commit: &str| {
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["run", "--quiet", "--offline", "--manifest-path"]);
        cargo.arg(tree.join("broker/Cargo.toml")).current_dir(repository());
        run(cargo.env("CARGO_TARGET_DIR", &target).env("KELDA_COMMIT", commit), LIMIT)
    };
    let library_time = || -> Result<_> {
        let mut files = fs::read_dir(target.join("debug/deps"))?.flatten();
        let file = files.find(|it| it.file_name().to_string_lossy().starts_with("libprogram"));
        Ok(file.expect("the library").metadata()?.modified()?)
    };

    assert_eq!(build(tree, "")?, "1.2.3+unreleased", "no repository");
    assert_eq!(build(tree, "0123456789ABCDEF")?, "1.2.3+01234567", "as in the image");
    assert!(build(tree, "main").is_err());

    let compiled = library_time()?;
    git(tree, "init -q")?;
    assert_eq!(commit(tree)?, build(tree, "")?);
    git(tree, "pack-refs --all")?;
    assert_eq!(build(tree, "")?.len(), "1.2.3+01234567".len());
    let version = commit(tree)?;
    assert_eq!(build(tree, "")?, version, "a commit that changes no file");
    assert_eq!(library_time()?, compiled);

    // Both trees are inside a repository that is not theirs.
    let (archive, copy) = (&tree.join("archive"), &tree.join("copy"));
    git(tree, "archive --prefix archive/ -o ../archive.tar HEAD")?;
    run(Command::new("tar").args(["-xmf", "../archive.tar"]).current_dir(tree), LIMIT)?;
    write_sources(copy)?;
    git(tree, "commit -q --allow-empty -m later")?;
    assert_eq!(build(archive, "")?, version);
    fs::write(copy.join("broker/src/lib.rs"), "")?;
    assert_eq!(build(copy, "")?, "1.2.3+unreleased");

    fs::write(tree.join("CHANGELOG.md"), RELEASED)?;
    fs::write(tree.join("broker/src/lib.rs"), "")?;
    let version = commit(tree)?;
    assert_eq!(build(tree, "")?, "1.2.3");
    fs::write(tree.join("broker/src/lib.rs"), "// An edit.\n")?;
    assert_eq!(build(tree, "")?, format!("{version}.modified"));
    fs::write(tree.join("CHANGELOG.md"), RELEASED.replace("News", "Commit `01234567`"))?;
    assert_eq!(commit(tree)?, build(tree, "")?, "the release is recorded");
    Ok(())
}
