//! Reads text line by line, however an editor or a shell saved it.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Cursor, Read, Take};
use std::path::Path;

/// Lines end with CR if this many bytes, or the whole input, have a CR but no LF.
const LOOKAHEAD_BYTES: u64 = 1 << 20;
/// The limit of one line. Brokers accept requests of 100 MiB by default, and an export is larger.
const LINE_MEBIBYTES_MAX: u32 = 256;
/// A longer line is read in parts of this size.
const PART_BYTES: usize = 4 << 20;
/// A terminal's own limit of a line.
const ANSWER_BYTES_MAX: u64 = 4096;
/// The encoding of text without a byte order mark is inferred from at most this many bytes.
const SAMPLE_BYTES: usize = 4096;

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
    /// The bytes that were read to detect the format. They precede `input`.
    head: Cursor<Vec<u8>>,
    input: BufReader<R>,
    encoding: Encoding,
    /// LF or CR.
    ending: u8,
    number: u64,
    mebibytes_max: u32,
}

impl<R: Read> Lines<R> {
    /// Accepts LF and CRLF, and CR in text without LF. Removes a byte order mark, and converts
    /// UTF-16 to UTF-8. All other bytes are unchanged.
    pub fn text(input: R) -> Self {
        Self { encoding: Encoding::Unknown, ..Self::raw(input) }
    }

    /// Splits at LF and changes nothing else.
    pub fn raw(input: R) -> Self {
        Self {
            head: Cursor::default(),
            input: BufReader::with_capacity(64 << 10, input),
            encoding: Encoding::Raw,
            ending: b'\n',
            number: 0,
            mebibytes_max: LINE_MEBIBYTES_MAX,
        }
    }

    /// Lowers the limit of one line, for input that is no record.
    #[must_use]
    pub fn within(self, mebibytes_max: u32) -> Self {
        Self { mebibytes_max, ..self }
    }

    /// Whether all input that has arrived so far was returned.
    pub(crate) fn is_drained(&self) -> bool {
        self.head.position() == self.head.get_ref().len() as u64 && self.input.buffer().is_empty()
    }

    /// Reads up to the first LF, and infers the encoding and the line ending.
    fn detect(&mut self) -> io::Result<()> {
        let mut head = Vec::new();
        let mut input = self.input.by_ref().take(LOOKAHEAD_BYTES);
        input.read_until(b'\n', &mut head)?;
        let (encoding, mark) = match *head {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                return Err(invalid("UTF-32 is not supported; convert the text to UTF-8".into()));
            }
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
            [0xff, 0xfe, ..] => (Encoding::Utf16 { big_endian: false }, 2),
            [0xfe, 0xff, ..] => (Encoding::Utf16 { big_endian: true }, 2),
            _ => {
                let sample = head.iter().chain(input.get_ref().buffer()).take(SAMPLE_BYTES);
                (infer_encoding(&sample.copied().collect::<Vec<_>>()), 0)
            }
        };
        head.drain(..mark);
        let characters: Vec<u16> = match encoding {
            Encoding::Utf16 { big_endian } => {
                finish_utf16(&mut input, &mut head, big_endian, b'\n')?;
                units(&head, big_endian).collect()
            }
            _ => head.iter().copied().map(u16::from).collect(),
        };
        // A CR in the last position may be the start of a CRLF.
        if let Some((last, others)) = characters.split_last()
            && *last != u16::from(b'\n')
            && others.contains(&u16::from(b'\r'))
        {
            self.ending = b'\r';
        }
        (self.encoding, self.head) = (encoding, Cursor::new(head));
        Ok(())
    }

    fn read(&mut self) -> io::Result<Option<Vec<u8>>> {
        if self.encoding == Encoding::Unknown {
            self.detect()?;
        }
        self.number += 1;
        let bytes_max = u64::from(self.mebibytes_max) << 20;
        let mut input = self.head.by_ref().chain(&mut self.input).take(bytes_max);
        let mut line = read_line(&mut input, self.ending)?;
        if line.is_empty() && input.limit() > 0 {
            return Ok(None);
        }
        if let Encoding::Utf16 { big_endian } = self.encoding {
            finish_utf16(&mut input, &mut line, big_endian, self.ending)?;
        }
        if input.limit() == 0 {
            return Err(invalid(format!(
                "line {} exceeds {} MiB",
                self.number, self.mebibytes_max
            )));
        }
        if let Encoding::Utf16 { big_endian } = self.encoding {
            let text: Result<String, _> = char::decode_utf16(units(&line, big_endian)).collect();
            let text = text.ok().filter(|_| line.len().is_multiple_of(2));
            let error = || invalid(format!("line {} is not valid UTF-16", self.number));
            line = text.ok_or_else(error)?.into_bytes();
        }
        line.pop_if(|last| *last == b'\n');
        line.pop_if(|last| *last == b'\r' && self.encoding != Encoding::Raw);
        Ok(Some(line))
    }
}

