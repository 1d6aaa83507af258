//! `kelda consume`: prints the records of a topic.

mod decode;
mod omissions;
pub(crate) mod poll_loop;
mod select;
pub(crate) mod subscription;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use clap::Args;
use clap::builder::NonEmptyStringValueParser;
use kelda_client::clock::wall_clock;
use kelda_client::connect::{Connect, ConnectArgs};
use kelda_client::consumer::{EARLIEST, LATEST, Position, Reader};
use kelda_client::error::CliError;
use kelda_client::registry::Side;
use kelda_client::transport::raise_file_limit;
use rustix::fs::{FileType, fstat};

use self::decode::DecodeArgs;
use self::omissions::Omissions;
use self::poll_loop::{Limits, PollLoop, write_failed};
use self::select::Selector;
use self::subscription::Subscription;
use crate::format::Format;
use crate::gaps::Gaps;
use crate::group::Membership;
use crate::progress::Progress;
use crate::stock::pattern::Pattern;
use crate::{counted, time};

/// With a group or a pattern, the time between searches for new topics and partitions.
const METADATA_AGE: Duration = Duration::from_secs(5);
/// A JoinGroup request waits for the other members, which may take their session timeout.
const JOIN_TIMEOUT_SECONDS: u64 = 60;

#[derive(Debug, Args)]
pub(super) struct Consume {
    /// The topic, or a pattern with --regex.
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
    /// Exit after printing this many records.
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
    /// and headers_base64. `kelda produce --json` replays this output.
    #[arg(long, visible_alias = "json", short = 'J', conflicts_with = "format")]
    json_lines: bool,
    /// Use read_uncommitted: include records of open and aborted transactions.
    #[arg(long)]
    uncommitted: bool,
    /// Consume all topics whose whole name matches TOPIC, except internal ones.
    #[arg(long, short, conflicts_with = "partition")]
    regex: bool,
    /// Join this consumer group, and commit what was printed. The start position then applies only
    /// to partitions without a committed offset.
    #[arg(long, short, conflicts_with = "partition", value_parser = NonEmptyStringValueParser::new())]
    group: Option<String>,
    /// Start at this time: 2026-12-17T06:00 (UTC unless it has an offset), an age such as 2h, or
    /// milliseconds since 1970.
    #[arg(long, value_name = "TIME", conflicts_with = "offset", value_parser = time::parse_instant)]
    since: Option<i64>,
    /// Stop each partition before its first record of this time or later. Implies --exit.
    #[arg(long, value_name = "TIME", value_parser = time::parse_instant)]
    until: Option<i64>,
    /// Print only records with this text in the key, the value or a header. Case-sensitive.
    #[arg(long, value_name = "TEXT")]
    grep: Option<String>,
    /// Print only records whose fields match, such as 'value.customer.id = 42 and key != "eu"'.
    /// Operators: = != < <= > >= contains. Data with a schema also needs --decode, and is compared
    /// by its types: a time takes the forms of --since.
    #[arg(long = "where", short = 'w', value_name = "CONDITIONS")]
    conditions: Option<String>,
    #[command(flatten)]
    decoding: DecodeArgs,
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
    if let Some(Start::Time(ms)) = start {
        time::parse_milliseconds(&ms.to_string())?;
    }
    start.ok_or_else(|| "expected beginning, end, an offset, -N or s@MILLISECONDS".to_owned())
}

/// The first offset of a time or later, or else the end of the log.
fn offset(reader: &mut Reader, partition: i32, time: i64) -> Result<i64, CliError> {
    match reader.offset_at(partition, time)? {
        // No record is as late as that.
        -1 => reader.offset_at(partition, LATEST),
        offset => Ok(offset),
    }
}

/// As [`offset`], regardless of open transactions.
fn uncommitted_offset(reader: &mut Reader, partition: i32, time: i64) -> Result<i64, CliError> {
    let isolation = std::mem::replace(&mut reader.committed, false);
    let found = offset(reader, partition, time);
    reader.committed = isolation;
    found
}

