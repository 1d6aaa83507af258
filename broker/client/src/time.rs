//! Times as people write them: ISO 8601, UTC where nothing else is said.

use std::time::Duration;

use jiff::civil::DateTime;
use jiff::fmt::strtime;
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo, Timestamp};

use crate::ambiguity;

const MILLISECOND_NANOS: i128 = 1_000_000;
const DAY_SECONDS: u32 = 86_400;
const YEAR_SECONDS: u32 = 365 * DAY_SECONDS;

/// Formats a timestamp as `2026-12-17 06:21:00.123`, or as a number beyond the year 9999.
pub fn format(ms: i64) -> String {
    Timestamp::from_millisecond(ms)
        .map_or_else(|_| ms.to_string(), |time| time.strftime("%F %T%.3f").to_string())
}

/// A point in time, as it was written.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Moment {
    /// Since the epoch. A time without an offset counts as UTC.
    pub(crate) nanos: i128,
    pub(crate) form: Form,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Form {
    Date,
    /// A date and a time without an offset.
    Local,
    /// A time with an offset, or milliseconds.
    Absolute,
    Age(Duration),
}

impl Moment {
    fn ms(self) -> i64 {
        i64::try_from(self.nanos.div_euclid(MILLISECOND_NANOS)).unwrap_or(i64::MAX)
    }
}

/// Nanoseconds since the epoch. Unlike [`Timestamp`], this covers 9999-12-31, which databases use
/// for "never".
pub(crate) fn to_nanos(time: DateTime, offset: Offset) -> i128 {
    const EPOCH: DateTime = jiff::civil::datetime(1970, 1, 1, 0, 0, 0, 0);
    time.duration_since(EPOCH).as_nanos() - offset.duration_since(Offset::UTC).as_nanos()
}

/// Parses a date with an optional time and UTC offset to milliseconds since the epoch.
pub fn parse(text: &str) -> Result<i64, String> {
    parse_date_time(text).map(Moment::ms)
}

/// As [`parse`], with all digits.
pub(crate) fn parse_date_time(text: &str) -> Result<Moment, String> {
    ambiguity::check_date_order(text)?;
    let parse = |format: String| {
        let time = strtime::parse(format, text.replacen(' ', "T", 1)).ok()?;
        let form = match (time.offset(), time.hour()) {
            (None, None) => Form::Date,
            (None, Some(_)) if !text.ends_with('Z') => Form::Local,
            _ => Form::Absolute,
        };
        let offset = time.offset().unwrap_or(Offset::UTC);
        Some(Moment { nanos: to_nanos(time.to_datetime().ok()?, offset), form })
    };
    let zones = |time| ["", "Z", "%z", "%:::z"].map(|zone| format!("%Y-%m-%d{time}{zone}"));
    ["", "T%H:%M", "T%H:%M:%S%.f"].into_iter().flat_map(zones).find_map(parse).ok_or_else(|| {
        format!("{text}: expected a time such as 2026-12-17T06:21:00.000 or 2026-12-17T07:21+01:00")
    })
}

/// Refuses a duration that has two readings wherever it is used.
pub(crate) fn check_duration(text: &str) -> Result<(), String> {
    let is_iso = text.starts_with(['P', 'p']);
    ambiguity::check_comma(text)?;
    let is_capital = text.strip_suffix('M').is_some_and(|it| it.trim().parse::<f64>().is_ok());
    if is_capital || (!is_iso && text.contains(['y', 'Y']) && !text.contains(['d', 'D'])) {
        ambiguity::check_months(text)?;
    }
    Ok(())
}

/// Parses an ISO 8601 duration such as `P1DT2H`, or a short one such as `30m` or `1.5d`. In a
/// short one, `1y` is 365 days.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    check_duration(text)?;
    let lower = text.to_ascii_lowercase();
    let whole = || {
        let span = lower.parse::<Span>().ok()?;
        // Java's tools refuse years in the ISO form.
        let years = u32::try_from(span.get_years()).ok();
        let years = years.filter(|years| *years == 0 || !lower.starts_with('p'))?;
        let rest = span.years(0).to_duration(SpanRelativeTo::days_are_24_hours()).ok()?;
        Duration::from_secs(YEAR_SECONDS.into())
            .checked_mul(years)?
            .checked_add(rest.try_into().ok()?)
    };
    // jiff accepts fractions only of hours and smaller units.
    let fraction = |text: &str, unit, seconds: u32| {
        let count: f64 = text.strip_suffix(unit)?.trim_end().parse().ok()?;
        Duration::try_from_secs_f64(count * f64::from(seconds)).ok()
    };
    whole()
        .or_else(|| fraction(lower.trim_start_matches('p'), 'd', DAY_SECONDS))
        .or_else(|| fraction(lower.trim_start_matches('p'), 'w', 7 * DAY_SECONDS))
        .or_else(|| fraction(&lower, 'y', YEAR_SECONDS))
        .ok_or_else(|| format!("{text}: expected a duration such as PT30M, P1DT2H or 90s"))
}

