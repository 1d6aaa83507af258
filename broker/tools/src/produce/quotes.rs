//! Finds the lines of a CSV file that a split at a delimiter or a line break would tear apart.
//!
//! kcat and Kafka's console producer know no quoting, and records keep their quotes here too.

const ADVICE: &str = "pass --raw to split there anyway";

/// Whether the text ends inside double quotes. JSON's `\"` makes the count meaningless.
fn is_open(text: &[u8]) -> bool {
    text.split(|byte| *byte == b'"').count().is_multiple_of(2)
        && !text.windows(2).any(|it| it == b"\\\"")
}

/// Fails if the delimiter between the key and the value is inside a quoted first field.
pub(super) fn check_key(key: &[u8], value: &[u8]) -> Result<(), String> {
    if key.trim_ascii_start().starts_with(b"\"") && is_open(key) && value.contains(&b'"') {
        return Err(format!(
            "the -K delimiter is inside the quotes of the key; use another delimiter, or {ADVICE}"
        ));
    }
    Ok(())
}

/// Fails if a quoted field of a CSV row continues on the next line.
pub(super) fn check_row(line: &[u8]) -> Result<(), String> {
    let has_quoted_field =
        line.split(|byte| b",;\t".contains(byte)).any(|field| field.starts_with(b"\""));
    if has_quoted_field && is_open(line) {
        return Err(format!("a quoted field has a line break, which ends a record; {ADVICE}"));
    }
    Ok(())
}
