//! Reads the lines of files and of standard input, and names the line of an error.

use std::io::{IsTerminal, Read, stdin};
use std::path::{Path, PathBuf};

use kelda_client::lines::Lines;
use kelda_client::producer::{Record, Sender};
use kelda_client::{CliError, escape};

use super::limits::Limits;
use crate::encoding;
use crate::progress::Progress;

/// A line as a record, or `None` if the line is skipped.
pub(super) type Parse<'a> = dyn FnMut(&[u8]) -> Result<Option<Record>, String> + 'a;

pub(super) struct Input<'a> {
    /// Empty for standard input.
    pub(super) files: &'a [PathBuf],
    pub(super) is_raw: bool,
    pub(super) shows_progress: bool,
    pub(super) limits: Limits,
}

/// Whether the input cannot be read twice.
pub(super) fn is_pipe(path: &Path) -> bool {
    if path == Path::new("-") {
        return encoding::redirected_file().is_none();
    }
    path.exists() && !path.is_file() && !path.is_dir()
}

impl Input<'_> {
    pub(super) fn paths(&self) -> impl Iterator<Item = &Path> {
        self.files
            .iter()
            .map(PathBuf::as_path)
            .chain(self.files.is_empty().then_some(Path::new("-")))
    }

    fn open(&self, path: &Path) -> Result<(String, Lines<Box<dyn Read>>), CliError> {
        let (source, input) = encoding::open(path)?;
        Ok((source, if self.is_raw { Lines::raw(input) } else { Lines::text(input) }))
    }

    /// Parses the files without sending them, so that an invalid one leaves no partial copy.
    /// Returns the number of records, unless some input is a pipe.
    pub(super) fn check(&self, parse: &mut Parse<'_>) -> Result<Option<u64>, CliError> {
        let progress = Progress::start_if(self.shows_progress, "Checked", "records", None);
        let (mut count, mut is_complete) = (0, true);
        for path in self.paths() {
            if is_pipe(path) {
                is_complete = false;
                continue;
            }
            let (source, lines) = self.open(path)?;
            let mut checked = |line: &[u8]| {
                let record = parse(line)?;
                record.iter().try_for_each(|it| self.limits.check(it.line())).map(|()| record)
            };
            let mut parse = numbered(&source, &mut checked, &progress);
            for line in lines {
                let line = line.map_err(|error| CliError::Failed(format!("{source}: {error}")))?;
                count += u64::from(parse(&line)?.is_some());
            }
        }
        Ok(is_complete.then_some(count))
    }

    pub(super) fn send(
        &self,
        sender: &mut Sender,
        total: Option<u64>,
        parse: &mut Parse<'_>,
    ) -> Result<(), CliError> {
        let is_typed = self.paths().any(|it| it == Path::new("-")) && stdin().is_terminal();
        let progress =
            Progress::start_if(self.shows_progress && !is_typed, "Producing", "records", total);
        self.paths().try_for_each(|path| {
            let (source, lines) = self.open(path)?;
            sender.send_records(&source, lines, numbered(&source, parse, &progress))
        })
    }
}

/// Adds the line number to the errors of a parser.
fn numbered(
    source: &str,
    parse: &mut Parse<'_>,
    progress: &Progress,
) -> impl FnMut(&[u8]) -> Result<Option<Record>, CliError> {
    let mut number = 0_u64;
    move |line| {
        number += 1;
        let record = parse(line).map_err(|reason| {
            let hint = match ["EOF while parsing", "found an array"]
                .iter()
                .any(|it| reason.contains(it))
            {
                true => "; write one JSON object on each line, as `jq -c '.[]'` does for an array",
                false => "",
            };
            // The JSON parser has seen only this line.
            let reason = reason.replace(" at line 1 column", " at column");
            CliError::Failed(format!("{source}, line {number}: {}{hint}", escape::line(&reason)))
        })?;
        record.iter().for_each(|_| progress.advance());
        Ok(record)
    }
}
