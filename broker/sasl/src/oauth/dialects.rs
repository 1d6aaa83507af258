//! The OAuth settings of librdkafka and of vendors' Java classes, translated into Kafka's own.

use std::collections::BTreeMap;

use super::endpoint::is_local;
use super::login::{Client, JWT_BEARER, JWT_BEARER_GRANT, URL};
use crate::login::{self, LOGIN_HANDLER, Login, PACKAGE, option_name};
use crate::settings::Settings;
use crate::{ConfigError, JaasFile, Mechanism};

const STRIMZI: &str = "io.strimzi.kafka.oauth.client.JaasClientOauthLoginCallbackHandler";
const GOOGLE: &str = "com.google.cloud.hosted.kafka.auth.GcpLoginCallbackHandler";
const METHOD: &str = "sasl.oauthbearer.method";
const EXTENSIONS: &str = "sasl.oauthbearer.extensions";
const CLIENT_ID: &str = "sasl.oauthbearer.client.credentials.client.id";
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";

/// Strimzi's options that are settings in Kafka.
const STRIMZI_SETTINGS: [(&str, &str); 5] = [
    ("oauth.token.endpoint.uri", URL),
    ("oauth.client.id", CLIENT_ID),
    ("oauth.client.secret", CLIENT_SECRET),
    ("oauth.scope", "sasl.oauthbearer.scope"),
    ("oauth.client.assertion.location", "sasl.oauthbearer.assertion.file"),
];

/// Settings that replace the user's.
type Replaced = BTreeMap<&'static str, String>;

/// A client's login, if its settings are in one of the dialects.
pub(crate) fn client(
    settings: &Settings,
    file: Option<&JaasFile>,
) -> Result<Option<Client>, ConfigError> {
    match settings.find_prefixed(LOGIN_HANDLER) {
        Some(handler) if handler.value == STRIMZI => strimzi(settings, file).map(Some),
        Some(handler) if handler.value == GOOGLE => Err(handler.error(format!(
            "Kelda cannot load Google's Java class; run Google's local token server, and replace \
             this setting with {METHOD}=oidc, its address as {URL}, and any \
             sasl.oauthbearer.client.id and .secret; or use PLAIN with a service account's key"
        ))),
        Some(_) => Ok(None),
        None => match settings.find(METHOD) {
            Some(method) if method.value.eq_ignore_ascii_case("oidc") => {
                librdkafka(settings).map(Some)
            }
            Some(method) if !method.value.eq_ignore_ascii_case("default") => {
                Err(method.error("must be oidc or default"))
            }
            _ => Ok(None),
        },
    }
}

fn translated(
    settings: &Settings,
    replaced: &Replaced,
    login: &Login,
    audience: Option<&str>,
) -> Result<Client, ConfigError> {
    let get = |key: &str| replaced.get(key).cloned().or_else(|| settings.raw(key));
    Client::of_provider(&Settings::of_client(&get), login, audience)
}

fn librdkafka(settings: &Settings) -> Result<Client, ConfigError> {
    let mut replaced = Replaced::new();
    for (own, kafkas) in [("id", CLIENT_ID), ("secret", CLIENT_SECRET)] {
        let value = settings.text(&format!("sasl.oauthbearer.client.{own}"));
        replaced.extend(value.map(|value| (kafkas, value)));
    }
    // librdkafka takes an address for an HTTP URL. That would expose the secret beyond this machine.
    let is_address = |url: &String| url.rsplit_once(':').is_some_and(|(host, _)| is_local(host));
    replaced.extend(settings.text(URL).filter(is_address).map(|it| (URL, format!("http://{it}"))));
    match settings.find("sasl.oauthbearer.grant.type") {
        Some(grant) if grant.value == JWT_BEARER_GRANT => {
            replaced
                .insert("sasl.oauthbearer.jwt.retriever.class", format!("{PACKAGE}{JWT_BEARER}"));
        }
        Some(grant) if grant.value != "client_credentials" => {
            return Err(grant.error(format!("must be client_credentials or {JWT_BEARER_GRANT}")));
        }
        _ => {}
    }
    let metadata = settings.find("sasl.oauthbearer.metadata.authentication.type");
    if let Some(setting) = metadata.filter(|it| it.value != "none") {
        return Err(setting.error(format!(
            "a metadata service is not supported; keep a token in a file, and set {URL}=file:PATH"
        )));
    }
    let (extensions, mut options) = (settings.find(EXTENSIONS), Vec::new());
    for (setting, pair) in extensions.iter().flat_map(|it| it.list().map(move |pair| (it, pair))) {
        let pair =
            pair.split_once('=').filter(|(name, value)| super::is_client_extension(name, value));
        let (name, value) = pair.ok_or_else(|| {
            setting
                .error("must be a list of NAME=VALUE, each with a NAME of letters other than auth")
        })?;
        options.push((format!("extension_{name}"), value));
    }
    let trusted = ["location", "pem"].map(|it| (it, settings.text(&format!("https.ca.{it}"))));
    options.extend(
        trusted.iter().filter_map(|(it, ca)| Some((format!("ssl.ca.{it}"), ca.as_deref()?))),
    );
    translated(settings, &replaced, &Login::of_oauth_options(METHOD, options.into_iter()), None)
}

/// Uses or refuses each JAAS option.
fn strimzi(settings: &Settings, file: Option<&JaasFile>) -> Result<Client, ConfigError> {
    login::check_login_class(settings, Mechanism::OAuthBearer)?;
    login::check_client_handler(settings, Mechanism::OAuthBearer)?;
    let login = Login::select(settings, file)?;
    let (entry, mut replaced, mut options) =
        (login.entry(Mechanism::OAuthBearer)?, Replaced::new(), Vec::new());
    for (name, value) in entry.prefixed("") {
        let refused = |reason| login.error(format!("{} {reason}", option_name(name, "oauth.")));
        let tls = name.strip_prefix("oauth.").filter(|it| kelda_tls::SETTINGS.contains(it));
        if let Some((_, setting)) = STRIMZI_SETTINGS.iter().find(|it| it.0 == name) {
            replaced.insert(setting, value.to_owned());
        } else if let Some(extension) = name.strip_prefix("oauth.sasl.extension.") {
            options.push((format!("extension_{extension}"), value));
        } else if let Some(tls) = tls {
            options.push((tls.to_owned(), value));
        } else {
            let timeout = match name {
                "oauth.connect.timeout.seconds" => "sasl.login.connect.timeout.ms",
                "oauth.read.timeout.seconds" => "sasl.login.read.timeout.ms",
                "oauth.audience" | "oauth.access.token.location" => continue,
                // They select how the Java client names the user in its own log.
                "oauth.username.claim" | "oauth.access.token.is.jwt" => continue,
                _ => {
                    return Err(refused(
                        "is not supported; remove it, or keep a token in the file that \
                         oauth.access.token.location names",
                    ));
                }
            };
            let seconds: u16 = value.parse().map_err(|_| refused("must be a number"))?;
            replaced.insert(timeout, (u32::from(seconds) * 1000).to_string());
        }
    }
    if let Some(path) = entry.option("oauth.access.token.location") {
        replaced.insert(URL, format!("file:{}", path.replace('%', "%25")));
    }
    if !replaced.contains_key(URL) {
        return Err(login.error(
            "Strimzi's class needs the option oauth.token.endpoint.uri or \
             oauth.access.token.location; Kelda does not read the OAUTH_* variables",
        ));
    }
    let login = Login::of_oauth_options(login.source(), options.into_iter());
    translated(settings, &replaced, &login, entry.option("oauth.audience"))
}
