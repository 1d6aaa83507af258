//! The reasons to reject a chain for which rustls has no error.

use std::sync::Arc;

use rustls::{CertificateError, OtherError};
use x509_parser::certificate::X509Certificate;

use crate::name::rfc2253;

/// The rule that a certificate breaks. Each text continues a sentence about that certificate.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum Fault {
    #[error("is malformed, or has a malformed or repeated extension; reissue it")]
    Malformed,
    #[error(
        "may not issue certificates; an issuer needs basicConstraints CA:TRUE, and keyCertSign if \
         it has a key usage"
    )]
    NotAnIssuer,
    #[error("has more CAs below it than its path length constraint allows")]
    PathLength,
    #[error(
        "names another CA certificate than the trusted one in its authority key identifier; trust \
         that one too, or reissue it"
    )]
    OtherAuthority,
    #[error("has a name that the name constraints of an issuer do not permit")]
    NameNotPermitted,
    #[error("has a name that the name constraints of an issuer exclude")]
    NameExcluded,
    #[error("has a name that cannot be compared with the name constraints of an issuer")]
    NameNotComparable,
    #[error("matches the host, but the name constraints of an issuer do not allow that host")]
    HostNotPermitted,
    #[error("permits only names that the name constraints of an issuer do not")]
    DisjointConstraints,
    #[error("does not meet the certificate policy constraints of the chain")]
    Policy,
    #[error("has a policy qualifier in a critical extension; reissue it without one of the two")]
    PolicyQualifier,
    #[error(
        "has too many issuers or names to check; send only its own issuers, each after the \
         certificate that it signed"
    )]
    TooComplex,
}

#[derive(Debug, thiserror::Error)]
#[error("{subject:?} {fault}")]
pub(crate) struct Rejection {
    subject: String,
    fault: Fault,
}

impl Fault {
    pub(crate) fn of(self, x509: &X509Certificate<'_>) -> CertificateError {
        let subject = rfc2253(x509.subject()).chars().take(200).collect();
        CertificateError::Other(OtherError(Arc::new(Rejection { subject, fault: self })))
    }
}
