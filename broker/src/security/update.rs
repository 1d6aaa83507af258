//! Validates a change of dynamic broker configs against the running listeners, as Kafka does.

use std::collections::BTreeMap;

use kelda_config::security::prefixed;
use kelda_config::{Listener, Settings};
use kelda_sasl::JaasFile;

use super::listener::Sources;
use super::{Security, lock};

/// The prefixed settings that can change on a running listener, besides its key and trust stores.
const LIMITS: [&str; 3] =
    ["max.connections", "max.connection.creation.rate", "num.network.threads"];

impl Security {
    /// Checks that [`Self::reload`] would apply `new`, and changes nothing. Blocks.
    pub(crate) fn validate(&self, new: &Settings) -> Result<(), String> {
        let current = lock(&self.wanted).clone();
        let endpoints = self.endpoints(new)?;
        let uses_sasl = endpoints.iter().any(|it| it.security_protocol.uses_sasl());
        let jaas = uses_sasl.then(JaasFile::from_env).transpose();
        let jaas = jaas.map_err(|error| error.to_string())?.flatten();
        for endpoint in &endpoints {
            let old = self.listener(&endpoint.name);
            if let Some(old) = &old {
                check_unchanged((&old.endpoint, &current), (endpoint, new))?;
            }
            let sources = Sources { settings: new, jaas: jaas.as_ref() };
            self.build(endpoint, sources, old.as_deref(), true).map_err(|error| {
                format!(
                    "Validation of dynamic config update of listener {} failed: {error}",
                    endpoint.name
                )
            })?;
        }
        Ok(())
    }
}

fn check_unchanged(old: (&Listener, &Settings), new: (&Listener, &Settings)) -> Result<(), String> {
    let name = &new.0.name;
    if old.0.security_protocol != new.0.security_protocol {
        return Err(format!("Security protocol cannot be updated for existing listener {name}"));
    }
    if fixed_settings(name, old.1) != fixed_settings(name, new.1) {
        return Err(format!(
            "Configs cannot be updated dynamically for existing listener {name}, restart broker or \
             create a new listener for update"
        ));
    }
    Ok(())
}

fn fixed_settings<'a>(listener: &str, settings: &'a Settings) -> BTreeMap<&'a str, &'a str> {
    let prefix = prefixed(listener, "");
    let own =
        settings.iter().filter_map(|(name, it)| Some((name.strip_prefix(&prefix)?, &*it.value)));
    own.filter(|(name, _)| !kelda_tls::RECONFIGURABLE.contains(name) && !LIMITS.contains(name))
        .collect()
}
