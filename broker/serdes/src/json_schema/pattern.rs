//! Finds syntax errors in a regular expression of Java, whose clients compile each pattern.
//!
//! It never rejects what Java accepts. `docs/schema-formats.md` lists the errors that it misses.

use std::iter::Peekable;
use std::str::Chars;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Class,
    Range,
    Group,
    Repetition,
    Escape,
}

impl Fault {
    pub(super) fn reason(self) -> &'static str {
        match self {
            Self::Class => "a character class is not closed",
            Self::Range => "a range of characters is invalid",
            Self::Group => "a group is unbalanced or of an unknown kind",
            Self::Repetition => "a repetition is malformed or has nothing to repeat",
            Self::Escape => "an escape sequence is invalid",
        }
    }
}

/// What an escape sequence stands for.
enum Escaped {
    /// One character, with its code if that is certain.
    Character(Option<u32>),
    Set,
    /// A boundary, a back reference or several characters, which no class can hold.
    Other,
}

struct Scanner<'a>(Peekable<Chars<'a>>);

pub(super) fn check(pattern: &str) -> Result<(), Fault> {
    if pattern.contains("\\Q") { Ok(()) } else { Scanner(pattern.chars().peekable()).scan() }
}

impl Scanner<'_> {
    fn scan(&mut self) -> Result<(), Fault> {
        let (mut depth, mut has_operand) = (0_usize, false);
        while let Some(next) = self.0.next() {
            match next {
                '\\' => _ = self.escape()?,
                '[' => self.class()?,
                '(' if self.eats("?") && !self.group_kind()? => {
                    let flags = self.run(|it| "idmsuxcU-".contains(it));
                    if flags.contains('x') {
                        return Ok(());
                    } else if self.eats(":") {
                        depth += 1;
                    } else if !self.eats(")") {
                        return Err(Fault::Group);
                    }
                }
                '(' => depth += 1,
                ')' => depth = depth.checked_sub(1).ok_or(Fault::Group)?,
                '*' | '+' | '?' if !has_operand => return Err(Fault::Repetition),
                '{' => self.bounds()?,
                _ => {}
            }
            let repeats = "*+?{".contains(next);
            if repeats {
                self.eats("?+");
            }
            has_operand = !repeats && !"(|".contains(next);
        }
        if depth == 0 { Ok(()) } else { Err(Fault::Group) }
    }

    /// Consumes the next character if it is one of these.
    fn eats(&mut self, choices: &str) -> bool {
        self.0.next_if(|it| choices.contains(*it)).is_some()
    }

    fn run(&mut self, is_part: impl Fn(char) -> bool) -> String {
        std::iter::from_fn(|| self.0.next_if(|it| is_part(*it))).collect()
    }

    /// Consumes what follows `(?` in a group without flags, if it is one.
    fn group_kind(&mut self) -> Result<bool, Fault> {
        if !self.eats("<") {
            return Ok(self.eats("=!>"));
        }
        if self.eats("=!") || self.name() { Ok(true) } else { Err(Fault::Group) }
    }

    /// Consumes a group's name and its `>`.
    fn name(&mut self) -> bool {
        let name = self.run(|it| it.is_ascii_alphanumeric());
        name.starts_with(|it: char| it.is_ascii_alphabetic()) && self.eats(">")
    }

    fn bounds(&mut self) -> Result<(), Fault> {
        let least = self.run(|it| it.is_ascii_digit());
        let most = if self.eats(",") { self.run(|it| it.is_ascii_digit()) } else { String::new() };
        let is_ordered = least
            .parse::<i32>()
            .is_ok_and(|least| most.is_empty() || most.parse().is_ok_and(|it: i32| least <= it));
        if is_ordered && self.eats("}") { Ok(()) } else { Err(Fault::Repetition) }
    }

    fn class(&mut self) -> Result<(), Fault> {
        let (mut depth, mut is_first) = (1_usize, true);
        self.eats("^");
        while depth > 0 {
            let next = self.0.next().ok_or(Fault::Class)?;
            match next {
                '[' => {
                    depth += 1;
                    self.eats("^");
                }
                ']' if !is_first => depth -= 1,
                '&' if self.eats("&") => {}
                _ => self.range(next)?,
            }
            is_first = next == '[';
        }
        Ok(())
    }

    /// Consumes a member of a class, and the rest of its range if it starts one.
    fn range(&mut self, first: char) -> Result<(), Fault> {
        let Escaped::Character(low) = self.member(first)? else { return Ok(()) };
        if !self.eats("-") {
            return Ok(());
        }
        let Some(last) = self.0.next_if(|it| !"[]".contains(*it)) else { return Ok(()) };
        match self.member(last)? {
            Escaped::Character(high) if low.zip(high).is_none_or(|it| it.0 <= it.1) => Ok(()),
            _ => Err(Fault::Range),
        }
    }

    fn member(&mut self, first: char) -> Result<Escaped, Fault> {
        if first != '\\' {
            return Ok(Escaped::Character(Some(first.into())));
        }
        match self.escape()? {
            Escaped::Other => Err(Fault::Escape),
            escaped => Ok(escaped),
        }
    }

    fn escape(&mut self) -> Result<Escaped, Fault> {
        let unknown = Escaped::Character(None);
        let escaped = match self.0.next().ok_or(Fault::Escape)? {
            'd' | 'D' | 'h' | 'H' | 's' | 'S' | 'V' | 'w' | 'W' => Some(Escaped::Set),
            'a' | 'e' | 'f' | 'n' | 'r' | 't' | 'v' => Some(unknown),
            'b' if self.0.clone().take(3).eq("{g}".chars()) => {
                self.braces().then_some(Escaped::Other)
            }
            'A' | 'b' | 'B' | 'G' | 'R' | 'X' | 'z' | 'Z' | '1'..='9' => Some(Escaped::Other),
            'k' => (self.eats("<") && self.name()).then_some(Escaped::Other),
            'p' | 'P' if self.0.peek() == Some(&'{') => self.braces().then_some(Escaped::Set),
            'p' | 'P' => self.0.next_if(char::is_ascii_uppercase).map(|_| Escaped::Set),
            'x' if self.0.peek() == Some(&'{') => self.braces().then_some(unknown),
            'N' => self.braces().then_some(unknown),
            'x' => self.hexadecimal(2),
            'u' => self.hexadecimal(4),
            'c' => self.0.next().map(|_| unknown),
            '0' => (!self.run(|it| it.is_digit(8)).is_empty()).then_some(unknown),
            other if other.is_ascii_alphabetic() => None,
            other => Some(Escaped::Character(Some(other.into()))),
        };
        escaped.ok_or(Fault::Escape)
    }

    fn braces(&mut self) -> bool {
        self.eats("{") && !self.run(|it| it != '}').is_empty() && self.eats("}")
    }

    fn hexadecimal(&mut self, digits: usize) -> Option<Escaped> {
        let code =
            (0..digits).try_fold(0, |code, _| Some(code * 16 + self.0.next()?.to_digit(16)?))?;
        // A surrogate is only half of a character.
        Some(Escaped::Character(char::from_u32(code).map(u32::from)))
    }
}