/// Parses a timeout to whole seconds, at least one: `30`, `5s` or `2min`.
pub fn parse_seconds(text: &str) -> Result<u64, String> {
    check_duration(text)?;
    let duration = || parse_duration(text).ok().filter(|it| it.subsec_nanos() == 0);
    let seconds = text.parse().ok().or_else(|| Some(duration()?.as_secs()));
    seconds
        .filter(|seconds| *seconds > 0)
        .ok_or_else(|| "expected one or more whole seconds, such as 30, 5s or 2min".to_owned())
}

/// Parses milliseconds since the epoch. A number that looks like seconds or like a date is refused.
pub fn parse_milliseconds(text: &str) -> Result<i64, String> {
    let ms = text.parse().map_err(|_| format!("{text:.40}: expected milliseconds since 1970"))?;
    ambiguity::check_milliseconds(ms).map(|()| ms)
}

/// Parses a time, an age such as `2h`, or milliseconds, to milliseconds since the epoch.
pub fn parse_instant(text: &str) -> Result<i64, String> {
    // ListOffsets gives negative timestamps other meanings.
    Ok(parse_moment(text)?.ms().max(0))
}

/// As [`parse_instant`], with all digits, and also before 1970.
pub(crate) fn parse_moment(text: &str) -> Result<Moment, String> {
    if text.parse::<i64>().is_ok() {
        let nanos = i128::from(parse_milliseconds(text)?) * MILLISECOND_NANOS;
        return Ok(Moment { nanos, form: Form::Absolute });
    }
    parse_date_time(text).or_else(|_| {
        ambiguity::check_date_order(text)?;
        ambiguity::check_clock(text)?;
        check_duration(text)?;
        let age = parse_duration(text).ok().filter(|it| i64::try_from(it.as_millis()).is_ok());
        let age = age.ok_or(
            "expected a time such as 2026-12-17T06:00, an age such as 2h, or milliseconds",
        )?;
        let nanos = Timestamp::now().as_nanosecond() - age.as_nanos().cast_signed();
        Ok(Moment { nanos, form: Form::Age(age) })
    })
}

