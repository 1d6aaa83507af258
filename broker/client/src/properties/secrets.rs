//! Keeps the secrets of a damaged file out of messages.
//!
//! If line breaks are lost, a value runs on into the properties that follow. If one is added, or a
//! separator is lost, a secret becomes a name. So a message repeats only text of a known form.

use super::Properties;
use crate::error::CliError;
use crate::security::invalid;

/// The endings of the names whose values are secrets.
const SECRETS: [&str; 11] = [
    "sasl.password",
    "sasl.jaas.config",
    "key.password",
    "store.password",
    "admin.password",
    "ssl.keystore.key",
    "ssl.key.pem",
    "key.passphrase",
    "auth.user.info",
    "auth.token",
    "client.secret",
];

pub(super) fn is_secret(name: &str) -> bool {
    SECRETS.iter().any(|it| name.ends_with(it))
}

/// Whether a name is surely no secret. A line without a separator has an empty value.
#[must_use]
pub fn is_repeatable(name: &str, value: &str) -> bool {
    let is_word = |it: &str| {
        it.starts_with(|c: char| c.is_ascii_lowercase())
            && it.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || "_-".contains(c))
    };
    // `sasl.passwordabc=d` has lost the separator before the password `abc=d`.
    let runs_on = SECRETS.iter().any(|it| name.split_once(it).is_some_and(|it| !it.1.is_empty()));
    let has_form = name == "acks" || name == "retries" || name.contains('.');
    let has_value = !value.trim_matches('=').is_empty() || super::known().any(|it| it == name);
    has_form && name.len() <= 100 && name.split('.').all(is_word) && !runs_on && has_value
}

/// Refuses a value that has run on into a secret property. Errors and requests would carry it.
pub(crate) fn check_lines(properties: &Properties) -> Result<(), CliError> {
    let is_separator = |c: char| matches!(c, '=' | ':' | '"' | '\'') || c.is_whitespace();
    let has_secret = |value: &str| {
        let follows =
            |name: &&str| value.split(name).skip(1).any(|it| it.starts_with(is_separator));
        SECRETS.iter().any(follows)
    };
    let found = properties.iter().find(|(name, value)| !is_secret(name) && has_secret(value));
    let Some((name, value)) = found else { return Ok(()) };
    let name = if is_repeatable(name, value) { name } else { "a property" };
    Err(invalid(format!(
        "the value of {name} runs on into another property; put each NAME=VALUE on a line of its own"
    )))
}

/// Whether a list has only entries of the form `[SCHEME://]HOST[:PORT][/]`.
#[must_use]
pub fn is_server_list(list: &str) -> bool {
    let only =
        |text: &str, more: &str| text.chars().all(|c| c.is_alphanumeric() || more.contains(c));
    list.split(',').map(str::trim).all(|entry| {
        let (scheme, rest) = entry.split_once("://").unwrap_or(("", entry));
        let rest = rest.trim_end_matches('/');
        let (host, port) =
            rest.rsplit_once(':').filter(|_| !rest.ends_with(']')).unwrap_or((rest, "0"));
        let is_host = match host.strip_prefix('[') {
            Some(address) => only(address, ".:%]"),
            None => only(host, "._-") || host.parse::<std::net::Ipv6Addr>().is_ok(),
        };
        only(scheme, "+_-") && is_host && !is_secret(host) && port.parse::<u16>().is_ok()
    })
}

/// Whether a value may be printed, if its property is not a secret.
#[must_use]
pub fn is_plain(name: &str, value: &str) -> bool {
    if name.starts_with("bootstrap.") {
        return is_server_list(value);
    }
    let single = Properties::from([(name.to_owned(), value.to_owned())]);
    is_repeatable(name, value) && check_lines(&single).is_ok()
}
