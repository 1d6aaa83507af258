//! The text forms of logical types. An unknown or misplaced logical type is ignored, as the
//! specification requires.

use jiff::civil::{Date, DateTime, Time};
use jiff::{SignedDuration, Timestamp};
use num_bigint::{BigInt, Sign};

use super::{Fault, Kind};
use crate::FieldType;
use crate::json::{Json, Object};

/// Conversion between binary and decimal takes quadratic time.
const DECIMAL_DIGITS_MAX: usize = 1000;
const DECIMAL_BYTES_MAX: usize = 416;
/// A double preserves this many decimal digits.
const EXACT_DIGITS_MAX: usize = 15;

const EPOCH: DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
const MICROSECOND: i64 = 1000;
const MILLISECOND: i64 = 1000 * MICROSECOND;
const SECOND: i64 = 1000 * MILLISECOND;
const DAY: i64 = 86_400 * SECOND;

#[derive(Clone, Copy, Debug)]
pub(super) enum Logical {
    Decimal(Decimal),
    Temporal(Temporal),
    /// On a fixed of 16 bytes. A UUID in a string needs no conversion.
    Uuid,
}

impl Logical {
    pub(super) fn of(kind: &Kind, attributes: &Object) -> Option<Self> {
        let (clock, unit) = match (kind, attributes.get("logicalType")?.as_str()?) {
            (Kind::Bytes | Kind::Fixed(1..=DECIMAL_BYTES_MAX), "decimal") => {
                return Decimal::of(attributes).map(Self::Decimal);
            }
            (Kind::Fixed(16), "uuid") => return Some(Self::Uuid),
            (Kind::Int, "date") => (Clock::Date, DAY),
            (Kind::Int, "time-millis") => (Clock::Time, MILLISECOND),
            (Kind::Long, "time-micros") => (Clock::Time, MICROSECOND),
            (Kind::Long, "timestamp-millis") => (Clock::Utc, MILLISECOND),
            (Kind::Long, "timestamp-micros") => (Clock::Utc, MICROSECOND),
            (Kind::Long, "timestamp-nanos") => (Clock::Utc, 1),
            (Kind::Long, "local-timestamp-millis") => (Clock::Local, MILLISECOND),
            (Kind::Long, "local-timestamp-micros") => (Clock::Local, MICROSECOND),
            (Kind::Long, "local-timestamp-nanos") => (Clock::Local, 1),
            _ => return None,
        };
        Some(Self::Temporal(Temporal { clock, unit }))
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Temporal {
    clock: Clock,
    /// In nanoseconds.
    unit: i64,
}

#[derive(Clone, Copy, Debug)]
enum Clock {
    Date,
    Time,
    Utc,
    Local,
}

impl Temporal {
    pub(super) fn field_type(self) -> FieldType {
        match self.clock {
            Clock::Date => FieldType::Date,
            Clock::Time => FieldType::LocalTime,
            Clock::Utc => FieldType::Timestamp,
            Clock::Local => FieldType::LocalTimestamp,
        }
    }

    /// ISO 8601, or `None` outside the years 0 to 9999, or outside the day for a time.
    pub(super) fn format(self, value: i64) -> Option<String> {
        let nanos = i128::from(value) * i128::from(self.unit);
        let seconds = i64::try_from(nanos / i128::from(SECOND)).ok()?;
        let since_epoch = SignedDuration::new(seconds, (nanos % i128::from(SECOND)) as i32);
        let at = EPOCH.checked_add(since_epoch).ok().filter(|at| at.year() >= 0)?;
        // A fixed number of digits makes the text sort as the time does.
        let digits = (SECOND / self.unit).checked_ilog10().unwrap_or(0) as usize;
        match self.clock {
            Clock::Date => Some(at.date().to_string()),
            Clock::Time => (at.date() == EPOCH.date()).then(|| format!("{:.digits$}", at.time())),
            Clock::Utc => Some(format!("{at:.digits$}Z")),
            Clock::Local => Some(format!("{at:.digits$}")),
        }
    }

    pub(super) fn parse(self, text: &str) -> Result<i64, Fault> {
        let since_epoch = |at: DateTime| at.duration_since(EPOCH).as_nanos();
        // jiff ignores the parts that a type lacks, such as the offset of a local time.
        let local = |text: &str| {
            let has_offset = text.get(10..)?.contains(['+', '-', '[']);
            text.parse().ok().filter(|_| !has_offset).map(since_epoch)
        };
        let (nanos, example) = match self.clock {
            Clock::Date => {
                let date = text.parse::<Date>().ok().filter(|_| text.len() == 10);
                (date.map(|date| since_epoch(date.to_datetime(Time::midnight()))), "2026-01-31")
            }
            Clock::Time => (local(&format!("{}T{text}", EPOCH.date())), "12:30:00"),
            Clock::Utc => {
                // `Timestamp` ends before 9999-12-31, which databases use for "never".
                let utc = text.strip_suffix('Z').and_then(local);
                (
                    utc.or_else(|| Some(text.parse::<Timestamp>().ok()?.as_nanosecond())),
                    "2026-01-31T12:30:00Z",
                )
            }
            Clock::Local => (local(text), "2026-01-31T12:30:00"),
        };
        let nanos = nanos.ok_or_else(|| {
            format!("expected an integer or a string like \"{example}\", found \"{text:.40}\"")
        })?;
        if nanos % i128::from(self.unit) != 0 {
            return Err(format!("{text} has more fractional digits than the type stores").into());
        }
        i64::try_from(nanos / i128::from(self.unit))
            .map_err(|_| format!("{text} is out of range").into())
    }
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Decimal {
    precision: u16,
    scale: u16,
}

impl Decimal {
    fn of(attributes: &Object) -> Option<Self> {
        let number = |json: &Json| json.as_number()?.as_u64();
        let precision = number(attributes.get("precision")?)?.min(DECIMAL_DIGITS_MAX as u64);
        let scale = attributes.get("scale").map_or(Some(0), number)?;
        (precision > 0 && scale <= precision)
            .then_some(Self { precision: precision as u16, scale: scale as u16 })
    }

    pub(super) fn format(self, bytes: &[u8]) -> Result<String, Fault> {
        if bytes.len() > DECIMAL_BYTES_MAX {
            return Err(
                format!("the decimal exceeds the limit of {DECIMAL_DIGITS_MAX} digits").into()
            );
        }
        let (number, scale) = (BigInt::from_signed_bytes_be(bytes), usize::from(self.scale));
        let sign = if number.sign() == Sign::Minus { "-" } else { "" };
        let mut text = format!("{sign}{:0width$}", number.magnitude(), width = scale + 1);
        if scale > 0 {
            text.insert(text.len() - scale, '.');
        }
        Ok(text)
    }

    /// Converts a string or a number to two's complement of at least `size` bytes. Never rounds.
    pub(super) fn parse(self, value: &Json, size: usize) -> Result<Vec<u8>, Fault> {
        let text = match value {
            Json::String(text) => text.clone(),
            Json::Number(number) if number.is_f64() => {
                let text = number.as_f64().unwrap_or(f64::NAN).to_string();
                if text.replace('.', "").trim_start_matches(['-', '0']).len() > EXACT_DIGITS_MAX {
                    return Err(format!(
                        "write a decimal of more than {EXACT_DIGITS_MAX} digits as a string"
                    )
                    .into());
                }
                text
            }
            Json::Number(number) => number.to_string(),
            _ => return Err(format!("expected a decimal, found {}", value.kind()).into()),
        };
        let (sign, unsigned) =
            text.strip_prefix('-').map_or((Sign::Plus, text.as_str()), |rest| (Sign::Minus, rest));
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let invalid = || format!("expected a decimal like \"12.5\", found \"{text:.40}\"");
        if whole.is_empty()
            || !whole.bytes().chain(fraction.bytes()).all(|byte| byte.is_ascii_digit())
        {
            return Err(invalid().into());
        }
        let (whole, fraction) = (whole.trim_start_matches('0'), fraction.trim_end_matches('0'));
        let (precision, scale) = (usize::from(self.precision), usize::from(self.scale));
        if fraction.len() > scale || whole.len() + scale > precision {
            return Err(
                format!("{text:.40} does not fit precision {precision} and scale {scale}").into()
            );
        }
        let magnitude = format!("0{whole}{fraction:0<scale$}").parse().map_err(|_| invalid())?;
        let number = BigInt::from_biguint(sign, magnitude);
        let bytes = number.to_signed_bytes_be();
        let padding = if number.sign() == Sign::Minus { 0xff } else { 0 };
        Ok([vec![padding; size.saturating_sub(bytes.len())], bytes].concat())
    }
}

pub(super) fn format_uuid(bytes: &[u8]) -> String {
    let dash = |at| if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" };
    bytes.iter().enumerate().map(|(at, byte)| format!("{}{byte:02x}", dash(at))).collect()
}

pub(super) fn parse_uuid(text: &str) -> Result<[u8; 16], Fault> {
    let bytes = u128::from_str_radix(&text.replace('-', ""), 16).ok().map(u128::to_be_bytes);
    let bytes = bytes.filter(|bytes| format_uuid(bytes).eq_ignore_ascii_case(text));
    bytes.ok_or_else(|| format!("expected a UUID, found \"{text:.40}\"").into())
}
