//! Selects the JAAS entries of a client or listener, and maps Kafka's class names to the built-in
//! equivalents.

use crate::error::class_name;
use crate::jaas::{self, Entry, FILE_PROPERTY};
use crate::settings::{Setting, Settings};
use crate::{ConfigError, JaasFile, Mechanism, aws};

pub(crate) const PACKAGE: &str = "org.apache.kafka.common.security.";
pub(crate) const JAAS_CONFIG: &str = "sasl.jaas.config";
pub(crate) const LOGIN_HANDLER: &str = "sasl.login.callback.handler.class";
pub(crate) const CLIENT_HANDLER: &str = "sasl.client.callback.handler.class";

/// The class name of a mechanism's login module.
fn module_class(mechanism: Mechanism) -> &'static str {
    match mechanism {
        Mechanism::Plain => "org.apache.kafka.common.security.plain.PlainLoginModule",
        Mechanism::ScramSha256 | Mechanism::ScramSha512 => {
            "org.apache.kafka.common.security.scram.ScramLoginModule"
        }
        Mechanism::OAuthBearer => {
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule"
        }
        Mechanism::Gssapi => "com.sun.security.auth.module.Krb5LoginModule",
    }
}

/// The login modules that apply. There may be none.
pub(crate) struct Login {
    /// The setting that the entries come from, or that should provide them.
    source: String,
    entries: Vec<Entry>,
}

impl Login {
    /// A login of one OAUTHBEARER module, whose errors name `source`.
    pub(crate) fn of_oauth_options<'a>(
        source: &str,
        options: impl Iterator<Item = (String, &'a str)>,
    ) -> Self {
        let entry = Entry::new(module_class(Mechanism::OAuthBearer), options);
        Self { source: source.to_owned(), entries: vec![entry] }
    }

    /// Takes `sasl.jaas.config`, or else the file's section for this listener, server or client.
    pub(crate) fn select(
        settings: &Settings,
        file: Option<&JaasFile>,
    ) -> Result<Self, ConfigError> {
        Self::select_with(settings, file, None)
    }

    /// As [`Self::select`], and also accepts the login module `other`.
    pub(crate) fn select_with(
        settings: &Settings,
        file: Option<&JaasFile>,
        other: Option<&str>,
    ) -> Result<Self, ConfigError> {
        let sections = match settings.listener() {
            Some(listener) => vec![format!("{listener}.KafkaServer"), "KafkaServer".to_owned()],
            None => vec!["KafkaClient".to_owned()],
        };
        let section = sections.iter().find_map(|name| Some((name, file?.section(name)?)));
        let (source, entries) = match (settings.find_prefixed(JAAS_CONFIG), section) {
            (Some(Setting { key, value }), _) => {
                let entry = jaas::parse_setting(&key, &zeroize::Zeroizing::new(value))?;
                (key, vec![entry])
            }
            (None, Some((name, entries))) => {
                (format!("{FILE_PROPERTY} (section {name})"), entries.to_vec())
            }
            (None, None) => (settings.full_name(JAAS_CONFIG), Vec::new()),
        };
        let login = Self { source, entries };
        let known = Mechanism::ALL.map(module_class);
        let is_known = |class: &str| known.contains(&class) || other == Some(class);
        match login.entries.iter().find(|entry| !is_known(&entry.class)) {
            Some(entry) if entry.class == aws::MODULE && settings.listener().is_none() => {
                Err(login.error(format!("IAMLoginModule needs sasl.mechanism={}", aws::MECHANISM)))
            }
            Some(entry) => Err(login.error(format!(
                "the login module {} is not built in, and Kelda cannot load Java classes",
                class_name(&entry.class)
            ))),
            None => Ok(login),
        }
    }

    pub(crate) fn error(&self, reason: impl Into<String>) -> ConfigError {
        ConfigError::new(&self.source, reason)
    }

    pub(crate) fn source(&self) -> &str {
        &self.source
    }

    /// The first entry of a login module.
    pub(crate) fn entry_of(&self, class: &str) -> Option<&Entry> {
        self.entries.iter().find(|entry| entry.class == class)
    }

    /// The entries of a mechanism's login module.
    pub(crate) fn entries(&self, mechanism: Mechanism) -> impl Iterator<Item = &Entry> {
        self.entries.iter().filter(move |entry| entry.class == module_class(mechanism))
    }

    /// The first entry of a mechanism's login module.
    pub(crate) fn entry(&self, mechanism: Mechanism) -> Result<&Entry, ConfigError> {
        self.entries(mechanism).next().ok_or_else(|| {
            self.error(format!(
                "{mechanism} needs an entry for {}, in {JAAS_CONFIG} or in the JAAS file that \
                 -D{FILE_PROPERTY} in KAFKA_OPTS names",
                module_class(mechanism)
            ))
        })
    }

