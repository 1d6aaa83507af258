//! Checks a server's certificate against the host name, by Java's rules for HTTPS.

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use x509_parser::certificate::X509Certificate;

use crate::alt_name::well_formed;
use crate::certificate::{AltName, alt_names};
use crate::name::common_name;
use crate::trust::Fault;

/// An IP address must be an alternative name. A host name must match an alternative DNS name or,
/// if there is none, the common name.
pub(crate) fn verify(
    certificate: &X509Certificate<'_>,
    expected: &ServerName<'_>,
) -> Result<(), CertificateError> {
    well_formed(certificate).ok_or_else(|| Fault::Malformed.of(certificate))?;
    let mut names = alt_names(certificate)?;
    if !names.iter().any(|name| matches!(name, AltName::Dns(_))) {
        names.extend(common_name(certificate.subject()).map(AltName::Dns));
    }
    let found = names.iter().any(|name| match (name, expected) {
        (AltName::Dns(pattern), ServerName::DnsName(host)) => matches(pattern, host.as_ref()),
        (AltName::Ip(listed), ServerName::IpAddress(address)) => {
            listed.to_canonical() == IpAddr::from(*address).to_canonical()
        }
        _ => false,
    });
    if found {
        return Ok(());
    }
    let presented = names.into_iter().filter_map(|name| match name {
        AltName::Dns(host) => Some(host),
        AltName::Ip(address) => Some(address.to_string()),
        AltName::Other(_) => None,
    });
    Err(CertificateError::NotValidForNameContext {
        expected: expected.to_owned(),
        presented: presented.collect(),
    })
}

/// A `*` may stand for all or part of the leftmost label.
fn matches(pattern: &str, host: &str) -> bool {
    let pattern = pattern.to_ascii_lowercase();
    let host = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    let (Some((first, domain)), Some((label, host_domain))) =
        (pattern.split_once('.'), host.split_once('.'))
    else {
        return pattern == host;
    };
    domain == host_domain && (first == label || matches_wildcards(first, label))
}

fn matches_wildcards(pattern: &str, label: &str) -> bool {
    let Some((head, suffix)) = pattern.rsplit_once('*') else { return false };
    // A part of an internationalized label's encoding is not a part of its name (RFC 6125).
    if label.starts_with("xn--") && pattern != "*" {
        return false;
    }
    let mut parts = head.split('*');
    let rest = parts.next().and_then(|prefix| label.strip_prefix(prefix));
    let rest = parts.fold(rest, |rest, part| Some(rest?.split_once(part)?.1));
    rest.is_some_and(|rest| rest.ends_with(suffix))
}