/// Where a group continues. After a restore, its offset may lie beyond the end of the log.
fn resume(
    reader: &mut Reader,
    partition: i32,
    offset: i64,
    gaps: &Gaps,
) -> Result<Start, CliError> {
    if offset <= uncommitted_offset(reader, partition, LATEST)? {
        return Ok(Start::At(offset));
    }
    let name = format!("{}-{partition}", reader.topic());
    gaps.report(&format!(
        "the group's offset {offset} is beyond the end of {name}; reading from the start"
    ));
    Ok(Start::Beginning)
}

impl Consume {
    pub(super) fn run(mut self) -> Result<(), CliError> {
        let format = if self.json_lines { Format::Json } else { Format::parse(&self.format)? };
        self.exit |= self.until.is_some();
        self.offset = self.since.map_or(self.offset, Start::Time);
        if matches!((self.offset, self.until), (Start::Time(since), Some(until)) if since > until) {
            return Err(CliError::Usage("--until is before the start time".to_owned()));
        }
        let [text, conditions] =
            [&self.grep, &self.conditions].map(|it| it.as_deref().unwrap_or_default());
        let gaps = &Gaps::default();
        let mut selector = Selector::new(text, conditions, self.decoding.is_unspecified(), gaps)?;
        let connect = self.connect.load()?;
        let mut reading = self.subscribe(&connect)?;
        let needed = Side::BOTH.map(|side| format.prints(side) || selector.reads(side));
        let mut decoder = self.decoding.open(&self.connect, connect.patience(), needed, gaps)?;
        decoder.is_compared = Side::BOTH.map(|side| selector.compares(side));
        let connect = Connect { timeout: connect.timeout.max(JOIN_TIMEOUT_SECONDS), ..connect };
        let member = self.group.as_ref().map(|it| Membership::new(&connect, it)).transpose()?;
        let initial: BTreeMap<_, _> = reading
            .readers
            .iter()
            .map(|it| (it.topic().to_owned(), it.partition_count()))
            .collect();
        let searches = !self.exit && (self.regex || member.is_some());
        let mut omissions = Omissions::new(&connect);
        let is_until_future = self.until.is_some_and(|until| until > wall_clock().0);
        // A pipe may lead to the same terminal.
        let is_export =
            fstat(io::stdout()).is_ok_and(|it| FileType::from_raw_mode(it.st_mode).is_file());
        let progress = Progress::start_if(is_export, "Read", "records", None);
        let mut printing = PollLoop::new(
            Limits {
                records: self.count,
                idle: None,
                exits_at_end: self.exit,
                metadata_age: if searches { METADATA_AGE } else { Duration::MAX },
                commits: true,
            },
            gaps,
            |reader, partition, committed| {
                // All records of a partition that appeared after the start are new.
                let is_new = initial.get(reader.topic()).is_none_or(|count| partition >= *count);
                let start = if is_new { Start::Beginning } else { self.offset };
                let start =
                    committed.map_or(Ok(start), |it| resume(reader, partition, it, gaps))?;
                self.position(reader, partition, start, &mut omissions, gaps)
            },
            |out, topic, found| {
                let shown = decoder.record(topic, found)?;
                progress.advance();
                if !selector.selects(found.record, &shown)? {
                    return Ok(false);
                }
                decoder.report_dropped(topic, found, &shown, &format);
                format.write(out, topic, found, &shown).map(|()| true).map_err(write_failed)
            },
        );
        if member.is_some() {
            printing.stop_on_signal();
        }
        let ended = printing.run(&mut reading, member);
        if printing.is_closed() {
            return Ok(());
        }
        if self.exit && ended.is_err() && printing.printed > 0 {
            let count = counted(printing.printed, "record");
            gaps.report(&format!("the output is incomplete: it has {count}"));
        }
        ended?;
        printing.finish()?;
        let has_all = self.count == Some(printing.printed);
        drop(printing);
        if self.exit && !has_all {
            let omissions = omissions.at_end(&reading.readers, self.group.as_deref());
            omissions.iter().for_each(|it| gaps.report(it));
            if is_until_future {
                gaps.report(
                    "--until is in the future, so the output ends at the current end of the log",
                );
            }
        }
        selector.finish();
        match decoder.failures {
            0 => gaps.check(),
            count => Err(CliError::Failed(format!(
                "{} could not be decoded; the output has the data in base64",
                counted(count, "record")
            ))),
        }
    }

