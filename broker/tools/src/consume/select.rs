//! `kelda consume --grep` and `--where`.

use std::io::{IsTerminal, stderr};

use kelda_client::CliError;
use kelda_client::filter::{Filter, Reading};
use kelda_client::registry::Side;
use kelda_serdes::split_prefix;
use protocol_compat::batch::Record;

use crate::counted;
use crate::format::Shown;
use crate::gaps::Gaps;

pub(super) struct Selector<'a> {
    filter: Filter,
    gaps: &'a Gaps,
    /// For keys and for values, whether binary data must still be reported.
    expects_text: [bool; 2],
    /// The records that were left out, until the first match.
    skipped: Option<u64>,
}

impl<'a> Selector<'a> {
    pub(super) fn new(
        text: &str,
        conditions: &str,
        expects_text: [bool; 2],
        gaps: &'a Gaps,
    ) -> Result<Self, CliError> {
        let filter = Filter::new(text, conditions).map_err(CliError::Usage)?;
        Ok(Self { filter, gaps, expects_text, skipped: Some(0) })
    }

    pub(super) fn reads(&self, side: Side) -> bool {
        self.filter.reads(side)
    }

    pub(super) fn compares(&self, side: Side) -> bool {
        self.filter.compares(side)
    }

    /// Reports a doubt about the filter, or tells a terminal why the output is empty.
    pub(super) fn finish(&self) {
        if let Some(doubt) = self.filter.doubt() {
            self.gaps.report(&doubt);
        } else if let Some(count @ 1..) = self.skipped.filter(|_| stderr().is_terminal()) {
            errln!("kelda: the filter matched none of {}", counted(count, "record"));
        }
    }

    pub(super) fn selects(
        &mut self,
        record: &Record,
        shown: &[Shown; 2],
    ) -> Result<bool, CliError> {
        if self.filter.is_empty() {
            return Ok(true);
        }
        let mut is_raw = [false; 2];
        let is_selected = self.filter.matches(record, |side| match &shown[side as usize] {
            Shown::Decoded { text, schema, .. } => {
                Reading::Text(text.into(), schema.as_ref().map(|it| it.record_type.clone()))
            }
            Shown::Undecodable(_) => Reading::Failed,
            Shown::Raw => {
                is_raw[side as usize] = true;
                Reading::Raw
            }
        });
        self.filter.check().map_err(CliError::Usage)?;
        for side in Side::BOTH.into_iter().filter(|side| is_raw[*side as usize]) {
            self.check_text(side, record)?;
        }
        self.skipped = self.skipped.filter(|_| !is_selected).map(|count| count + 1);
        Ok(is_selected)
    }

    /// Refuses to compare binary data as text. `--grep` still finds the strings in it.
    fn check_text(&mut self, side: Side, record: &Record) -> Result<(), CliError> {
        let Some(data) = side.of(record).filter(|_| self.expects_text[side as usize]) else {
            return Ok(());
        };
        let has_header = side.with_header_id(record).is_some();
        let problem =
            |name| format!("the filter sees binary {name}s; pass --decode or --{name}-format");
        if self.filter.compares(side) && (has_header || data.starts_with(&[0])) {
            return Err(CliError::Usage(problem(side.name())));
        }
        // A 64-bit integer can look like a schema id.
        let is_integer = side == Side::Key && data.len() == 8;
        let has_id = !is_integer && split_prefix(data).is_some_and(|(id, _)| id > 0);
        if self.filter.has_text() && (has_header || has_id) {
            self.expects_text[side as usize] = false;
            self.gaps.report(&problem(side.name()));
        }
        Ok(())
    }
}
