//! What a change would do, for the commands and the console to show before they make it.
//!
//! A confirmation is valid only for the state that its preview showed. After the user's answer,
//! the caller makes the preview again, and acts only if that one [matches](Preview::matches).

mod access;
mod config_rules;
mod config_values;
mod configs;
mod forecast;
mod groups;
mod retention;
mod schemas;
mod topics;

use std::fmt::Debug;
use std::hash::{DefaultHasher, Hash, Hasher};

pub use self::access::password_change;
pub use self::configs::{is_secret, topic_config_risk, topic_creation};
pub use self::forecast::{Forecast, Limits};
pub use self::schemas::{schema_deletion, schema_registration};

/// How much a line of a preview matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Weight {
    /// The change as it was understood.
    Plain,
    /// The change may harm clients, or cannot be undone.
    Caution,
    /// The change deletes records, or opens or closes access.
    Loss,
}

/// The details of a change, with one row for each partition or ACL.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Table {
    headings: Vec<&'static str>,
    rows: Vec<Vec<String>>,
}

impl Table {
    /// The names of the columns.
    #[must_use]
    pub fn headings(&self) -> &[&'static str] {
        &self.headings
    }

    /// All rows. Their text is not escaped.
    #[must_use]
    pub fn rows(&self) -> &[Vec<String>] {
        &self.rows
    }
}

/// The effect of a change, and the state on which that effect depends.
#[derive(Clone, Debug)]
#[must_use]
pub struct Preview {
    name: String,
    lines: Vec<(Weight, String)>,
    table: Option<Table>,
    /// The hash of the facts that must not change before the confirmation.
    facts: u64,
    lost_records: u64,
}

impl Preview {
    /// An empty preview of a change to the thing with this name.
    pub fn new(name: &str) -> Self {
        let name = name.to_owned();
        Self { name: name.clone(), lines: Vec::new(), table: None, facts: 0, lost_records: 0 }
            .depends_on(name)
    }

    /// Adds a sentence, in which backticks mark code. It is not part of the state.
    pub fn say(mut self, weight: Weight, text: impl Into<String>) -> Self {
        self.lines.push((weight, text.into()));
        self
    }

    /// Adds a fact whose change voids a confirmation.
    pub fn depends_on(mut self, fact: impl Debug) -> Self {
        let mut hasher = DefaultHasher::new();
        (self.facts, format!("{fact:?}")).hash(&mut hasher);
        self.facts = hasher.finish();
        self
    }

    /// Adds to the number of records that the change deletes.
    pub fn loses(mut self, records: impl TryInto<u64>) -> Self {
        self.lost_records = self.lost_records.saturating_add(records.try_into().unwrap_or(0));
        self
    }

    /// Sets the table. It is not part of the state.
    pub fn with_table(
        mut self,
        headings: &[&'static str],
        rows: impl IntoIterator<Item = Vec<String>>,
    ) -> Self {
        let table = Table { headings: headings.to_vec(), rows: rows.into_iter().collect() };
        self.table = Some(table).filter(|it| !it.rows.is_empty());
        self
    }

    /// Appends the preview of another change of the same command. Their tables must have the same
    /// columns.
    pub fn and(mut self, other: Self) -> Self {
        self.lines.extend(other.lines);
        match (&mut self.table, other.table) {
            (Some(table), Some(more)) => table.rows.extend(more.rows),
            (table @ None, more) => *table = more,
            (Some(_), None) => {}
        }
        // Many lost records in one topic must not hide the first ones in another.
        self.depends_on((other.facts, other.lost_records > 0)).loses(other.lost_records)
    }

    /// The name that a user of the console enters to confirm.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The sentences. They contain users' text, which is not escaped.
    pub fn lines(&self) -> impl Iterator<Item = (Weight, &str)> {
        self.lines.iter().map(|(weight, text)| (*weight, text.as_str()))
    }

    /// The details, if there are any.
    #[must_use]
    pub fn table(&self) -> Option<&Table> {
        self.table.as_ref()
    }

    /// Whether the change needs a confirmation.
    #[must_use]
    pub fn is_dangerous(&self) -> bool {
        self.lines().any(|(weight, _)| weight > Weight::Plain)
    }

    /// The state that this preview shows.
    #[must_use]
    pub fn seal(&self) -> String {
        format!("{:016x}-{}", self.facts, self.lost_records)
    }

    /// Whether this preview shows the state of an earlier [seal](Self::seal). The number of lost
    /// records may have grown by a tenth.
    #[must_use]
    pub fn matches(&self, seal: &str) -> bool {
        self.shown_loss(seal).is_some_and(|it| self.lost_records <= it.saturating_add(it / 10))
    }

    /// If only the number of lost records has outgrown `seal`, a preview that says so, and whose own
    /// seal allows any number. A change to a busy topic could otherwise never be confirmed.
    #[must_use]
    pub fn outgrowing(&self, seal: &str) -> Option<Self> {
        let shown = self.shown_loss(seal).filter(|_| !self.matches(seal))?;
        let text = format!(
            "The number of lost records has grown from {shown} to {} since the last preview. If it \
             keeps growing, a confirmation now deletes the further ones too.",
            self.lost_records
        );
        Some(self.clone().say(Weight::Loss, text).loses(u64::MAX))
    }

    /// The number of lost records in a seal, if its facts are those of this preview.
    fn shown_loss(&self, seal: &str) -> Option<u64> {
        let (facts, shown) = seal.split_once('-')?;
        shown.parse().ok().filter(|_| u64::from_str_radix(facts, 16) == Ok(self.facts))
    }
}

/// `1 record`, `2 records`.
pub fn counted(count: impl TryInto<u64>, what: &str) -> String {
    let count = count.try_into().unwrap_or(0);
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn deletion(name: &str, id: u8, records: u64) -> Preview {
        Preview::new(name).depends_on(id).loses(records)
    }

    #[test]
    fn a_seal_is_valid_only_for_its_subject_its_facts_and_about_its_loss() {
        let seal = deletion("a", 1, 100).seal();
        for records in [0, 100, 110] {
            assert!(deletion("a", 1, records).matches(&seal), "{records}");
        }
        for other in [deletion("b", 1, 100), deletion("a", 2, 100), deletion("a", 1, 111)] {
            assert!(!other.matches(&seal), "{other:?}");
        }
        assert!(!deletion("a", 1, 1).matches(&deletion("a", 1, 0).seal()));
        assert!(["", "-", "x-1", "0-"].iter().all(|it| !deletion("a", 1, 0).matches(it)));
    }

    #[test]
    fn a_second_preview_of_a_growing_loss_allows_any_growth_and_no_other_change() {
        let first = deletion("a", 1, 100).seal();
        assert!(
            [deletion("a", 1, 110), deletion("a", 2, 200)]
                .iter()
                .all(|it| it.outgrowing(&first).is_none())
        );
        let second = deletion("a", 1, 200).outgrowing(&first).unwrap().seal();
        assert!(
            deletion("a", 1, 9_000).matches(&second) && !deletion("a", 2, 200).matches(&second)
        );
    }

    #[test]
    fn a_large_loss_does_not_hide_a_new_one_beside_it() {
        let both =
            |second| Preview::new("").and(deletion("a", 1, 1000)).and(deletion("b", 2, second));
        assert!(!both(1).matches(&both(0).seal()));
    }
}
