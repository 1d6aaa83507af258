//! Parses the `ssl.*` settings and checks that they fit together. Reads no files.

use std::fmt;
use std::path::PathBuf;

use zeroize::Zeroizing;

use crate::Error;
use crate::mapping::Rules;
use crate::protocols::Protocols;
use crate::stores::{Fingerprint, Snapshot};

/// Kafka's settings that [`Settings::from_lookup`] reads.
pub const SETTINGS: &[&str] = &[
    "ssl.allow.dn.changes",
    "ssl.allow.san.changes",
    "ssl.cipher.suites",
    "ssl.client.auth",
    "ssl.enabled.protocols",
    "ssl.endpoint.identification.algorithm",
    "ssl.engine.factory.class",
    "ssl.key.password",
    "ssl.keymanager.algorithm",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.principal.mapping.rules",
    "ssl.protocol",
    "ssl.provider",
    "ssl.trustmanager.algorithm",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

/// The settings that Kafka applies to an existing listener at run time.
pub const RECONFIGURABLE: &[&str] = &[
    "ssl.key.password",
    "ssl.keystore.certificate.chain",
    "ssl.keystore.key",
    "ssl.keystore.location",
    "ssl.keystore.password",
    "ssl.keystore.type",
    "ssl.truststore.certificates",
    "ssl.truststore.location",
    "ssl.truststore.password",
    "ssl.truststore.type",
];

const STORE_TYPES: &[&str] = &["JKS", "PKCS12", "PEM"];

/// Settings that select Java code, each with the values whose behaviour is built in.
const JAVA_SETTINGS: &[(&str, &[&str])] = &[
    ("ssl.keystore.type", STORE_TYPES),
    ("ssl.truststore.type", STORE_TYPES),
    ("ssl.provider", &["SunJSSE"]),
    ("ssl.keymanager.algorithm", &["SunX509", "NewSunX509", "PKIX"]),
    ("ssl.trustmanager.algorithm", &["PKIX", "SunPKIX", "SunX509", "X509", "X.509"]),
    (
        "ssl.engine.factory.class",
        &[
            "org.apache.kafka.common.security.ssl.DefaultSslEngineFactory",
            "org.apache.kafka.common.security.ssl.CommonNameLoggingSslEngineFactory",
        ],
    ),
];

pub(crate) type Secret = Zeroizing<String>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ClientAuth {
    None,
    Requested,
    Required,
}

/// Keys or certificates, and the setting that supplied them.
#[derive(Clone, PartialEq)]
pub(crate) struct Source {
    pub(crate) setting: &'static str,
    pub(crate) content: Content,
}

#[derive(Clone, PartialEq)]
pub(crate) enum Content {
    File(PathBuf),
    Inline(Secret),
}

/// The TLS settings of one listener or client.
#[derive(Clone, PartialEq)]
pub struct Settings {
    /// A whole key store, or only the private key if `chain` is set.
    pub(crate) key: Option<Source>,
    pub(crate) chain: Option<Source>,
    pub(crate) trust: Option<Source>,
    pub(crate) keystore_password: Option<Secret>,
    pub(crate) key_password: Option<Secret>,
    pub(crate) truststore_password: Option<Secret>,
    pub(crate) options: Options,
}

/// The settings that hold no secret.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Options {
    pub(crate) protocols: Protocols,
    pub(crate) client_auth: ClientAuth,
    pub(crate) verify_host_name: bool,
    pub(crate) rules: Rules,
    pub(crate) allow_dn_changes: bool,
    pub(crate) allow_san_changes: bool,
}

impl Settings {
    /// Parses the settings that `lookup` returns for names without a listener prefix. `None`
    /// selects Kafka's default. librdkafka's names for keys and certificates are accepted too.
    /// Without a trust store setting, `-Djavax.net.ssl.trustStore` in `KAFKA_OPTS` applies.
    pub fn from_lookup(lookup: impl Fn(&str) -> Option<String>) -> Result<Self, Error> {
        Self::parse(&Lookup(&lookup))
    }

    /// Hashes the settings and the current content of their files. Blocks on file reads.
    pub fn fingerprint(&self) -> Fingerprint {
        Snapshot::read(self).fingerprint()
    }

