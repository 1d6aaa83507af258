//! Finds the fields in which two normalised responses differ.

use serde_json::Value;

use super::normalise::key_fields;

/// One field with two values. A missing field or element is null.
pub(crate) struct Difference {
    /// The API and the field, such as `Fetch.Responses.Partitions.ErrorCode`.
    pub(crate) path: String,
    pub(crate) kafka: String,
    pub(crate) kelda: String,
}

impl Difference {
    /// Differences of one kind probably have one cause, and are reported together.
    pub(crate) fn kind(&self) -> String {
        if self.path.ends_with("ErrorCode") {
            format!("{} {}/{}", self.path, self.kafka, self.kelda)
        } else {
            self.path.clone()
        }
    }
}

pub(crate) fn compare(path: &str, kafka: &Value, kelda: &Value, found: &mut Vec<Difference>) {
    match (kafka, kelda) {
        _ if kafka == kelda => {}
        (Value::Object(left), Value::Object(right)) => {
            // The other fields of a result follow from its error code.
            let codes_differ = kafka["ErrorCode"] != kelda["ErrorCode"];
            let names = left.keys().chain(right.keys().filter(|name| !left.contains_key(*name)));
            for name in names.filter(|name| !codes_differ || *name == "ErrorCode") {
                compare(&format!("{path}.{name}"), &kafka[name], &kelda[name], found);
            }
        }
        (Value::Array(left), Value::Array(right)) if left.len() == right.len() => {
            left.iter().zip(right).for_each(|(left, right)| compare(path, left, right, found));
        }
        (Value::Array(left), Value::Array(right)) => {
            let mut unmatched: Vec<_> = right.iter().collect();
            for item in left {
                let index = unmatched.iter().position(|other| {
                    item == *other
                        || key_fields(item).eq(key_fields(other))
                            && item["BaseOffset"] == other["BaseOffset"]
                });
                compare(path, item, index.map_or(&Value::Null, |at| unmatched.remove(at)), found);
            }
            unmatched.into_iter().for_each(|item| compare(path, &Value::Null, item, found));
        }
        _ => found.push(Difference {
            path: path.to_owned(),
            kafka: kafka.to_string(),
            kelda: kelda.to_string(),
        }),
    }
}