/// As [`parse_instant`], for a time before which records are deleted. Input that is probably a
/// slip is refused.
pub fn parse_cutoff(text: &str) -> Result<i64, String> {
    let ms = parse_instant(text)?;
    ambiguity::check_months(text)?;
    if parse(text).is_err() {
        ambiguity::check_point(text)?;
    }
    if text.parse::<i64>().is_ok() && ms < 10_000_000_000 {
        Err("an age needs a unit, as in 7d".to_owned())
    } else if ms > Timestamp::now().as_millisecond() {
        Err(format!("{} UTC is in the future", format(ms)))
    } else {
        Ok(ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_come_back() {
        for (text, ms) in [
            ("1970-01-01 00:00:00.000", 0),
            ("2000-02-29 23:59:59.999", 951_868_799_999),
            ("2026-12-17 06:21:00.123", 1_797_488_460_123),
            ("1969-12-31 23:59:59.000", -1000),
        ] {
            assert_eq!(format(ms), text);
            assert_eq!(parse(text), Ok(ms));
        }
        assert_eq!(format(i64::MAX), i64::MAX.to_string());
    }

    #[test]
    fn times_may_have_zones_and_lack_parts() {
        let day = 1_797_465_600_000;
        for (text, hours) in [
            ("2026-12-17", 0.0),
            ("2026-12-17T06:30", 6.5),
            ("2026-12-17 6:30", 6.5),
            ("2026-12-17T06:30:00Z", 6.5),
            ("2026-12-17T06:30:00.000+01:00", 5.5),
            ("2026-12-17T06:30-0530", 12.0),
            ("2026-12-17T06:30:00+01", 5.5),
        ] {
            #[allow(clippy::cast_possible_truncation, reason = "whole numbers")]
            let ms = day + (hours * 3_600_000.0) as i64;
            assert_eq!(parse(text), Ok(ms), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "2026-13-01",
            "2026-02-30",
            "2026-12-17T25:00",
            "2026-12-17T1",
            "2026-12-17T01:00+x",
            "2026-12-17T01:00+0199999999999999999",
            "999999999-12-31T23:59:59.999",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn durations_are_iso_or_short() {
        for (text, seconds) in [
            ("PT30M", 1800.0),
            ("P1DT2H", 93_600.0),
            ("PT1.5S", 1.5),
            ("90s", 90.0),
            ("1d", 86_400.0),
            ("P0D", 0.0),
            ("1.5d", 129_600.0),
            ("1H30M", 5400.0),
            ("1y", 31_536_000.0),
            ("2 years 1d", 63_158_400.0),
            ("0.5y", 15_768_000.0),
            ("PT1.500S", 1.5),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
        }
        for text in ["", "P", "5", "P5M", "P1Y", "1mo", "-1y", "PTx", "-5s", "PT1é"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_mark_that_may_separate_thousands_is_refused_with_both_readings() {
        for text in ["8,760h", "604,800s", "PT2,160H", "1d, 1,000 min", "1,000ms"] {
            for result in [parse_duration(text).map(drop), parse_cutoff(text).map(drop)] {
                assert!(result.is_err_and(|it| it.contains("is ambiguous")), "{text}");
            }
        }
        let expected = "8,760h is ambiguous: write 8760h, or 8.76h if the `,` is a decimal point";
        assert_eq!(parse_duration("8,760h"), Err(expected.to_owned()));
        for text in ["1,000d", "1,000,000s", "1,00,000s", "8 760h", "8'760h", "8_760h", "8, 760h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
        for (text, seconds) in
            [("1,5h", 5_400), ("1,25h", 4_500), ("0,500h", 1_800), ("1h, 100s", 3_700)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs(seconds)), "{text}");
        }
    }

    #[test]
    fn each_reading_of_an_ambiguous_time_is_named_and_accepted() {
        for (text, readings) in [
            ("6M", ["6min", "180d"]),
            ("1y6m", ["1y6min", "90d"]),
            ("2027", ["2027-01-01", "1970-01-01T00:00:02.027"]),
            ("20270103", ["2027-01-03", "1970-01-01T05:37:50.103"]),
            ("202701031230", ["2027-01-03T12:30:00", "1976-06-04T01:50:31.230"]),
            ("1799161680", ["1799161680000", "1970-01-21T19:46:01.680"]),
            ("01/02/2027", ["2027-01-02", "2027-02-01"]),
            ("01.02.2027 06:00", ["2027-01-02 06:00", "2027-02-01 06:00"]),
            ("27-01-03", ["2027-01-03", "2003-01-27"]),
        ] {
            let error = parse_instant(text).expect_err(text);
            for reading in readings {
                assert!(error.contains(&format!(" {reading}")), "{error}");
                assert!(parse_instant(reading).is_ok(), "{reading}");
            }
        }
        for (text, advice) in [
            ("06:30:00", "06h30min00s for an age"),
            ("13/01/2027", "write 2027-01-13"),
            ("1799161680123456", "1799161680123 if it counts microseconds"),
            ("86,400,000ms", "write 86400000ms"),
        ] {
            let error = parse_instant(text).expect_err(text);
            assert!(error.contains(advice), "{error}");
        }
        for ms in [0, 1_565, 1_799_161_680_123, 99_999_999_999_999, i64::MAX] {
            assert_eq!(parse_instant(&ms.to_string()), Ok(ms));
        }
        assert!(parse_instant("6m").is_ok() && parse_cutoff("6m").is_err());
    }

    #[test]
    fn a_point_is_ambiguous_only_where_it_deletes_records() {
        assert_eq!(parse_duration("12.345s"), Ok(Duration::from_millis(12_345)));
        for (text, readings) in [("1.125h", "1125h, or 1.1250h"), ("1.000d", "1000d, or 1d")] {
            assert!(parse_cutoff(text).is_err_and(|it| it.contains(readings)), "{text}");
        }
        for text in ["1.1250h", "PT1.500S", "2026-12-17T06:21:10.123"] {
            assert!(parse_cutoff(text).is_ok(), "{text}");
        }
    }

    #[test]
    fn a_timeout_without_a_unit_is_in_seconds() {
        for (text, seconds) in [("30", 30), ("5s", 5), ("2m", 120), ("1.5min", 90), ("2000ms", 2)] {
            assert_eq!(parse_seconds(text), Ok(seconds), "{text}");
        }
        for text in ["", "0", "0s", "-1", "1.5", "500ms", "1.000", "5x"] {
            assert!(parse_seconds(text).is_err(), "{text}");
        }
    }
}
