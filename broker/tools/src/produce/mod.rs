//! `kelda produce`: lines of standard input, or files, become records.

mod encode;
mod export;

use std::path::{Path, PathBuf};

use clap::Args;
use kelda_client::admin::{Cluster, Resource};
use kelda_client::connect::{Connect, ConnectArgs};
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::lines::Lines;
use kelda_client::producer::{ALL, Header, Line, Options, Record, Sender};
use protocol_compat::compression::Codec;

use self::encode::{EncodeArgs, Encoder};
use crate::counted;
use crate::encoding::{self, Encoding};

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
    /// Split standard input at LF only, and keep CR, a byte order mark and UTF-16 unchanged.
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
    /// Do not print the record count.
    #[arg(long, short)]
    quiet: bool,
    /// Replay the output of `kelda consume --json`, with its keys, headers, timestamps and partitions.
    #[arg(long, visible_alias = "json", short = 'J', conflicts_with_all = ["key", "key_delimiter", "raw", "null"])]
    json_lines: bool,
    /// With --json, partition by key instead of keeping each record's partition.
    #[arg(long, requires = "json_lines", conflicts_with = "partition")]
    repartition: bool,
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
        let mut sender = Sender::open(&connect, &self.topic, options)?;
        let result = if self.json_lines {
            self.replay(&connect, &mut sender, &headers, &encoders)
        } else if self.files.is_empty() {
            self.send_lines(&mut sender, &headers, &encoders)
        } else {
            self.send_files(&mut sender, &headers, &encoders)
        };
        if !self.quiet {
            eprintln!("produced {} to {}", counted(sender.sent, "record"), self.topic);
        }
        result
    }

    fn send_lines(
        &self,
        sender: &mut Sender,
        headers: &[Header],
        encoders: &[Encoder; 2],
    ) -> Result<(), CliError> {
        let lines = if self.raw { Lines::raw } else { Lines::text };
        let keeps_blank_lines = self.raw || self.key_delimiter.is_none();
        // Blank text is neither JSON nor a number, but with -Z it is a tombstone.
        let needs_text = encoders[1].encoding.is_json() && !self.null;
        let (source, mut has_key) = ("standard input", false);
        let parse = numbered(source, |line| {
            if (line.is_empty() && !keeps_blank_lines)
                || (needs_text && line.trim_ascii().is_empty())
            {
                return Ok(None);
            }
            let record = encoded(self.line(line, headers), encoders)?;
            has_key |= record.key.is_some();
            Ok(Some(record.at(None, None)))
        });
        sender.send_records(source, lines(std::io::stdin().lock()), parse)?;
        if self.key_delimiter.is_some() && sender.sent > 0 && !has_key {
            eprintln!("kelda: no line contains the -K delimiter, so every key is null");
        }
        Ok(())
    }

    fn send_files(
        &self,
        sender: &mut Sender,
        headers: &[Header],
        encoders: &[Encoder; 2],
    ) -> Result<(), CliError> {
        if self.key_delimiter.is_some() {
            eprintln!(
                "kelda: -K is ignored because each file is one record; for lines, use < FILE"
            );
        }
        for path in &self.files {
            let failed = |reason: String| CliError::Failed(format!("{}: {reason}", path.display()));
            let value = match encoders[1].encoding {
                Encoding::Text => std::fs::read(path).map_err(|error| failed(error.to_string()))?,
                _ => encoding::read_text(path)?.into_bytes(),
            };
            sender.take(encoded(self.record(None, value, headers), encoders).map_err(failed)?)?;
        }
        sender.flush()
    }

    fn replay(
        &self,
        connect: &Connect,
        sender: &mut Sender,
        headers: &[Header],
        encoders: &[Encoder; 2],
    ) -> Result<(), CliError> {
        let (count, mut oldest) = (sender.partition_count(), None);
        let mut parse = |line: &[u8]| {
            if line.trim_ascii().is_empty() {
                return Ok(None);
            }
            let mut record = export::parse(line, encoders)?;
            record.line.headers.extend_from_slice(headers);
            let partition =
                record.partition.filter(|_| !self.repartition && self.partition.is_none());
            if let Some(partition) = partition.filter(|it| !(0..count).contains(it)) {
                return Err(format!(
                    "topic {} has no partition {partition}; add partitions, or pass --repartition",
                    self.topic
                ));
            }
            let timestamp = record.timestamp.filter(|_| !self.new_timestamps);
            oldest = timestamp.filter(|it| *it >= 0).into_iter().chain(oldest).min();
            Ok(Some(record.line.at(partition, timestamp)))
        };
        let stdin = Path::new("-");
        // An invalid file must not leave half a copy. Only pipes cannot be read twice.
        for path in self.files.iter().filter(|it| *it != stdin && (it.is_file() || !it.exists())) {
            let (source, input) = encoding::open(path)?;
            let mut check = numbered(&source, &mut parse);
            for line in Lines::text(input) {
                check(&line.map_err(|error| CliError::Failed(format!("{source}: {error}")))?)?;
            }
        }
        for path in
            self.files.iter().map(PathBuf::as_path).chain(self.files.is_empty().then_some(stdin))
        {
            let (source, input) = encoding::open(path)?;
            sender.send_records(&source, Lines::text(input), numbered(&source, &mut parse))?;
        }
        if let Some(warning) = oldest.and_then(|it| timestamp_warning(connect, &self.topic, it)) {
            eprintln!("kelda: topic {} {warning}", self.topic);
        }
        Ok(())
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

fn encoded(line: Line, [key, value]: &[Encoder; 2]) -> Result<Line, String> {
    Ok(Line { key: key.encode(line.key)?, value: value.encode(line.value)?, ..line })
}

/// Adds the line number to the errors of a parser.
fn numbered(
    source: &str,
    mut parse: impl FnMut(&[u8]) -> Result<Option<Record>, String>,
) -> impl FnMut(&[u8]) -> Result<Option<Record>, CliError> {
    let mut number = 0_u64;
    move |line| {
        number += 1;
        parse(line).map_err(|reason| {
            CliError::Failed(format!("{source}, line {number}: {}", escape::line(&reason)))
        })
    }
}

/// How the topic's configs, if the user may read them, defeat a replay with its timestamps.
fn timestamp_warning(connect: &Connect, topic: &str, oldest: i64) -> Option<&'static str> {
    let configs = Cluster::connect(connect).ok()?.configs(Resource::Topic(topic)).ok()?;
    let get = |name| configs.get(name)?.value.as_deref();
    if get("message.timestamp.type")? == "LogAppendTime" {
        return Some(
            "replaced the timestamps, because it has message.timestamp.type=LogAppendTime",
        );
    }
    let age = jiff::Timestamp::now().as_millisecond() - oldest;
    let has_expired = (0..age).contains(&get("retention.ms")?.parse().ok()?);
    (has_expired && get("cleanup.policy")?.contains("delete")).then_some(
        "may soon delete records that are older than its retention.ms; raise it, or replay with \
         --new-timestamps",
    )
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
