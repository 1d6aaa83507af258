//! The Java system properties that Kafka's JVM would start with.

use zeroize::Zeroizing;

/// The value of `-Dname=value` in `KAFKA_OPTS`, or else in `JAVA_TOOL_OPTIONS`.
pub fn java_property(name: &str) -> Option<String> {
    ["KAFKA_OPTS", "JAVA_TOOL_OPTIONS"]
        .into_iter()
        .find_map(|variable| find(&Zeroizing::new(std::env::var(variable).ok()?), name))
}

fn find(options: &str, name: &str) -> Option<String> {
    let value = options.split_whitespace().rev().find_map(|option| {
        option.trim_matches(['"', '\'']).strip_prefix("-D")?.strip_prefix(name)?.strip_prefix('=')
    });
    value.map(|value| value.trim_matches(['"', '\'']).to_owned())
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
