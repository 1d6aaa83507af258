//! Tables as Kafka's tools print them.

use kelda_client::escape;

use crate::say;

/// A column with its heading.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Column {
    head: &'static str,
    /// What it has at least; `None` for a last one that ends with its text.
    width: Option<usize>,
    /// What it has beside its longest text.
    room: usize,
}

impl Column {
    pub(super) fn wide(head: &'static str, width: usize) -> Self {
        Self { head, width: Some(width), room: 0 }
    }

    pub(super) fn with_room(self, room: usize) -> Self {
        Self { room, ..self }
    }

    pub(super) fn last(head: &'static str) -> Self {
        Self { head, width: None, room: 0 }
    }
}

/// Prints a heading and rows.
pub(super) fn print(columns: &[Column], rows: &[Vec<String>]) {
    let width = |at: usize, column: &Column| {
        let cells = rows
            .iter()
            .filter_map(|row| row.get(at))
            .map(|cell| escape::line(cell).chars().count());
        column.width.map_or(0, |width| cells.chain([width]).max().unwrap_or(0) + column.room)
    };
    let widths: Vec<_> = columns.iter().enumerate().map(|(at, column)| width(at, column)).collect();
    let line = |cells: &mut dyn Iterator<Item = &str>| {
        let cells =
            cells.map(escape::line).zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
        say!("{}", cells.collect::<Vec<_>>().join(" "));
    };
    line(&mut columns.iter().map(|column| column.head));
    rows.iter().for_each(|row| line(&mut row.iter().map(String::as_str)));
}
