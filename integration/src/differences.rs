//! The intended differences from Apache Kafka, for the differential test and `docs/compat.md`.

use std::fs;

use anyhow::{Result, bail};

use crate::harness::repository;

/// One row of `tests/data/differences.tsv`. In its patterns, `*` matches any text and `|` separates
/// alternatives.
#[derive(Clone, Debug)]
pub struct IntendedDifference {
    /// The feature that differs.
    pub subject: String,
    /// What each broker does, and why.
    pub description: String,
    /// Pattern for the API and response field. Empty if no sequence produces the difference.
    pub path: String,
    kafka: String,
    kelda: String,
}

impl IntendedDifference {
    /// Whether this row explains a field that has these two values, written as JSON.
    #[must_use]
    pub fn matches(&self, path: &str, kafka: &str, kelda: &str) -> bool {
        [(&self.path, path), (&self.kafka, kafka), (&self.kelda, kelda)]
            .iter()
            .all(|(patterns, text)| patterns.split('|').any(|pattern| matches(pattern, text)))
    }
}

fn matches(pattern: &str, text: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('*') else { return pattern == text };
    text.strip_prefix(head).is_some_and(|rest| {
        (0..=rest.len()).rev().filter_map(|at| rest.get(at..)).any(|rest| matches(tail, rest))
    })
}

/// Reads the table.
///
/// # Errors
/// The file cannot be read, or a row has the wrong number of columns.
pub fn intended() -> Result<Vec<IntendedDifference>> {
    let text = fs::read_to_string(repository().join("integration/tests/data/differences.tsv"))?;
    let row = |line: &str| {
        let columns = match line.split('\t').collect::<Vec<_>>()[..] {
            [subject, description] => [subject, description, "", "", ""],
            [subject, description, path, kafka, kelda] => {
                [subject, description, path, kafka, kelda]
            }
            _ => bail!("expected two or five columns: {line}"),
        };
        let [subject, description, path, kafka, kelda] = columns.map(str::to_owned);
        Ok(IntendedDifference { subject, description, path, kafka, kelda })
    };
    text.lines().filter(|line| !line.starts_with('#')).map(row).collect()
}