    fn parse(lookup: &Lookup<'_>) -> Result<Self, Error> {
        for (setting, built_in) in JAVA_SETTINGS {
            lookup.one_of(setting, built_in)?;
        }
        if lookup.get("ssl.crl.location").is_some() {
            return Err(Error::new("ssl.crl.location", "revocation lists are not supported"));
        }
        let key = lookup.source(
            &["ssl.keystore.location", "ssl.key.location"],
            &["ssl.keystore.key", "ssl.key.pem"],
        )?;
        let chain = lookup.source(
            &["ssl.certificate.location"],
            &["ssl.keystore.certificate.chain", "ssl.certificate.pem"],
        )?;
        let trust = lookup.source(
            &["ssl.truststore.location", "ssl.ca.location"],
            &["ssl.truststore.certificates", "ssl.ca.pem"],
        )?;
        // librdkafka's `probe` selects the system's trust store.
        let trust = trust.filter(|it| it.content != Content::File("probe".into()));
        match (&key, &chain) {
            (None, Some(chain)) => {
                return Err(Error::new(chain.setting, "is set, but no private key is"));
            }
            (Some(key), Some(chain)) if key.setting == "ssl.keystore.location" => {
                return Err(conflict(key.setting, chain.setting));
            }
            (Some(key), None) if key.setting == "ssl.keystore.key" => {
                return Err(Error::new(key.setting, "also needs ssl.keystore.certificate.chain"));
            }
            _ => {}
        }
        for (password, store, location) in [
            ("ssl.keystore.password", &key, "ssl.keystore.location"),
            ("ssl.truststore.password", &trust, "ssl.truststore.location"),
        ] {
            if store.is_none() && lookup.get(password).is_some() {
                return Err(Error::new(location, format!("is not set, but {password} is")));
            }
        }
        let options = Options::parse(lookup)?;
        const REVOCATION: &str = "com.sun.net.ssl.checkRevocation";
        if java_property(REVOCATION).is_some_and(|value| value.eq_ignore_ascii_case("true")) {
            return Err(Error::new(
                REVOCATION,
                "revocation checks are not supported; remove it from KAFKA_OPTS",
            ));
        }
        let mut truststore_password = lookup.get("ssl.truststore.password");
        let trust = trust.or_else(|| {
            let setting = "javax.net.ssl.trustStore";
            let content = Content::File(java_property(setting)?.as_str().into());
            truststore_password = java_property("javax.net.ssl.trustStorePassword");
            Some(Source { setting, content })
        });
        Ok(Self {
            key,
            chain,
            trust,
            keystore_password: lookup.get("ssl.keystore.password"),
            key_password: lookup.get("ssl.key.password"),
            truststore_password,
            options,
        })
    }
}

impl fmt::Debug for Settings {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Settings").field("options", &self.options).finish_non_exhaustive()
    }
}

impl Options {
    fn parse(lookup: &Lookup<'_>) -> Result<Self, Error> {
        const IDENTIFICATION: &str = "ssl.endpoint.identification.algorithm";
        let flag = |name| Ok(lookup.one_of(name, &["true", "false"])? == Some("true"));
        let text = |name| lookup.get(name).map(|value| value.to_string());
        let client_auth = lookup.one_of("ssl.client.auth", &["required", "requested", "none"])?;
        let rules = (lookup.0)("ssl.principal.mapping.rules");
        Ok(Self {
            protocols: Protocols::parse(
                text("ssl.protocol").as_deref(),
                text("ssl.enabled.protocols").as_deref(),
                text("ssl.cipher.suites").as_deref(),
            )?,
            client_auth: match client_auth {
                Some("required") => ClientAuth::Required,
                Some("requested") => ClientAuth::Requested,
                _ => ClientAuth::None,
            },
            verify_host_name: match lookup.one_of(IDENTIFICATION, &["https", "ldaps", "none"])? {
                Some(algorithm) => algorithm != "none",
                // Unlike the other settings, this one distinguishes empty from absent.
                None => (lookup.0)(IDENTIFICATION).is_none(),
            },
            rules: Rules::parse(rules.as_deref().unwrap_or("DEFAULT"))?,
            allow_dn_changes: flag("ssl.allow.dn.changes")?,
            allow_san_changes: flag("ssl.allow.san.changes")?,
        })
    }
}

struct Lookup<'a>(&'a dyn Fn(&str) -> Option<String>);

impl Lookup<'_> {
    /// The trimmed value, unless it is empty. Kafka trims passwords too.
    fn get(&self, name: &str) -> Option<Secret> {
        let value = Zeroizing::new((self.0)(name)?);
        let value = value.trim_matches(|c| c <= ' ');
        (!value.is_empty()).then(|| Zeroizing::new(value.to_owned()))
    }

    fn one_of(
        &self,
        name: &'static str,
        choices: &[&'static str],
    ) -> Result<Option<&'static str>, Error> {
        let Some(value) = self.get(name) else { return Ok(None) };
        match choices.iter().find(|choice| choice.eq_ignore_ascii_case(&value)) {
            Some(choice) => Ok(Some(choice)),
            None => Err(Error::new(
                name,
                format!("the value is not supported; use {}", choices.join(", ")),
            )),
        }
    }

    /// The one source that is set, out of several alternatives.
    fn source(
        &self,
        files: &[&'static str],
        inline: &[&'static str],
    ) -> Result<Option<Source>, Error> {
        let mut sources = files.iter().chain(inline).filter_map(|&setting| {
            let value = self.get(setting)?;
            let content = if files.contains(&setting) {
                Content::File(value.as_str().into())
            } else {
                Content::Inline(value)
            };
            Some(Source { setting, content })
        });
        match (sources.next(), sources.next()) {
            (Some(first), Some(second)) => Err(conflict(first.setting, second.setting)),
            (first, _) => Ok(first),
        }
    }
}

/// A system property, unless it is empty.
fn java_property(name: &str) -> Option<Secret> {
    crate::java_property(name).filter(|value| !value.is_empty()).map(Zeroizing::new)
}

fn conflict(first: &'static str, second: &str) -> Error {
    Error::new(first, format!("cannot be combined with {second}; remove one of them"))
}
