//! Parses `sasl.jaas.config` and JAAS files. Errors give a line number and never repeat the text,
//! which holds passwords.

use std::collections::BTreeMap;
use std::io::Read;
use std::iter::Peekable;
use std::path::Path;
use std::str::Chars;
use std::{fmt, fs};

use storage::format::properties::decode;
use zeroize::Zeroizing;

use crate::{ConfigError, java};

pub(crate) const FILE_PROPERTY: &str = "java.security.auth.login.config";
const FILE_BYTES_MAX: usize = 16 << 20;

/// A login module with its options.
#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) class: String,
    options: BTreeMap<String, Zeroizing<String>>,
}

impl Entry {
    pub(crate) fn new<'a>(class: &str, options: impl Iterator<Item = (String, &'a str)>) -> Self {
        let options = options.map(|(name, value)| (name, Zeroizing::new(value.to_owned())));
        Self { class: class.to_owned(), options: options.collect() }
    }

    pub(crate) fn option(&self, name: &str) -> Option<&str> {
        self.options.get(name).map(|value| value.as_str())
    }

    pub(crate) fn is_true(&self, name: &str) -> bool {
        self.option(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    /// The options whose names start with `prefix`, without it.
    pub(crate) fn prefixed<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a str)> {
        let options = self.options.iter();
        options.filter_map(move |(name, value)| Some((name.strip_prefix(prefix)?, value.as_str())))
    }
}

/// The sections of a JAAS file, such as `KafkaServer` and `KafkaClient`.
#[derive(Clone)]
pub struct JaasFile {
    sections: BTreeMap<String, Vec<Entry>>,
}

impl JaasFile {
    /// Reads the file that `-Djava.security.auth.login.config` in `KAFKA_OPTS` names, if any.
    pub fn from_env() -> Result<Option<Self>, ConfigError> {
        let Some(value) = java::property(FILE_PROPERTY) else { return Ok(None) };
        // Java also takes a second equals sign, and a URL.
        let path = value.trim_start_matches('=');
        let path =
            path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path);
        Self::read(Path::new(path)).map(Some)
    }

    /// Reads a file in UTF-8, UTF-16 or ISO-8859-1.
    pub fn read(path: &Path) -> Result<Self, ConfigError> {
        let error =
            |reason| ConfigError::new(FILE_PROPERTY, format!("{}: {reason}", path.display()));
        let file = fs::File::open(path).map_err(|e| error(e.to_string()))?;
        // A buffer that grows would leave copies of the passwords behind.
        let size = file.metadata().ok().and_then(|it| usize::try_from(it.len()).ok()).unwrap_or(0);
        let mut bytes = Zeroizing::new(Vec::with_capacity(size.min(FILE_BYTES_MAX) + 1));
        let mut file = file.take(FILE_BYTES_MAX as u64 + 1);
        if file.read_to_end(&mut bytes).map_err(|e| error(e.to_string()))? > FILE_BYTES_MAX {
            return Err(error(format!("the file exceeds {} MiB", FILE_BYTES_MAX >> 20)));
        }
        Self::parse(&Zeroizing::new(decode(&bytes))).map_err(|e| error(e.reason))
    }

    /// Parses the text of a file. `${name}` in a value is a system property from `KAFKA_OPTS`.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        let mut parser = Parser::new(text, true);
        let sections = parser.sections().map_err(|reason| parser.error(FILE_PROPERTY, reason))?;
        Ok(Self { sections })
    }

    pub(crate) fn section(&self, name: &str) -> Option<&[Entry]> {
        self.sections.get(name).map(Vec::as_slice).filter(|entries| !entries.is_empty())
    }
}

impl fmt::Debug for JaasFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JaasFile").field("sections", &self.sections.keys()).finish()
    }
}

/// Parses the value of `sasl.jaas.config`, which holds exactly one login module.
pub(crate) fn parse_setting(setting: &str, text: &str) -> Result<Entry, ConfigError> {
    let mut parser = Parser::new(text, false);
    parser.only_entry().map_err(|reason| parser.error(setting, reason))
}

enum Token {
    /// A word or a quoted string.
    Text(String),
    Symbol(char),
    End,
}

