//! Environment variables that are configs.
//!
//! `KAFKA_` and a name as Kafka's container image spells it: `_` is a dot, `__` an underscore, `___` a dash. `KAFKA_CFG_` is
//! another image's spelling of the same. `KELDA_` does the same and wins; `KELDA_DURABILITY` is `kelda.durability`.

use super::error::{Origin, Problem};
use super::nearest::nearest;
use super::{definition, image_secrets, providers, tiered};

/// Variables of Kafka's scripts and images, and of `kelda`'s other commands, that are no configs.
const NOT_CONFIGS: &[&str] = &[
    "BOOTSTRAP_SERVERS",
    "CLASSPATH",
    "DEBUG",
    "ENABLE_KRAFT",
    "GC_LOG_OPTS",
    "HEAP_OPTS",
    "HOME",
    "JMX_HOSTNAME",
    "JMX_OPTS",
    "JMX_PORT",
    "JVM_PERFORMANCE_OPTS",
    "LIBS",
    "LOG4J_LOGGERS",
    "LOG4J_OPTS",
    "LOG4J_ROOT_LOGLEVEL",
    "OPTS",
    "TOOLS_LOG4J_LOGLEVEL",
    "VERSION",
];

/// The `KELDA_` variables of the logger, the other commands, the build and the tests. A final `_`
/// makes a prefix.
const OWN_NOT_CONFIGS: &[&str] = &[
    "ADMIN_URL",
    "BEFORE",
    "BIN",
    "CACHE",
    "CLIENT_",
    "COMMIT",
    "LOG",
    "SEED",
    "SEEDS",
    "SIM_",
    "TEST_",
];

/// Variables whose feature can be turned off only by an empty value.
const MAY_BE_EMPTY: [&str; 3] = [
    "KELDA_ADMIN_LISTENER",
    "ERRORS_DEADLETTERQUEUE_TOPIC_NAME_PREFIX",
    "SSL_ENDPOINT_IDENTIFICATION_ALGORITHM",
];

/// The config that a variable sets, with how strong it is: of two that set one config, the stronger wins.
#[must_use]
pub fn config_of(variable: &str, value: &str) -> Option<(String, Strength)> {
    // Compose files write `X=${X:-}`: an empty variable is one that was not set.
    let is_unset = value.trim().is_empty() && !MAY_BE_EMPTY.iter().any(|it| variable.ends_with(it));
    let names_file = image_secrets::VARIABLES.iter().any(|(name, _)| *name == variable);
    if is_unset || names_file || is_of_service(variable, value) {
        return None;
    }
    match variable {
        "CLUSTER_ID" | "KAFKA_CLUSTER_ID" | "KAFKA_KRAFT_CLUSTER_ID" => {
            return Some(("kelda.cluster.id".to_owned(), Strength::Kafka));
        }
        _ => {}
    }
    if let Some(rest) = variable.strip_prefix("KELDA_") {
        let name = name_of(rest);
        let own = format!("kelda.{name}");
        let prefixes = [providers::PREFIX, tiered::STORAGE_PREFIX, tiered::METADATA_PREFIX];
        let is_known = definition::find_prefixed(&name).is_some()
            || prefixes.iter().any(|prefix| name.starts_with(prefix));
        let is_other = |it: &&str| rest == *it || it.ends_with('_') && rest.starts_with(it);
        return match definition::find(&own) {
            None if is_known => Some((name, Strength::Kelda)),
            None if OWN_NOT_CONFIGS.iter().any(is_other) => None,
            // An unknown `kelda.*` name stops the start.
            _ => Some((own, Strength::Kelda)),
        };
    }
    let rest = variable.strip_prefix("KAFKA_")?;
    let rest = rest.strip_prefix("CFG_").unwrap_or(rest);
    if NOT_CONFIGS.contains(&rest) {
        return None;
    }
    Some((name_of(rest), Strength::Kafka))
}

/// Whether Kubernetes has set this variable for a Service, whose name may start with `kafka` or
/// `kelda`. No config ends like these names.
fn is_of_service(variable: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|it| value.starts_with(it));
    let is_part_of_url =
        variable.split("_PORT_").skip(1).any(|it| it.starts_with(|c: char| c.is_ascii_digit()));
    is_url
        || is_part_of_url
        || variable.ends_with("_SERVICE_HOST")
        || variable.contains("_SERVICE_PORT")
}

/// The refusal of a variable that would set a config but for a slip in its prefix.
pub(crate) fn slip(variable: &str, value: &str) -> Option<Problem> {
    const PREFIXES: [&str; 2] = ["KAFKA", "KELDA"];
    let (prefix, rest) = variable.split_once('_').filter(|(it, _)| !PREFIXES.contains(it))?;
    let meant = format!("{}_{}", nearest(prefix, PREFIXES.into_iter())?, rest.to_ascii_uppercase());
    let (name, _) = config_of(&meant, value)?;
    definition::find_prefixed(&name).map(|_| Problem {
        origin: Origin::Environment(variable.to_owned()),
        name,
        value: "[hidden]".to_owned(),
        valid: format!("unknown variable; did you mean {meant}?"),
    })
}

/// Order of the variables that can set one config.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Strength {
    /// `KAFKA_...`.
    Kafka,
    /// `KELDA_...`.
    Kelda,
}

fn name_of(rest: &str) -> String {
    let mut name = String::with_capacity(rest.len());
    let mut chars = rest.chars().peekable();
    while let Some(c) = chars.next() {
        if c != '_' {
            name.push(c.to_ascii_lowercase());
            continue;
        }
        let mut run = 1;
        while chars.next_if_eq(&'_').is_some() {
            run += 1;
        }
        for _ in 0..run / 3 {
            name.push('-');
        }
        match run % 3 {
            1 => name.push('.'),
            2 => name.push('_'),
            _ => {}
        }
    }
    name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_name_configs_as_the_images_do() {
        let name = |variable, value| config_of(variable, value).map(|(name, _)| name);
        assert_eq!(name("KAFKA_LOG_DIRS", "/d").as_deref(), Some("log.dirs"));
        assert_eq!(name("KAFKA_CFG_NODE_ID", "1").as_deref(), Some("node.id"));
        assert_eq!(
            name("KAFKA_LISTENER_NAME_SASL__SSL_SCRAM___SHA___256_SASL_JAAS_CONFIG", "x")
                .as_deref(),
            Some("listener.name.sasl_ssl.scram-sha-256.sasl.jaas.config"),
        );
        assert_eq!(name("KELDA_DURABILITY", "fsync").as_deref(), Some("kelda.durability"));
        assert_eq!(name("KELDA_NUM_PARTITIONS", "3").as_deref(), Some("num.partitions"));
        assert_eq!(name("CLUSTER_ID", "x").as_deref(), Some("kelda.cluster.id"));
        assert_eq!(name("KELDA_ADMIN_LISTENER", "").as_deref(), Some("kelda.admin.listener"));
        for (variable, value) in [
            ("KAFKA_HEAP_OPTS", "-Xmx1G"),
            ("KAFKA_BOOTSTRAP_SERVERS", "localhost:9092"),
            ("KAFKA_PORT", "tcp://10.0.0.1:9092"),
            ("KAFKA_SERVICE_HOST", "10.0.0.1"),
            ("KAFKA_NUM_PARTITIONS", ""),
            ("KAFKA_LOG_DIRS", " \r"),
            ("CLUSTER_ID", ""),
            ("KELDA_CACHE", "/tmp"),
            ("PATH", "/bin"),
        ] {
            assert_eq!(name(variable, value), None, "{variable}");
        }
    }
}