    fn subscribe(&self, connect: &Connect) -> Result<Subscription, CliError> {
        let topic = &self.topic;
        let include = self.regex.then(|| kelda_pattern::compile_whole(topic)).transpose();
        let include =
            include.map_err(|it| CliError::Usage(format!("invalid pattern {topic}: {it}")))?;
        // Each topic has its own connections.
        drop(raise_file_limit());
        let mut reading = Subscription {
            connect: connect.clone(),
            topic: Some(topic.clone()),
            include: include.map(Pattern),
            creates: false,
            is_internal: crate::internal_topics::is_internal,
            partitions: self.partition.iter().copied().collect(),
            committed: !self.uncommitted,
            reset: (!self.exit && (self.regex || self.group.is_some())).then_some(EARLIEST),
            readers: Vec::new(),
        };
        reading.look()?;
        match reading.readers.first().map(Reader::partition_count) {
            None if self.exit => {
                return Err(CliError::NotFound(format!("no topic matches {topic}")));
            }
            None => errln!("kelda: no topic matches {topic} yet"),
            Some(count) => {
                if let Some(index) = reading.partitions.iter().find(|it| !(0..count).contains(it)) {
                    let text = format!("topic {topic} has no partition {index}: it has {count}");
                    return Err(CliError::NotFound(text));
                }
            }
        }
        Ok(reading)
    }

    fn position(
        &self,
        reader: &mut Reader,
        partition: i32,
        start: Start,
        omissions: &mut Omissions,
        gaps: &Gaps,
    ) -> Result<Position, CliError> {
        let name = format!("{}-{partition}", reader.topic());
        // The high watermark is read first, so that only an open transaction makes the end lower.
        let (mut high_watermark, mut wanted, mut end) = (None, None, None);
        if self.exit {
            high_watermark = Some(uncommitted_offset(reader, partition, LATEST)?);
            let until =
                self.until.map(|it| uncommitted_offset(reader, partition, it)).transpose()?;
            wanted = high_watermark.into_iter().chain(until).min();
            end = wanted.min(Some(offset(reader, partition, LATEST)?));
        }
        let mut at = |time| offset(reader, partition, time);
        let next = match start {
            Start::Beginning => at(EARLIEST)?,
            Start::End => at(LATEST)?,
            Start::At(offset) => {
                let first = at(EARLIEST)?;
                if offset < first {
                    gaps.report(&format!(
                        "offsets {offset} to {} of {name} were deleted; starting at offset {first}",
                        first - 1
                    ));
                } else if let Some(end) = high_watermark.filter(|end| offset > *end) {
                    gaps.report(&format!(
                        "offset {offset} is beyond the end of {name}, which is {end}"
                    ));
                }
                offset.max(first)
            }
            Start::Last(count) => {
                let last = end.map_or_else(|| at(LATEST), Ok)?;
                last.saturating_sub(count).max(at(EARLIEST)?)
            }
            Start::Time(time) => {
                // The records behind an open transaction may be older than the time too.
                let mut at = |time| uncommitted_offset(reader, partition, time);
                let next = at(time)?;
                let follows_deleted = next > 0 && next == at(EARLIEST)? && next < at(LATEST)?;
                if follows_deleted && !omissions.expired_before(reader.topic(), time) {
                    gaps.report(&format!(
                        "{name} has no record before the start time, and its offsets below {next} \
                         were deleted: some of those may have been in the requested time"
                    ));
                }
                next
            }
        };
        if let (Some(end), Some(wanted)) = (end, wanted) {
            omissions.set_unstable(reader.topic(), partition, end.max(next)..wanted);
        }
        // An end before the committed offset must not move the group backwards.
        Ok(Position { next, end: end.map(|end| end.max(next)), ..Position::default() })
    }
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
        for bad in ["", "x", "s@", "--3", "s@-1", "s@1700000000"] {
            assert!(start(bad).is_err(), "{bad}");
        }
    }
}
