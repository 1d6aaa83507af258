//! Turns a failed handshake into one line with its cause and its fix.

use std::io;

use rustls::pki_types::UnixTime;
use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, PeerIncompatible};

use crate::certificate::date;
use crate::trust::Rejection;

const VERSIONS: &str = "the two sides have no TLS version in common; enable TLSv1.2 or TLSv1.3 in \
                        ssl.enabled.protocols on both, and check ssl.protocol on the client";
const SUITES: &str = "the two sides have no cipher suite in common that fits the server's key; \
                      compare ssl.cipher.suites on both (CBC and DHE suites are not supported)";
const NO_CERTIFICATE: &str = "the listener has ssl.client.auth=required, but the client presented \
                              no certificate; give the client a key store (ssl.keystore.location) \
                              whose issuer is in the listener's trust store";

/// One end of a TLS connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The end that accepted the connection.
    Server,
    /// The end that opened the connection.
    Client,
}

impl Side {
    /// The words for this side and for its peer.
    fn words(self) -> (&'static str, &'static str) {
        match self {
            Self::Server => ("server", "client"),
            Self::Client => ("client", "server"),
        }
    }
}

/// Whether the first bytes from a peer are a TLS handshake or alert record. As the length of a
/// Kafka frame, they would announce more than 330 MiB.
pub fn looks_like_tls(first_bytes: &[u8]) -> bool {
    matches!(first_bytes, [0x15 | 0x16, 3, 0..=4, ..])
}

/// [`explain`] for an I/O error that wraps a rustls error.
pub fn explain_io(error: &io::Error, side: Side) -> Option<String> {
    Some(explain(error.get_ref()?.downcast_ref()?, side))
}

/// The cause of `error` and its fix. `side` is the end that got the error.
pub fn explain(error: &Error, side: Side) -> String {
    match error {
        Error::InvalidCertificate(error) => certificate(error, side),
        Error::AlertReceived(description) => alert(*description, side),
        Error::NoCertificatesPresented if side == Side::Server => NO_CERTIFICATE.to_owned(),
        Error::InvalidMessage(
            InvalidMessage::InvalidContentType | InvalidMessage::UnknownProtocolVersion,
        ) => match side {
            Side::Server => {
                "the client does not use TLS; set security.protocol=SSL or SASL_SSL on the client"
            }
            Side::Client => {
                "the server does not use TLS on this port; check the port and security.protocol"
            }
        }
        .to_owned(),
        Error::PeerIncompatible(
            PeerIncompatible::Tls12NotOffered
            | PeerIncompatible::Tls12NotOfferedOrEnabled
            | PeerIncompatible::SupportedVersionsExtensionRequired
            | PeerIncompatible::SignatureAlgorithmsExtensionRequired
            | PeerIncompatible::ServerDoesNotSupportTls12Or13
            | PeerIncompatible::ServerTlsVersionIsDisabledByOurConfig,
        ) => VERSIONS.to_owned(),
        Error::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => SUITES.to_owned(),
        Error::PeerIncompatible(detail) => format!(
            "the two sides have no algorithms in common ({detail:?}); compare ssl.cipher.suites \
             on both, and check that the client supports ECDHE and the type of the server's key"
        ),
        other => other.to_string(),
    }
}

fn certificate(error: &CertificateError, side: Side) -> String {
    let (this, peer) = side.words();
    let day = |time: &UnixTime| date(time.as_secs().try_into().unwrap_or(i64::MAX));
    let problem = match error {
        CertificateError::UnknownIssuer => format!(
            "is not from a trusted CA; add its CA to the {this}'s ssl.truststore.location, and \
             any intermediate certificates to the {peer}'s key store"
        ),
        CertificateError::BadSignature => format!(
            "has a signature that does not verify; check whether the {this}'s \
             ssl.truststore.location holds another CA of the same name, or an RSA key has fewer \
             than 2048 bits"
        ),
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("or one of its issuers expired on {}; renew it", day(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("is not valid before {}; check the clocks", day(not_before))
        }
        CertificateError::NotValidForNameContext { expected, presented } => {
            let names: Vec<String> =
                presented.iter().take(8).map(|name| name.chars().take(100).collect()).collect();
            format!(
                "is for {names:?}, not for {:?}; add that host to its subject alternative names, \
                 or turn the check off with an empty ssl.endpoint.identification.algorithm",
                expected.to_str()
            )
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!(
                "is not valid for a TLS {peer}; reissue it with the key usage digitalSignature and \
             the extended key usage {peer}Auth (brokers need serverAuth and clientAuth)"
            )
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "uses an unsupported algorithm, such as SHA-1 or DSA; reissue it with SHA-256 and an \
             RSA or ECDSA key"
                .to_owned()
        }
        CertificateError::UnhandledCriticalExtension => {
            "or one of its issuers has an extension that cannot be enforced; reissue it without \
             custom critical extensions"
                .to_owned()
        }
        CertificateError::Other(other) if other.0.is::<Rejection>() => {
            format!("chain is invalid: {}", other.0)
        }
        other => format!("is invalid ({other}); inspect it with `openssl x509 -text`"),
    };
    format!("the {peer}'s certificate {problem}")
}

fn alert(description: AlertDescription, side: Side) -> String {
    let (this, peer) = side.words();
    let rejected = format!("the {peer} rejected the {this}'s certificate");
    let trust = format!("add the certificate's CA to the {peer}'s trust store");
    match (description, side) {
        (AlertDescription::ProtocolVersion, _) => VERSIONS.to_owned(),
        (AlertDescription::CertificateRequired, _) => NO_CERTIFICATE.to_owned(),
        (AlertDescription::UnknownCA, _) => format!("{rejected} as untrusted; {trust}"),
        (AlertDescription::CertificateExpired, _) => format!("{rejected} as expired; renew it"),
        (AlertDescription::UnsupportedCertificate, _) => {
            format!("{rejected}; check that its extended key usage includes {this}Auth")
        }
        (
            AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown
            | AlertDescription::DecryptError,
            _,
        ) => {
            let other = match side {
                Side::Server => "names the host that the client connects to",
                Side::Client => "is in the client's ssl.keystore.location",
            };
            format!(
                "{rejected} ({description:?}); {trust}, and check that it is current and {other}"
            )
        }
        (AlertDescription::HandshakeFailure, _) => format!(
            "the {peer} aborted the handshake; compare ssl.cipher.suites and \
             ssl.enabled.protocols on both sides, and check whether the listener requires a client \
             certificate"
        ),
        _ => format!("the {peer} sent the TLS alert {description:?}; see the {peer}'s log"),
    }
}
