//! Reports what a command's output lacks, and turns that into its exit code.

use std::cell::Cell;

use kelda_client::{CliError, escape};

use crate::progress::without_line;

/// Whether a command that goes on has left something out.
#[derive(Default)]
pub(crate) struct Gaps {
    has_any: Cell<bool>,
}

impl Gaps {
    /// Says at once on standard error what is missing or uncertain.
    pub(crate) fn report(&self, text: &str) {
        self.has_any.set(true);
        without_line(|| errln!("warning: {}", escape::line(text)));
    }

    /// Reports what a broker has said about a change that it has made: that its last backup failed.
    pub(crate) fn report_of_broker(&self, warning: Option<String>) {
        warning.iter().for_each(|it| self.report(it));
    }

    /// The value, or else the default and a report that some of `what` are missing.
    pub(crate) fn or_default<T: Default>(&self, what: &str, result: Result<T, CliError>) -> T {
        result.unwrap_or_else(|error| {
            self.report(&format!("some {what} are missing: {error}"));
            T::default()
        })
    }

    /// Fails if anything was reported.
    pub(crate) fn check(&self) -> Result<(), CliError> {
        match self.has_any.get() {
            true => Err(CliError::Incomplete("the result is incomplete: see above".to_owned())),
            false => Ok(()),
        }
    }
}