type Parsed<T> = Result<T, &'static str>;

struct Parser<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
    /// Only files expand properties: a setting can be changed through the API.
    expands: bool,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str, expands: bool) -> Self {
        Self { rest: text.chars().peekable(), line: 1, expands }
    }

    fn error(&self, setting: &str, reason: &str) -> ConfigError {
        ConfigError::new(setting, format!("invalid JAAS syntax in line {}: {reason}", self.line))
    }

    fn sections(&mut self) -> Parsed<BTreeMap<String, Vec<Entry>>> {
        let mut sections = BTreeMap::new();
        loop {
            let name = match self.token()? {
                Token::End => return Ok(sections),
                Token::Text(name) => name,
                Token::Symbol(_) => return Err("expected the name of a section"),
            };
            self.symbol('{', "expected '{' after the name of a section")?;
            let mut entries = Vec::new();
            loop {
                match self.token()? {
                    Token::Symbol('}') => break,
                    Token::Text(class) => entries.push(self.entry(class)?),
                    _ => return Err("expected a login module or '}'"),
                }
            }
            self.symbol(';', "expected ';' after '}'")?;
            if sections.insert(name, entries).is_some() {
                return Err("two sections have the same name");
            }
        }
    }

    fn only_entry(&mut self) -> Parsed<Entry> {
        let Token::Text(class) = self.token()? else { return Err("expected a login module") };
        let entry = self.entry(class)?;
        match self.token()? {
            Token::End => Ok(entry),
            _ => Err("expected only one login module"),
        }
    }

    fn entry(&mut self, class: String) -> Parsed<Entry> {
        let flags = ["required", "requisite", "sufficient", "optional"];
        match self.token()? {
            Token::Text(flag) if flags.contains(&flag.to_lowercase().as_str()) => {}
            _ => return Err("expected required, requisite, sufficient or optional"),
        }
        let mut options = BTreeMap::new();
        loop {
            let name = match self.token()? {
                Token::Symbol(';') => return Ok(Entry { class, options }),
                Token::Text(name) => name,
                _ => return Err("expected an option or ';' (quote values that contain symbols)"),
            };
            self.symbol('=', "expected '=' after the name of an option")?;
            let Token::Text(value) = self.token()? else { return Err("expected a value") };
            let value = Zeroizing::new(value);
            options.insert(name, if self.expands { expand(&value)? } else { value });
        }
    }

    fn symbol(&mut self, expected: char, reason: &'static str) -> Parsed<()> {
        match self.token()? {
            Token::Symbol(symbol) if symbol == expected => Ok(()),
            _ => Err(reason),
        }
    }

    fn next(&mut self) -> Option<char> {
        let c = self.rest.next()?;
        self.line += usize::from(c == '\n' || (c == '\r' && self.rest.peek() != Some(&'\n')));
        Some(c)
    }

    /// The tokens of Java's `StreamTokenizer`, except that a number is a word too.
    fn token(&mut self) -> Parsed<Token> {
        let in_word = |c: &char| c.is_ascii_alphanumeric() || "-_$.*".contains(*c) || *c > '\u{9f}';
        while let Some(c) = self.next() {
            match c {
                '\0'..=' ' => {}
                '/' if self.rest.next_if_eq(&'*').is_some() => {
                    while self.next().ok_or("a comment is not closed")? != '*'
                        || self.rest.next_if_eq(&'/').is_none()
                    {}
                }
                '/' => while self.rest.next_if(is_in_line).is_some() {},
                '"' | '\'' => return self.string(c).map(Token::Text),
                _ if in_word(&c) => {
                    let mut word = String::from(c);
                    word.extend(std::iter::from_fn(|| self.rest.next_if(in_word)));
                    return Ok(Token::Text(word));
                }
                _ => return Ok(Token::Symbol(c)),
            }
        }
        Ok(Token::End)
    }

    fn string(&mut self, quote: char) -> Parsed<String> {
        const OPEN: &str = "a quote is not closed";
        let mut text = String::new();
        loop {
            match self.rest.next_if(is_in_line).ok_or(OPEN)? {
                '\\' => {
                    let escaped = self.next().ok_or(OPEN)?;
                    text.push(self.unescape(escaped));
                }
                c if c == quote => return Ok(text),
                c => text.push(c),
            }
        }
    }

    fn unescape(&mut self, escaped: char) -> char {
        match escaped {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            '0'..='7' => {
                let more = std::iter::from_fn(|| self.rest.next_if(|c| c.is_digit(8)));
                let digits = more.take(if escaped <= '3' { 2 } else { 1 });
                char::from(digits.fold(escaped as u8 - b'0', |n, c| n * 8 + (c as u8 - b'0')))
            }
            other => other,
        }
    }
}

