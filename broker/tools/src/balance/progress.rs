//! Progress on standard error: bars on a terminal, and an occasional line elsewhere.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use indicatif::{HumanBytes, MultiProgress, ProgressBar, ProgressFinish, ProgressStyle};

const LINE_EVERY: Duration = Duration::from_secs(10);
const COUNT_TEMPLATE: &str = "{prefix:10} [{bar:30}] {human_pos}/{human_len} {msg}";
const BYTES_TEMPLATE: &str =
    "{prefix:10} [{bar:30}] {bytes}/{total_bytes}, {bytes_per_sec}, {eta} left";

/// The progress in partitions and, if there is data to copy, in bytes. Dropping it clears the bars.
pub(super) struct Bars {
    count: ProgressBar,
    bytes: Option<ProgressBar>,
    printed: Instant,
}

impl Bars {
    pub(super) fn new(name: &'static str, count: usize, bytes: u64) -> Self {
        let group = MultiProgress::new();
        let add = |name: &'static str, length, template| {
            let style = ProgressStyle::with_template(template);
            let style =
                style.unwrap_or_else(|_| ProgressStyle::default_bar()).progress_chars("=> ");
            let bar = group.add(ProgressBar::new(length));
            bar.with_style(style).with_prefix(name).with_finish(ProgressFinish::AndClear)
        };
        Self {
            count: add(name, count as u64, COUNT_TEMPLATE),
            bytes: (bytes > 0).then(|| add("Copied", bytes, BYTES_TEMPLATE)),
            printed: Instant::now(),
        }
    }

    /// Moves the bars forward; they never move back.
    pub(super) fn advance(&mut self, count: usize, bytes: u64) {
        self.count.set_position(self.count.position().max(count as u64));
        self.bytes.iter().for_each(|bar| bar.set_position(bar.position().max(bytes)));
        if self.count.is_hidden() && self.printed.elapsed() >= LINE_EVERY {
            self.printed = Instant::now();
            let state = |bar: &ProgressBar| (bar.position(), bar.length().unwrap_or(0));
            let copied = self.bytes.as_ref().map(state).map(|(done, total)| {
                format!(", copied {} of {}", HumanBytes(done), HumanBytes(total))
            });
            let (done, total) = state(&self.count);
            let (name, copied) = (self.count.prefix(), copied.unwrap_or_default());
            errln!(
                "{}",
                format!("{name}: {done} of {total}{copied} {}", self.count.message()).trim_end()
            );
        }
    }

    /// Names the brokers that hold up the moves.
    pub(super) fn wait_for(&self, brokers: &BTreeSet<i32>) {
        let brokers = brokers.iter().map(|id| format!("(waiting for broker {id})"));
        self.count.set_message(brokers.collect::<Vec<_>>().join(" "));
    }
}
