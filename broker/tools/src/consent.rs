//! The flags of every command that changes something, and its confirmation on a terminal.
//!
//! Scripts are never asked, and pay for no preview. A preview goes to standard error.

use std::io::{self, IsTerminal, Write};

use clap::Args;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::{CliError, escape, lines};

use crate::group::print::table_lines;

const HEADING: &str = "Confirmation";
const ROWS_SHOWN: usize = 20;

/// The flags of a command that makes its change by default.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Acts {
    /// Show what would change, and change nothing.
    #[arg(long, conflicts_with = "execute", help_heading = HEADING)]
    dry_run: bool,
    /// Make the change. This is the default.
    #[arg(long, visible_alias = "apply", help_heading = HEADING)]
    execute: bool,
    /// Do not ask on a terminal before a dangerous change.
    #[arg(long, short, help_heading = HEADING)]
    yes: bool,
}

/// The flags of a command that only shows its plan by default.
#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Plans {
    /// Show what would change, and change nothing. This is the default.
    #[arg(long, conflicts_with = "execute", help_heading = HEADING)]
    dry_run: bool,
    /// Make the change.
    #[arg(long, visible_alias = "apply", help_heading = HEADING)]
    execute: bool,
    /// With --execute, do not ask on a terminal before a dangerous change.
    #[arg(long, short, requires = "execute", help_heading = HEADING)]
    yes: bool,
}

/// What the flags and the terminal allow.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Consent {
    DryRun,
    /// A user at a terminal confirms a dangerous change.
    Ask,
    /// A script, or `--yes`.
    Given,
}

impl Acts {
    pub(crate) fn consent(self) -> Consent {
        Consent::of(!self.dry_run, self.yes)
    }
}

impl Plans {
    pub(crate) fn consent(self) -> Consent {
        Consent::of(self.execute, self.yes)
    }

    /// Whether `--dry-run` was typed. Scripts rely on the exit code of the default plan, so only
    /// this form fails wherever the change would.
    pub(crate) fn names_dry_run(self) -> bool {
        self.dry_run
    }
}

impl Consent {
    fn of(acts: bool, yes: bool) -> Self {
        match acts {
            false => Self::DryRun,
            true if !yes && io::stdin().is_terminal() && io::stderr().is_terminal() => Self::Ask,
            true => Self::Given,
        }
    }

    pub(crate) fn is_dry_run(self) -> bool {
        self == Self::DryRun
    }

    /// `done` for a real run, and otherwise `would`: `verb("deleted", "would delete")`.
    pub(crate) fn verb(self, done: &'static str, would: &'static str) -> &'static str {
        if self.is_dry_run() { would } else { done }
    }

    /// Whether to make the change. A dry run prints the preview's warnings, and leaves the plan to
    /// the caller's standard output. A terminal is asked if the preview is dangerous; `preview` then
    /// runs again, and must show the same state.
    ///
    /// # Errors
    /// The preview failed, the user declined, or the state changed before the answer.
    pub(crate) fn obtain(
        self,
        mut preview: impl FnMut() -> Result<Preview, CliError>,
    ) -> Result<bool, CliError> {
        match self {
            Self::Given => {}
            Self::DryRun => warn(&preview()?),
            Self::Ask => confirm(&mut preview)?,
        }
        Ok(!self.is_dry_run())
    }

    /// As [`Consent::obtain`], and a script gets the warnings too.
    pub(crate) fn obtain_with_warnings(
        self,
        mut preview: impl FnMut() -> Result<Preview, CliError>,
    ) -> Result<bool, CliError> {
        if self == Self::Given {
            warn(&preview()?);
        }
        self.obtain(preview)
    }
}

fn print_line(weight: Weight, text: &str) {
    let prefix = if weight == Weight::Plain { "" } else { "warning: " };
    errln!("{prefix}{}", escape::line(text));
}

fn warn(preview: &Preview) {
    let warnings = preview.lines().filter(|(weight, _)| *weight != Weight::Plain);
    warnings.for_each(|(weight, text)| print_line(weight, text));
}

fn confirm(preview: &mut dyn FnMut() -> Result<Preview, CliError>) -> Result<(), CliError> {
    let mut shown = preview()?;
    while shown.is_dangerous() {
        show(&shown);
        if !ask("Continue?") {
            return Err(CliError::Failed("not confirmed: nothing was changed".to_owned()));
        }
        let (fresh, seal) = (preview()?, shown.seal());
        if fresh.matches(&seal) {
            break;
        }
        let text = "nothing was changed: the effect is no longer the one that you saw; run the command again";
        shown = fresh.outgrowing(&seal).ok_or_else(|| CliError::Failed(text.to_owned()))?;
    }
    Ok(())
}

fn show(shown: &Preview) {
    if let Some(table) = shown.table() {
        let headings = Vec::from_iter(table.headings().iter().map(|it| it.to_uppercase()));
        let (rows, rest) = table.rows().split_at(table.rows().len().min(ROWS_SHOWN));
        for line in table_lines(&Vec::from_iter(headings.iter().map(String::as_str)), rows) {
            errln!("{line}");
        }
        if !rest.is_empty() {
            errln!("and {} more", rest.len());
        }
    }
    shown.lines().for_each(|(weight, text)| print_line(weight, text));
}

/// Whether the user answers yes.
pub(crate) fn ask(question: &str) -> bool {
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let answer = lines::read_answer().unwrap_or_default();
    ["y", "yes"].iter().any(|it| answer.trim().eq_ignore_ascii_case(it))
}