fn is_in_line(c: &char) -> bool {
    !matches!(c, '\n' | '\r')
}

fn expand(mut rest: &str) -> Parsed<Zeroizing<String>> {
    let mut value = Zeroizing::new(String::new());
    while let Some((before, after)) = rest.split_once("${")
        && let Some((name, after)) = after.split_once('}')
    {
        value.push_str(before);
        value.push_str(&java::expansion(name).ok_or("KAFKA_OPTS does not define a ${property}")?);
        rest = after;
    }
    value.push_str(rest);
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_read_as_java_reads_them() {
        let text = r#"a.B REQUIRED /* x=1; **/ word=a-b_c.d n=12 "user_a@b"='it"s' // y=2
            escapes="\"\\\t\101\477\q" literal="${/}";"#;
        let entry = parse_setting("s", text).unwrap();
        assert_eq!(entry.class, "a.B");
        assert_eq!(
            Vec::from_iter(entry.prefixed("")),
            [
                ("escapes", "\"\\\tA'7q"),
                ("literal", "${/}"),
                ("n", "12"),
                ("user_a@b", "it\"s"),
                ("word", "a-b_c.d"),
            ]
        );
    }

    #[test]
    fn files_have_sections_and_expand_properties() {
        let text = "KafkaServer {\n a.B required p=\"x${/}y${\";\n c.D optional;\n};\nEmpty {};";
        let file = JaasFile::parse(text).unwrap();
        let entries = file.section("KafkaServer").unwrap();
        assert_eq!((entries.len(), entries[0].option("p")), (2, Some("x/y${")));
        assert!(file.section("Empty").is_none());
    }

    #[test]
    fn files_load_with_any_line_ending_and_encoding() {
        let folder = tempfile::tempdir().unwrap();
        let read = |bytes: &[u8]| {
            fs::write(folder.path().join("jaas"), bytes).unwrap();
            JaasFile::read(&folder.path().join("jaas"))
        };
        for ending in ["\n", "\r\n", "\r"] {
            let text = ["// A comment", "A {", "a.B required p=\"ä\";", "};", ""].join(ending);
            let marked = format!("\u{feff}{text}");
            for bytes in [
                text.clone().into_bytes(),
                text.chars().map(|c| u8::try_from(c).unwrap()).collect(),
                marked.encode_utf16().flat_map(u16::to_be_bytes).collect(),
                marked.into_bytes(),
            ] {
                assert_eq!(read(&bytes).unwrap().section("A").unwrap()[0].option("p"), Some("ä"));
            }
            let error = read(text.replace("ä\"", "").as_bytes()).unwrap_err().to_string();
            assert!(error.contains("line 3: a quote is not closed"), "{error}");
        }
    }

    #[test]
    fn errors_give_the_line_but_not_the_text() {
        for text in [
            "",
            "a.B canary;",
            "a.B required p=\"canary\"",
            "a.B required p=\"canary;",
            "a.B required p=x canary;",
            "a.B required p=canary!;",
            "a.B required p=; canary",
            "a.B required; canary required;",
            "a.B required /* canary",
        ] {
            let error = parse_setting("s", &format!("\n{text}")).err().expect(text).to_string();
            assert!(error.contains("line 2") && !error.contains("canary"), "{error}");
        }
        for text in ["A {}", "A {}; A {};", "A { a.B required p=\"${canary}\"; };", "{", "A {"] {
            let error = JaasFile::parse(text).expect_err(text).to_string();
            assert!(error.starts_with(FILE_PROPERTY) && !error.contains("canary"), "{error}");
        }
    }
}
