//! Client properties from files, the environment and the command line.

mod ignored;
mod secrets;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Once;

use kelda_config::nearest::nearest;
use kelda_config::properties::parse;
use kelda_config::{SecurityProtocol, definition};

pub use self::ignored::{ignored_by_mirror, misspelled};
pub(crate) use self::secrets::check_lines;
use self::secrets::is_secret;
pub use self::secrets::{is_plain, is_repeatable, is_server_list};
use crate::error::CliError;
use crate::{escape, lines, profiles, security};

/// Names and values. Some values are secrets.
pub type Properties = BTreeMap<String, String>;

const FILE_MEBIBYTES_MAX: u32 = 16;
/// Names the file to read when a command is given none.
const FILE_VARIABLE: &str = "KELDA_CLIENT_CONFIG";
/// `KELDA_CLIENT_SECURITY_PROTOCOL` sets `security.protocol`.
const PREFIX: &str = "KELDA_CLIENT_";

/// Client properties, besides the `ssl.*` and `sasl.*` settings that brokers have too.
const KNOWN: [&str; 40] = [
    "basic.auth.credentials.source",
    "basic.auth.user.info",
    "bearer.auth.credentials.source",
    "bearer.auth.identity.pool.id",
    "bearer.auth.logical.cluster",
    "bearer.auth.token",
    "bootstrap.controllers",
    "bootstrap.servers",
    "client.id",
    "config.providers",
    security::VERIFICATION,
    "https.ca.location",
    "https.ca.pem",
    "kelda.admin.password",
    "kelda.admin.url",
    "kelda.admin.username",
    "kelda.aws.environment.credentials",
    "kelda.aws.region",
    profiles::SELECTED,
    "sasl.mechanism",
    "sasl.mechanisms",
    "sasl.oauthbearer.client.id",
    "sasl.oauthbearer.client.secret",
    "sasl.oauthbearer.extensions",
    "sasl.oauthbearer.grant.type",
    "sasl.oauthbearer.header.urlencode",
    "sasl.oauthbearer.metadata.authentication.type",
    "sasl.oauthbearer.method",
    "sasl.password",
    "sasl.username",
    "schema.registry.url",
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

/// A property, and one of a weaker source that would otherwise win over it.
const REPLACES: [(&str, &str); 2] =
    [("sasl.username", "sasl.jaas.config"), ("sasl.mechanisms", "sasl.mechanism")];
/// librdkafka's alternative to `sasl.jaas.config`.
const LOGIN: [&str; 2] = ["sasl.username", "sasl.password"];
/// The properties that name a client's private key.
const KEYS: [&str; 4] =
    ["ssl.keystore.location", "ssl.keystore.key", "ssl.key.location", "ssl.key.pem"];

/// Reads a Java properties file.
///
/// # Errors
/// The file cannot be read or parsed.
pub fn read(path: &Path) -> Result<Properties, CliError> {
    let failed = |why: String| CliError::Failed(format!("{}: {why}", path.display()));
    let bytes =
        lines::read_file(path, FILE_MEBIBYTES_MAX).map_err(|error| failed(error.to_string()))?;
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
/// The profile `KELDA_CLIENT_PROFILE` replaces the first two.
/// Warns on standard error about a name that looks misspelled.
///
/// # Errors
/// A file cannot be read, a reference to a config provider cannot be resolved, or the arguments
/// give a login that the other properties would ignore.
pub fn load(file: Option<&Path>, given: &[String]) -> Result<Properties, CliError> {
    load_over(None, file, given)
}

/// Whether a variable selects a profile or sets client properties.
pub(crate) fn has_variables() -> bool {
    std::env::vars_os()
        .any(|(name, value)| name.to_string_lossy().starts_with(PREFIX) && !value.is_empty())
}

/// As [`load`], with a profile that takes precedence over `KELDA_CLIENT_PROFILE`.
pub(crate) fn load_over(
    profile: Option<&str>,
    file: Option<&Path>,
    given: &[String],
) -> Result<Properties, CliError> {
    let variables = std::env::vars_os()
        .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
    let properties = load_with(&variables.collect(), profile, file, given)?;
    // Some commands load their properties twice.
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        for warning in properties.iter().filter_map(|(name, value)| warning(name, value)) {
            errln!("kelda: {warning}");
        }
    });
    Ok(properties)
}

fn is_security(name: &str) -> bool {
    ["ssl.", "sasl."].iter().any(|it| name.starts_with(it))
}

fn known() -> impl Iterator<Item = &'static str> {
    definition::all().map(|it| it.name).filter(|it| is_security(it)).chain(KNOWN)
}

/// The warning for an unknown security property, or for a name close to a known one. Other names
/// are left alone, because a file may also configure Java producers and consumers.
fn warning(name: &str, value: &str) -> Option<String> {
    if known().any(|known| known == name) {
        return None;
    }
    let near = nearest(name, known());
    let hint = match near {
        Some(near) => format!("; did you mean {near}?"),
        None if is_security(name) || name.starts_with("security.") => String::new(),
        None => return None,
    };
    let is_shown = is_repeatable(name, value) || near.is_some_and(|it| !is_secret(it));
    let name = escape::line(if is_shown { name } else { "[hidden]" });
    Some(format!("ignored the unknown client property {name}{hint}"))
}

/// Adds the properties of a stronger source.
pub fn overlay(properties: &mut Properties, stronger: Properties) {
    for (_, weaker) in REPLACES.iter().filter(|(name, _)| stronger.contains_key(*name)) {
        properties.remove(*weaker);
    }
    properties.extend(stronger);
}

