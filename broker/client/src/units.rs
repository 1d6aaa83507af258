//! Durations and sizes in the values of configs and quotas, such as `7d` and `10GiB`.
//!
//! Brokers accept only plain numbers. The name of a config tells their unit.

use std::borrow::Cow;

use crate::ambiguity::{check_bits, check_comma, check_months, check_point};
use crate::time::{check_duration, parse_duration};

const BYTE_UNITS: [(&str, u64); 5] =
    [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];
const TIME_UNITS: [(&str, u64); 5] =
    [("d", 86_400_000), ("h", 3_600_000), ("min", 60_000), ("s", 1_000), ("ms", 1)];

#[derive(Clone, Copy)]
enum Unit {
    /// A duration of this many milliseconds.
    Time(u64),
    Bytes,
    BytesPerSecond,
}

fn unit_of(name: &str) -> Option<Unit> {
    let times = [(".ms", 1), (".seconds", 1_000), (".minutes", 60_000), (".hours", 3_600_000)];
    let rates = ["byte_rate", "throttled.rate", "bytes.per.second", "bytes.per.sec"];
    if let Some((_, ms)) = times.into_iter().find(|(ending, _)| name.ends_with(ending)) {
        Some(Unit::Time(ms))
    } else if rates.iter().any(|ending| name.ends_with(ending)) {
        Some(Unit::BytesPerSecond)
    } else {
        (name.contains(".bytes") || name.ends_with("buffer.size")).then_some(Unit::Bytes)
    }
}

/// Whether -1 means "no limit". In `local.retention.*`, it does too, and -2 inherits the total.
fn is_retention(name: &str) -> bool {
    ["retention.ms", "retention.bytes", "log.retention.minutes", "log.retention.hours"]
        .iter()
        .any(|ending| name.ends_with(ending))
        && !name.contains("delete.retention")
}

/// Whether records are deleted beyond this duration or size.
fn deletes_after(name: &str) -> bool {
    name.contains("retention") || name.contains("min.compaction.lag")
}

/// Refuses a number, a size or a rate that has two readings, such as `1,000` or `100Mb/s`.
///
/// # Errors
/// The message gives both readings.
pub fn check_amount(text: &str) -> Result<(), String> {
    check_comma(text).and_then(|()| check_bits(text))
}

/// Parses `512`, `64K`, `1.5GiB` or `10 MB`. Every unit is a power of 1024. [`check_amount`] has
/// the reason for which an ambiguous size is refused.
#[must_use]
pub fn parse_bytes(text: &str) -> Option<u64> {
    check_amount(text).ok()?;
    let lower = text.trim().to_ascii_lowercase();
    let unit = lower.trim_start_matches(|it: char| it.is_ascii_digit() || it == '.');
    let number = lower.strip_suffix(unit)?;
    let power = match unit.trim_start() {
        "" | "b" => 0,
        "k" | "kb" | "ki" | "kib" => 10,
        "m" | "mb" | "mi" | "mib" => 20,
        "g" | "gb" | "gi" | "gib" => 30,
        "t" | "tb" | "ti" | "tib" => 40,
        _ => return None,
    };
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let scale = 10_u128.checked_pow(fraction.len().try_into().ok()?)?;
    let scaled = format!("{whole}{fraction}").parse::<u128>().ok()?.checked_mul(1 << power)?;
    u64::try_from(scaled / scale).ok().filter(|_| power > 0 || fraction.is_empty())
}

