//! Finds numbers and dates that people read in two ways. Each error gives both readings, in forms
//! that the parsers accept.

use jiff::Timestamp;
use jiff::civil::{Date, DateTime};

/// The years that a number such as `2027` or `20270103` probably means.
const YEARS: std::ops::Range<i16> = 2010..2100;

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// Refuses `8,760h`. A comma is a decimal point in some countries, and separates thousands in others.
pub(crate) fn check_comma(text: &str) -> Result<(), String> {
    check_mark(text, ',')
}

/// Refuses `8.760h`, where the smaller reading would delete records. Elsewhere a point is a decimal
/// point, because scripts print fractions with three digits.
pub(crate) fn check_point(text: &str) -> Result<(), String> {
    // Programs write milliseconds as in PT1.500S.
    let is_iso_seconds = text.starts_with(['P', 'p']) && text.ends_with(['S', 's']);
    if is_iso_seconds { Ok(()) } else { check_mark(text, '.') }
}

fn check_mark(text: &str, mark: char) -> Result<(), String> {
    let separates_thousands = |(at, _): &(usize, &str)| {
        let before = text[..*at].trim_end_matches(|it: char| it.is_ascii_digit());
        let whole = &text[before.len()..*at];
        text[at + 1..].bytes().take_while(u8::is_ascii_digit).count() == 3
            && (1..=3).contains(&whole.len())
            && !whole.starts_with('0')
            && !before.ends_with(':')
    };
    let Some((at, _)) = text.match_indices(mark).find(separates_thousands) else {
        return Ok(());
    };
    let (whole, (digits, rest)) = (&text[..at], text[at + 1..].split_at(3));
    if rest.starts_with([',', '.']) && rest[1..].starts_with(|it: char| it.is_ascii_digit()) {
        let plain = text.replace(mark, "");
        return Err(format!("{text:.40} has thousands separators: write {plain:.40}"));
    }
    let fraction = match digits.trim_end_matches('0') {
        "" => String::new(),
        // A fourth digit ends the ambiguity.
        all if all == digits => format!(".{all}0"),
        fewer => format!(".{fewer}"),
    };
    Err(format!(
        "{text:.40} is ambiguous: write {whole:.40}{digits}{rest:.40}, or \
         {whole:.40}{fraction}{rest:.40} if the `{mark}` is a decimal point"
    ))
}

/// Refuses a duration that ends with `m` or `M`, which may mean minutes or months.
pub(crate) fn check_months(text: &str) -> Result<(), String> {
    let Some(number) = text.strip_suffix(['m', 'M']) else { return Ok(()) };
    let days = number.trim().parse::<u64>().ok().and_then(|months| months.checked_mul(30));
    let days = days.map_or_else(|| "days such as 90d".to_owned(), |days| format!("{days}d"));
    Err(format!("{text:.40} is ambiguous: write {number:.40}min for minutes, or {days} for months"))
}

/// Refuses a rate such as `100Mb/s`, which is in bits for a network engineer.
pub(crate) fn check_bits(text: &str) -> Result<(), String> {
    match text.strip_suffix("b/s").filter(|it| it.ends_with(['K', 'M', 'G'])) {
        Some(amount) => Err(format!(
            "{text:.40} is ambiguous: write {amount:.40}B/s for bytes, or an eighth of that for bits"
        )),
        None => Ok(()),
    }
}

/// Refuses milliseconds since the epoch that look like a date, or like another unit.
pub(crate) fn check_milliseconds(ms: i64) -> Result<(), String> {
    let time = |ms| Timestamp::from_millisecond(ms).ok().map(|it| it.strftime("%FT%T%.3f"));
    let unit = match ms {
        1_000_000_000..10_000_000_000 => Some(("seconds", ms * 1_000)),
        1_000_000_000_000_000..5_000_000_000_000_000 => Some(("microseconds", ms / 1_000)),
        1_000_000_000_000_000_000..5_000_000_000_000_000_000 => {
            Some(("nanoseconds", ms / 1_000_000))
        }
        _ => None,
    };
    let date = compact_date(&ms.to_string()).map(|date| format!("{date} for a date"));
    let unit = unit.map(|(name, meant)| format!("{meant} if it counts {name}"));
    let mut readings = Vec::from_iter(date.into_iter().chain(unit));
    if readings.is_empty() {
        return Ok(());
    }
    readings.extend(time(ms).map(|time| format!("{time} if it counts milliseconds")));
    Err(format!("{ms} is ambiguous: write {}", readings.join(", or ")))
}

/// A date from `2027` to `20270103120000`, in the extended form of ISO 8601.
fn compact_date(digits: &str) -> Option<String> {
    let rest = "00000101000000".get(digits.len()..).filter(|it| it.len().is_multiple_of(2))?;
    let time = DateTime::strptime("%Y%m%d%H%M%S", format!("{digits}{rest}")).ok()?;
    let format = if digits.len() > 8 { "%FT%T" } else { "%F" };
    YEARS.contains(&time.year()).then(|| time.strftime(format).to_string())
}

/// Refuses a date such as `01/02/2027` or `27-01-02`, which does not start with a full year.
pub(crate) fn check_date_order(text: &str) -> Result<(), String> {
    let (date, time) = text.split_at(text.find([' ', 'T']).unwrap_or(text.len()));
    let parts = Vec::from_iter(date.split(['/', '.', '-']));
    let [first, second, third] = *parts else { return Ok(()) };
    if first.len() > 2 || !parts.iter().all(|it| is_digits(it)) {
        return Ok(());
    }
    let reading = |[year, month, day]: [&str; 3]| {
        let century = if year.len() == 2 { "20" } else { "" };
        let year = format!("{century}{year}").parse().ok().filter(|it| *it >= 1000)?;
        let date = Date::new(year, month.parse().ok()?, day.parse().ok()?).ok()?;
        Some(format!("{date}{time:.40}"))
    };
    let orders = [[third, second, first], [third, first, second], [first, second, third]];
    let mut readings = Vec::from_iter(orders.into_iter().filter_map(reading));
    readings.sort();
    readings.dedup();
    Err(match &*readings {
        [] => format!("{text:.40}: expected a date such as 2026-12-17"),
        [only] => format!("{text:.40} must start with its year: write {only}"),
        _ => format!("{text:.40} is ambiguous: write {}", readings.join(" or ")),
    })
}

/// Refuses `06:30:00` where it may be a time of day or an age.
pub(crate) fn check_clock(text: &str) -> Result<(), String> {
    let parts = Vec::from_iter(text.split(':'));
    match *parts {
        [hours, minutes, ..] if is_digits(hours) && is_digits(minutes) => {
            let seconds = parts.get(2).map(|it| format!("{it:.12}s")).unwrap_or_default();
            Err(format!(
                "{text:.40} is ambiguous: write {}T{text:.40} for that time today in UTC, or \
                 {hours:.12}h{minutes:.12}min{seconds} for an age",
                Timestamp::now().strftime("%F")
            ))
        }
        _ => Ok(()),
    }
}
