//! Reads the facts that metrics, warnings and update checks need from an X.509 certificate.

use std::net::IpAddr;

use rustls::CertificateError;
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::time::ASN1Time;

use crate::name;

/// The store that holds a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Store {
    /// The own certificate and its chain.
    Key,
    /// The trusted certificates.
    Trust,
}

impl Store {
    /// `keystore` or `truststore`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Key => "keystore",
            Self::Trust => "truststore",
        }
    }
}

/// A configured certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateInfo {
    /// The store that holds the certificate.
    pub store: Store,
    /// The subject in RFC 2253 form.
    pub subject: String,
    /// The serial number in hexadecimal.
    pub serial: String,
    /// The end of the validity period, in seconds since the Unix epoch.
    pub not_after: i64,
}

impl CertificateInfo {
    pub(crate) fn new(store: Store, certificate: &X509Certificate<'_>) -> Self {
        Self {
            store,
            subject: name::rfc2253(certificate.subject()),
            serial: certificate.serial.to_str_radix(16),
            not_after: certificate.validity().not_after.timestamp(),
        }
    }
}

pub(crate) fn parse(der: &[u8]) -> Result<X509Certificate<'_>, CertificateError> {
    match x509_parser::parse_x509_certificate(der) {
        Ok(([], certificate)) => Ok(certificate),
        _ => Err(CertificateError::BadEncoding),
    }
}

/// A subject alternative name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AltName {
    Dns(String),
    Ip(IpAddr),
    Other(String),
}

pub(crate) fn alt_names(
    certificate: &X509Certificate<'_>,
) -> Result<Vec<AltName>, CertificateError> {
    let extension =
        certificate.subject_alternative_name().map_err(|_| CertificateError::BadEncoding)?;
    let names = extension.iter().flat_map(|extension| &extension.value.general_names);
    names
        .map(|name| match name {
            GeneralName::DNSName(host) => Ok(AltName::Dns((*host).to_owned())),
            GeneralName::IPAddress(bytes) => <[u8; 4]>::try_from(*bytes)
                .map(IpAddr::from)
                .or_else(|_| <[u8; 16]>::try_from(*bytes).map(IpAddr::from))
                .map(AltName::Ip)
                .map_err(|_| CertificateError::BadEncoding),
            GeneralName::Invalid(..) => Err(CertificateError::BadEncoding),
            other => Ok(AltName::Other(other.to_string())),
        })
        .collect()
}

/// Formats seconds since the Unix epoch for a message.
pub(crate) fn date(seconds: i64) -> String {
    ASN1Time::from_timestamp(seconds).map_or_else(|_| seconds.to_string(), |time| time.to_string())
}
