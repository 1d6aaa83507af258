//! The published tables, which `tables.tsv` lists, and the one convention of their cells.

use std::sync::LazyLock;

use super::ROUNDS_MIN;
use super::record::{Record, median};

/// Kelda's value is bold if one of these entrants has a better one.
const RIVALS: [&str; 3] = ["kafka", "kafka-uncached", "mirror-maker"];
/// The only page that repeats figures of other pages.
pub(super) const README: &str = "README.md";

pub(super) struct Table {
    pub(super) name: &'static str,
    /// The path from the repository's root.
    pub(super) page: &'static str,
    /// Each entrant and its heading. Kelda is the first.
    pub(super) columns: Vec<(&'static str, &'static str)>,
    pub(super) rows: Vec<Row>,
}

pub(super) struct Row {
    pub(super) part: &'static str,
    pub(super) figure: &'static str,
    is_more_better: bool,
    load: &'static str,
    measure: &'static str,
}

pub(super) static TABLES: LazyLock<Vec<Table>> = LazyLock::new(|| {
    let mut tables: Vec<Table> = Vec::new();
    let lines = include_str!("tables.tsv").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        match Vec::from_iter(line.split('\t'))[..] {
            ["table", name, page, ref columns @ ..] => {
                let columns = columns.iter().map(|it| it.split_once('=').expect("ENTRANT=HEADING"));
                tables.push(Table { name, page, columns: columns.collect(), rows: Vec::new() });
            }
            [part, figure, better @ ("more" | "less"), load, measure] => {
                let row = Row { part, figure, is_more_better: better == "more", load, measure };
                tables.last_mut().expect("a table precedes its rows").rows.push(row);
            }
            _ => panic!("tables.tsv has a line that is no table and no row: {line}"),
        }
    }
    tables
});

/// The published figures of a record's part that have too few rounds.
pub(super) fn missing(record: &Record) -> Vec<String> {
    let mut missing = Vec::new();
    for table in TABLES.iter().filter(|it| it.page != README) {
        for row in table.rows.iter().filter(|it| it.part == record.part) {
            for (entrant, _) in &table.columns {
                if record.values(row.figure, entrant).len() < record.rounds.max(ROUNDS_MIN) {
                    missing.push(format!("{} of {entrant}", row.figure));
                }
            }
        }
    }
    missing
}

impl Table {
    /// `None` unless the records have every part that the rows need.
    pub(super) fn render(&self, records: &[Record]) -> Option<String> {
        let (mut rows, mut previous) = (Vec::new(), "");
        for row in &self.rows {
            let record = records.iter().find(|it| it.part == row.part)?;
            let load = if previous == row.load { "" } else { row.load };
            previous = row.load;
            let titles = [load, row.measure].map(str::to_owned);
            rows.push(titles.into_iter().chain(self.cells(row, record)?).collect());
        }
        let head = ["Load", "Measure"].into_iter().chain(self.columns.iter().map(|it| it.1));
        Some(markdown(&Vec::from_iter(head), 2, rows.into_iter()))
    }

    fn cells(&self, row: &Row, record: &Record) -> Option<Vec<String>> {
        // A difference that the rounding hides is no loss.
        let shown = |entrant| median(record.values(row.figure, entrant)).map(rounded);
        let own = shown(self.columns[0].0)?;
        let rivals = self.columns.iter().filter(|it| RIVALS.contains(&it.0));
        let is_better = |other: f64| if row.is_more_better { other > own } else { other < own };
        let is_loss = rivals.filter_map(|it| shown(it.0)).any(is_better);
        let cell = |(column, (entrant, _)): (usize, &(&'static str, &str))| {
            let mut text = number(shown(entrant)?);
            if column == 0 && is_loss {
                text = format!("**{text}**");
            }
            if self.page != README {
                let values = record.values(row.figure, entrant).iter().copied();
                let (low, high) = (values.clone().reduce(f64::min)?, values.reduce(f64::max)?);
                text += &format!(" ({}–{})", number(low), number(high));
            }
            Some(text)
        };
        self.columns.iter().enumerate().map(cell).collect()
    }
}

/// A table whose first `text_columns` are aligned left, and the others right.
pub(super) fn markdown(
    head: &[&str],
    text_columns: usize,
    rows: impl Iterator<Item = Vec<String>>,
) -> String {
    let rule = " --- |".repeat(text_columns) + &" ---: |".repeat(head.len() - text_columns);
    let head = format!("| {} |\n|{rule}\n", head.join(" | "));
    rows.fold(head, |text, row| format!("{text}| {} |\n", row.join(" | ")))
}

/// Three significant digits.
fn rounded(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

/// Three significant digits, with commas between thousands.
pub(super) fn number(value: f64) -> String {
    let value = rounded(value);
    let decimals = [100.0, 10.0, 1.0].iter().filter(|it| value.abs() < **it).count();
    let mut text = format!("{value:.decimals$}");
    let mut end = if decimals == 0 { text.len() } else { 0 };
    while end > 3 + usize::from(value < 0.0) {
        end -= 3;
        text.insert(end, ',');
    }
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::figures::PARTS;

    #[test]
    fn a_number_has_three_digits() {
        let numbers = [0.20849, 2.5, 99.96, 140.4, 4299.0, 1_391_000.0, -250.0].map(number);
        assert_eq!(numbers, ["0.208", "2.50", "100", "140", "4,300", "1,390,000", "-250"]);
    }

    #[test]
    fn each_figure_has_one_home_and_the_readme_repeats_at_most_eight() {
        let cells = |table: &'static Table| {
            let of = move |row: &'static Row| {
                table.columns.iter().map(move |it| (row.part, row.figure, it.0))
            };
            table.rows.iter().flat_map(of)
        };
        let (readme, others): (Vec<_>, Vec<_>) = TABLES.iter().partition(|it| it.page == README);
        let mut homes = BTreeSet::new();
        for cell in others.into_iter().flat_map(cells) {
            assert!(homes.insert(cell), "{cell:?} stands twice");
        }
        assert_eq!(BTreeSet::from_iter(homes.iter().map(|it| it.0)), BTreeSet::from(PARTS));
        assert_eq!(readme.len(), 1);
        assert!(readme[0].rows.len() <= 8);
        assert!(cells(readme[0]).all(|cell| homes.contains(&cell)));
    }
}
