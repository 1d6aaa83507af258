//! The JSON files that name partitions for Kafka's tools.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;

use kelda_client::admin::Place;
use kelda_client::filter::json_tokens;
use kelda_client::lines::read_text;
use serde_json::Value;

use super::exceptions::Thrown;
use crate::encoding::TEXT_MEBIBYTES_MAX;

/// The fields of a partition. One file may serve a reassignment, an election and a deletion.
pub(super) const PARTITION_FIELDS: [&str; 5] =
    ["topic", "partition", "replicas", "log_dirs", "offset"];

/// Reads a file that has a `version`, and a `list` of objects with these `fields`. Unlike in Kafka's
/// tools, a syntax error has its cause and its position, and no field is ignored.
pub(super) fn read(path: &Path, list: &str, fields: &[&str]) -> Result<Value, Thrown> {
    let text = File::open(path).and_then(|file| read_text(file, TEXT_MEBIBYTES_MAX));
    let text = text.map_err(|error| Thrown::terse(format!("{}: {error}", path.display())))?;
    let invalid =
        |error| Thrown::operation(format!("The input string is not a valid JSON: {error}"));
    let root: Value = serde_json::from_slice(text.trim_ascii_end()).map_err(invalid)?;
    if !root.is_object() {
        return Err(expected("object", &root));
    }
    check_names(&String::from_utf8_lossy(&text), [&["version", list], fields])?;
    Ok(root)
}

/// Refuses an unknown or a repeated name in valid JSON. `known` has the names of the outer object,
/// and those of the objects within it. A `comment` is allowed in both.
fn check_names(json: &str, known: [&[&str]; 2]) -> Result<(), Thrown> {
    let (mut open, mut previous) = (Vec::<BTreeSet<String>>::new(), "");
    for token in json_tokens(json) {
        match (token, open.len()) {
            ("{", _) => open.push(BTreeSet::new()),
            ("}", _) => drop(open.pop()),
            (":", depth @ 1..) => {
                let name: String = serde_json::from_str(previous).unwrap_or_default();
                let known = known[(depth - 1).min(1)];
                if !known.contains(&&*name) && name.trim_start_matches(['_', '$']) != "comment" {
                    let known = known.join(", ");
                    return Err(Thrown::terse(format!(
                        "Unknown field {previous:.80}; expected {known}"
                    )));
                } else if !open[depth - 1].insert(name) {
                    return Err(Thrown::terse(format!("The field {previous} is repeated")));
                }
            }
            _ => {}
        }
        previous = token;
    }
    Ok(())
}

/// Rejects a `version` other than 1.
pub(super) fn check_version(root: &Value) -> Result<(), Thrown> {
    match root.get("version").map(integer::<i32>).transpose()? {
        None | Some(1) => Ok(()),
        Some(other) => Err(Thrown::operation(format!("Not supported version field value {other}"))),
    }
}

fn expected(what: &str, value: &Value) -> Thrown {
    Thrown::terse(format!("Expected JSON {what}, received {value}"))
}

pub(super) fn field<'a>(object: &'a Value, name: &str) -> Result<&'a Value, Thrown> {
    object
        .get(name)
        .ok_or_else(|| Thrown::terse(format!("No such field exists: `{name}` in {object}")))
}

pub(super) fn integer<T: TryFrom<i64>>(value: &Value) -> Result<T, Thrown> {
    value.as_i64().and_then(|it| it.try_into().ok()).ok_or_else(|| expected("integer", value))
}

pub(super) fn string(value: &Value) -> Result<String, Thrown> {
    value.as_str().map(str::to_owned).ok_or_else(|| expected("string", value))
}

pub(super) fn list<T>(
    value: &Value,
    item: impl FnMut(&Value) -> Result<T, Thrown>,
) -> Result<Vec<T>, Thrown> {
    value.as_array().ok_or_else(|| expected("array", value))?.iter().map(item).collect()
}

/// The fields `topic` and `partition` of an object.
pub(super) fn place(object: &Value) -> Result<Place, Thrown> {
    Ok((string(field(object, "topic")?)?, integer(field(object, "partition")?)?))
}

/// The items that occur more than once.
pub(super) fn duplicates<T: Ord + Copy>(items: impl IntoIterator<Item = T>) -> BTreeSet<T> {
    let mut seen = BTreeSet::new();
    items.into_iter().filter(|item| !seen.insert(*item)).collect()
}

/// Items as Java prints a list: `[a, b]`.
pub(super) fn bracketed(items: impl IntoIterator<Item = impl ToString>) -> String {
    let items: Vec<_> = items.into_iter().map(|item| item.to_string()).collect();
    format!("[{}]", items.join(", "))
}