/// Reads through `ending`. Returns nothing if that exhausts the limit of `input`.
///
/// A long line is collected in parts, because a buffer that doubles needs twice the limit.
fn read_line(input: &mut Take<impl BufRead>, ending: u8) -> io::Result<Vec<u8>> {
    let (mut parts, mut part) = (Vec::new(), Vec::new());
    while input.by_ref().take(PART_BYTES as u64).read_until(ending, &mut part)? == PART_BYTES
        && part.last() != Some(&ending)
    {
        parts.push(std::mem::take(&mut part));
        part.try_reserve_exact(PART_BYTES)?;
    }
    if input.limit() == 0 {
        return Ok(Vec::new());
    } else if parts.is_empty() {
        return Ok(part);
    }
    let mut line = Vec::new();
    line.try_reserve_exact(parts.len() * PART_BYTES + part.len())?;
    parts.into_iter().chain([part]).for_each(|part| line.extend(part));
    Ok(line)
}

fn units(bytes: &[u8], big_endian: bool) -> impl DoubleEndedIterator<Item = u16> + Clone {
    let unit = if big_endian { u16::from_be_bytes } else { u16::from_le_bytes };
    bytes.as_chunks().0.iter().copied().map(unit)
}

/// Reads the rest of a UTF-16 line, in which the byte `ending` may be half of any character.
fn finish_utf16(
    input: &mut impl BufRead,
    line: &mut Vec<u8>,
    big_endian: bool,
    ending: u8,
) -> io::Result<()> {
    loop {
        input.by_ref().take(line.len() as u64 % 2).read_to_end(line)?;
        let is_complete = units(line, big_endian).next_back() == Some(ending.into());
        if is_complete || input.read_until(ending, line)? == 0 {
            return Ok(());
        }
    }
}

/// The encoding of input without a byte order mark. A conversion is reported, as it is a guess.
fn infer_encoding(sample: &[u8]) -> Encoding {
    let scores = [false, true].map(|big_endian| (utf16_score(sample, big_endian), big_endian));
    let Some((Some(_), big_endian)) = scores.into_iter().max() else { return Encoding::Utf8 };
    let order = if big_endian { "BE" } else { "LE" };
    errln!("kelda: reading the input as UTF-16{order}, although it has no byte order mark");
    Encoding::Utf16 { big_endian }
}

/// The number of ASCII characters, if the sample is plausible UTF-16 text. Each of them has a NUL
/// byte, which UTF-8 text lacks. Binary data has control characters or misaligned line feeds.
fn utf16_score(sample: &[u8], big_endian: bool) -> Option<usize> {
    let units = units(sample, big_endian);
    let count = |test: fn(&u16) -> bool| units.clone().filter(test).count();
    let controls = count(|unit| matches!(unit, 0..9 | 11 | 12 | 14..32 | 0x7f));
    let (all, ascii) = (sample.len() / 2, count(|unit| *unit < 0x7f));
    let line_feeds = count(|unit| *unit == 10);
    let line_feed_bytes = sample.iter().filter(|byte| **byte == b'\n').count();
    let is_aligned = line_feeds * 2 > line_feed_bytes;
    let has_endings = line_feed_bytes == 0 || count(|unit| matches!(unit, 10 | 13)) > 0;
    let is_mostly_ascii = all >= 2 && ascii * 2 > all && has_endings;
    (controls == 0 && (is_mostly_ascii || (is_aligned && all >= 4))).then_some(ascii)
}

/// Reads a whole file, which may be a pipe or a device.
///
/// # Errors
/// The file cannot be read, or has more than `mebibytes_max`.
pub fn read_file(path: &Path, mebibytes_max: u32) -> io::Result<Vec<u8>> {
    let mut input = File::open(path)?.take((u64::from(mebibytes_max) << 20) + 1);
    let mut bytes = Vec::new();
    input.read_to_end(&mut bytes)?;
    match input.limit() {
        0 => Err(invalid(format!("the file exceeds {mebibytes_max} MiB"))),
        _ => Ok(bytes),
    }
}

