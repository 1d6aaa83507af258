//! Selects TLS versions and cipher suites from their Java names.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::version::{TLS12, TLS13};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use crate::repeat::is_name;
use crate::{Error, Side};

const OBSOLETE: [&str; 4] = ["SSLv2Hello", "SSLv3", "TLSv1", "TLSv1.1"];

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Protocols {
    /// The enabled suites of the enabled versions, in order of preference. Never empty.
    suites: Vec<SupportedCipherSuite>,
    /// `ssl.protocol=TLSv1.2` keeps Java's clients, but not its servers, from using TLS 1.3.
    client_prefers_tls12: bool,
    pub(crate) warnings: Vec<String>,
}

impl Protocols {
    pub(crate) fn parse(
        protocol: Option<&str>,
        enabled: Option<&str>,
        suites: Option<&str>,
    ) -> Result<Self, Error> {
        let protocol = protocol.unwrap_or("TLSv1.3");
        let is = |name: &str| protocol.eq_ignore_ascii_case(name);
        if !["TLS", "SSL", "Default", "TLSv1.2", "TLSv1.3"].into_iter().chain(OBSOLETE).any(is) {
            let reason = "the value is unknown; use TLSv1.3 or TLSv1.2";
            return Err(Error::new("ssl.protocol", reason));
        }
        let mut warnings = Vec::new();
        if OBSOLETE.into_iter().any(is) {
            warnings.push(format!("ssl.protocol: {protocol} is obsolete and was ignored"));
        }
        let versions = versions(enabled.unwrap_or("TLSv1.2,TLSv1.3"), &mut warnings)?;
        let mut suites = match suites {
            Some(names) => named_suites(names, &mut warnings)?,
            None => aws_lc_rs::DEFAULT_CIPHER_SUITES.to_vec(),
        };
        suites.retain(|suite| versions.contains(&suite.version()));
        if suites.is_empty() {
            let usable = aws_lc_rs::ALL_CIPHER_SUITES.iter();
            let usable = usable.filter(|suite| versions.contains(&suite.version()));
            let reason = format!(
                "has no supported suite for the versions in ssl.enabled.protocols; add one of {}",
                usable.map(java_name).collect::<Vec<_>>().join(", ")
            );
            return Err(Error::new("ssl.cipher.suites", reason));
        }
        Ok(Self { suites, client_prefers_tls12: is("TLSv1.2"), warnings })
    }

    pub(crate) fn provider(&self) -> Arc<CryptoProvider> {
        let cipher_suites = self.suites.clone();
        Arc::new(CryptoProvider { cipher_suites, ..aws_lc_rs::default_provider() })
    }

    /// The enabled versions that have a cipher suite.
    pub(crate) fn versions(&self, side: Side) -> Vec<&'static SupportedProtocolVersion> {
        let mut versions = vec![&TLS12, &TLS13];
        versions.retain(|version| self.suites.iter().any(|suite| suite.version() == *version));
        if side == Side::Client && self.client_prefers_tls12 {
            versions.truncate(1);
        }
        versions
    }
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

fn versions(
    names: &str,
    warnings: &mut Vec<String>,
) -> Result<Vec<&'static SupportedProtocolVersion>, Error> {
    const SETTING: &str = "ssl.enabled.protocols";
    let mut versions = Vec::new();
    for name in items(names) {
        match name {
            "TLSv1.2" => versions.push(&TLS12),
            "TLSv1.3" => versions.push(&TLS13),
            _ if OBSOLETE.contains(&name) => {
                warnings.push(format!("{SETTING}: {name} is obsolete and was ignored"));
            }
            _ => {
                let reason = "has an unknown version; use TLSv1.2, TLSv1.3 or both";
                return Err(Error::new(SETTING, reason));
            }
        }
    }
    if versions.is_empty() {
        return Err(Error::new(SETTING, "has no supported version; add TLSv1.2 or TLSv1.3"));
    }
    Ok(versions)
}

fn named_suites(
    names: &str,
    warnings: &mut Vec<String>,
) -> Result<Vec<SupportedCipherSuite>, Error> {
    const SETTING: &str = "ssl.cipher.suites";
    let (mut suites, mut ignored) = (Vec::new(), Vec::new());
    for name in items(names) {
        match aws_lc_rs::ALL_CIPHER_SUITES.iter().find(|suite| java_name(suite) == name) {
            Some(suite) if suites.contains(suite) => {}
            Some(suite) => suites.push(*suite),
            None if is_name(name) && (name.starts_with("TLS_") || name.starts_with("SSL_")) => {
                ignored.push(name);
            }
            None => {
                let reason = "has an entry that is not a Java name such as TLS_AES_256_GCM_SHA384";
                return Err(Error::new(SETTING, reason));
            }
        }
    }
    if !ignored.is_empty() {
        warnings.push(format!("{SETTING}: ignored the unsupported suites {ignored:?}"));
    }
    Ok(suites)
}

fn java_name(suite: &SupportedCipherSuite) -> String {
    format!("{:?}", suite.suite()).replace("TLS13_", "TLS_")
}
