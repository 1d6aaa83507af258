//! Loads key stores and trust stores, whose format is detected from their content.

mod jks;
mod pem;
mod pkcs12;
mod snapshot;

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::time::ASN1Time;

pub use self::snapshot::Fingerprint;
pub(crate) use self::snapshot::Snapshot;
use self::snapshot::{Loaded, read_system_trust};
use crate::certificate::{date, parse};
use crate::name::Canonical;
use crate::settings::Secret;
use crate::signature::check_signature;
use crate::trust::Trust;
use crate::{CertificateInfo, Error, Settings, Store};

/// A certificate that expires within this many seconds causes a warning.
const EXPIRY_WARNING: i64 = 14 * 24 * 3600;

/// The OIDs of SHA-1 with RSA and with ECDSA.
const SHA1_SIGNATURES: [&str; 2] = ["1.2.840.113549.1.1.5", "1.2.840.10045.4.1"];

/// The decoded content of a store.
#[derive(Default)]
struct Entries {
    keys: Vec<PrivateKeyDer<'static>>,
    /// Every certificate, in the store's order.
    certificates: Vec<CertificateDer<'static>>,
    /// The certificates that count when the store is a trust store. As in Java, the issuers in a
    /// key's chain do not.
    trusted: Vec<CertificateDer<'static>>,
}

#[derive(Clone, Copy)]
struct Passwords<'a> {
    store: Option<&'a str>,
    /// `None` for a trust store, whose keys are not needed.
    key: Option<&'a str>,
}

/// Why a store could not be decoded.
#[derive(Debug)]
enum Failure {
    StorePassword,
    KeyPassword,
    Format(String),
}

impl From<&str> for Failure {
    fn from(reason: &str) -> Self {
        Self::Format(reason.to_owned())
    }
}

/// The stores of one listener or client.
#[derive(Debug)]
pub(crate) struct Stores {
    pub(crate) keys: Vec<Arc<CertifiedKey>>,
    trusted: Option<Vec<CertificateDer<'static>>>,
    pub(crate) certificates: Vec<CertificateInfo>,
    pub(crate) warnings: Vec<String>,
    pub(crate) fingerprint: Fingerprint,
}

impl Stores {
    pub(crate) fn load(settings: &Settings) -> Result<Self, Error> {
        let snapshot = Snapshot::read(settings);
        let fingerprint = snapshot.fingerprint();
        let keys = match snapshot.key.transpose()? {
            Some(key) => load_keys(settings, &key, snapshot.chain.transpose()?.as_ref())?,
            None => Vec::new(),
        };
        let password = text(&settings.truststore_password);
        let trusted = snapshot.trust.map(|it| load_trusted(&it?, password)).transpose()?;
        let mut stores = Self {
            keys,
            trusted,
            certificates: Vec::new(),
            warnings: settings.options.protocols.warnings.clone(),
            fingerprint,
        };
        stores.describe();
        Ok(stores)
    }

    /// The configured trust store, or else the system's.
    pub(crate) fn trust(&self, provider: Arc<CryptoProvider>) -> Result<Arc<Trust>, Error> {
        let entries = match &self.trusted {
            Some(entries) => entries.clone(),
            None => {
                let system = read_system_trust()?;
                decode(&system, Passwords { store: None, key: None })?.trusted
            }
        };
        Ok(Arc::new(Trust::new(entries, &provider)))
    }

    fn describe(&mut self) {
        let own = self.keys.iter().flat_map(|key| &key.cert).map(|der| (Store::Key, der));
        let trusted = self.trusted.iter().flatten().map(|der| (Store::Trust, der));
        let now = ASN1Time::now().timestamp();
        for (store, der) in own.chain(trusted) {
            let Ok(certificate) = parse(der) else { continue };
            let info = CertificateInfo::new(store, &certificate);
            if self.certificates.contains(&info) {
                continue;
            }
            if info.not_after < now + EXPIRY_WARNING {
                let verb = if info.not_after < now { "expired" } else { "expires" };
                let (subject, store, date) = (&info.subject, store.name(), date(info.not_after));
                self.warnings
                    .push(format!("certificate {subject:?} in the {store} {verb} on {date}"));
            }
            let is_issued = store == Store::Key && certificate.issuer() != certificate.subject();
            if is_issued
                && SHA1_SIGNATURES
                    .contains(&&*certificate.signature_algorithm.algorithm.to_id_string())
            {
                let subject = &info.subject;
                self.warnings.push(format!("certificate {subject:?} is signed with SHA-1, which Kelda's nodes and commands reject; reissue it"));
            }
            self.certificates.push(info);
        }
    }
}

