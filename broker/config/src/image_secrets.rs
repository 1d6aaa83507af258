//! The variables with which Kafka's container images name files in `/etc/kafka/secrets`.

use std::collections::BTreeMap;
use std::path::Path;

use crate::error::{ConfigError, Origin};
use crate::settings::Setting;

pub(crate) const DIRECTORY: &str = "/etc/kafka/secrets";

/// Each variable with the setting that it stands for: the file's path, or the password in the file.
pub(crate) const VARIABLES: [(&str, &str); 5] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// The settings that the variables stand for. A missing file is an error only where the images
/// would use it.
pub(crate) fn settings(
    environment: &BTreeMap<String, String>,
    directory: &Path,
) -> Result<BTreeMap<String, Setting>, ConfigError> {
    let get = |name: &str| environment.get(name).map_or("", |value| value.trim());
    let uses_tls = get("KAFKA_ADVERTISED_LISTENERS").contains("SSL://");
    let checks_clients = ["required", "requested"].contains(&get("KAFKA_SSL_CLIENT_AUTH"));
    let mut settings = BTreeMap::new();
    for (variable, name) in VARIABLES.into_iter().filter(|(variable, _)| !get(variable).is_empty())
    {
        let path = directory.join(get(variable).trim_start_matches('/'));
        let is_needed = uses_tls && (checks_clients || !name.contains("truststore"));
        if !is_needed && !path.exists() {
            continue;
        }
        let value = if name.ends_with(".location") {
            path.display().to_string()
        } else {
            let text = crate::settings::read_bounded(&path)
                .and_then(|bytes| std::io::read_to_string(&*bytes))
                .map_err(|source| ConfigError::Read { path, source })?;
            text.trim_end_matches(['\r', '\n']).to_owned()
        };
        let origin = Origin::Environment(variable.to_owned());
        settings.insert(name.to_owned(), Setting { value, origin });
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_name_stores_and_password_files() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("creds"), "secret\n").expect("written");
        let mut environment: BTreeMap<_, _> = [
            ("KAFKA_ADVERTISED_LISTENERS", "SASL_SSL://h:1"),
            ("KAFKA_SSL_KEYSTORE_FILENAME", "kafka.jks"),
            ("KAFKA_SSL_KEY_CREDENTIALS", "creds"),
            ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "missing"),
        ]
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
        let found = settings(&environment, dir.path()).expect("valid");
        let found: Vec<_> = found.iter().map(|(name, it)| (&**name, &*it.value)).collect();
        let store = dir.path().join("kafka.jks").display().to_string();
        assert_eq!(found, [("ssl.key.password", "secret"), ("ssl.keystore.location", &*store)]);
        environment.insert("KAFKA_SSL_CLIENT_AUTH".to_owned(), "required".to_owned());
        let error = settings(&environment, dir.path()).expect_err("needed").to_string();
        assert!(error.contains("missing"), "{error}");
    }
}
