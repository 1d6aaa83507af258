//! The rules that concern a single certificate of a path.

use std::collections::HashSet;
use std::time::Duration;

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::asn1_rs::{BitString, FromDer};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::ParsedExtension;
use x509_parser::oid_registry::OID_X509_EXT_CERT_TYPE;
use x509_parser::x509::X509Version;

use super::{Constraints, Fault};
use crate::Side;
use crate::alt_name::well_formed;

/// Rejects what the parser tolerates but Java's does not.
pub(super) fn check_encoding(x509: &X509Certificate<'_>) -> Result<(), CertificateError> {
    let mut seen = HashSet::new();
    let mut has_critical_names = false;
    let mut is_valid = x509.version() == X509Version::V3
        || x509.version().0 < X509Version::V3.0 && x509.extensions().is_empty();
    for extension in x509.extensions() {
        is_valid &= seen.insert(extension.oid.as_bytes());
        match extension.parsed_extension() {
            _ if !extension.critical => {}
            ParsedExtension::ParseError { .. } => is_valid = false,
            ParsedExtension::NameConstraints(_) => is_valid &= Constraints::of(x509).is_ok(),
            ParsedExtension::SubjectAlternativeName(_) => {
                is_valid &= well_formed(x509).is_some();
                has_critical_names = true;
            }
            _ => {}
        }
    }
    is_valid &= x509.signature_algorithm == x509.tbs_certificate.signature
        && x509.issuer().iter().next().is_some()
        && (x509.subject().iter().next().is_some() || has_critical_names);
    if is_valid { Ok(()) } else { Err(Fault::Malformed.of(x509)) }
}

/// Checks the usages of a peer's own certificate. As in Java, its issuers' extended key usages do
/// not restrict it.
pub(super) fn check_purpose(
    x509: &X509Certificate<'_>,
    peer: Side,
) -> Result<(), CertificateError> {
    let malformed = || Fault::Malformed.of(x509);
    let usage = x509.key_usage().map_err(|_| malformed())?;
    let extended = x509.extended_key_usage().map_err(|_| malformed())?;
    let netscape = x509.extensions().iter().find(|it| it.oid == OID_X509_EXT_CERT_TYPE);
    let netscape = netscape.map(|it| BitString::from_der(it.value).map_err(|_| malformed()));
    let is_server = peer == Side::Server;
    let is_permitted = usage.is_none_or(|it| it.value.digital_signature())
        && extended.map(|it| it.value).is_none_or(|it| {
            it.any || if is_server { it.server_auth } else { it.client_auth }
        })
        // Bit 0 of the Netscape certificate type permits clients, and bit 1 servers.
        && netscape.transpose()?.is_none_or(|(_, bits)| bits.is_set(usize::from(is_server)));
    if is_permitted { Ok(()) } else { Err(CertificateError::InvalidPurpose) }
}

/// Checks that a certificate may issue others. Returns its path length constraint.
pub(super) fn check_issuer(x509: &X509Certificate<'_>) -> Result<Option<u32>, CertificateError> {
    let usage = x509.key_usage().map_err(|_| Fault::Malformed.of(x509))?;
    match x509.basic_constraints() {
        Ok(Some(basic)) if basic.value.ca && usage.is_none_or(|it| it.value.key_cert_sign()) => {
            Ok(basic.value.path_len_constraint)
        }
        _ => Err(Fault::NotAnIssuer.of(x509)),
    }
}

/// Checks that an entry of the trust store may issue certificates. As in Java, its path length
/// constraint does not apply.
pub(super) fn check_anchor(anchor: &X509Certificate<'_>) -> Result<(), CertificateError> {
    // Older versions have no CA flag. One that another CA issued is a peer's own certificate.
    if anchor.version() != X509Version::V3 && anchor.subject().as_raw() == anchor.issuer().as_raw()
    {
        return Ok(());
    }
    check_issuer(anchor).map(drop)
}

/// Checks that the authority key identifier of `issued` does not name another certificate.
pub(super) fn check_authority_id(
    issued: &X509Certificate<'_>,
    anchor: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let key_id = anchor.extensions().iter().find_map(|it| match it.parsed_extension() {
        ParsedExtension::SubjectKeyIdentifier(id) => Some(id),
        _ => None,
    });
    let names_another = issued.extensions().iter().any(|it| match it.parsed_extension() {
        ParsedExtension::AuthorityKeyIdentifier(named) => {
            named.key_identifier.as_ref().zip(key_id).is_some_and(|(named, id)| named != id)
                || anchor.version() == X509Version::V3
                    && named.authority_cert_serial.is_some_and(|it| it != anchor.raw_serial())
        }
        _ => false,
    });
    if names_another { Err(Fault::OtherAuthority.of(issued)) } else { Ok(()) }
}

pub(super) fn check_validity(
    x509: &X509Certificate<'_>,
    time: UnixTime,
) -> Result<(), CertificateError> {
    let unix = |seconds: i64| {
        UnixTime::since_unix_epoch(Duration::from_secs(seconds.try_into().unwrap_or(0)))
    };
    let not_before = unix(x509.validity().not_before.timestamp());
    let not_after = unix(x509.validity().not_after.timestamp());
    if time < not_before {
        return Err(CertificateError::NotValidYetContext { time, not_before });
    }
    if time > not_after {
        return Err(CertificateError::ExpiredContext { time, not_after });
    }
    Ok(())
}

pub(super) fn check_critical_extensions(
    x509: &X509Certificate<'_>,
) -> Result<(), CertificateError> {
    let are_known = x509.extensions().iter().filter(|it| it.critical).all(|extension| {
        matches!(
            extension.parsed_extension(),
            ParsedExtension::BasicConstraints(_)
                | ParsedExtension::CertificatePolicies(_)
                | ParsedExtension::ExtendedKeyUsage(_)
                | ParsedExtension::InhibitAnyPolicy(_)
                | ParsedExtension::KeyUsage(_)
                | ParsedExtension::NameConstraints(_)
                | ParsedExtension::PolicyConstraints(_)
                | ParsedExtension::PolicyMappings(_)
                | ParsedExtension::SubjectAlternativeName(_)
        )
    });
    if are_known { Ok(()) } else { Err(CertificateError::UnhandledCriticalExtension) }
}
