//! Numbers, sizes, durations and times as text.

use jiff::Timestamp;

/// Stands for a value that is unknown or does not apply.
pub(crate) const UNKNOWN: &str = "–";

/// `1,234,567`.
pub(crate) fn count(number: impl TryInto<u64>) -> String {
    let Ok(number) = number.try_into() else { return UNKNOWN.to_owned() };
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// `1 topic` or `2 topics`.
pub(crate) fn plural(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", count(number), if number == 1 { "" } else { "s" })
}

/// Three significant digits, without trailing zeros.
fn rounded(value: f64) -> String {
    let decimals = [100.0, 10.0].iter().filter(|limit| value < **limit).count();
    let text = format!("{value:.decimals$}");
    if decimals == 0 { text } else { text.trim_end_matches('0').trim_end_matches('.').to_owned() }
}

fn scaled(mut value: f64, base: f64, units: [&str; 5]) -> String {
    let mut unit = 0;
    while value >= base - 0.5 && unit + 1 < units.len() {
        (value, unit) = (value / base, unit + 1);
    }
    format!("{}{}", rounded(value), units[unit])
}

/// `12.3k`.
pub(crate) fn short(value: f64) -> String {
    scaled(value, 1e3, ["", "k", "M", "G", "T"])
}

/// `12.3 MiB`, in the units of the commands.
pub(crate) fn bytes(value: f64) -> String {
    scaled(value, 1024.0, [" B", " KiB", " MiB", " GiB", " TiB"])
}

/// As [`bytes`], for a size that may be unknown.
pub(crate) fn size(value: Option<i64>) -> String {
    value.filter(|it| *it >= 0).map_or_else(|| UNKNOWN.to_owned(), |it| bytes(it as f64))
}

/// A duration in the largest unit that it fills.
pub(crate) fn millis(ms: f64) -> String {
    let units = [(86_400e3, "d"), (3_600e3, "h"), (60e3, "min"), (1e3, "s")];
    let (length, unit) = units.into_iter().find(|(length, _)| ms >= *length).unwrap_or((1.0, "ms"));
    format!("{} {unit}", rounded(ms.max(0.0) / length))
}

/// Formats milliseconds since the epoch in UTC, with a `strftime` pattern.
pub(crate) fn time_as(ms: i64, pattern: &str) -> String {
    match Timestamp::from_millisecond(ms) {
        Ok(_) if ms < 0 => UNKNOWN.to_owned(),
        Ok(time) => time.strftime(pattern).to_string(),
        Err(_) => ms.to_string(),
    }
}

/// `2026-12-17 06:21:00.123`.
pub(crate) fn time(ms: i64) -> String {
    time_as(ms, "%F %T%.3f")
}

/// `1, 2, 3`.
pub(crate) fn list(items: impl IntoIterator<Item: ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

/// The usual spelling of a registry's `schemaType`.
pub(crate) fn schema_type(name: &str) -> &str {
    match name {
        "AVRO" => "Avro",
        "PROTOBUF" => "Protobuf",
        "JSON" => "JSON Schema",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_and_have_units() {
        assert_eq!([count(0), count(1_234_567), count(-1)], ["0", "1,234,567", UNKNOWN]);
        assert_eq!(
            [0.0, 100.0, 1023.9, 12_345.0].map(bytes),
            ["0 B", "100 B", "1 KiB", "12.1 KiB"]
        );
        assert_eq!([0.25, 10.0, 90e3].map(millis), ["0.25 ms", "10 ms", "1.5 min"]);
        assert_eq!([time(1), time(-1)], ["1970-01-01 00:00:00.001", UNKNOWN]);
    }
}
