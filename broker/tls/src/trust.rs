//! Decides whether a peer's certificate chain leads to the trust store.
//!
//! webpki validates ordinary chains. Java also accepts some that webpki rejects: a peer
//! certificate with X.509 version 1, the CA flag or `anyExtendedKeyUsage`, and critical certificate
//! policies. `Trust::verify_legacy` validates those.

use std::sync::Arc;

use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, UnixTime};
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, DistinguishedName, RootCertStore};
use x509_parser::asn1_rs::{Any, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::x509::X509Version;

use crate::Side;
use crate::certificate::parse;

/// Java's default for `jdk.tls.maxCertificateChainLength`. Bounds the signature checks for a peer.
const MAX_CHAIN: usize = 10;
/// Java clients reject a handshake message above 32 KiB. An empty list of issuers means any.
const MAX_SUBJECT_BYTES: usize = 30_000;

#[derive(Debug)]
pub(crate) struct Trust {
    /// Every entry of the store. A peer that presents one of them is trusted without more checks.
    entries: Vec<CertificateDer<'static>>,
    /// The entries that may issue certificates, by subject.
    issuers: Vec<(Vec<u8>, CertificateDer<'static>)>,
    roots: Arc<RootCertStore>,
    /// `None` if no entry may issue certificates.
    clients: Option<Arc<dyn ClientCertVerifier>>,
    pub(crate) subjects: Vec<DistinguishedName>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(crate) fn new(
        entries: Vec<CertificateDer<'static>>,
        provider: Arc<CryptoProvider>,
    ) -> Self {
        let mut roots = RootCertStore::empty();
        let (mut issuers, mut subjects) = (Vec::new(), Vec::new());
        for der in &entries {
            let Ok(entry) = parse(der) else { continue };
            let subject = entry.subject().as_raw().to_vec();
            subjects.push(DistinguishedName::from(subject.clone()));
            // webpki would let any entry issue certificates, even one client's own certificate.
            let self_issued = entry.issuer().as_raw() == subject;
            let version_1_root = entry.version() == X509Version::V1 && self_issued;
            if (version_1_root || may_issue(&entry)) && roots.add(der.clone()).is_ok() {
                issuers.push((subject, der.clone()));
            }
        }
        if subjects.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > MAX_SUBJECT_BYTES {
            subjects.clear();
        }
        let roots = Arc::new(roots);
        let algorithms = provider.signature_verification_algorithms;
        let clients = WebPkiClientVerifier::builder_with_provider(roots.clone(), provider);
        Self { entries, issuers, roots, clients: clients.build().ok(), subjects, algorithms }
    }

    /// Validates the chain of a peer that acts as `peer`.
    pub(crate) fn verify(
        &self,
        der: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        peer: Side,
        now: UnixTime,
    ) -> Result<(), rustls::Error> {
        let leaf = parse(der)?;
        let any_purpose = check_purpose(&leaf, peer)?;
        if self.entries.iter().any(|entry| entry.as_ref() == der.as_ref()) {
            return Ok(());
        }
        if intermediates.len() >= MAX_CHAIN {
            return Err(rustls::Error::General("the certificate chain is too long".to_owned()));
        }
        let has_policies = has_critical_policies(&leaf)
            || intermediates.iter().any(|it| parse(it).is_ok_and(|it| has_critical_policies(&it)));
        if leaf.version() != X509Version::V3 || leaf.is_ca() || any_purpose || has_policies {
            return Ok(self.verify_legacy(leaf, intermediates, now)?);
        }
        match (peer, &self.clients) {
            (Side::Server, _) => verify_server_cert_signed_by_trust_anchor(
                &ParsedCertificate::try_from(der)?,
                &self.roots,
                intermediates,
                now,
                self.algorithms.all,
            ),
            (Side::Client, Some(clients)) => {
                clients.verify_client_cert(der, intermediates, now).map(drop)
            }
            (Side::Client, None) => Err(CertificateError::UnknownIssuer.into()),
        }
    }

    /// Follows issuers from `leaf` to the trust store, using each intermediate at most once. Name
    /// constraints are not evaluated, so a chain that has any is rejected.
    fn verify_legacy<'a>(
        &self,
        leaf: X509Certificate<'a>,
        intermediates: &'a [CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), CertificateError> {
        let mut unused = intermediates.iter().map(|it| parse(it)).collect::<Result<Vec<_>, _>>()?;
        let mut current = leaf;
        let mut intermediates_below = 0;
        loop {
            check_validity(&current, now)?;
            check_extensions(&current)?;
            let issuer_name = current.issuer().as_raw();
            let mut error = CertificateError::UnknownIssuer;
            for (_, der) in self.issuers.iter().filter(|(subject, _)| subject == issuer_name) {
                let root = parse(der)?;
                match check_signature(&self.algorithms, &current, &root) {
                    Ok(()) if has_name_constraints(&root) => {
                        return Err(CertificateError::UnhandledCriticalExtension);
                    }
                    Ok(()) => return Ok(()),
                    Err(cause) => error = cause,
                }
            }
            // A CA that has a new key may appear twice under one name.
            let next = unused.iter().position(|it| {
                it.subject().as_raw() == issuer_name
                    && check_signature(&self.algorithms, &current, it)
                        .map_err(|cause| error = cause)
                        .is_ok()
            });
            let Some(issuer) = next.map(|index| unused.remove(index)) else { return Err(error) };
            let constraints = issuer.basic_constraints().ok().flatten();
            let limit = constraints.and_then(|it| it.value.path_len_constraint);
            if !may_issue(&issuer) || limit.is_some_and(|limit| intermediates_below > limit) {
                return Err(error);
            }
            current = issuer;
            intermediates_below += 1;
        }
    }

    /// Whether name constraints apply to a chain, from an intermediate or from the trust store.
    pub(crate) fn is_constrained(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
    ) -> bool {
        let constrains = |der: &[u8]| parse(der).map_or(true, |it| has_name_constraints(&it));
        let has_constrained_root = |der: &[u8]| {
            parse(der).is_ok_and(|it| {
                self.issuers
                    .iter()
                    .any(|(name, root)| name == it.issuer().as_raw() && constrains(root))
            })
        };
        has_constrained_root(leaf)
            || intermediates.iter().any(|it| constrains(it) || has_constrained_root(it))
    }
}

pub(crate) fn check_signature(
    algorithms: &WebPkiSupportedAlgorithms,
    certificate: &X509Certificate<'_>,
    issuer: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    if certificate.signature_algorithm != certificate.tbs_certificate.signature {
        return Err(CertificateError::BadEncoding);
    }
    let id = field(certificate.as_raw(), 1).ok_or(CertificateError::BadEncoding)?;
    let mut algorithms = algorithms.all.to_vec();
    algorithms.retain(|algorithm| algorithm.signature_alg_id().as_ref() == id);
    if algorithms.is_empty() {
        return Err(CertificateError::UnsupportedSignatureAlgorithmContext {
            signature_algorithm_id: id.to_vec(),
            supported_algorithms: Vec::new(),
        });
    }
    let signed = certificate.tbs_certificate.as_ref();
    verify_signature(&algorithms, issuer, signed, &certificate.signature_value.data)
}

/// Verifies a signature with the first of `algorithms` that fits the signer's key.
pub(crate) fn verify_signature(
    algorithms: &[&dyn SignatureVerificationAlgorithm],
    signer: &X509Certificate<'_>,
    message: &[u8],
    signature: &[u8],
) -> Result<(), CertificateError> {
    let key = signer.public_key();
    let id = field(key.raw, 0).ok_or(CertificateError::BadEncoding)?;
    let algorithm = algorithms.iter().find(|it| it.public_key_alg_id().as_ref() == id);
    algorithm
        .and_then(|it| it.verify_signature(&key.subject_public_key.data, message, signature).ok())
        .ok_or(CertificateError::BadSignature)
}

fn has_name_constraints(certificate: &X509Certificate<'_>) -> bool {
    !matches!(certificate.name_constraints(), Ok(None))
}

fn has_critical_policies(certificate: &X509Certificate<'_>) -> bool {
    certificate.extensions().iter().any(|it| {
        it.critical && matches!(it.parsed_extension(), ParsedExtension::CertificatePolicies(_))
    })
}

/// The content of one field of a DER sequence.
fn field(sequence: &[u8], index: usize) -> Option<&[u8]> {
    let mut rest = Any::from_der(sequence).ok()?.1.data;
    for _ in 0..index {
        rest = Any::from_der(rest).ok()?.0;
    }
    Some(Any::from_der(rest).ok()?.1.data)
}

fn may_issue(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() == X509Version::V3
        && certificate.is_ca()
        && certificate.key_usage().is_ok_and(|it| it.is_none_or(|it| it.value.key_cert_sign()))
}

/// Checks the key usages of a peer's own certificate. Returns whether only `anyExtendedKeyUsage`
/// permits the purpose.
fn check_purpose(leaf: &X509Certificate<'_>, peer: Side) -> Result<bool, CertificateError> {
    let usage = leaf.key_usage().map_err(|_| CertificateError::BadEncoding)?;
    if usage.is_some_and(|usage| !usage.value.digital_signature()) {
        return Err(CertificateError::InvalidPurpose);
    }
    let extended = leaf.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    match (extended.map(|it| it.value), peer) {
        (None, _) => Ok(false),
        (Some(usage), Side::Server) if usage.server_auth => Ok(false),
        (Some(usage), Side::Client) if usage.client_auth => Ok(false),
        (Some(usage), _) if usage.any => Ok(true),
        _ => Err(CertificateError::InvalidPurpose),
    }
}

fn check_validity(
    certificate: &X509Certificate<'_>,
    time: UnixTime,
) -> Result<(), CertificateError> {
    let unix = |seconds: i64| {
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds.try_into().unwrap_or(0)))
    };
    let not_before = unix(certificate.validity().not_before.timestamp());
    let not_after = unix(certificate.validity().not_after.timestamp());
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

fn check_extensions(certificate: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let unhandled = certificate.extensions().iter().any(|extension| {
        extension.critical
            && !matches!(
                extension.parsed_extension(),
                ParsedExtension::BasicConstraints(_)
                    | ParsedExtension::CertificatePolicies(_)
                    | ParsedExtension::KeyUsage(_)
                    | ParsedExtension::ExtendedKeyUsage(_)
                    | ParsedExtension::SubjectAlternativeName(_)
            )
    });
    if unhandled || has_name_constraints(certificate) {
        return Err(CertificateError::UnhandledCriticalExtension);
    }
    Ok(())
}
