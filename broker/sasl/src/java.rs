//! The Java system properties that Kafka's start scripts take from `KAFKA_OPTS`.

use std::env;

pub(crate) use kelda_tls::java_property as property;

/// A property that `${name}` in a JAAS file may refer to.
pub(crate) fn expansion(name: &str) -> Option<String> {
    property(name).or_else(|| match name {
        "/" | "file.separator" => Some("/".to_owned()),
        "user.home" => env::var("HOME").ok(),
        "user.name" => env::var("USER").ok(),
        "user.dir" => Some(env::current_dir().ok()?.to_str()?.to_owned()),
        _ => None,
    })
}
