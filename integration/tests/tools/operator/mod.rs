//! The dry runs and confirmations of the commands that change nodes, files and the cluster's shape.

mod cluster;
mod files;

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::files_in;
use integration::harness::{Terminal, build_kelda, eventually};

/// Runs `kelda` from a script or on a terminal. Lines are split at spaces.
#[derive(Default)]
pub(crate) struct Operator {
    /// Appended to every line.
    suffix: String,
    config_home: Option<String>,
}

impl Operator {
    pub(crate) fn of(broker: &str) -> Self {
        Self { suffix: format!(" -b {broker}"), config_home: None }
    }

    fn variables(&self) -> Vec<(&str, &str)> {
        self.config_home.iter().map(|it| ("XDG_CONFIG_HOME", it.as_str())).collect()
    }

    /// Runs a script's command, which must exit with `code` and print `part`.
    pub(crate) fn says(&self, code: i32, line: &str, part: &str) -> Result<()> {
        let line = format!("{line}{}", self.suffix);
        let output =
            Command::new(build_kelda()).args(line.split(' ')).envs(self.variables()).output()?;
        let text = String::from_utf8([output.stdout, output.stderr].concat())?;
        ensure!(output.status.code() == Some(code), "{line}: {}: {text}", output.status);
        ensure!(text.contains(part), "{line}: {part:?} is not in {text}");
        Ok(())
    }

    pub(crate) fn run(&self, line: &str) -> Result<()> {
        self.says(0, line, "")
    }

    /// Each command, with `--dry-run`, has this exit code and output, and leaves `state` unchanged.
    pub(crate) fn dry_runs<S: PartialEq + Debug>(
        &self,
        cases: &[(&str, i32, &str)],
        mut state: impl FnMut() -> Result<S>,
    ) -> Result<()> {
        let before = state()?;
        for (line, code, part) in cases {
            self.says(*code, &format!("{line} --dry-run"), part)?;
            assert_eq!(state()?, before, "{line}");
        }
        Ok(())
    }

    fn terminal(&self, line: &str) -> Result<Terminal> {
        let line = format!("{line}{}", self.suffix);
        Terminal::start_with(&Vec::from_iter(line.split(' ')), &self.variables())
    }

    /// The command succeeds on a terminal without a question.
    pub(crate) fn is_not_asked(&self, line: &str) -> Result<()> {
        let mut terminal = self.terminal(line)?;
        let (question, (code, screen)) = (terminal.question()?, terminal.answer("")?);
        ensure!(question.is_none() && code == 0, "{line}: {screen}");
        Ok(())
    }

    /// The command at its question, and its screen.
    fn asked(&self, line: &str) -> Result<(Terminal, String)> {
        let mut terminal = self.terminal(line)?;
        match terminal.question()? {
            Some(screen) => Ok((terminal, screen)),
            None => Err(anyhow::anyhow!("{line} did not ask: {:?}", terminal.answer("")?)),
        }
    }

    /// The command shows `preview` on a terminal, and leaves `state` unchanged when it is declined.
    pub(crate) fn declines<S: PartialEq + Debug>(
        &self,
        line: &str,
        preview: &str,
        mut state: impl FnMut() -> Result<S>,
    ) -> Result<()> {
        let (before, (terminal, screen)) = (state()?, self.asked(line)?);
        ensure!(screen.contains(preview), "{line}: {preview:?} is not in {screen}");
        assert_eq!((terminal.answer("n")?.0, state()?), (1, before), "{line}");
        Ok(())
    }

    /// Tries a dangerous change on a terminal three times: declined, confirmed after `meanwhile`
    /// has voided the preview, and confirmed. Only the last one changes `state`.
    pub(crate) fn confirms<S: PartialEq + Debug>(
        &self,
        line: &str,
        preview: &str,
        meanwhile: impl FnOnce() -> Result<()>,
        mut state: impl FnMut() -> Result<S>,
    ) -> Result<()> {
        self.declines(line, preview, &mut state)?;

        let (terminal, _) = self.asked(line)?;
        meanwhile()?;
        let (before, (code, screen)) = (state()?, terminal.answer("y")?);
        let is_stale =
            ["no longer the one that you saw", "has grown"].map(|it| screen.contains(it));
        ensure!(code == 1 && is_stale.contains(&true), "{line}: {screen}");
        assert_eq!(state()?, before, "{line}");

        let (code, screen) = self.asked(line)?.0.answer("y")?;
        ensure!(code == 0, "{line}: {screen}");
        eventually(|| (state()? != before).then_some(()).context("nothing has changed"))
    }
}

/// The checksum of every file below a directory, or `None` if the directory does not exist.
pub(crate) fn contents(directory: &Path) -> Result<Option<BTreeMap<PathBuf, u32>>> {
    let checksum = |path: PathBuf| {
        let sum = protocol_compat::batch::crc32c(&fs::read(&path)?);
        Ok((path, sum))
    };
    directory.exists().then(|| files_in(directory).into_iter().map(checksum).collect()).transpose()
}
