//! `kelda produce`: lines of standard input, or files, become records.

mod encode;
mod export;
mod input;
pub(crate) mod limits;
mod quotes;
mod replay;
mod retention;

use std::cell::Cell;
use std::path::{Path, PathBuf};

use clap::Args;
use kelda_client::admin::Cluster;
use kelda_client::connect::{Connect, ConnectArgs};
use kelda_client::error::CliError;
use kelda_client::lines::{Lines, read_file};
use kelda_client::producer::{ALL, Header, Line, Options, Sender, Tally};
use protocol_compat::compression::Codec;
use serde::de::IgnoredAny;

use self::encode::{EncodeArgs, Encoder};
use self::input::Input;
use self::limits::Limits;
use self::replay::Replay;
use self::retention::Retention;
use crate::counted;
use crate::encoding::{self, Encoding};
use crate::progress::Progress;

/// Brokers accept requests of 100 MiB by default.
const FILE_MEBIBYTES_MAX: u32 = 256;
/// The extensions of files that have one record on each line.
const LINE_FORMATS: [&str; 4] = ["jsonl", "ndjson", "csv", "tsv"];

#[derive(Debug, Args)]
pub(super) struct Produce {
    /// The topic. The broker creates it if auto.create.topics.enable is set.
    topic: String,
    /// Files to send, one record each, or exports with --json. Default: one record per line of
    /// standard input.
    files: Vec<PathBuf>,
    #[command(flatten)]
    connect: ConnectArgs,
    /// The key of every record.
    #[arg(long, short, conflicts_with = "key_delimiter")]
    key: Option<String>,
    /// Delimiter between key and value in a line. Accepts \t, \r, \n and \xNN, as kcat does.
    #[arg(long, short = 'K', value_name = "TEXT")]
    key_delimiter: Option<Delimiter>,
    /// Send one record for each line of the files.
    #[arg(long, short, conflicts_with = "json_lines")]
    lines: bool,
    /// Send each file as one record, also if its name ends with .csv, .tsv, .jsonl or .ndjson.
    #[arg(long, requires = "files", conflicts_with_all = ["lines", "json_lines", "key_delimiter"])]
    whole_files: bool,
    /// Split lines at LF only, and keep CR, a byte order mark and UTF-16 unchanged. Also split
    /// inside the quotes of CSV.
    #[arg(long)]
    raw: bool,
    /// Add a header to every record. Repeatable.
    #[arg(long, short = 'H', value_name = "NAME=VALUE")]
    header: Vec<String>,
    /// The partition. Default: by key hash, as in the Java client, or round-robin without a key.
    #[arg(long, short)]
    partition: Option<i32>,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', default_value = "none", value_parser = codec)]
    compression: Codec,
    /// Required acknowledgements: 0, 1 or all.
    #[arg(long, short, default_value = "all", value_parser = acks)]
    acks: i16,
    /// Send empty values as null (tombstones).
    #[arg(long, short = 'Z')]
    null: bool,
    /// Print neither progress nor the record count.
    #[arg(long, short)]
    quiet: bool,
    /// Replay the output of `kelda consume --json`, with its keys, headers, timestamps and partitions.
    #[arg(long, visible_alias = "json", short = 'J', conflicts_with_all = ["key", "key_delimiter", "raw", "null"])]
    json_lines: bool,
    /// With --json, partition by key instead of keeping each record's partition.
    #[arg(long, requires = "json_lines", conflicts_with = "partition")]
    repartition: bool,
    /// With --json, keep each record's partition although producers will send its key to another.
    #[arg(long, requires = "json_lines", conflicts_with_all = ["partition", "repartition"])]
    keep_partitions: bool,
    /// With --json, also write records that the topic's retention deletes at once.
    #[arg(long, requires = "json_lines")]
    accept_expired: bool,
    /// With --json, give the records the current time, so that their retention starts again.
    #[arg(long, requires = "json_lines")]
    new_timestamps: bool,
    #[command(flatten)]
    encoding: EncodeArgs,
}

/// A delimiter with its escapes resolved. Any other backslash is literal.
#[derive(Clone, Debug)]
struct Delimiter(Vec<u8>);

