//! Reads text line by line, however an editor or a shell saved it.

use std::io::{self, BufRead, BufReader, Read};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Encoding {
    /// The first line has not been read.
    Unknown,
    Raw,
    Utf8,
    Utf16 {
        big_endian: bool,
    },
}

/// The lines of a stream, without their line endings.
#[derive(Debug)]
pub struct Lines<R> {
    input: BufReader<R>,
    encoding: Encoding,
    number: u64,
}

impl<R: Read> Lines<R> {
    /// Accepts LF and CRLF, removes a byte order mark, and converts UTF-16 that has one to UTF-8.
    /// All other bytes are unchanged.
    pub fn text(input: R) -> Self {
        Self { encoding: Encoding::Unknown, ..Self::raw(input) }
    }

    /// Splits at LF and changes nothing else.
    pub fn raw(input: R) -> Self {
        Self {
            input: BufReader::with_capacity(64 << 10, input),
            encoding: Encoding::Raw,
            number: 0,
        }
    }

    /// Whether all input that has arrived so far was returned.
    pub(crate) fn is_drained(&self) -> bool {
        self.input.buffer().is_empty()
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        let mut line = Vec::new();
        self.number += 1;
        self.input.read_until(b'\n', &mut line)?;
        if self.encoding == Encoding::Unknown {
            let (encoding, mark) = match *line {
                [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                    return Err(invalid(
                        "UTF-32 is not supported; convert the text to UTF-8".into(),
                    ));
                }
                [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
                [0xff, 0xfe, ..] => (Encoding::Utf16 { big_endian: false }, 2),
                [0xfe, 0xff, ..] => (Encoding::Utf16 { big_endian: true }, 2),
                _ => (Encoding::Utf8, 0),
            };
            self.encoding = encoding;
            line.drain(..mark);
        }
        if line.is_empty() {
            return Ok(None);
        }
        if let Encoding::Utf16 { big_endian } = self.encoding {
            line = self.finish_utf16(line, big_endian)?.into_bytes();
        }
        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r' && self.encoding != Encoding::Raw);
        Ok(Some(line))
    }

    /// Reads the rest of a UTF-16 line, in which the byte 0x0a may be half of any character.
    fn finish_utf16(&mut self, mut line: Vec<u8>, big_endian: bool) -> io::Result<String> {
        let unit = if big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
        loop {
            self.input.by_ref().take(line.len() as u64 % 2).read_to_end(&mut line)?;
            let is_complete = line.last_chunk().is_some_and(|last| unit(*last) == 0x0a);
            if is_complete || self.input.read_until(b'\n', &mut line)? == 0 {
                break;
            }
        }
        let (units, rest) = line.as_chunks();
        let text: Result<String, _> = char::decode_utf16(units.iter().copied().map(unit)).collect();
        let text = text.ok().filter(|_| rest.is_empty());
        text.ok_or_else(|| invalid(format!("line {} is not valid UTF-16", self.number)))
    }
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

impl<R: Read> Iterator for Lines<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
