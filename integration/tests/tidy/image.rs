//! The image's build context is a workspace that cargo accepts.

use std::fs;
use std::process::Command;

use integration::harness::repository;

use super::{read, tracked};

/// Whether a pattern of `.dockerignore` matches a path or one of its directories.
fn matches(pattern: &[&str], path: &[&str]) -> bool {
    match (pattern, path) {
        ([], _) => true,
        (_, []) => false,
        (["**", rest @ ..], [_, below @ ..]) => matches(rest, path) || matches(pattern, below),
        ([first, rest @ ..], [name, below @ ..]) => {
            let is_match = first.split_once('*').map_or(first == name, |(start, end)| {
                name.strip_prefix(start).is_some_and(|it| it.ends_with(end))
            });
            is_match && matches(rest, below)
        }
    }
}

/// The last rule that matches decides.
fn is_ignored(rules: &str, path: &str) -> bool {
    let path = Vec::from_iter(path.split('/'));
    let mut rules = rules.lines().rev().filter(|it| !it.is_empty() && !it.starts_with('#'));
    rules
        .find(|rule| matches(&Vec::from_iter(rule.trim_start_matches('!').split('/')), &path))
        .is_some_and(|rule| !rule.starts_with('!'))
}

#[test]
fn the_build_context_has_the_root_file_of_every_target() -> anyhow::Result<()> {
    let (root, context) = (repository(), tempfile::tempdir()?);
    let rules = read(&root.join(".dockerignore"));
    for file in tracked(&["rs", "toml", "lock"]) {
        let path = file.strip_prefix(&root)?;
        if !is_ignored(&rules, &path.to_string_lossy()) {
            let copy = context.path().join(path);
            fs::create_dir_all(copy.parent().expect("a directory"))?;
            fs::copy(&file, copy)?;
        }
    }
    assert!(!context.path().join("integration/tests/packages").exists(), "no rule applies");
    // Only a build reports a missing file, and it does so for the whole workspace.
    let output = Command::new(env!("CARGO"))
        .current_dir(context.path())
        .args(["check", "--frozen", "--package=kelda-version", "--target-dir=target"])
        .output()?;
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