impl From<&str> for Delimiter {
    fn from(text: &str) -> Self {
        let mut parts = text.split('\\');
        let mut bytes = parts.next().unwrap_or_default().as_bytes().to_vec();
        for part in parts {
            let hex = |end| Some((u8::from_str_radix(part.get(1..end)?, 16).ok()?, end));
            let (byte, length) = match part.as_bytes() {
                [b't', ..] => (b'\t', 1),
                [b'r', ..] => (b'\r', 1),
                [b'n', ..] => (b'\n', 1),
                [b'x', ..] => hex(3).or_else(|| hex(2)).unwrap_or((b'\\', 0)),
                _ => (b'\\', 0),
            };
            bytes.push(byte);
            bytes.extend(&part.as_bytes()[length..]);
        }
        Self(bytes)
    }
}

pub(crate) fn codec(name: &str) -> Result<Codec, String> {
    Codec::from_name(name).ok_or_else(|| "expected none, gzip, snappy, lz4 or zstd".to_owned())
}

fn acks(text: &str) -> Result<i16, String> {
    match text {
        "0" => Ok(0),
        "1" => Ok(1),
        "all" | "-1" => Ok(ALL),
        _ => Err("expected 0, 1 or all".to_owned()),
    }
}

impl Produce {
    pub(super) fn run(self) -> Result<(), CliError> {
        let headers = self.headers()?;
        let options = Options {
            codec: self.compression,
            acks: self.acks,
            partition: self.partition,
            one_by_one: false,
            refused: Err,
        };
        let connect = self.connect.load()?;
        let encoders = self.encoding.open(&self.connect, &self.topic)?;
        // The input is checked first, because opening the sender may create the topic.
        let mut sender = None;
        let is_unopened = Cell::new(false);
        let open =
            || Sender::open(&connect, &self.topic, options).inspect_err(|_| is_unopened.set(true));
        let has_lines = |path: &PathBuf| path.is_file() && has_several_values(path);
        let is_json_lines =
            !self.whole_files && encoders[1].encoding.is_json() && self.files.iter().all(has_lines);
        let result = if self.json_lines {
            self.replay(&connect, Replay::new(&self, &headers, &encoders), &mut sender, open)
        } else if self.lines || self.files.is_empty() || is_json_lines {
            self.send_lines(&self.input(&connect), &headers, &encoders, &mut sender, open)
        } else {
            self.send_files(self.input(&connect).limits, &headers, &encoders, &mut sender, open)
        };
        let tally = sender.map(|it| it.tally).unwrap_or_default();
        if !self.quiet && !is_unopened.get() {
            errln!("produced {} to {}", counted(tally.written, "record"), self.topic);
        }
        result.map_err(|error| with_tally(error, tally))
    }