    /// The user name and password. As in Kafka, the first entry that has them serves PLAIN and
    /// SCRAM alike.
    pub(crate) fn password(&self, mechanism: Mechanism) -> Result<(&str, &str), ConfigError> {
        let classes = [Mechanism::Plain, Mechanism::ScramSha256].map(module_class);
        let mut entries = self.entries.iter().filter(|it| classes.contains(&it.class.as_str()));
        match entries.find_map(|it| Some((it.option("username")?, it.option("password")?))) {
            Some(found) => Ok(found),
            None => {
                self.entry(mechanism)?;
                Err(self.error(format!("{mechanism} needs the options username and password")))
            }
        }
    }
}

/// The name in `known` that a class setting selects. The names are relative to Kafka's security
/// package. `None` means that the setting is absent.
pub(crate) fn builtin(
    setting: Option<Setting>,
    known: &[&'static str],
) -> Result<Option<&'static str>, ConfigError> {
    let Some(setting) = setting else { return Ok(None) };
    let class = setting.value.strip_prefix(PACKAGE);
    if let Some(found) = known.iter().find(|name| class == Some(name)) {
        return Ok(Some(found));
    }
    let known: Vec<_> = known.iter().map(|name| format!("{PACKAGE}{name}")).collect();
    Err(setting.error(format!(
        "{} is not built in, and Kelda cannot load Java classes; remove the setting or use {}",
        class_name(&setting.value),
        known.join(" or ")
    )))
}

pub(crate) fn check_login_class(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<(), ConfigError> {
    let login = match mechanism {
        Mechanism::OAuthBearer => "oauthbearer.internals.OAuthBearerRefreshingLogin",
        Mechanism::Gssapi => "kerberos.KerberosLogin",
        _ => "authenticator.DefaultLogin",
    };
    builtin(settings.find_prefixed("sasl.login.class"), &[login]).map(drop)
}

/// How an error names a JAAS option of a vendor whose options start with `prefix`. Other text may
/// be a part of a secret whose quotes are wrong.
pub(crate) fn option_name(name: &str, prefix: &str) -> String {
    let is_word = name.len() <= 64 && name.chars().all(|c| c.is_ascii_alphabetic() || c == '.');
    let is_kafkas = ["username", "password", "clientId", "clientSecret", "scope"].contains(&name);
    match is_kafkas || is_word && name.starts_with(prefix) {
        true => format!("the option {name}"),
        false => format!("an option that does not start with {prefix}"),
    }
}

/// Checks the classes that log in. Returns the login callback handler, if one is set.
pub(crate) fn login_handler(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<Option<&'static str>, ConfigError> {
    check_login_class(settings, mechanism)?;
    let handlers: &[_] = match mechanism {
        Mechanism::OAuthBearer => &[
            "oauthbearer.OAuthBearerLoginCallbackHandler",
            "oauthbearer.secured.OAuthBearerLoginCallbackHandler",
            "oauthbearer.internals.unsecured.OAuthBearerUnsecuredLoginCallbackHandler",
        ],
        _ => &["authenticator.AbstractLogin$DefaultLoginCallbackHandler"],
    };
    builtin(settings.find_prefixed(LOGIN_HANDLER), handlers)
}

/// Checks the client callback handler.
pub(crate) fn check_client_handler(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<(), ConfigError> {
    let handler = match mechanism {
        Mechanism::OAuthBearer => "oauthbearer.internals.OAuthBearerSaslClientCallbackHandler",
        Mechanism::Gssapi => "kerberos.KerberosClientCallbackHandler",
        _ => "authenticator.SaslClientCallbackHandler",
    };
    builtin(settings.find(CLIENT_HANDLER), &[handler]).map(drop)
}

pub(crate) const SERVER_HANDLER: &str = "sasl.server.callback.handler.class";
pub(crate) const UNSECURED_VALIDATOR: &str =
    "oauthbearer.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler";

/// Checks and returns the server callback handler, if one is set.
pub(crate) fn server_handler(
    settings: &Settings,
    mechanism: Mechanism,
) -> Result<Option<&'static str>, ConfigError> {
    let handlers: &[_] = match mechanism {
        Mechanism::Plain => &["plain.internals.PlainServerCallbackHandler"],
        Mechanism::ScramSha256 | Mechanism::ScramSha512 => {
            &["scram.internals.ScramServerCallbackHandler"]
        }
        Mechanism::OAuthBearer => &[
            "oauthbearer.OAuthBearerValidatorCallbackHandler",
            "oauthbearer.secured.OAuthBearerValidatorCallbackHandler",
            UNSECURED_VALIDATOR,
        ],
        Mechanism::Gssapi => &["authenticator.SaslServerCallbackHandler"],
    };
    builtin(settings.find_prefixed(SERVER_HANDLER), handlers)
}
