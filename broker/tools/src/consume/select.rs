//! `kelda consume --grep` and `--where`.

use kelda_client::filter::{Filter, Reading};
use kelda_client::registry::Side;
use kelda_client::{CliError, escape};
use kelda_serdes::split_prefix;
use protocol_compat::batch::Record;

use crate::counted;
use crate::format::Shown;
use crate::progress::without_line;

pub(super) struct Selector {
    filter: Filter,
    has_warned: bool,
    /// The records that were left out, until the first match.
    skipped: Option<u64>,
}

impl Selector {
    pub(super) fn new(text: &str, conditions: &str) -> Result<Self, CliError> {
        let filter = Filter::new(text, conditions).map_err(CliError::Usage)?;
        filter.doubt().iter().for_each(|it| errln!("warning: {}", escape::line(it)));
        Ok(Self { filter, has_warned: false, skipped: Some(0) })
    }

    /// Says so if the output is empty because of the filter.
    pub(super) fn finish(&self) {
        if let Some(count @ 1..) = self.skipped {
            errln!("kelda: the filter matched none of {}", counted(count, "record"));
        }
    }

    pub(super) fn selects(&mut self, record: &Record, shown: &[Shown; 2]) -> bool {
        let mut encoded = None;
        let read = |side: Side| match &shown[side as usize] {
            Shown::Decoded { text, .. } => Reading::Text(text.into()),
            Shown::Undecodable(_) => Reading::Failed,
            Shown::Raw => {
                let has_id = side.of(record).and_then(split_prefix).is_some_and(|(id, _)| id > 0);
                encoded = encoded.or_else(|| has_id.then_some(side.name()));
                Reading::Raw
            }
        };
        let is_selected = self.filter.is_empty() || self.filter.matches(record, read);
        if let Some(side) = encoded.filter(|_| !self.has_warned) {
            self.has_warned = true;
            without_line(|| {
                errln!("warning: the filter sees binary {side}s; pass --decode or --{side}-format");
            });
        }
        self.skipped = self.skipped.filter(|_| !is_selected).map(|count| count + 1);
        is_selected
    }
}