fn text(secret: &Option<Secret>) -> Option<&str> {
    secret.as_ref().map(|secret| secret.as_str())
}

fn decode(file: &Loaded, passwords: Passwords<'_>) -> Result<Entries, Error> {
    let entries = match file.bytes.as_slice() {
        [0xfe, 0xed, 0xfe, 0xed, ..] => jks::decode(&file.bytes, passwords),
        [0xce, 0xce, 0xce, 0xce, ..] => Err(Failure::from(
            "JCEKS is not supported; convert it with `keytool -importkeystore -deststoretype PKCS12`",
        )),
        bytes @ [0x30, 0x80..=0x84, ..] if parse(bytes).is_ok() => {
            let certificates = vec![CertificateDer::from(bytes.to_vec())];
            Ok(Entries { keys: Vec::new(), trusted: certificates.clone(), certificates })
        }
        [0x30, 0x80..=0x84, ..] => pkcs12::decode(&file.bytes, passwords),
        _ => pem::decode(&file.bytes, passwords.key),
    };
    entries.map_err(|failure| {
        let origin = &file.origin;
        match failure {
            Failure::Format(reason) => file.error(&reason),
            Failure::KeyPassword => Error::new(
                "ssl.key.password",
                format!("is missing or wrong for the private key in {origin}"),
            ),
            Failure::StorePassword => Error::new(
                if passwords.key.is_some() {
                    "ssl.keystore.password"
                } else {
                    "ssl.truststore.password"
                },
                format!("is missing or wrong for {origin}, or the file is damaged"),
            ),
        }
    })
}

fn load_trusted(
    file: &Loaded,
    password: Option<&str>,
) -> Result<Vec<CertificateDer<'static>>, Error> {
    let trusted = decode(file, Passwords { store: password, key: None })?.trusted;
    if trusted.is_empty() {
        return Err(file.error("found no certificate"));
    }
    if trusted.iter().any(|der| parse(der).is_err()) {
        return Err(file.error("a certificate is not valid X.509"));
    }
    Ok(trusted)
}

fn load_keys(
    settings: &Settings,
    file: &Loaded,
    chain: Option<&Loaded>,
) -> Result<Vec<Arc<CertifiedKey>>, Error> {
    let store = text(&settings.keystore_password);
    let key = text(&settings.key_password).or(store).unwrap_or_default();
    let mut entries = decode(file, Passwords { store, key: Some(key) })?;
    if let Some(chain) = chain {
        entries.certificates = decode(chain, Passwords { store: None, key: None })?.certificates;
    }
    if entries.keys.is_empty() {
        return Err(file.error("found no private key"));
    }
    let certificate_file = chain.unwrap_or(file);
    let parsed = entries.certificates.iter().map(|der| Some((der, parse(der).ok()?)));
    let parsed = parsed.collect::<Option<Vec<_>>>();
    let parsed =
        parsed.ok_or_else(|| certificate_file.error("a certificate is not valid X.509"))?;
    let provider = settings.options.protocols.provider();
    let (loader, algorithms) = (provider.key_provider, &provider.signature_verification_algorithms);
    let mut keys = Vec::new();
    // A store may hold keys that TLS cannot use, such as DSA, next to one that it can.
    for key in entries.keys.into_iter().filter_map(|key| loader.load_private_key(key).ok()) {
        let public = key.public_key().map(|public| public.to_vec()).unwrap_or_default();
        let leaf = parsed.iter().find(|(_, it)| it.public_key().raw == public);
        let mut last =
            leaf.ok_or_else(|| certificate_file.error("no certificate matches the private key"))?;
        let mut chain = vec![last.0.clone()];
        while last.1.issuer() != last.1.subject() {
            let wanted = Canonical::new(last.1.issuer());
            // A CA that has a new key may appear twice under one name.
            let named = parsed
                .iter()
                .filter(|(der, it)| Canonical::new(it.subject()) == wanted && !chain.contains(der));
            let issuer =
                named.min_by_key(|(_, it)| check_signature(algorithms, &last.1, it).is_err());
            let Some(issuer) = issuer else { break };
            chain.push(issuer.0.clone());
            last = issuer;
        }
        keys.push(Arc::new(CertifiedKey::new(chain, key)));
    }
    if keys.is_empty() {
        return Err(file.error(
            "the private key's type is not supported; use RSA with 2048 to 8192 bits, ECDSA with \
             P-256, P-384 or P-521, or Ed25519 (older versions of keytool default to DSA: add \
             `-keyalg RSA`)",
        ));
    }
    Ok(keys)
}