    fn input(&self, connect: &Connect) -> Input<'_> {
        let (files, limits) = (&self.files, Limits::default());
        let mut input = Input { files, is_raw: self.raw, shows_progress: !self.quiet, limits };
        if !input.paths().all(input::is_pipe) {
            input.limits = Limits::of(connect, &self.topic, self.compression).unwrap_or_default();
        }
        input
    }

    fn send_lines(
        &self,
        input: &Input<'_>,
        headers: &[Header],
        encoders: &[Encoder; 2],
        sender: &mut Option<Sender>,
        open: impl FnOnce() -> Result<Sender, CliError>,
    ) -> Result<(), CliError> {
        let keeps_blank_lines = self.raw || self.key_delimiter.is_none();
        // Blank text is neither JSON nor a number, but with -Z it is a tombstone.
        let needs_text = encoders[1].encoding.is_json() && !self.null;
        let has_key = Cell::new(false);
        let is_csv = self.files.iter().any(|it| has_extension(it, &["csv"]))
            || self.key_delimiter.as_ref().is_some_and(|it| matches!(*it.0, [b',' | b';']));
        let mut parse = |line: &[u8]| {
            let (is_blank, record) = (line.trim_ascii().is_empty(), self.line(line, headers));
            if is_blank && (needs_text || (!keeps_blank_lines && record.key.is_none())) {
                return Ok(None);
            }
            if !self.raw {
                if let (Some(_), Some(key)) = (&self.key_delimiter, &record.key) {
                    quotes::check_key(key, record.value.as_deref().unwrap_or_default())?;
                }
                if is_csv {
                    quotes::check_row(line)?;
                }
            }
            let record = encoded(record, encoders)?;
            has_key.set(has_key.get() || record.key.is_some());
            Ok(Some(record.at(None, None)))
        };
        let check_keys = |count: u64| match self.key_delimiter {
            Some(_) if count > 0 && !has_key.get() => Err(CliError::Failed(
                "no line contains the -K delimiter: correct it, or omit -K for null keys"
                    .to_owned(),
            )),
            _ => Ok(()),
        };
        let total = input.check(&mut parse)?;
        total.map(check_keys).transpose()?;
        let sender = sender.insert(open()?);
        input.send(sender, total, &mut parse)?;
        check_keys(sender.tally.written)
    }

    fn send_files(
        &self,
        limits: Limits,
        headers: &[Header],
        encoders: &[Encoder; 2],
        sender: &mut Option<Sender>,
        open: impl FnOnce() -> Result<Sender, CliError>,
    ) -> Result<(), CliError> {
        const ADVICE: &str = "for one record per line, pass --lines or use < FILE";
        let read = |path: &PathBuf| {
            let failed = |reason: String| CliError::Failed(format!("{}: {reason}", path.display()));
            let value = match encoders[1].encoding {
                Encoding::Text => {
                    read_file(path, FILE_MEBIBYTES_MAX).map_err(|it| failed(it.to_string()))?
                }
                _ => encoding::read_text(path)?.into_bytes(),
            };
            let line = encoded(self.record(None, value, headers), encoders).map_err(failed)?;
            limits.check(&line).map(|()| line).map_err(failed)
        };
        if self.key_delimiter.is_some() {
            return Err(CliError::Usage(format!("-K does not apply to whole files; {ADVICE}")));
        } else if !self.whole_files && self.files.iter().any(|it| has_extension(it, &LINE_FORMATS))
        {
            return Err(CliError::Usage(format!(
                "each file would be one record, which --whole-files confirms; {ADVICE}"
            )));
        }
        self.files
            .iter()
            .filter(|it| !input::is_pipe(it))
            .try_for_each(|path| read(path).map(drop))?;
        let sender = sender.insert(open()?);
        let progress =
            Progress::start_if(!self.quiet, "Producing", "files", self.files.len().try_into().ok());
        for path in &self.files {
            sender.take(read(path)?)?;
            progress.advance();
        }
        sender.flush()
    }

    fn replay(
        &self,
        connect: &Connect,
        mut replay: Replay<'_>,
        sender: &mut Option<Sender>,
        open: impl FnOnce() -> Result<Sender, CliError>,
    ) -> Result<(), CliError> {
        let input = self.input(connect);
        let mut cluster = Cluster::connect(connect)?;
        if cluster.partitions(std::slice::from_ref(&self.topic)).is_ok_and(|it| it.is_empty()) {
            replay.check_new_topic(&mut cluster, &input)?;
        }
        let sender = sender.insert(open()?);
        replay.partition_count = Some(sender.partition_count());
        replay.retention = Retention::of(connect, &mut cluster, &self.topic)?;
        replay.bytes.clear();
        let total = input.check(&mut |line| replay.parse(line))?;
        total.map(|_| replay.check_keys()).transpose()?;
        replay.bytes.clear();
        input.send(sender, total, &mut |line| replay.parse(line))?;
        replay.check_keys()
    }

    fn headers(&self) -> Result<Vec<Header>, CliError> {
        self.header
            .iter()
            .map(|item| {
                let (name, value) = item.split_once('=').ok_or_else(|| {
                    CliError::Usage(format!("--header {item}: expected NAME=VALUE"))
                })?;
                Ok((name.as_bytes().to_vec(), Some(value.as_bytes().to_vec())))
            })
            .collect()
    }

    fn record(&self, key: Option<Vec<u8>>, value: Vec<u8>, headers: &[Header]) -> Line {
        Line {
            key: key.or_else(|| self.key.as_ref().map(|key| key.clone().into_bytes())),
            value: if self.null && value.is_empty() { None } else { Some(value) },
            headers: headers.to_vec(),
        }
    }

    /// A line as a record: a key before the delimiter, where there is one.
    fn line(&self, line: &[u8], headers: &[Header]) -> Line {
        let delimiter = self.key_delimiter.as_ref().map(|it| &*it.0).unwrap_or_default();
        let (key, value) = match split_once(line, delimiter) {
            Some((key, value)) => (Some(key.to_vec()), value),
            None => (None, line),
        };
        self.record(key, value.to_vec(), headers)
    }
}

