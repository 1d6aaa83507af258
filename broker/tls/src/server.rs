//! The server side: a listener's rustls configuration, its principals and its update checks.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::aws_lc_rs::Ticketer;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::server::NoServerSessionStorage;
use rustls::{Connection, ServerConfig, ServerConnection};

use crate::certificate::{AltName, alt_names, parse};
use crate::settings::ClientAuth;
use crate::stores::Stores;
use crate::verifier::{ClientVerifier, Keys};
use crate::{
    CertificateInfo, Client, Error, Fingerprint, Settings, Side, explain, host_name, name,
};

const KEYSTORE: &str = "ssl.keystore.location";
const TRUSTSTORE: &str = "ssl.truststore.location";

/// Loaded TLS settings of a listener. Cheap to clone.
#[derive(Clone)]
pub struct Server {
    config: Arc<ServerConfig>,
    stores: Arc<Stores>,
    settings: Arc<Settings>,
}

impl Server {
    /// Loads the stores. Blocks on file reads and key derivation.
    pub fn new(settings: &Settings) -> Result<Self, Error> {
        if settings.key.is_none() {
            return Err(Error::new(
                KEYSTORE,
                "a TLS listener needs a key store, or ssl.keystore.key with \
                 ssl.keystore.certificate.chain; `kelda security init` generates one",
            ));
        }
        let stores = Stores::load(settings)?;
        let options = &settings.options;
        let provider = options.protocols.provider();
        let builder = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&options.protocols.versions(Side::Server))
            .map_err(|error| Error::new("ssl.enabled.protocols", error.to_string()))?;
        let builder = if options.client_auth == ClientAuth::None {
            builder.with_no_client_auth()
        } else {
            if settings.trust.is_none() {
                return Err(Error::new(
                    TRUSTSTORE,
                    "ssl.client.auth needs a trust store with the CAs whose certificates may log in",
                ));
            }
            builder.with_client_cert_verifier(Arc::new(ClientVerifier {
                trust: stores.trust(provider)?,
                required: options.client_auth == ClientAuth::Required,
            }))
        };
        let mut config = builder.with_cert_resolver(Arc::new(Keys(stores.keys.clone())));
        config.ignore_client_order = true;
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        // rustls does not verify a resumed session's certificate again and keeps renewing its
        // ticket, so resumption would let a client outlive its certificate.
        if options.client_auth == ClientAuth::None {
            // Tickets need no memory for each client and no cache that cores share.
            config.ticketer = Ticketer::new().map_err(|it| Error::new(KEYSTORE, it.to_string()))?;
            config.send_tls13_tickets = 1;
        }
        Ok(Self { config: config.into(), stores: stores.into(), settings: settings.clone().into() })
    }

    /// The rustls configuration.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.config.clone()
    }

    /// The name of a client's principal after `ssl.principal.mapping.rules`, from the chain that
    /// the handshake verified. `None` if the client presented no certificate.
    pub fn principal(&self, peer: Option<&[CertificateDer<'_>]>) -> Result<Option<String>, Error> {
        let Some(leaf) = peer.and_then(<[_]>::first) else { return Ok(None) };
        let leaf = parse(leaf)
            .map_err(|_| Error::new("ssl.client.auth", "the certificate is not valid X.509"))?;
        self.settings.options.rules.apply(&name::rfc2253(leaf.subject())).map(Some)
    }

    /// The principal that this listener would give to each certificate in its own key store.
    pub fn own_principals(&self) -> Vec<Result<String, Error>> {
        let chains = self.stores.keys.iter().map(|key| self.principal(Some(&key.cert)));
        chains.filter_map(Result::transpose).collect()
    }

    /// Whether `ssl.client.auth` is `requested` or `required`.
    pub fn requests_certificate(&self) -> bool {
        self.settings.options.client_auth != ClientAuth::None
    }

    /// Whether `ssl.client.auth` is `required`.
    pub fn requires_certificate(&self) -> bool {
        self.settings.options.client_auth == ClientAuth::Required
    }

    /// Whether a certificate of the key store passes a client's check of `host`, a DNS name or an
    /// IP address.
    pub fn is_valid_for(&self, host: &str) -> bool {
        let Ok(host) = ServerName::try_from(host.trim_matches(['[', ']'])) else { return false };
        let mut leaves = self.stores.keys.iter().filter_map(|key| parse(key.cert.first()?).ok());
        leaves.any(|leaf| host_name::verify(&leaf, &host).is_ok())
    }

    /// The fingerprint of what was loaded. Compare it with [`Settings::fingerprint`].
    pub fn fingerprint(&self) -> Fingerprint {
        self.stores.fingerprint
    }

    /// The certificates of the key store, then those of the configured trust store.
    pub fn certificates(&self) -> &[CertificateInfo] {
        &self.stores.certificates
    }

    /// Problems that do not prevent a start, for the log.
    pub fn warnings(&self) -> &[String] {
        &self.stores.warnings
    }

    /// Checks that `new` may replace this configuration at run time, as Kafka does. On the
    /// inter-broker listener, brokers with the old and the new stores must accept each other.
    pub fn validate_update(&self, new: &Self, inter_broker: bool) -> Result<(), Error> {
        let setting = new.key_setting();
        let options = &new.settings.options;
        let (old_names, new_names) = (self.names(), new.names());
        let rejected = |reason| Err(Error::new(setting, reason));
        if old_names.len() != new_names.len()
            && !(options.allow_dn_changes && options.allow_san_changes)
        {
            let (old, new) = (old_names.len(), new_names.len());
            return rejected(format!(
                "Keystore entries do not match: {old} keys before, {new} now"
            ));
        }
        for ((old_dn, old_sans), (new_dn, new_sans)) in old_names.iter().zip(&new_names) {
            if !options.allow_dn_changes && canonical(old_dn) != canonical(new_dn) {
                return rejected(format!(
                    "Keystore DistinguishedName does not match: {old_dn:?} before, {new_dn:?} \
                     now; restart the node, or set ssl.allow.dn.changes=true"
                ));
            }
            let lost: Vec<_> = old_sans.iter().filter(|it| !new_sans.contains(it)).collect();
            if !options.allow_san_changes && !lost.is_empty() {
                return rejected(format!(
                    "Keystore SubjectAltNames do not match: the new certificate lacks {lost:?}; \
                     restart the node, or set ssl.allow.san.changes=true"
                ));
            }
        }
        if let (None, Some(trust)) = (&self.settings.trust, &new.settings.trust) {
            return Err(Error::new(
                trust.setting,
                "Cannot add SSL truststore to an existing listener for which no truststore was \
                 configured; restart the node",
            ));
        }
        if inter_broker && self.verify_inter_broker().is_err() {
            // The old certificate has expired, which must not prevent its renewal.
            new.verify_inter_broker()?;
        } else if inter_broker {
            self.accept(
                new,
                "a broker with the new stores cannot connect to one with the old (for a new CA, \
                 put the old key store back until every trust store has loaded that CA)",
            )?;
            new.accept(self, "a broker with the old stores cannot connect to one with the new")?;
        }
        Ok(())
    }

    /// Checks that a client with this listener's own stores can connect, as other brokers must.
    pub fn verify_inter_broker(&self) -> Result<(), Error> {
        self.accept(self, "a broker cannot connect to a listener with its own TLS settings")
    }

    fn key_setting(&self) -> &'static str {
        self.settings.key.as_ref().map_or(KEYSTORE, |key| key.setting)
    }

    /// The subject and the alternative names of each key's certificate.
    fn names(&self) -> Vec<(String, Vec<AltName>)> {
        let leaves = self.stores.keys.iter().filter_map(|key| parse(key.cert.first()?).ok());
        let mut names: Vec<_> = leaves
            .map(|it| (name::rfc2253(it.subject()), alt_names(&it).unwrap_or_default()))
            .collect();
        names.sort_by_key(|(subject, _)| canonical(subject));
        names
    }

    /// Runs a handshake in memory with a client that has `peer`'s stores and checks no host name.
    fn accept(&self, peer: &Self, failure: &str) -> Result<(), Error> {
        let failed = |error: rustls::Error, side| {
            Error::new(self.key_setting(), format!("{failure}: {}", explain(&error, side)))
        };
        let client = Client::from_stores(&peer.settings, peer.stores.clone(), false)?;
        let mut client = client.connect("localhost").map_err(|it| failed(it, Side::Client))?.into();
        let mut server =
            ServerConnection::new(self.config()).map_err(|it| failed(it, Side::Server))?.into();
        // The longest handshake, with a HelloRetryRequest, takes three round trips.
        for _ in 0..3 {
            transfer(&mut client, &mut server).map_err(|it| failed(it, Side::Server))?;
            transfer(&mut server, &mut client).map_err(|it| failed(it, Side::Client))?;
        }
        if client.is_handshaking() || server.is_handshaking() {
            return Err(failed(rustls::Error::HandshakeNotComplete, Side::Server));
        }
        Ok(())
    }
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Server").field("certificates", &self.certificates()).finish_non_exhaustive()
    }
}

/// Ignores case and repeated spaces, as Java's comparison of names does.
fn canonical(name: &str) -> String {
    name.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase()
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let failed = |error: std::io::Error| rustls::Error::General(error.to_string());
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).map_err(failed)?;
    }
    let mut unread = bytes.as_slice();
    while !unread.is_empty() && to.read_tls(&mut unread).map_err(failed)? > 0 {
        to.process_new_packets()?;
    }
    Ok(())
}