/// The value of a config as a broker accepts it. A value without a unit is unchanged.
///
/// # Errors
/// The unit does not fit the config, or is ambiguous.
pub fn plain<'a>(name: &str, value: &'a str) -> Result<Cow<'a, str>, String> {
    let text = value.trim();
    let named = |reason: String| format!("{name}={reason}");
    let is_quota = name.ends_with("_rate") || name.ends_with("_percentage");
    if (is_quota || unit_of(name).is_some()) && text.starts_with(|it: char| it.is_ascii_digit()) {
        check_amount(text).map_err(named)?;
        if deletes_after(name) {
            check_point(text).map_err(named)?;
        }
    }
    let Some(unit) = unit_of(name).filter(|_| text.parse::<f64>().is_err()) else {
        return Ok(value.into());
    };
    if is_retention(name) && ["unlimited", "forever"].iter().any(|it| text.eq_ignore_ascii_case(it))
    {
        return Ok("-1".into());
    }
    if !text.starts_with(|it: char| it.is_ascii_digit()) {
        return Ok(value.into());
    }
    let invalid = |expected: &str| format!("{name}={text:.40}: expected {expected}");
    let number = match unit {
        Unit::Time(ms) => {
            check_duration(text).map_err(named)?;
            // A user who means months would lose records.
            if deletes_after(name) {
                check_months(text).map_err(named)?;
            }
            let nanos = parse_duration(text).map(|it| it.as_nanos());
            let nanos = nanos.map_err(|_| invalid("a duration such as 500ms, 30min, 12h or 7d"))?;
            let step = u128::from(ms) * 1_000_000;
            let whole = nanos.is_multiple_of(step).then_some(nanos / step);
            whole.ok_or_else(|| invalid(&format!("a multiple of {}", scaled(ms, &TIME_UNITS))))
        }
        Unit::Bytes | Unit::BytesPerSecond => {
            let rate = text.strip_suffix("/s").filter(|_| matches!(unit, Unit::BytesPerSecond));
            let bytes = parse_bytes(rate.unwrap_or(text));
            bytes.map(u128::from).ok_or_else(|| invalid("a size such as 512KiB, 100MiB or 10GiB"))
        }
    };
    Ok(number?.to_string().into())
}

/// As [`plain`], and refuses a number whose unit was probably forgotten, such as `retention.ms=7`.
///
/// # Errors
/// Those of [`plain`], and a number so small that it would delete a topic's records or stop a client.
pub fn deliberate<'a>(name: &str, value: &'a str) -> Result<Cow<'a, str>, String> {
    let deletes = is_retention(name) && !name.contains("local.");
    let (least, unit, example) = match unit_of(name) {
        Some(Unit::Time(1)) if deletes => (60_000, "ms", "d"),
        Some(Unit::Bytes) if deletes => (1 << 20, "B", "GiB"),
        Some(Unit::BytesPerSecond) => (1 << 10, "B", "MiB"),
        _ => return plain(name, value),
    };
    match value.trim().parse::<u64>() {
        Ok(number) if (1..least).contains(&number) => Err(format!(
            "{name}={number} means {number} {unit}; add the unit, as in {number}{unit} or {number}{example}"
        )),
        _ => plain(name, value),
    }
}

/// The value of the config `from` in the unit of its synonym `to`.
pub(crate) fn converted(from: &str, to: &str, value: &str) -> String {
    match (unit_of(from), unit_of(to), value.parse::<u64>()) {
        (Some(Unit::Time(from)), Some(Unit::Time(to)), Ok(number)) => {
            (number.saturating_mul(from) / to).to_string()
        }
        _ => value.to_owned(),
    }
}

/// The value with its unit, such as `7 d`, if it has one and that is easier to read.
#[must_use]
pub fn readable(name: &str, value: &str) -> Option<String> {
    let (unit, number) = (unit_of(name)?, value.trim().parse::<i64>().ok()?);
    if number == i64::MAX || (number == -1 && is_retention(name)) {
        return Some("unlimited".to_owned());
    }
    let number = u64::try_from(number).ok().filter(|it| *it > 0)?;
    Some(match unit {
        Unit::Time(ms) => scaled(number.checked_mul(ms)?, &TIME_UNITS),
        Unit::Bytes => scaled(number, &BYTE_UNITS),
        Unit::BytesPerSecond => format!("{}/s", scaled(number, &BYTE_UNITS)),
    })
}

/// A size in its largest unit, such as `1.5 GiB`.
#[must_use]
pub fn readable_bytes(bytes: u64) -> String {
    if bytes == 0 { "0 B".to_owned() } else { scaled(bytes, &BYTE_UNITS) }
}