/// Adds to an error what the topic has of the input, unless it has nothing.
fn with_tally(error: CliError, tally: Tally) -> CliError {
    let Tally { sent, written, unconfirmed, leading } = tally;
    if written + unconfirmed == 0 {
        return error;
    }
    let part = if written < sent { format!("{written} of ") } else { String::new() };
    let mut text = format!("{error}\nwrote {part}the input's first {}", counted(sent, "record"));
    if (1..sent).contains(&leading) {
        text += &format!(", including all of the first {leading}");
    }
    if unconfirmed > 0 {
        text += &format!(", and possibly {unconfirmed} more of them");
    }
    text += "; sent no later record";
    match error {
        CliError::TimedOut(_) => CliError::TimedOut(text),
        _ => CliError::Incomplete(text),
    }
}

fn encoded(line: Line, [key, value]: &[Encoder; 2]) -> Result<Line, String> {
    Ok(Line { key: key.encode(line.key)?, value: value.encode(line.value)?, ..line })
}

fn has_extension(path: &Path, extensions: &[&str]) -> bool {
    let extension = path.extension().unwrap_or_default();
    extensions.iter().any(|it| extension.eq_ignore_ascii_case(it))
}

/// Whether a file starts with one JSON value that has more text after it.
fn has_several_values(path: &Path) -> bool {
    let Ok((_, input)) = encoding::open(path) else { return false };
    let mut lines =
        Lines::text(input).map_while(Result::ok).filter(|it| !it.trim_ascii().is_empty());
    lines.next().is_some_and(|it| serde_json::from_slice::<IgnoredAny>(&it).is_ok())
        && lines.next().is_some()
}

/// What stands before and behind the first `delimiter`; nothing where it is empty.
pub(super) fn split_once<'a>(line: &'a [u8], delimiter: &[u8]) -> Option<(&'a [u8], &'a [u8])> {
    let size = delimiter.len();
    let at = (size > 0).then(|| line.windows(size).position(|window| window == delimiter))??;
    Some((&line[..at], &line[at + size..]))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Words {
        #[command(flatten)]
        produce: Produce,
    }

    fn line(words: &[&str], text: &str) -> (Option<String>, Option<String>) {
        let words = ["produce", "t"].iter().chain(words);
        let line = Words::parse_from(words).produce.line(text.as_bytes(), &[]);
        let string =
            |bytes: Option<Vec<u8>>| bytes.map(|bytes| String::from_utf8(bytes).expect("text"));
        (string(line.key), string(line.value))
    }

    #[test]
    fn a_timeout_keeps_its_exit_code_and_counts_the_unconfirmed_records() {
        let tally = Tally { sent: 9, written: 5, unconfirmed: 4, leading: 3 };
        let error = with_tally(CliError::TimedOut("late".to_owned()), tally);
        let counts =
            "5 of the input's first 9 records, including all of the first 3, and possibly 4";
        assert!(error.code() == 5 && error.to_string().contains(counts), "{error}");
    }

    #[test]
    fn lines_become_records() {
        let some = |text: &str| Some(text.to_owned());
        assert_eq!(line(&[], "a:b"), (None, some("a:b")));
        assert_eq!(line(&["-K", ":"], "a:b:c"), (some("a"), some("b:c")));
        assert_eq!(line(&["-K", "::"], "a:b::c"), (some("a:b"), some("c")));
        assert_eq!(line(&["-K", ":"], "none"), (None, some("none")));
        assert_eq!(line(&["-k", "x"], "v"), (some("x"), some("v")));
        assert_eq!(line(&["-K", ":", "-Z"], "gone:"), (some("gone"), None));
        assert_eq!(line(&["-K", ":"], "kept:"), (some("kept"), some("")));
    }
}
