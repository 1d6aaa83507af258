//! `kelda consume`: prints the records of a topic.

use std::collections::BTreeSet;
use std::io::{self, BufWriter, Write};
use std::ops::ControlFlow;
use std::time::Duration;

use clap::Args;
use kelda_client::connect::ConnectArgs;
use kelda_client::consumer::{EARLIEST, Found, LATEST, Position, Reader};
use kelda_client::error::CliError;

use super::format::{Format, has_binary};

/// How long a broker without news holds an answer back.
const WAIT: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct Consume {
    /// The topic.
    topic: String,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Consume only this partition. Repeatable.
    #[arg(long, short)]
    partition: Vec<i32>,
    /// Start position: beginning, end, an offset, -N for the last N offsets of each partition
    /// (including transaction markers), or s@MS for a timestamp.
    #[arg(long, short, default_value = "beginning", allow_hyphen_values = true, value_parser = start)]
    offset: Start,
    /// Exit after this many records.
    #[arg(long, short)]
    count: Option<u64>,
    /// Exit at the current end of the partitions.
    #[arg(long, short)]
    exit: bool,
    /// Output format: %t topic, %p partition, %o offset, %T timestamp, %k key, %s value, %K key
    /// size, %S value size, %h headers.
    #[arg(long, short, default_value = r"%s\n")]
    format: String,
    /// Print one JSON object per record. Bytes that are not UTF-8 are in key_base64, payload_base64
    /// and headers_base64.
    #[arg(long, visible_alias = "json", short = 'J', conflicts_with = "format")]
    json_lines: bool,
    /// Use read_uncommitted: include records of open and aborted transactions.
    #[arg(long)]
    uncommitted: bool,
}

/// Where to begin.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Start {
    Beginning,
    End,
    At(i64),
    Last(i64),
    Time(i64),
}

fn start(text: &str) -> Result<Start, String> {
    let number = |text: &str| text.parse::<i64>().ok().filter(|number| *number >= 0);
    let start = match text {
        "beginning" | "earliest" | "start" => Some(Start::Beginning),
        "end" | "latest" => Some(Start::End),
        _ => match (text.strip_prefix('-'), text.strip_prefix("s@")) {
            (Some(count), _) => number(count).map(Start::Last),
            (_, Some(time)) => number(time).map(Start::Time),
            _ => number(text).map(Start::At),
        },
    };
    start.ok_or_else(|| "expected beginning, end, an offset, -N or s@MILLISECONDS".to_owned())
}

impl Consume {
    pub(super) fn run(self) -> Result<(), CliError> {
        let format = if self.json_lines { Format::Json } else { Format::parse(&self.format)? };
        let mut reader = Reader::open(&self.connect.load()?, &self.topic, false)?;
        reader.committed = !self.uncommitted;
        let partitions: BTreeSet<i32> = if self.partition.is_empty() {
            (0..reader.partition_count()).collect()
        } else {
            self.partition.iter().copied().collect()
        };
        for partition in partitions {
            let position = self.position(&mut reader, partition)?;
            reader.positions.insert(partition, position);
        }
        let mut out = BufWriter::new(io::stdout().lock());
        match self.print(&mut reader, &format, &mut out) {
            // Whoever read our output has enough.
            Err(CliError::Failed(_)) if is_closed(&mut out) => Ok(()),
            ended => ended,
        }
    }

    fn position(&self, reader: &mut Reader, partition: i32) -> Result<Position, CliError> {
        let mut at = |time| reader.offset_at(partition, time);
        let end = if self.exit { Some(at(LATEST)?) } else { None };
        let next = match self.offset {
            Start::Beginning => at(EARLIEST)?,
            Start::End => at(LATEST)?,
            Start::At(offset) => offset.max(at(EARLIEST)?),
            Start::Last(count) => at(LATEST)?.saturating_sub(count).max(at(EARLIEST)?),
            Start::Time(time) => match at(time)? {
                // Nothing is as late as that.
                -1 => at(LATEST)?,
                offset => offset,
            },
        };
        Ok(Position { next, end, ..Position::default() })
    }

    fn print(
        &self,
        reader: &mut Reader,
        format: &Format,
        out: &mut impl Write,
    ) -> Result<(), CliError> {
        let failed = |error| CliError::Failed(format!("standard output: {error}"));
        let mut left = self.count.unwrap_or(u64::MAX);
        let mut must_warn = self.json_lines;
        while left > 0 && reader.has_more() {
            reader.poll(WAIT, &mut |found: &Found<'_>| {
                if must_warn && has_binary(found.record) {
                    must_warn = false;
                    eprintln!(
                        "warning: the record at offset {} of partition {} is not UTF-8: for such \
                         records, only key_base64, payload_base64 and headers_base64 are exact",
                        found.record.offset, found.partition
                    );
                }
                format.write(out, &self.topic, found).map_err(failed)?;
                left -= 1;
                Ok(if left == 0 { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
            })?;
            out.flush().map_err(failed)?;
        }
        Ok(())
    }
}

/// Whether nobody reads any more.
pub(super) fn is_closed(out: &mut impl Write) -> bool {
    out.flush().is_err_and(|error| error.kind() == io::ErrorKind::BrokenPipe)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offsets_are_kcats() {
        assert_eq!(start("beginning"), Ok(Start::Beginning));
        assert_eq!(start("end"), Ok(Start::End));
        assert_eq!(start("12"), Ok(Start::At(12)));
        assert_eq!(start("-5"), Ok(Start::Last(5)));
        assert_eq!(start("s@1700000000000"), Ok(Start::Time(1_700_000_000_000)));
        for bad in ["", "x", "s@", "--3", "s@-1"] {
            assert!(start(bad).is_err(), "{bad}");
        }
    }
}
