//! Fuzz targets for key stores, peers' certificates and `ssl.*` settings, and handshakes in memory.

use std::io::Write;
use std::sync::{Arc, LazyLock};

use kelda_tls::ca::{Authority, Identity};
use kelda_tls::rustls::crypto::aws_lc_rs::sign::any_supported_type;
use kelda_tls::rustls::pki_types::pem::PemObject;
use kelda_tls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use kelda_tls::rustls::sign::{CertifiedKey, SingleCertAndKey};
use kelda_tls::rustls::{self, ClientConnection, Connection, ServerConfig, ServerConnection};
use kelda_tls::{Client, Server, Settings, Side, explain};

/// The password of the stores that [`stores`] can open.
pub const PASSWORD: &str = "store-secret";

static PKI: LazyLock<(String, Identity)> = LazyLock::new(|| {
    let authority = Authority::new("CA").expect("a CA");
    let identity = authority.issue("CN=fuzz,OU=a b", &["localhost"]).expect("a certificate");
    (authority.certificate_pem(), identity)
});

/// Parses settings. A later pair overrides an earlier one.
///
/// # Errors
/// A setting is invalid.
pub fn parse(pairs: &[(&str, &str)]) -> Result<Settings, kelda_tls::Error> {
    Settings::from_lookup(|name| pairs.iter().rfind(|it| it.0 == name).map(|it| it.1.to_owned()))
}

/// Runs a handshake in memory and returns the server's end.
///
/// # Errors
/// The first error, explained by the side that detected it.
pub fn handshake(server: &Server, client: ClientConnection) -> Result<Connection, String> {
    handshake_with(server.config(), client)
}

/// Like [`handshake`], for a server's rustls configuration.
///
/// # Errors
/// As [`handshake`].
pub fn handshake_with(
    server: Arc<ServerConfig>,
    client: ClientConnection,
) -> Result<Connection, String> {
    let mut server: Connection = ServerConnection::new(server).map_err(|it| it.to_string())?.into();
    let mut client = client.into();
    for _ in 0..3 {
        transfer(&mut client, &mut server).map_err(|it| explain(&it, Side::Server))?;
        transfer(&mut server, &mut client).map_err(|it| explain(&it, Side::Client))?;
    }
    if server.is_handshaking() { Err("the handshake did not finish".into()) } else { Ok(server) }
}

fn transfer(from: &mut Connection, to: &mut Connection) -> Result<(), rustls::Error> {
    let mut bytes = Vec::new();
    while from.wants_write() {
        from.write_tls(&mut bytes).expect("a write to memory");
    }
    let mut unread = bytes.as_slice();
    while !unread.is_empty() && to.read_tls(&mut unread).is_ok_and(|count| count > 0) {
        to.process_new_packets()?;
    }
    Ok(())
}

/// A connection of `client` that presents `chain` and signs with `key_pem`, whether they match or not.
///
/// # Panics
/// The key is invalid.
#[must_use]
pub fn presenting(
    client: &Client,
    chain: Vec<CertificateDer<'static>>,
    key_pem: &str,
) -> ClientConnection {
    let mut config = client.config();
    Arc::make_mut(&mut config).client_auth_cert_resolver = certified(chain, key_pem);
    ClientConnection::new(config, "localhost".try_into().expect("a name")).expect("a connection")
}

/// Makes either end present `chain` and sign with `key_pem`.
///
/// # Panics
/// The key is invalid.
#[must_use]
pub fn certified(chain: Vec<CertificateDer<'static>>, key_pem: &str) -> Arc<SingleCertAndKey> {
    let key = PrivateKeyDer::from_pem_slice(key_pem.as_bytes()).expect("a PEM key");
    Arc::new(CertifiedKey::new(chain, any_supported_type(&key).expect("a supported key")).into())
}

fn own_settings(name: &str, value: &str) -> Result<Settings, kelda_tls::Error> {
    parse(&[
        ("ssl.keystore.key", &PKI.1.key_pem),
        ("ssl.keystore.certificate.chain", &PKI.1.certificate_pem),
        ("ssl.truststore.certificates", &PKI.0),
        (name, value),
    ])
}

/// Loads the bytes as a key store and as a trust store.
///
/// # Panics
/// The temporary file cannot be written.
pub fn stores(data: &[u8]) {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file");
    file.write_all(data).expect("a write");
    let path = file.path().to_string_lossy();
    // Without the store's password, damage gets past the integrity check to the parsers.
    let key = parse(&[("ssl.keystore.location", &path), ("ssl.key.password", PASSWORD)]);
    key.and_then(|it| Server::new(&it)).ok();
    let trust = parse(&[("ssl.truststore.location", &path), ("ssl.truststore.password", PASSWORD)]);
    trust.and_then(|it| Client::new(&it)).ok();
}

/// Presents the bytes as a client's certificate.
///
/// # Panics
/// The server accepts them.
pub fn certificates(data: &[u8]) {
    static ENDS: LazyLock<(Server, Client)> = LazyLock::new(|| {
        let settings = own_settings("ssl.client.auth", "required").expect("valid settings");
        (Server::new(&settings).expect("a server"), Client::new(&settings).expect("a client"))
    });
    let chain = vec![CertificateDer::from(data.to_vec()); 2];
    ENDS.0.principal(Some(&chain)).ok();
    assert!(handshake(&ENDS.0, presenting(&ENDS.1, chain, &PKI.1.key_pem)).is_err());
}

/// Uses the bytes as the value of each setting that has a syntax.
///
/// # Panics
/// Only if the code under test does.
pub fn settings(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let own = [CertificateDer::from_pem_slice(PKI.1.certificate_pem.as_bytes()).expect("PEM")];
    for (name, value) in [
        ("ssl.principal.mapping.rules", &*format!("RULE:{text}")),
        ("ssl.cipher.suites", &text),
        ("ssl.enabled.protocols", &text),
        ("ssl.keystore.key", &text),
    ] {
        if let Ok(server) = own_settings(name, value).and_then(|it| Server::new(&it)) {
            server.principal(Some(&own)).ok();
        }
    }
}
