//! `kelda produce`: lines of standard input, or files, become records.

use std::cell::Cell;
use std::path::PathBuf;

use clap::Args;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::lines::Lines;
use kelda_client::producer::{ALL, Header, Line, Options, Sender};
use protocol_compat::compression::Codec;

use crate::counted;

#[derive(Debug, Args)]
pub(super) struct Produce {
    /// The topic. The broker creates it if auto.create.topics.enable is set.
    topic: String,
    /// Files to send unchanged, one record each. Default: one record per line of standard input.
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
        let mut sender = Sender::open(&self.connect.load()?, &self.topic, options)?;
        let result = self.send(&mut sender, &headers);
        if !self.quiet {
            eprintln!("produced {} to {}", counted(sender.sent, "record"), self.topic);
        }
        result
    }

    fn send(&self, sender: &mut Sender, headers: &[Header]) -> Result<(), CliError> {
        if self.files.is_empty() {
            let lines = if self.raw { Lines::raw } else { Lines::text };
            let keeps_blank_lines = self.raw || self.key_delimiter.is_none();
            let has_key = Cell::new(false);
            sender.send_lines(lines(std::io::stdin().lock()), |line| {
                let record = self.line(line, headers);
                has_key.set(has_key.get() || record.key.is_some());
                Ok((keeps_blank_lines || !line.is_empty()).then_some(record))
            })?;
            if self.key_delimiter.is_some() && sender.sent > 0 && !has_key.get() {
                eprintln!("kelda: no line contains the -K delimiter, so every key is null");
            }
            return Ok(());
        }
        if self.key_delimiter.is_some() {
            eprintln!(
                "kelda: -K is ignored because each file is one record; for lines, use < FILE"
            );
        }
        for path in &self.files {
            let value = std::fs::read(path)
                .map_err(|error| CliError::Failed(format!("{}: {error}", path.display())))?;
            sender.take(self.record(None, value, headers))?;
        }
        sender.flush()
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
