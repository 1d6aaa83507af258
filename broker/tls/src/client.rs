//! The client side: a rustls configuration for outbound connections.

use std::net::Ipv4Addr;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::pki_types::{CertificateDer, ServerName};
use rustls::{ClientConfig, ClientConnection};

use crate::stores::Stores;
use crate::trust::Trust;
use crate::verifier::{Keys, ServerVerifier};
use crate::{CertificateInfo, Error, Fingerprint, Settings, Side};

/// A configuration for HTTPS that trusts exactly these certificates, and checks the host name. It
/// ignores the certificates that it cannot parse, as a system's trust store may have some.
pub fn client_config(trusted: Vec<CertificateDer<'static>>) -> Result<ClientConfig, rustls::Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let trust = Arc::new(Trust::new(trusted, &provider));
    let verifier = Arc::new(ServerVerifier { trust, verify_host_name: true });
    let builder =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions()?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier).with_no_client_auth())
}

/// Loaded TLS settings for outbound connections. Cheap to clone.
#[derive(Clone)]
pub struct Client {
    config: Arc<ClientConfig>,
    stores: Arc<Stores>,
    verify_host_name: bool,
}

impl Client {
    /// Loads the stores. Without a trust store, the client trusts the system's CA certificates.
    /// Blocks on file reads and key derivation.
    pub fn new(settings: &Settings) -> Result<Self, Error> {
        let stores = Arc::new(Stores::load(settings)?);
        Self::from_stores(settings, stores, settings.options.verify_host_name)
    }

    pub(crate) fn from_stores(
        settings: &Settings,
        stores: Arc<Stores>,
        verify_host_name: bool,
    ) -> Result<Self, Error> {
        let protocols = &settings.options.protocols;
        let provider = protocols.provider();
        let verifier = ServerVerifier { trust: stores.trust(provider.clone())?, verify_host_name };
        let mut config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&protocols.versions(Side::Client))
            .map_err(|error| Error::new("ssl.enabled.protocols", error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_cert_resolver(Arc::new(Keys(stores.keys.clone())));
        // rustls caches sessions by host alone, and several brokers may share a host.
        config.resumption = Resumption::disabled();
        Ok(Self { config: Arc::new(config), stores, verify_host_name })
    }

    /// The rustls configuration.
    pub fn config(&self) -> Arc<ClientConfig> {
        self.config.clone()
    }

    /// Starts a handshake with `host`, a DNS name or an IP address without a port.
    pub fn connect(&self, host: &str) -> Result<ClientConnection, rustls::Error> {
        let name = match ServerName::try_from(host.trim_matches(['[', ']']).to_owned()) {
            Ok(name) => name,
            Err(_) if !self.verify_host_name => Ipv4Addr::UNSPECIFIED.into(),
            Err(_) => return Err(rustls::Error::General(format!("{host:?} is not a host name"))),
        };
        let mut config = self.config();
        // Java servers abort a handshake whose server name has an underscore.
        if host.contains('_') {
            Arc::make_mut(&mut config).enable_sni = false;
        }
        ClientConnection::new(config, name)
    }

    /// The fingerprint of what was loaded. Compare it with [`Settings::fingerprint`].
    pub fn fingerprint(&self) -> Fingerprint {
        self.stores.fingerprint
    }

    /// The certificates of the key store, then those of the configured trust store.
    pub fn certificates(&self) -> &[CertificateInfo] {
        &self.stores.certificates
    }

    /// Problems that do not prevent connections, for the log.
    pub fn warnings(&self) -> &[String] {
        &self.stores.warnings
    }
}

impl std::fmt::Debug for Client {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Client").field("certificates", &self.certificates()).finish_non_exhaustive()
    }
}