/// Reads a token, a certificate or another UTF-8 file of at most 16 MiB.
///
/// # Errors
/// The file cannot be read, is larger, or is not UTF-8.
pub fn read_small_file(path: &Path) -> io::Result<String> {
    String::from_utf8(read_file(path, 16)?).map_err(|_| invalid("the file is not UTF-8".into()))
}

/// Reads a whole text as [`Lines::text`] does, and ends each line with LF.
///
/// # Errors
/// The input cannot be read, or has more than `mebibytes_max`.
pub fn read_text(input: impl Read, mebibytes_max: u32) -> io::Result<Vec<u8>> {
    let (mut input, mut text) = (input.take((u64::from(mebibytes_max) << 20) + 1), Vec::new());
    let read = Lines::text(&mut input).try_for_each(|line| {
        text.extend(line?);
        text.push(b'\n');
        Ok(())
    });
    match input.limit() {
        0 => Err(invalid(format!("the text exceeds {mebibytes_max} MiB"))),
        _ => read.map(|()| text),
    }
}

/// Reads the answer to a question from standard input, without its line ending. Further lines stay
/// for further questions. `None` if the input has ended, or the line is too long or not UTF-8.
#[must_use]
pub fn read_answer() -> Option<String> {
    let (mut input, mut line) = (io::stdin().lock().take(ANSWER_BYTES_MAX), String::new());
    input.read_line(&mut line).ok().filter(|count| *count > 0 && input.limit() > 0)?;
    Some(line.trim_end_matches(['\r', '\n']).to_owned())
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

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(input: &[u8]) -> Vec<Vec<u8>> {
        Lines::text(input).collect::<Result<_, _>>().expect("valid text")
    }

    #[test]
    fn every_encoding_and_line_ending_gives_the_same_lines() {
        let long = vec!["a longer line"; 100_000];
        for expected in [&["id,name", "", "1,\u{10a}\u{10d}😀"][..], &["", "ab"], &long] {
            for (mark, ending) in
                ["", "\u{feff}"].iter().flat_map(|it| ["\n", "\r\n", "\r"].map(|end| (it, end)))
            {
                let text = format!("{mark}{}{ending}", expected.join(ending));
                let little = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
                let big = text.encode_utf16().flat_map(u16::to_be_bytes).collect();
                for (form, input) in [text.into_bytes(), little, big].iter().enumerate() {
                    let expected = expected.iter().map(|line| line.as_bytes());
                    assert!(lines(input).iter().eq(expected), "{mark:?} {ending:?} form {form}");
                }
            }
        }
    }

    #[test]
    fn utf16_without_ascii_letters_is_recognised_by_its_line_feeds() {
        let input: Vec<_> = "привет\n你好\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(lines(&input), ["привет".as_bytes(), "你好".as_bytes()]);
    }

    #[test]
    fn endless_input_is_an_error() {
        let error = Lines::raw(io::repeat(b'x')).next().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "line 1 exceeds 256 MiB");
        let error = read_file(Path::new("/dev/zero"), 1).unwrap_err();
        assert_eq!(error.to_string(), "the file exceeds 1 MiB");
        let error = Lines::text(io::repeat(b'x')).within(1).next().unwrap().unwrap_err();
        assert_eq!(error.to_string(), "line 1 exceeds 1 MiB");
        for byte in [b'x', b'\n'] {
            let error = read_text(io::repeat(byte), 1).unwrap_err();
            assert_eq!(error.to_string(), "the text exceeds 1 MiB");
        }
    }

    #[test]
    fn a_line_may_end_at_either_side_of_a_part() {
        for size in [PART_BYTES - 1, PART_BYTES, 2 * PART_BYTES + 1] {
            let long = vec![b'x'; size];
            assert!(lines(&[&long[..], b"\nb\n", &long].concat()) == [&long[..], b"b", &long]);
        }
    }

    #[test]
    fn other_bytes_are_unchanged() {
        for line in [&b"a\rb"[..], b"k\0v", b"key\0value", b"k\0", b"\0\0\0\0\x01\x06abc", b"\xe9"]
        {
            for count in 1..5 {
                assert_eq!(lines(&[line, b"\n"].concat().repeat(count)), vec![line; count]);
            }
        }
    }
}