/// The two weakest sources: a profile alone, or else the default file and the variables.
fn defaults(
    environment: &BTreeMap<String, String>,
    profile: Option<&str>,
    has_file: bool,
) -> Result<[Properties; 2], CliError> {
    // Compose files write `X=${X:-}`, so an empty variable counts as unset.
    let get = |name: &str| environment.get(name).map(String::as_str).filter(|it| !it.is_empty());
    let names = environment.keys().filter(|name| name.starts_with(PREFIX) && get(name).is_some());
    let mut names = names.filter(|name| *name != profiles::VARIABLE);
    if let Some(name) = profile.or_else(|| get(profiles::VARIABLE)) {
        if let (None, Some(other)) = (profile, names.next()) {
            return Err(CliError::Usage(format!(
                "both {} and {other} are set; unset one, or pass --profile",
                profiles::VARIABLE
            )));
        }
        let mut stored = profiles::read(name)?;
        profiles::check_complete(name, &stored)?;
        stored.insert(profiles::SELECTED.to_owned(), name.to_owned());
        return Ok([stored, Properties::new()]);
    }
    let file = get(FILE_VARIABLE).filter(|_| !has_file).map(|path| read(Path::new(path)));
    let variables = names.filter(|name| *name != FILE_VARIABLE).map(|name| {
        (name[PREFIX.len()..].to_lowercase().replace('_', "."), environment[name].clone())
    });
    Ok([file.transpose()?.unwrap_or_default(), variables.collect()])
}

fn load_with(
    environment: &BTreeMap<String, String>,
    profile: Option<&str>,
    file: Option<&Path>,
    given: &[String],
) -> Result<Properties, CliError> {
    let [base, variables] = defaults(environment, profile, file.is_some())?;
    let layers =
        [base, variables, file.map(read).transpose()?.unwrap_or_default(), of_arguments(given)];
    let mut all = Properties::new();
    for layer in &layers {
        overlay(&mut all, layer.clone());
    }
    profiles::check_servers(&layers[0], all.get("bootstrap.servers").map_or("", String::as_str))?;
    // A stronger JAAS entry replaces a user name and password on purpose, so that is no conflict.
    let strongest = |name: &str| layers.iter().rposition(|layer| layer.contains_key(name));
    if all.contains_key("sasl.jaas.config") {
        let entry = strongest("sasl.jaas.config");
        all.retain(|name, _| !LOGIN.contains(&name.as_str()) || strongest(name) >= entry);
    }
    let all = kelda_config::expand_client_properties(&all, environment);
    let all = all.map_err(CliError::Failed)?;
    check_lines(&all)?;
    // A script may pass the same arguments with each protocol.
    let mut arguments = of_arguments(given);
    if arguments.contains_key("security.protocol") {
        arguments.clear();
    }
    if let Some((name, reason)) = ignored_logins(&all).find(|it| arguments.contains_key(it.0)) {
        return Err(CliError::Usage(format!("{name} would be ignored: {reason}")));
    }
    Ok(all)
}

fn protocol(properties: &Properties) -> Option<SecurityProtocol> {
    let name = properties.get("security.protocol").map_or("PLAINTEXT", |name| name.trim());
    SecurityProtocol::from_name(name)
}

/// Those of `names` that have a value.
fn set<'a>(properties: &'a Properties, names: &'a [&str]) -> impl Iterator<Item = &'a str> {
    names.iter().copied().filter(|name| properties.get(*name).is_some_and(|it| !it.is_empty()))
}

/// The SASL credentials that a client with these properties does not use, each with the reason.
fn ignored_logins(properties: &Properties) -> impl Iterator<Item = (&str, String)> {
    let (names, reason): (&[_], _) = match protocol(properties) {
        Some(protocol) if !protocol.uses_sasl() => {
            let fix = if protocol.uses_tls() { "SASL_SSL" } else { "SASL_SSL or SASL_PLAINTEXT" };
            let reason = format!(
                "security.protocol={} has no SASL login; set it to {fix}, with the address of \
                 such a listener",
                protocol.name()
            );
            (&["sasl.username", "sasl.password", "sasl.jaas.config"], reason)
        }
        _ if properties.contains_key("sasl.jaas.config") => {
            let reason = "sasl.jaas.config holds the login; remove one of them";
            (&LOGIN, reason.to_owned())
        }
        _ => (&[], String::new()),
    };
    set(properties, names).map(move |name| (name, reason.clone()))
}

/// A warning for each property that looks misspelled, and for credentials that a connection to a
/// broker does not use. No warning contains a secret.
#[must_use]
pub fn warnings(properties: &Properties) -> Vec<String> {
    let unknown = properties.iter().filter_map(|(name, value)| warning(name, value));
    unknown.chain(ignored_credentials(properties)).collect()
}

fn ignored_credentials(properties: &Properties) -> impl Iterator<Item = String> {
    let key = protocol(properties).filter(|it| !it.uses_tls()).and_then(|protocol| {
        let reason = format!("security.protocol={} has no TLS", protocol.name());
        Some((set(properties, &KEYS).next()?, reason))
    });
    let ignored = ignored_logins(properties).take(1).chain(key);
    ignored.map(|(name, reason)| format!("ignored {name}: {reason}"))
}

/// Warns once on standard error about credentials that a connection to a broker does not use.
/// The command then runs as another principal than its user may expect.
pub(crate) fn warn_of_ignored_credentials(properties: &Properties) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| ignored_credentials(properties).for_each(|it| errln!("kelda: {it}")));
}
