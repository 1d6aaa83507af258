//! Prometheus' text format 0.0.4, written by hand where there are many series: a registry took ten times as long for the
//! series of 5,000 partitions.

use std::fmt::{Display, Write};

/// What a family's values mean.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Kind {
    /// Goes up.
    Counter,
    /// Goes up and down.
    Gauge,
    /// Counts by size.
    Histogram,
}

impl Kind {
    fn name(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

/// A page of metrics.
#[derive(Debug, Default)]
pub struct Text {
    page: String,
}

/// One family of a page. Its head stands before its first sample; one without samples leaves no trace.
#[derive(Debug)]
pub struct Family<'a> {
    page: &'a mut String,
    name: &'a str,
    head: Option<(Kind, &'a str)>,
}

/// Labels as they stand in a sample; made once where many families have the same.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct Labels(String);

impl Labels {
    /// Them as they stand in a sample.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// These labels.
    #[must_use]
    pub fn new(pairs: &[(&str, &str)]) -> Self {
        let mut text = String::new();
        for (name, value) in pairs {
            text.push(if text.is_empty() { '{' } else { ',' });
            text.push_str(name);
            text.push_str("=\"");
            for char in value.chars() {
                match char {
                    '\\' => text.push_str("\\\\"),
                    '"' => text.push_str("\\\""),
                    '\n' => text.push_str("\\n"),
                    char => text.push(char),
                }
            }
            text.push('"');
        }
        if !text.is_empty() {
            text.push('}');
        }
        Self(text)
    }
}

impl Text {
    /// Begins a family. `help` is one line.
    pub fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &'a str) -> Family<'a> {
        Family { page: &mut self.page, name, head: Some((kind, help)) }
    }

    /// A family of one gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Gauge, help).sample(&Labels::default(), value);
    }

    /// A family of one counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.family(name, Kind::Counter, help).sample(&Labels::default(), value);
    }

    /// A family of gauges, one for each row.
    pub fn each<T, V: Display>(
        &mut self,
        name: &str,
        help: &str,
        rows: &[(Labels, T)],
        value: impl Fn(&T) -> V,
    ) {
        let mut family = self.family(name, Kind::Gauge, help);
        for (labels, row) in rows {
            family.sample(labels, value(row));
        }
    }

    /// Changes what was written.
    #[must_use]
    pub fn map(self, change: impl FnOnce(String) -> String) -> Self {
        Self { page: change(self.page) }
    }

    /// What was written.
    #[must_use]
    pub fn finish(self) -> String {
        self.page
    }
}

impl Family<'_> {
    /// One sample.
    pub fn sample(&mut self, labels: &Labels, value: impl Display) {
        self.suffixed("", labels, value);
    }

    /// One sample of a histogram: `_bucket`, `_sum` or `_count`.
    pub fn suffixed(&mut self, suffix: &str, labels: &Labels, value: impl Display) {
        let name = self.name;
        if let Some((kind, help)) = self.head.take() {
            let _ = writeln!(self.page, "# HELP {name} {help}\n# TYPE {name} {}", kind.name());
        }
        let _ = writeln!(self.page, "{name}{suffix}{} {value}", labels.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_as_prometheus_reads_it() {
        let mut text = Text::default();
        text.gauge("up", "Whether.", 1);
        text.family("nothing", Kind::Histogram, "Never seen.");
        let mut family = text.family("size", Kind::Counter, "How much.");
        family.sample(&Labels::new(&[("topic", "a\"b\\c\nd"), ("partition", "0")]), 2.5);
        family.sample(&Labels::new(&[]), u64::MAX);
        assert_eq!(
            text.finish(),
            "# HELP up Whether.\n# TYPE up gauge\nup 1\n\
             # HELP size How much.\n# TYPE size counter\n\
             size{topic=\"a\\\"b\\\\c\\nd\",partition=\"0\"} 2.5\nsize 18446744073709551615\n"
        );
    }
}
