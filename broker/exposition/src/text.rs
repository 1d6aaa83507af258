//! Prometheus' text format 0.0.4, written by hand where there are many series: a registry took ten times as long for the
//! series of 5,000 partitions.

use std::fmt::{self, Display, Write};

/// A streamed page hands over its text once it holds this much.
const CHUNK_BYTES: usize = 64 << 10;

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
    sink: Option<Sink>,
    /// The sink has rejected a chunk, so further samples are not formatted.
    is_abandoned: bool,
}

struct Sink(Box<dyn FnMut(String) -> bool + Send + Sync>);

impl fmt::Debug for Sink {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Sink")
    }
}

/// One family of a page. Its head stands before its first sample; one without samples leaves no trace.
#[derive(Debug)]
pub struct Family<'a> {
    text: &'a mut Text,
    name: &'a str,
    head: Option<(&'static str, &'a str)>,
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
        let bytes: usize = pairs.iter().map(|(name, value)| name.len() + value.len() + 5).sum();
        let mut text = String::with_capacity(bytes);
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
    /// A page that passes its text to `sink` in chunks of whole lines, until `sink` returns false.
    /// [`Self::finish`] returns the last chunk. The sink may block, so writers must hold no lock.
    #[must_use]
    pub fn streamed(sink: impl FnMut(String) -> bool + Send + Sync + 'static) -> Self {
        Self { sink: Some(Sink(Box::new(sink))), ..Self::default() }
    }

    /// Adds whole families that were written elsewhere.
    pub fn append(&mut self, families: &str) {
        for line in families.split_inclusive('\n') {
            self.write(|page| page.push_str(line));
        }
    }

    fn write(&mut self, push_lines: impl FnOnce(&mut String)) {
        if self.is_abandoned {
            return;
        }
        push_lines(&mut self.page);
        if let Some(Sink(send)) = self.sink.as_mut().filter(|_| self.page.len() >= CHUNK_BYTES) {
            let next = String::with_capacity(CHUNK_BYTES + CHUNK_BYTES / 16);
            self.is_abandoned = !send(std::mem::replace(&mut self.page, next));
        }
    }

    pub(crate) fn untyped<'a>(&'a mut self, name: &'a str, help: &'a str) -> Family<'a> {
        Family { text: self, name, head: Some(("untyped", help)) }
    }

    /// Begins a family. `help` is one line.
    pub fn family<'a>(&'a mut self, name: &'a str, kind: Kind, help: &'a str) -> Family<'a> {
        Family { text: self, name, head: Some((kind.name(), help)) }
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

    /// As [`Self::each`], and faster. A row without a value has no sample.
    pub fn integers<T>(
        &mut self,
        name: &str,
        help: &str,
        rows: &[(Labels, T)],
        value: impl Fn(&T) -> Option<i64>,
    ) {
        let (mut family, mut digits) = (self.family(name, Kind::Gauge, help), itoa::Buffer::new());
        for (labels, value) in rows.iter().filter_map(|(labels, row)| Some((labels, value(row)?))) {
            family.write_sample(|page| {
                page.push_str(&labels.0);
                page.push(' ');
                page.push_str(digits.format(value));
            });
        }
    }

    /// Changes what was written.
    #[must_use]
    pub fn map(self, change: impl FnOnce(String) -> String) -> Self {
        Self { page: change(self.page), ..self }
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

    /// One sample with a further label, whose value is a number.
    pub fn numbered(&mut self, labels: &Labels, (name, number): (&str, i32), value: impl Display) {
        let (open, comma) = labels.0.strip_suffix('}').map_or(("{", ""), |open| (open, ","));
        self.line(&[open, comma, name], format_args!("=\"{number}\"}} {value}"));
    }

    /// One sample of a histogram: `_bucket`, `_sum` or `_count`.
    pub fn suffixed(&mut self, suffix: &str, labels: &Labels, value: impl Display) {
        self.line(&[suffix, &labels.0, " "], format_args!("{value}"));
    }

    /// One sample, given by what follows the family's name. Copying `parts` is faster than
    /// formatting them.
    pub(crate) fn line(&mut self, parts: &[&str], rest: fmt::Arguments<'_>) {
        self.write_sample(|page| {
            page.extend(parts.iter().copied().filter(|part| !part.is_empty()));
            let _ = page.write_fmt(rest);
        });
    }

    fn write_sample(&mut self, push_after_name: impl FnOnce(&mut String)) {
        let name = self.name;
        if let Some((kind, help)) = self.head.take() {
            let head = ["# HELP ", name, " ", help, "\n# TYPE ", name, " ", kind, "\n"];
            self.text.write(|page| page.extend(head));
        }
        self.text.write(|page| {
            page.push_str(name);
            push_after_name(page);
            page.push('\n');
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write_many(mut text: Text) -> String {
        let mut family = text.family("many", Kind::Gauge, "Many.");
        (0..20_000).for_each(|n| family.sample(&Labels::new(&[("n", &n.to_string())]), n));
        text.append(&"appended 1\n".repeat(20_000));
        text.finish()
    }

    #[test]
    fn a_streamed_page_has_the_same_text_in_bounded_chunks() {
        let (sender, chunks) = std::sync::mpsc::channel();
        let last = write_many(Text::streamed(move |chunk| sender.send(chunk).is_ok()));
        let chunks: Vec<_> = chunks.into_iter().chain([last]).collect();
        assert!(chunks.iter().all(|it| it.len() < CHUNK_BYTES + 32 && it.ends_with('\n')));
        assert_eq!(chunks.concat(), write_many(Text::default()));
    }

    #[test]
    fn a_rejected_chunk_ends_the_page() {
        let (sender, chunks) = std::sync::mpsc::channel();
        let last = write_many(Text::streamed(move |chunk| sender.send(chunk).is_err()));
        assert_eq!((chunks.into_iter().count(), &*last), (1, ""));
    }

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