/// A positive number in the largest unit that it fills.
fn scaled(number: u64, units: &[(&str, u64)]) -> String {
    let (name, size) = units.iter().find(|(_, size)| number >= *size).unwrap_or(&("", 1));
    let text = format!("{:.2}", number as f64 / *size as f64);
    let is_exact = (u128::from(number) * 100).is_multiple_of(u128::from(*size));
    let about = if is_exact { "" } else { "about " };
    format!("{about}{} {name}", text.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_become_the_number_that_the_name_asks_for() {
        for (name, value, expected) in [
            ("retention.ms", "7d", "604800000"),
            ("retention.ms", "1.5 h", "5400000"),
            ("retention.ms", "30min", "1800000"),
            ("retention.ms", "1y", "31536000000"),
            ("retention.ms", "forever", "-1"),
            ("local.retention.ms", "-2", "-2"),
            ("segment.ms", "10m", "600000"),
            ("log.retention.hours", "2d", "48"),
            ("retention.bytes", "10GiB", "10737418240"),
            ("segment.bytes", "1.5 mb", "1572864"),
            ("producer_byte_rate", "1MiB/s", "1048576"),
            ("producer_byte_rate", "1e6", "1e6"),
            ("cleanup.policy", "7d", "7d"),
            ("retention.ms", "", ""),
        ] {
            assert_eq!(plain(name, value).as_deref(), Ok(expected), "{name}={value}");
        }
    }

    #[test]
    fn a_wrong_or_ambiguous_unit_is_refused() {
        for (name, value) in [
            ("retention.ms", "6m"),
            ("retention.ms", "6M"),
            ("retention.ms", "1mo"),
            ("retention.ms", "10GiB"),
            ("retention.ms", "86,400,000"),
            ("log.retention.hours", "90min"),
            ("retention.bytes", "7d"),
            ("retention.bytes", "1MiB/s"),
            ("retention.bytes", "1,5G"),
            ("retention.bytes", "1.5b"),
            ("retention.bytes", "99999999999T"),
        ] {
            assert!(plain(name, value).is_err(), "{name}={value}");
        }
    }

    #[test]
    fn an_ambiguous_value_is_refused_with_both_readings() {
        for (name, value, readings) in [
            ("retention.ms", "8.760h", "write 8760h, or 8.76h"),
            ("retention.ms", "6m", "write 6min for minutes, or 180d"),
            ("min.compaction.lag.ms", "1m", "write 1min for minutes, or 30d"),
            ("retention.bytes", "1.500GB", "write 1500GB, or 1.5GB"),
            ("retention.bytes", "1,000MB", "write 1000MB, or 1MB"),
            ("producer_byte_rate", "100,000", "write 100000, or 100 "),
            ("producer_byte_rate", "100Mb/s", "write 100MB/s for bytes, or an eighth"),
            ("connection_creation_rate", "1,000", "write 1000, or 1 "),
        ] {
            let error = plain(name, value).expect_err(value);
            assert!(error.contains(readings), "{error}");
        }
        assert_eq!(plain("request_percentage", "12.500").as_deref(), Ok("12.500"));
        assert_eq!(plain("retention.bytes", "0.125KiB").as_deref(), Ok("128"));
    }

    #[test]
    fn a_forgotten_unit_is_refused_where_it_does_harm() {
        for name in ["retention.ms", "log.retention.bytes", "consumer_byte_rate"] {
            assert!(deliberate(name, "7").is_err(), "{name}");
            assert_eq!(deliberate(name, "86400000").as_deref(), Ok("86400000"));
        }
        for (name, value) in [
            ("retention.ms", "7ms"),
            ("log.retention.hours", "7"),
            ("local.retention.ms", "7"),
            ("delete.retention.ms", "7"),
        ] {
            assert_eq!(deliberate(name, value).as_deref(), Ok("7"), "{name}");
        }
    }

    #[test]
    fn a_readable_value_can_be_entered_again_unless_it_is_rounded() {
        for (name, value, expected) in [
            ("retention.ms", "604800000", "7 d"),
            ("retention.ms", "-1", "unlimited"),
            ("segment.ms", "90000", "1.5 min"),
            ("log.retention.hours", "240", "10 d"),
            ("segment.bytes", "1073741824", "1 GiB"),
            ("consumer_byte_rate", "102400", "100 KiB/s"),
        ] {
            assert_eq!(readable(name, value).as_deref(), Some(expected));
            assert_eq!(plain(name, expected).as_deref(), Ok(value));
        }
        assert_eq!(readable("max.message.bytes", "1048588").as_deref(), Some("about 1 MiB"));
        assert_eq!(readable("local.retention.ms", "-2"), None);
    }
}
