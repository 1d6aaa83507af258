//! Times as people write them: ISO 8601, UTC where nothing else is said.

use std::time::Duration;

const DAY_MS: i64 = 86_400_000;

/// Days since 1970 of a date of the proleptic Gregorian calendar.
fn days(year: i64, month: i64, day: i64) -> i64 {
    // A year that begins in March ends with its leap day.
    let year = if month <= 2 { year - 1 } else { year };
    let (era, of_era) = (year.div_euclid(400), year.rem_euclid(400));
    let of_year = (153 * (month + if month > 2 { -3 } else { 9 }) + 2) / 5 + day - 1;
    era * 146_097 + of_era * 365 + of_era / 4 - of_era / 100 + of_year - 719_468
}

fn date(days: i64) -> (i64, i64, i64) {
    let days = days + 719_468;
    let (era, of_era) = (days.div_euclid(146_097), days.rem_euclid(146_097));
    let year = (of_era - of_era / 1460 + of_era / 36_524 - of_era / 146_096) / 365;
    let of_year = of_era - (365 * year + year / 4 - year / 100);
    let month = (5 * of_year + 2) / 153;
    let day = of_year - (153 * month + 2) / 5 + 1;
    let month = if month < 10 { month + 3 } else { month - 9 };
    (year + era * 400 + i64::from(month <= 2), month, day)
}

/// Milliseconds since 1970, such as `2026-12-17 06:21:00.123`.
#[must_use]
pub(super) fn format(ms: i64) -> String {
    let (year, month, day) = date(ms.div_euclid(DAY_MS));
    let of_day = ms.rem_euclid(DAY_MS);
    let (seconds, ms) = (of_day / 1000, of_day % 1000);
    let (hour, minute, second) = (seconds / 3600, seconds / 60 % 60, seconds % 60);
    format!("{year:04}-{month:02}-{day:02} {hour:02}:{minute:02}:{second:02}.{ms:03}")
}

/// Reads `2026-12-17`, `2026-12-17T06:21`, `2026-12-17T06:21:00.123`, with `Z` or `+01:00` behind it or nothing; gives
/// milliseconds since 1970.
pub(super) fn parse(text: &str) -> Result<i64, String> {
    let wrong = || {
        format!(
            "{text}: expected a time such as 2026-12-17T06:21:00.000, UTC unless +01:00 follows"
        )
    };
    let (date, time) = text.split_once(['T', ' ']).unwrap_or((text, "00:00"));
    let numbers = |text: &str, by: char| -> Option<Vec<i64>> {
        let parts = text.split(by).map(|part| part.parse::<u32>().ok().map(i64::from));
        parts.collect()
    };
    let (time, zone) = match time.find(['Z', '+', '-']) {
        Some(at) => time.split_at(at),
        None => (time, "Z"),
    };
    let zone = match (zone, zone.get(1..).unwrap_or_default()) {
        ("Z", _) => 0,
        (_, offset) => {
            let of = |text: Option<&str>| text?.parse::<u8>().ok().map(i64::from);
            let digits = offset.replace(':', "");
            let minutes = if digits.len() > 2 { of(digits.get(2..)) } else { Some(0) };
            let minutes = of(digits.get(..2)).zip(minutes).ok_or_else(wrong)?;
            let sign = if zone.starts_with('-') { -1 } else { 1 };
            sign * (minutes.0 * 60 + minutes.1)
        }
    };
    let (time, fraction) = time.split_once('.').unwrap_or((time, "0"));
    let ms: i64 =
        format!("{fraction:0<3}").get(..3).and_then(|ms| ms.parse().ok()).ok_or_else(wrong)?;
    let date = numbers(date, '-').ok_or_else(wrong)?;
    let time = numbers(time, ':').ok_or_else(wrong)?;
    let &[year, month @ 1..=12, day @ 1..=31] = date.as_slice() else { return Err(wrong()) };
    let (hour, minute, second) = match *time.as_slice() {
        [hour @ 0..=23, minute @ 0..=59] => (hour, minute, 0),
        [hour @ 0..=23, minute @ 0..=59, second @ 0..=60] => (hour, minute, second),
        _ => return Err(wrong()),
    };
    let seconds = hour * 3600 + (minute - zone) * 60 + second;
    let day = days(year, month, day).checked_mul(DAY_MS);
    day.and_then(|day| day.checked_add(seconds * 1000 + ms)).ok_or_else(wrong)
}

/// Reads `P1DT2H`, `PT30M`, `PT1.5S`, or `1d`, `2h`, `30m`, `90s`.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text}: expected a duration such as PT30M, P1DT2H or 90s");
    let upper = text.to_ascii_uppercase();
    let mut rest = upper.strip_prefix('P').unwrap_or(&upper);
    // Before the T there are days only: M would be months there.
    let mut is_time = rest.len() == upper.len();
    let mut seconds = 0.0;
    while !rest.is_empty() {
        if let Some(time) = rest.strip_prefix('T') {
            (rest, is_time) = (time, true);
            continue;
        }
        let end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').ok_or_else(wrong)?;
        let (number, behind) = rest.split_at(end);
        let number: f64 = number.parse().map_err(|_| wrong())?;
        let mut behind = behind.chars();
        let unit = match (behind.next(), is_time) {
            (Some('W'), _) => 604_800.0,
            (Some('D'), _) => 86_400.0,
            (Some('H'), true) => 3600.0,
            (Some('M'), true) => 60.0,
            (Some('S'), true) => 1.0,
            _ => return Err(wrong()),
        };
        seconds += number * unit;
        rest = behind.as_str();
    }
    if text.len() < 2 {
        Err(wrong())
    } else {
        Duration::try_from_secs_f64(seconds).map_err(|_| wrong())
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
        for day in (-200_000..200_000).step_by(97) {
            let (year, month, of_month) = date(day);
            assert_eq!(days(year, month, of_month), day);
        }
    }

    #[test]
    fn times_may_have_zones_and_lack_parts() {
        let day = 1_797_465_600_000;
        for (text, hours) in [
            ("2026-12-17", 0.0),
            ("2026-12-17T06:30", 6.5),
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
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_secs_f64(seconds)), "{text}");
        }
        for text in ["", "P", "5", "P5M", "PTx", "-5s", "PT1é"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }
}
