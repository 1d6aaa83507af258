//! `kelda schema`, `consume`, `produce`, `profile` and `topic replication-factor`.

mod connections;
mod framing;
mod ignored;
mod records;
mod released;
mod replication;
mod schemas;

use std::fs;
use std::io::{Seek, Write};
use std::process::{Child, Command};

use integration::harness::build_kelda;
use serde_json::Value;
use tempfile::TempDir;

/// A user's directory and environment. Spaces separate the arguments of a command line.
struct Shell {
    home: TempDir,
    variables: Vec<(&'static str, String)>,
}

impl Shell {
    fn new() -> Self {
        Self { home: tempfile::tempdir().expect("a directory"), variables: Vec::new() }
    }

    fn of(bootstrap: &str) -> Self {
        Self { variables: vec![("KAFKA_BOOTSTRAP_SERVERS", bootstrap.to_owned())], ..Self::new() }
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.home.path().join(name), content).expect("a file");
    }

    fn command(&self, line: &str) -> Command {
        let mut command = Command::new(build_kelda());
        command.args(line.split_whitespace()).current_dir(&self.home).env_clear();
        command.env("HOME", self.home.path()).envs(self.variables.clone());
        command
    }

    /// Asserts the exit code, and returns standard output and standard error.
    #[track_caller]
    fn run(&self, line: &str, input: &str, code: i32) -> [String; 2] {
        let mut stdin = tempfile::tempfile().expect("a file");
        stdin.write_all(input.as_bytes()).and_then(|()| stdin.rewind()).expect("the input");
        let output = self.command(line).stdin(stdin).output().expect("kelda runs");
        let texts = [output.stdout, output.stderr].map(|it| String::from_utf8_lossy(&it).into());
        assert_eq!(output.status.code(), Some(code), "{line}: {texts:?}");
        texts
    }

    #[track_caller]
    fn ok(&self, line: &str) -> String {
        let [stdout, _] = self.run(line, "", 0);
        stdout
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.ok(&format!("{line} --json"))).expect("JSON")
    }

    /// Asserts the exit code and a part of the output.
    #[track_caller]
    fn says(&self, line: &str, input: &str, code: i32, expected: &str) {
        let output = self.run(line, input, code).concat();
        assert!(output.contains(expected), "{line}: {output}");
    }
}

/// A command that is killed when it is dropped.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}
