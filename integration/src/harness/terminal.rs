//! Runs `kelda` on a pseudo-terminal, through `script` of util-linux.

use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use super::build_kelda;

const QUESTION: &[u8] = b"[y/N]";

/// A running command, with what it has printed.
pub struct Terminal {
    child: Child,
    screen: Vec<u8>,
}

impl Terminal {
    /// Starts `kelda` with these arguments.
    pub fn start(arguments: &[&str]) -> Result<Self> {
        Self::start_with(arguments, &[])
    }

    /// As [`Self::start`], with these environment variables.
    pub fn start_with(arguments: &[&str], variables: &[(&str, &str)]) -> Result<Self> {
        let quoted = arguments.iter().map(|it| format!("'{}'", it.replace('\'', r"'\''")));
        let line = format!("exec \"$KELDA\" {}", Vec::from_iter(quoted).join(" "));
        let mut script = Command::new("script");
        script
            .args(["-qec", &line, "/dev/null"])
            .envs(variables.iter().copied())
            .env("KELDA", build_kelda())
            .env("SHELL", "/bin/sh");
        let child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Ok(Self { child: child.context("needs script from util-linux")?, screen: Vec::new() })
    }

    /// Waits for a question, and returns the screen. `None` if the command exits without asking.
    pub fn question(&mut self) -> Result<Option<String>> {
        let (output, mut byte) = (self.child.stdout.as_mut().context("a pipe")?, [0]);
        while output.read(&mut byte)? == 1 {
            self.screen.extend(byte);
            if self.screen.ends_with(QUESTION) {
                return Ok(Some(String::from_utf8_lossy(&self.screen).into_owned()));
            }
        }
        Ok(None)
    }

    /// Types a line, after which the command asks again.
    pub fn type_line(&mut self, line: &str) -> Result<()> {
        Ok(writeln!(self.child.stdin.as_mut().context("a pipe")?, "{line}")?)
    }

    /// Types a line, declines any further question, and returns the exit code and the whole screen.
    pub fn answer(mut self, line: &str) -> Result<(i32, String)> {
        // A command that has not asked may have exited.
        drop(writeln!(self.child.stdin.as_mut().context("a pipe")?, "{line}"));
        while self.question()?.is_some() {
            self.type_line("n")?;
        }
        let code = self.child.wait()?.code().context("script was killed")?;
        Ok((code, String::from_utf8_lossy(&self.screen).into_owned()))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}
