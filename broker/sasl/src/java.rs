//! The Java system properties that Kafka's start scripts take from `KAFKA_OPTS`.

use std::env;

/// The value of `-Dname=value` in `KAFKA_OPTS`.
pub(crate) fn property(name: &str) -> Option<String> {
    find(&env::var("KAFKA_OPTS").ok()?, name)
}

fn find(options: &str, name: &str) -> Option<String> {
    let values = options.split_whitespace().rev().filter_map(|option| {
        option.trim_matches(['"', '\'']).strip_prefix("-D")?.strip_prefix(name)?.strip_prefix('=')
    });
    values.map(|value| value.trim_matches(['"', '\'']).to_owned()).next()
}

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

#[cfg(test)]
mod tests {
    use super::find;

    #[test]
    fn the_last_definition_of_a_property_wins() {
        let options = "-Xmx1G -Da.b=1 -Da.bc=2\n-Da.b=\"/x=y\" '-Dc=3'";
        assert_eq!(find(options, "a.b").as_deref(), Some("/x=y"));
        assert_eq!(find(options, "c").as_deref(), Some("3"));
        assert_eq!(find(options, "a"), None);
    }
}
