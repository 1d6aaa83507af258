//! Finds the version of a build while the `kelda` binary is compiled.
//!
//! This is a macro, because a build script that ran at each commit would recompile the library of
//! its package too. The expansion names the files that it has read, and Cargo then recompiles only
//! the binary when one of them changes.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use proc_macro::TokenStream;

/// Names the commit of a source tree that has no repository, as in the image's build.
const COMMIT_VARIABLE: &str = "KELDA_COMMIT";
/// `git archive` writes the commit into this file.
const ARCHIVE_FILE: &str = "broker/version/commit.txt";
const CHANGELOG: &str = "CHANGELOG.md";
const COMMIT_DIGITS: usize = 8;
/// The files whose uncommitted changes make a build differ from its commit.
const SOURCES: [&str; 4] = ["*.rs", "*.tsv", "*Cargo.*", ":!integration"];

/// Expands to the version as a `&'static str`. The calling crate is one level below the root of
/// the source tree.
///
/// | Source tree | Version |
/// | --- | --- |
/// | A release | `0.5.0` |
/// | Another commit | `0.5.0+1a2b3c4d` |
/// | Any commit with uncommitted changes of its code | `0.5.0+1a2b3c4d.modified` |
/// | No release, and an unknown commit | `0.5.0+unreleased` |
#[proc_macro]
pub fn of_build(_: TokenStream) -> TokenStream {
    let code = expand().unwrap_or_else(|error| format!("compile_error!({error:?})"));
    code.parse().expect("the code has only escaped literals")
}

fn expand() -> Result<String, String> {
    let variable = |name| env::var(name).map_err(|error| format!("{name}: {error}"));
    let version = variable("CARGO_PKG_VERSION")?;
    let package = PathBuf::from(env::var_os("CARGO_MANIFEST_DIR").ok_or("build with Cargo")?);
    let root = package.parent().unwrap_or(&package);
    let read = |name| fs::read_to_string(root.join(name)).unwrap_or_default();

    let given = variable(COMMIT_VARIABLE).ok().filter(|it| !it.is_empty());
    let invalid = || format!("{COMMIT_VARIABLE} must have {COMMIT_DIGITS} or more hex digits");
    let given = given.map(|it| abbreviate(&it).ok_or_else(invalid)).transpose()?;
    let checkout = Checkout::at(root);
    let commit =
        given.or_else(|| checkout.as_ref()?.commit()).or_else(|| abbreviate(&read(ARCHIVE_FILE)));
    let suffix = match commit {
        Some(commit) if checkout.as_ref().is_some_and(Checkout::is_modified) => {
            format!("+{commit}.modified")
        }
        _ if is_release(&read(CHANGELOG), &version) => String::new(),
        Some(commit) => format!("+{commit}"),
        None => "+unreleased".to_owned(),
    };

    let mut inputs = vec![root.join(CHANGELOG), root.join(ARCHIVE_FILE)];
    inputs.extend(checkout.iter().flat_map(Checkout::files));
    let inputs = inputs.iter().filter(|it| fs::File::open(it).is_ok() && it.is_file());
    let includes = inputs.filter_map(|it| it.to_str());
    let includes = includes.map(|path| format!("const _: &[u8] = include_bytes!({path:?});"));
    Ok(format!(
        "{{ {} const _: Option<&str> = option_env!({COMMIT_VARIABLE:?}); {:?} }}",
        includes.collect::<String>(),
        version + &suffix
    ))
}

/// Whether the changelog starts with the section of this version. A section that names its commit
/// was edited after that commit.
fn is_release(changelog: &str, version: &str) -> bool {
    let mut lines = changelog.lines().map(str::trim_end).filter(|line| !line.is_empty());
    lines.find_map(|line| line.strip_prefix("## ")) == Some(version)
        && !lines.next().is_some_and(|line| line.starts_with("Commit `"))
}

fn abbreviate(commit: &str) -> Option<String> {
    let commit = Some(commit.trim()).filter(|it| it.bytes().all(|byte| byte.is_ascii_hexdigit()));
    Some(commit?.get(..COMMIT_DIGITS)?.to_ascii_lowercase())
}

/// A source tree that is the top level of a git repository.
struct Checkout<'a>(&'a Path);

impl<'a> Checkout<'a> {
    /// `None` without git, and for a tree that was unpacked inside another repository.
    fn at(root: &'a Path) -> Option<Self> {
        let checkout = Self(root);
        checkout.git(&["rev-parse", "--show-prefix"])?.is_empty().then_some(checkout)
    }

    fn git(&self, arguments: &[&str]) -> Option<String> {
        let mut git = Command::new("git");
        // A hook of another repository may have started the build.
        for name in ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE", "GIT_COMMON_DIR"] {
            git.env_remove(name);
        }
        git.current_dir(self.0).args(["--no-optional-locks", "-c", "core.fileMode=false"]);
        let output = git.args(arguments).output().ok().filter(|it| it.status.success())?;
        Some(String::from_utf8(output.stdout).ok()?.trim_end().to_owned())
    }

    fn commit(&self) -> Option<String> {
        abbreviate(&self.git(&["rev-parse", "--verify", "HEAD"])?)
    }

    fn is_modified(&self) -> bool {
        let status = [&["status", "--porcelain", "--untracked-files=no", "--"][..], &SOURCES];
        self.git(&status.concat()).is_some_and(|changes| !changes.is_empty())
    }

    /// Files of which at least one changes whenever HEAD names another commit.
    fn files(&self) -> Vec<PathBuf> {
        let path = |name: &str| Some(self.0.join(self.git(&["rev-parse", "--git-path", name])?));
        let branch = self.git(&["symbolic-ref", "--quiet", "HEAD"]);
        // A packed branch has no file of its own until its next commit.
        let names = branch.iter().map(String::as_str).chain(["logs/HEAD", "index"]);
        let moving = names.filter_map(path).find(|it| it.is_file());
        path("HEAD").into_iter().chain(moving).collect()
    }
}
