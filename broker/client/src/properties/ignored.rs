//! Warnings for all that a mirror does not use in its file.

use std::collections::BTreeSet;

use kelda_config::properties::Property;

use super::secrets::is_repeatable;
use super::{Properties, ignored_credentials, known, protocol, warning};
use crate::security::VERIFICATION;

/// The starts of the names that the copy of schemas reads.
const REGISTRY: [&str; 3] = ["schema.registry.", "basic.auth.", "bearer.auth."];
/// A file of any size causes this many warnings, and one that counts the others.
const WARNINGS_MAX: usize = 50;

/// One warning for each of the `entries` of a mirror's file that has no effect. `used` is from
/// [`crate::Security::with_used_names`]. No warning contains a secret.
#[must_use]
pub fn ignored_by_mirror(
    entries: &[Property],
    used: &BTreeSet<String>,
    copies_schemas: bool,
) -> Vec<String> {
    let properties =
        Properties::from_iter(entries.iter().map(|it| (it.name.clone(), it.value.clone())));
    let mut warnings = Vec::from_iter(ignored_credentials(&properties).chain(of_tls(&properties)));
    let explained = warnings.clone();
    let mut later = BTreeSet::new();
    let ignored = entries.iter().rev().filter_map(|entry| {
        let (name, line) = (entry.name.as_str(), entry.line);
        let is_registrys = REGISTRY.iter().any(|it| name.starts_with(it));
        if !later.insert(name) {
            return Some(format!("ignored line {line}: a later line sets the same property"));
        }
        let is_used = used.contains(name)
            || name == "bootstrap.servers"
            || name.starts_with("config.providers")
            || is_registrys && copies_schemas && is_registry_property(name);
        let is_explained =
            || explained.iter().any(|it| it.starts_with(&format!("ignored {name}:")));
        (!is_used && !is_explained()).then_some(())?;
        let reason = match name {
            _ if !is_repeatable(name, &entry.value) => {
                return Some(format!("ignored line {line}: it has no property that a mirror uses"));
            }
            _ if is_registrys && !copies_schemas => "the mirror does not copy schemas",
            _ if name.starts_with("kelda.aws.") && known().any(|it| it == name) => {
                "only a login with IAM uses it"
            }
            "client.rack" => {
                "a mirror reads from the leaders; if the service selects a zone by the client id, \
                 set client.id"
            }
            _ if name.starts_with("ssl.") || name.starts_with("sasl.") => {
                if !known().any(|it| it == name) {
                    return warning(name, &entry.value);
                }
                "it has no effect with this security.protocol and login"
            }
            _ => match warning(name, &entry.value) {
                Some(misspelled) => return Some(misspelled),
                None => "a mirror has no such setting",
            },
        };
        Some(format!("ignored {name}: {reason}"))
    });
    warnings.extend(Vec::from_iter(ignored).into_iter().rev());
    let more = warnings.len().saturating_sub(WARNINGS_MAX);
    warnings.truncate(WARNINGS_MAX);
    warnings.extend((more > 0).then(|| format!("ignored {more} more lines")));
    warnings
}

fn is_registry_property(name: &str) -> bool {
    let own = name.strip_prefix(REGISTRY[0]).unwrap_or(name);
    let is_kind = ["ssl.", REGISTRY[1], REGISTRY[2]].iter().any(|it| own.starts_with(it));
    own == "url" || is_kind && known().any(|it| it == own)
}

/// The warning for the first name that looks misspelled, which may explain an error.
#[must_use]
pub fn misspelled(properties: &Properties) -> Option<String> {
    properties.iter().find_map(|(name, value)| warning(name, value))
}

/// What asks for other TLS than the connections have.
fn of_tls(properties: &Properties) -> Option<String> {
    let has = |name: &str, text: &str| {
        properties.get(name).is_some_and(|it| it.to_ascii_lowercase().contains(text))
    };
    if protocol(properties)?.uses_tls() {
        return has(VERIFICATION, "false").then(|| {
            format!(
                "{VERIFICATION}=false turns off only the check of the host name; the certificate \
                 must still come from a trusted CA"
            )
        });
    }
    has("bootstrap.servers", "ssl://").then(|| {
        "ignored the scheme in bootstrap.servers: for TLS, set security.protocol=SSL or SASL_SSL".to_owned()
    })
}
