//! Reads the operand of a condition as a field's type, and compares values with it.

use std::cmp::Ordering;

use jiff::civil::Time;
use jiff::fmt::temporal::Pieces;
use jiff::tz::Offset;
use kelda_serdes::FieldType;

use crate::time::{self, Form, Moment};

const DAY_NANOS: i128 = 86_400_000_000_000;

/// An operand as one type. Times are in nanoseconds, and other types use the operand's text.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) enum Limit {
    Instant(i128),
    TimeOfDay(i128),
    Duration(i128),
    Number,
    Boolean,
    Uuid,
    Symbol,
    Text,
    /// The value's JSON type decides.
    Untyped,
}

impl Limit {
    /// `is_ordered` stands for `<`, `<=`, `>` and `>=`. The error says what the field is, and why
    /// `text` does not fit.
    pub(super) fn of(kind: FieldType, text: &str, is_ordered: bool) -> Result<Self, String> {
        let moment = |name| time::parse_moment(text).map_err(|why| format!("{name}: {why}"));
        let clock = || time::parse_date_time(&format!("1970-01-01T{text}")).ok();
        let refused = |text: &str| Err(text.to_owned());
        match kind {
            FieldType::Timestamp | FieldType::LocalTimestamp => {
                let Moment { nanos, form } = moment("a timestamp")?;
                if form == Form::Date && !is_ordered {
                    refused("a timestamp: add the time, or select a day with `>=` and `<`")
                } else if kind == FieldType::Timestamp || matches!(form, Form::Date | Form::Local) {
                    Ok(Self::Instant(nanos))
                } else {
                    refused("a timestamp without a time zone: write one such as 2026-12-17T06:00")
                }
            }
            FieldType::Date => {
                let Moment { nanos, form } = moment("a date")?;
                let span =
                    if let Form::Age(age) = form { age.as_nanos().cast_signed() } else { nanos };
                if span % DAY_NANOS != 0 {
                    return refused("a date: write one such as 2026-12-17, or an age in days");
                }
                Ok(Self::Instant(nanos - nanos.rem_euclid(DAY_NANOS)))
            }
            FieldType::Time | FieldType::LocalTime => {
                match clock().filter(|it| kind == FieldType::Time || it.form == Form::Local) {
                    Some(time) => Ok(Self::TimeOfDay(time.nanos.rem_euclid(DAY_NANOS))),
                    None => refused("a time of day: write one such as 06:30"),
                }
            }
            FieldType::Duration => {
                duration(text).map(Self::Duration).map_err(|why| format!("a duration: {why}"))
            }
            FieldType::Number if Decimal::parse(text).is_some() || is_special(text) => {
                Ok(Self::Number)
            }
            FieldType::Number => refused("a number: write one such as 42 or 9.5"),
            FieldType::Boolean if matches!(text, "true" | "false") => Ok(Self::Boolean),
            FieldType::Boolean => refused("a boolean: write true or false"),
            FieldType::Uuid => Ok(Self::Uuid),
            FieldType::Enum if is_ordered => refused("an enum: compare it with `=` or `!=`"),
            FieldType::Enum => Ok(Self::Symbol),
            FieldType::Text if is_ordered => Ok(Self::Untyped),
            FieldType::Text => Ok(Self::Text),
            FieldType::Object => refused("an object: name one of its fields"),
            FieldType::Any => Ok(Self::Untyped),
        }
    }

    /// How a value compares with the operand. `None` if the value is not of this type.
    pub(super) fn compare(self, value: &str, is_string: bool, operand: &str) -> Option<Ordering> {
        let string = is_string.then_some(value);
        match self {
            Self::Instant(limit) => Some(instant(string?)?.cmp(&limit)),
            Self::TimeOfDay(limit) => {
                let nanos = instant(&format!("1970-01-01T{}", string?))?;
                Some(nanos.rem_euclid(DAY_NANOS).cmp(&limit))
            }
            Self::Duration(limit) => Some(duration(string?).ok()?.cmp(&limit)),
            Self::Number if is_special(value) || is_special(operand) => {
                let order = value.parse::<f64>().ok()?.partial_cmp(&operand.parse().ok()?);
                order.or_else(|| (value == operand).then_some(Ordering::Equal))
            }
            Self::Number => compare_numbers(value, operand),
            Self::Boolean => {
                (!is_string && matches!(value, "true" | "false")).then(|| value.cmp(operand))
            }
            Self::Uuid => {
                let [value, operand] =
                    [string?, operand].map(|it| it.bytes().map(|byte| byte.to_ascii_lowercase()));
                Some(value.cmp(operand))
            }
            // Protobuf prints the number of a symbol that its schema lacks.
            Self::Symbol => Some(value.cmp(operand)),
            Self::Text => Some(string?.cmp(operand)),
            Self::Untyped => None,
        }
    }
}

