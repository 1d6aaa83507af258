//! Client properties from files, the environment and the command line.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Once;

use kelda_config::definition;
use kelda_config::nearest::nearest;
use kelda_config::properties::parse;

use crate::error::CliError;
use crate::escape;

/// Names and values. Some values are secrets.
pub type Properties = BTreeMap<String, String>;

/// Names the file to read when a command is given none.
const FILE_VARIABLE: &str = "KELDA_CLIENT_CONFIG";
/// `KELDA_CLIENT_SECURITY_PROTOCOL` sets `security.protocol`.
const PREFIX: &str = "KELDA_CLIENT_";

/// Client properties, besides the `ssl.*` and `sasl.*` settings that brokers have too.
const KNOWN: [&str; 20] = [
    "bootstrap.controllers",
    "bootstrap.servers",
    "client.id",
    "config.providers",
    "kelda.admin.password",
    "kelda.admin.username",
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.oauthbearer.header.urlencode",
    "sasl.password",
    "sasl.username",
    "security.protocol",
    "security.providers",
    "ssl.ca.location",
    "ssl.ca.pem",
    "ssl.certificate.location",
    "ssl.certificate.pem",
    "ssl.crl.location",
    "ssl.key.location",
    "ssl.key.pem",
];

/// Reads a Java properties file.
///
/// # Errors
/// The file cannot be read or parsed.
pub fn read(path: &Path) -> Result<Properties, CliError> {
    let failed = |why: String| CliError::Failed(format!("{}: {why}", path.display()));
    let bytes = std::fs::read(path).map_err(|error| failed(error.to_string()))?;
    let properties = parse(&bytes)
        .map_err(|bad| failed(format!("line {} has a malformed \\u escape", bad.line)))?;
    Ok(properties.into_iter().map(|property| (property.name, property.value)).collect())
}

/// The properties of `NAME=VALUE` arguments.
#[must_use]
pub fn of_arguments(given: &[String]) -> Properties {
    let pairs = given.iter().map(|item| item.split_once('=').unwrap_or((item, "")));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

/// The properties of a client. From weakest to strongest: the file `KELDA_CLIENT_CONFIG` (unless
/// `file` replaces it), the variables `KELDA_CLIENT_*`, `file`, and the `NAME=VALUE` arguments.
/// Warns on standard error about a name that looks misspelled.
///
/// # Errors
/// A file cannot be read, or a reference to a config provider cannot be resolved.
pub fn load(file: Option<&Path>, given: &[String]) -> Result<Properties, CliError> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let properties = load_with(&variables.collect(), file, given)?;
    // Some commands load their properties twice.
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        for warning in properties.keys().filter_map(|name| warning(name)) {
            eprintln!("kelda: {warning}");
        }
    });
    Ok(properties)
}

/// The warning for an unknown security property, or for a name close to a known one. Other names
/// are left alone, because a file may also configure Java producers and consumers.
fn warning(name: &str) -> Option<String> {
    let is_security = |name: &str| ["ssl.", "sasl."].iter().any(|it| name.starts_with(it));
    let known = || definition::all().map(|it| it.name).filter(|it| is_security(it)).chain(KNOWN);
    if known().any(|known| known == name) {
        return None;
    }
    let hint = match nearest(name, known()) {
        Some(near) => format!("; did you mean {near}?"),
        None if is_security(name) || name.starts_with("security.") => String::new(),
        None => return None,
    };
    Some(format!("ignored the unknown client property {}{hint}", escape::line(name)))
}

fn load_with(
    environment: &BTreeMap<String, String>,
    file: Option<&Path>,
    given: &[String],
) -> Result<Properties, CliError> {
    // Compose files write `X=${X:-}`, so an empty variable counts as unset.
    let variables = environment.iter().filter(|(_, value)| !value.is_empty());
    let (default_file, variables): (Vec<_>, Vec<_>) =
        variables.partition(|(name, _)| *name == FILE_VARIABLE);
    let default_file = default_file.first().filter(|_| file.is_none());
    let variables = variables.into_iter().filter_map(|(name, value)| {
        Some((name.strip_prefix(PREFIX)?.to_lowercase().replace('_', "."), value.clone()))
    });
    let layers = [
        default_file.map(|(_, path)| read(Path::new(path))).transpose()?.unwrap_or_default(),
        variables.collect(),
        file.map(read).transpose()?.unwrap_or_default(),
        of_arguments(given),
    ];
    let mut all = Properties::new();
    for layer in layers {
        // A JAAS entry wins over a user name, so a stronger user name must remove it.
        if layer.contains_key("sasl.username") {
            all.remove("sasl.jaas.config");
        }
        all.extend(layer);
    }
    kelda_config::expand_client_properties(&all, environment).map_err(CliError::Failed)
}
