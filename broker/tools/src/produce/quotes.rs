//! Finds the lines of a CSV file that a split at a delimiter or a line break would tear apart.
//!
//! kcat and Kafka's console producer know no quoting, and records keep their quotes here too.

const ADVICE: &str = "pass --raw to split there anyway";

/// Whether the text ends inside a quoted field. JSON's `\"` makes a count of quotes meaningless.
fn ends_in_quotes(text: &[u8]) -> bool {
    let mut fields = text.split(|byte| b",;\t".contains(byte));
    text.split(|byte| *byte == b'"').count().is_multiple_of(2)
        && fields.any(|field| field.trim_ascii_start().starts_with(b"\""))
        && !text.windows(2).any(|it| it == b"\\\"")
}

/// Fails if the delimiter between the key and the value is inside a quoted field.
pub(super) fn check_key(key: &[u8], value: &[u8]) -> Result<(), String> {
    if ends_in_quotes(key) && value.contains(&b'"') {
        return Err(format!(
            "the -K delimiter is inside a quoted field; use another delimiter, or {ADVICE}"
        ));
    }
    Ok(())
}

/// Fails if a quoted field of a CSV row continues on the next line.
pub(super) fn check_row(line: &[u8]) -> Result<(), String> {
    if ends_in_quotes(line) {
        return Err(format!("a quoted field has a line break, which ends a record; {ADVICE}"));
    }
    Ok(())
}
