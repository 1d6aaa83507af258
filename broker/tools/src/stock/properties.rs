//! What Kafka's tools are told by `name=value`: of a client, of what reads lines, of what prints records.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kelda_client::connect::{Connect, retry};
use kelda_client::error::CliError;
use kelda_client::properties;

use super::TIMEOUT;

/// Names and values. Some values are secrets.
#[derive(Clone, PartialEq, Eq, Default)]
pub(super) struct Properties(BTreeMap<String, String>);

/// What would have a client do something else than it does here.
const NOT_SERVED: [&str; 5] = [
    "transactional.id",
    "interceptor.classes",
    "partitioner.class",
    "group.instance.id",
    "group.remote.assignor",
];

impl Properties {
    /// Those of a file, and those of the command line, which count more.
    pub(super) fn read(file: Option<&Path>, given: &[String]) -> Result<Self, CliError> {
        let mut all = file.map(properties::read).transpose()?.unwrap_or_default();
        all.extend(properties::of_arguments(given));
        Ok(Self(all))
    }

    /// As [`Properties::read`], over the client properties of the environment.
    pub(super) fn of_client(file: Option<&Path>, given: &[String]) -> Result<Self, CliError> {
        properties::load(file, given).map(Self)
    }

    pub(super) fn into_pairs(self) -> Vec<(String, String)> {
        self.0.into_iter().collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    pub(super) fn or<'a>(&'a self, name: &str, default: &'a str) -> &'a str {
        self.get(name).unwrap_or(default)
    }

    /// Whether a property is on.
    pub(super) fn is(&self, name: &str) -> bool {
        self.get(name).is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
    }

    /// How a client with these properties reaches its brokers, once one is there: start scripts call a tool to wait for them.
    pub(super) fn connect(&self, bootstrap: &str, client_id: &str) -> Result<Connect, CliError> {
        self.connect_within(TIMEOUT, bootstrap, client_id)
    }

    /// As [`Properties::connect`], for somebody who has so much patience, then and later.
    pub(super) fn connect_within(
        &self,
        patience: Duration,
        bootstrap: &str,
        client_id: &str,
    ) -> Result<Connect, CliError> {
        let connect = Connect { patience: Some(patience), ..self.settings(bootstrap, client_id)? };
        retry(patience, || Ok(connect.client_of(bootstrap)?))?;
        Ok(connect)
    }

    pub(super) fn settings(&self, bootstrap: &str, client_id: &str) -> Result<Connect, CliError> {
        let protocol = self.or("group.protocol", "classic");
        let other = (!protocol.eq_ignore_ascii_case("classic")).then_some("group.protocol");
        if let Some(name) = NOT_SERVED.into_iter().find(|name| self.get(name).is_some()).or(other) {
            let value = self.or(name, "");
            return Err(CliError::Failed(format!("{name}={value} is not supported by this tool")));
        }
        Ok(Connect {
            timeout: TIMEOUT.as_secs(),
            client_id: self.or("client.id", client_id).to_owned(),
            ..Connect::new(Some(bootstrap), &self.0)?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_would_change_a_client_is_refused() {
        let connect = |item: &str| {
            let properties = Properties::read(None, &[item.to_owned()]).expect("fine");
            properties.settings("a:1", "tool").map(|connect| connect.client_id)
        };
        assert_eq!(connect("linger.ms=5").expect("harmless"), "tool");
        assert_eq!(connect("client.id=me").expect("served"), "me");
        assert_eq!(connect("security.protocol=plaintext").expect("so it is"), "tool");
        for refused in ["group.protocol=consumer", "transactional.id=x"] {
            let error = connect(refused).expect_err(refused).to_string();
            assert!(error.starts_with(refused), "{error}");
        }
    }
}
