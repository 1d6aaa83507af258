//! Times as people write them: ISO 8601, UTC where nothing else is said.

use std::time::Duration;

use jiff::fmt::strtime;
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo, Timestamp};

/// Formats a timestamp as `2026-12-17 06:21:00.123`, or as a number beyond the year 9999.
pub fn format(ms: i64) -> String {
    Timestamp::from_millisecond(ms)
        .map_or_else(|_| ms.to_string(), |time| time.strftime("%F %T%.3f").to_string())
}

/// Parses a date with an optional time and UTC offset to milliseconds since the epoch.
pub fn parse(text: &str) -> Result<i64, String> {
    let parse = |format: String| {
        let time = strtime::parse(format, text.replacen(' ', "T", 1)).ok()?;
        time.offset().unwrap_or(Offset::UTC).to_timestamp(time.to_datetime().ok()?).ok()
    };
    let zones = |time| ["", "Z", "%z", "%:::z"].map(|zone| format!("%Y-%m-%d{time}{zone}"));
    let time = ["", "T%H:%M", "T%H:%M:%S%.f"].into_iter().flat_map(zones).find_map(parse);
    time.map(Timestamp::as_millisecond).ok_or_else(|| {
        format!("{text}: expected a time such as 2026-12-17T06:21:00.000 or 2026-12-17T07:21+01:00")
    })
}

/// Refuses a duration such as `8,760h`. ISO 8601 reads its comma as a decimal point, but the user
/// may mean a thousands separator.
pub(crate) fn check_comma(text: &str) -> Result<(), String> {
    let separates_thousands = |(at, _): &(usize, _)| {
        let before = text[..*at].bytes().rev().take_while(u8::is_ascii_digit);
        let after = text[at + 1..].bytes().take_while(u8::is_ascii_digit);
        after.count() == 3 && before.max().is_some_and(|digit| digit > b'0')
    };
    let is_duration = || text.to_ascii_lowercase().parse::<Span>().is_ok();
    match text.match_indices(',').find(separates_thousands).filter(|_| is_duration()) {
        Some((at, _)) => {
            let (before, after) = (&text[..at], &text[at + 1..]);
            Err(format!(
                "{text} is ambiguous: write {before}{after}, or {before}.{after} for a fraction"
            ))
        }
        None => Ok(()),
    }
}

/// Parses an ISO 8601 duration such as `P1DT2H`, or a short one such as `30m` or `1.5d`.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    check_comma(text)?;
    let lower = text.to_ascii_lowercase();
    let span =
        lower.parse::<Span>().and_then(|it| it.to_duration(SpanRelativeTo::days_are_24_hours()));
    // jiff accepts fractions only of hours and smaller units.
    let fraction = |unit, seconds: f64| {
        let count: f64 = lower.trim_start_matches('p').strip_suffix(unit)?.parse().ok()?;
        Duration::try_from_secs_f64(count * seconds).ok()
    };
    span.and_then(Duration::try_from)
        .ok()
        .or_else(|| fraction('d', 86_400.0))
        .or_else(|| fraction('w', 604_800.0))
        .ok_or_else(|| format!("{text}: expected a duration such as PT30M, P1DT2H or 90s"))
}

/// Parses a time, an age such as `2h`, or milliseconds, to milliseconds since the epoch.
pub fn parse_instant(text: &str) -> Result<i64, String> {
    check_comma(text)?;
    let before_now = || {
        let age = i64::try_from(parse_duration(text).ok()?.as_millis()).ok()?;
        Some(Timestamp::now().as_millisecond() - age)
    };
    match text.parse().ok().or_else(|| parse(text).ok()).or_else(before_now) {
        Some(1_000_000_000..10_000_000_000) if text.parse::<i64>().is_ok() => {
            Err(format!("this looks like seconds; in milliseconds it is {text}000"))
        }
        // ListOffsets gives negative timestamps other meanings.
        Some(ms) => Ok(ms.max(0)),
        None => Err("expected a time such as 2026-12-17T06:00, an age such as 2h, or milliseconds"
            .to_owned()),
    }
}

/// As [`parse_instant`], for a time before which records are deleted. Input that is probably a
/// slip is refused.
pub fn parse_cutoff(text: &str) -> Result<i64, String> {
    let ms = parse_instant(text)?;
    if text.ends_with(['m', 'M']) {
        Err("write `min` for minutes, or days such as 90d for months".to_owned())
    } else if text.parse::<i64>().is_ok() && ms < 10_000_000_000 {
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
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
        }
        for text in ["", "P", "5", "P5M", "PTx", "-5s", "PT1é"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_comma_that_may_separate_thousands_is_refused_with_both_readings() {
        for text in ["8,760h", "604,800s", "PT2,160H", "1d, 1,000 min", "1,000ms"] {
            for result in [parse_duration(text).map(drop), parse_cutoff(text).map(drop)] {
                assert!(result.is_err_and(|it| it.contains("is ambiguous")), "{text}");
            }
        }
        let expected = "8,760h is ambiguous: write 8760h, or 8.760h for a fraction";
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
}