/// Whether the text is one of the floats that JSON has no number for.
fn is_special(text: &str) -> bool {
    matches!(text, "NaN" | "Infinity" | "-Infinity")
}

/// A date or a time in ISO 8601, as programs write it. It is UTC unless it has an offset.
fn instant(text: &str) -> Option<i128> {
    // `20261217` is a number.
    let pieces = Pieces::parse(text.get(4..5).filter(|it| *it == "-").and(Some(text))?).ok()?;
    let time = pieces.date().to_datetime(pieces.time().unwrap_or(Time::MIN));
    Some(time::to_nanos(time, pieces.to_numeric_offset().unwrap_or(Offset::UTC)))
}

fn duration(text: &str) -> Result<i128, String> {
    let (sign, text) = text.strip_prefix('-').map_or((1, text), |rest| (-1, rest));
    Ok(sign * time::parse_duration(text)?.as_nanos().cast_signed())
}

pub(super) fn is_number(text: &str) -> bool {
    Decimal::parse(text).is_some()
}

/// Compares without rounding.
pub(super) fn compare_numbers(left: &str, right: &str) -> Option<Ordering> {
    if let (Ok(left), Ok(right)) = (left.parse::<i64>(), right.parse()) {
        return Some(left.cmp(&right));
    }
    let (left, right) = (Decimal::parse(left)?, Decimal::parse(right)?);
    let size = left.exponent.cmp(&right.exponent).then_with(|| left.digits().cmp(right.digits()));
    Some(left.sign.cmp(&right.sign).then(match left.sign {
        Ordering::Less => size.reverse(),
        Ordering::Equal => Ordering::Equal,
        Ordering::Greater => size,
    }))
}

/// A number of any length, as `0.DIGITS` times a power of ten.
struct Decimal<'a> {
    sign: Ordering,
    /// The digits without leading and trailing zeros. They may include the point.
    significant: &'a str,
    exponent: i64,
}

impl<'a> Decimal<'a> {
    fn parse(text: &'a str) -> Option<Self> {
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (mantissa, exponent) = match unsigned.split_once(['e', 'E']) {
            Some((mantissa, exponent)) => (mantissa, exponent.parse::<i16>().ok()?),
            None => (unsigned, 0),
        };
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let digits = || whole.bytes().chain(fraction.bytes());
        if digits().next().is_none() || !digits().all(|it| it.is_ascii_digit()) {
            return None;
        }
        let zeros = digits().take_while(|it| *it == b'0').count();
        let significant = mantissa.trim_matches(['0', '.']);
        let sign = match significant {
            "" => Ordering::Equal,
            _ if text.starts_with('-') => Ordering::Less,
            _ => Ordering::Greater,
        };
        let shift = i64::try_from(whole.len()).ok()? - i64::try_from(zeros).ok()?;
        Some(Self { sign, significant, exponent: i64::from(exponent) + shift })
    }

    fn digits(&self) -> impl Iterator<Item = u8> {
        self.significant.bytes().filter(|it| *it != b'.')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_compared_without_rounding() {
        let rising: [&[&str]; 9] = [
            &["-1e30"],
            &["-15", "-1.5e1", "-015.00"],
            &["-0.02"],
            &["0", "-0.0", "0e9", ".0"],
            &["0.0201", "201E-4"],
            &["100", "+100.", "1e+2"],
            &["12345678901234567.88"],
            &["12345678901234567.89"],
            &["340282366920938463463374607431768211457"],
        ];
        let all =
            || rising.iter().enumerate().flat_map(|(at, it)| it.iter().map(move |it| (at, it)));
        for ((at, left), (other, right)) in all().flat_map(|it| all().map(move |right| (it, right)))
        {
            assert_eq!(compare_numbers(left, right), Some(at.cmp(&other)), "{left} {right}");
        }
        for text in ["", "-", ".", "1e", "1,5", "1.2.3", "inf", "0x1", "--1"] {
            assert!(!is_number(text), "{text}");
        }
    }
}
