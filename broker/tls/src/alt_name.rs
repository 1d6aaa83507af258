//! The syntax of subject alternative names, as far as Java checks it.

use std::net::Ipv6Addr;

use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;

/// A certificate's alternative names. `None` if any of them is malformed.
pub(crate) fn well_formed<'a>(x509: &'a X509Certificate<'_>) -> Option<&'a [GeneralName<'a>]> {
    let Some(extension) = x509.subject_alternative_name().ok()? else { return Some(&[]) };
    let names = &extension.value.general_names;
    let are_valid = names.iter().all(|name| match name {
        GeneralName::RFC822Name(text) => is_email(text),
        GeneralName::URI(text) => is_uri(text),
        GeneralName::IPAddress(octets) => matches!(octets.len(), 4 | 16),
        GeneralName::Invalid(..) => false,
        _ => true,
    });
    (are_valid && !names.is_empty()).then_some(names)
}

/// Whether `text` is a mailbox or a mail domain.
pub(crate) fn is_email(text: &str) -> bool {
    !matches!(text.split_once('@').map_or(text, |(_, domain)| domain), "" | ".")
}

/// Whether `text` consists of labels of letters, digits and hyphens.
pub(crate) fn is_host_name(text: &str) -> bool {
    text.split('.').all(|label| {
        label.starts_with(|c: char| c.is_ascii_alphanumeric())
            && label.chars().all(|c| c.is_ascii_alphanumeric() || c == '-')
    })
}

/// The host of a URI, if it has one that is a host name or an IP address.
pub(crate) fn uri_host(uri: &str) -> Option<&str> {
    let host = authority_host(uri)?;
    let literal = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    literal.map_or_else(|| is_host_name(host), |it| it.parse::<Ipv6Addr>().is_ok()).then_some(host)
}

fn authority_host(uri: &str) -> Option<&str> {
    let authority = uri.split_once(':')?.1.strip_prefix("//")?.split(['/', '?', '#']).next()?;
    let address = authority.split_once('@').map_or(authority, |(_, address)| address);
    let port = address.rsplit_once(':').filter(|(_, it)| it.bytes().all(|c| c.is_ascii_digit()));
    Some(port.map_or(address, |(host, _)| host))
}

fn is_uri(text: &str) -> bool {
    let Some((scheme, rest)) = text.split_once(':') else { return false };
    let is_escape = |it: &str| it.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    scheme.starts_with(|c: char| c.is_ascii_alphabetic())
        && scheme.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
        && !matches!(rest, "" | "//")
        && rest.chars().all(|c| c.is_ascii_graphic() && !"\"<>\\^`{|}".contains(c))
        && rest.split('%').skip(1).all(is_escape)
        && rest.matches('#').count() <= 1
        && !authority_host(text).and_then(|it| it.strip_suffix('.')).is_some_and(is_host_name)
}
