//! Name constraints (RFC 5280, section 4.2.1.10).

use std::net::IpAddr;

use rustls::CertificateError;
use rustls::pki_types::ServerName;
use x509_parser::asn1_rs::{Any, Class, FromDer, Tag};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::oid_registry::{OID_X509_EXT_NAME_CONSTRAINTS, OID_X509_EXT_SUBJECT_ALT_NAME};

use super::{Fault, Link};
use crate::alt_name::{is_email, is_host_name, uri_host, well_formed};
use crate::name::{Canonical, common_name};

/// The tags of the forms of a `GeneralName`.
const EMAIL: u32 = 1;
const DNS: u32 = 2;
const DIRECTORY: u32 = 4;
const URI: u32 = 6;
const IP: u32 = 7;

/// A name, or the base of a subtree of names. Text is in lower case.
#[derive(Debug)]
pub(super) enum Name {
    Email(String),
    Dns(String),
    Directory(Canonical),
    /// The host of a URI.
    Uri(String),
    /// An address and its mask. The mask of a single address has every bit set.
    Ip(Vec<u8>, Vec<u8>),
    /// A name of this form that cannot be compared.
    Opaque(u32),
}

impl Name {
    fn form(&self) -> u32 {
        match self {
            Self::Email(_) => EMAIL,
            Self::Dns(_) => DNS,
            Self::Directory(_) => DIRECTORY,
            Self::Uri(_) => URI,
            Self::Ip(..) => IP,
            Self::Opaque(form) => *form,
        }
    }

    fn address(octets: &[u8]) -> Self {
        Self::Ip(octets.to_vec(), vec![0xff; octets.len()])
    }

    fn ip(address: IpAddr) -> Self {
        match address.to_canonical() {
            IpAddr::V4(address) => Self::address(&address.octets()),
            IpAddr::V6(address) => Self::address(&address.octets()),
        }
    }

    fn new(name: &GeneralName<'_>) -> Self {
        match name {
            GeneralName::RFC822Name(text) => Self::Email(text.to_ascii_lowercase()),
            GeneralName::DNSName(text) => Self::Dns(text.to_ascii_lowercase()),
            GeneralName::DirectoryName(name) => Self::Directory(Canonical::new(name)),
            GeneralName::URI(uri) => {
                uri_host(uri).map_or(Self::Opaque(URI), |host| Self::Uri(host.to_ascii_lowercase()))
            }
            GeneralName::IPAddress(octets) => Self::address(octets),
            GeneralName::OtherName(..) => Self::Opaque(0),
            GeneralName::X400Address(_) => Self::Opaque(3),
            GeneralName::EDIPartyName(_) => Self::Opaque(5),
            GeneralName::RegisteredID(_) => Self::Opaque(8),
            GeneralName::Invalid(tag, _) => Self::Opaque(tag.0),
        }
    }

    /// The base of a subtree. `None` if it is malformed.
    fn base(name: &GeneralName<'_>) -> Option<Self> {
        match name {
            // Implementations disagree on whether an empty DNS name covers every name or none.
            GeneralName::DNSName("") => Some(Self::Opaque(DNS)),
            GeneralName::RFC822Name(text) if !is_email(text) => None,
            GeneralName::URI(host) => is_host_name(host.strip_prefix('.').unwrap_or(host))
                .then(|| Self::Uri(host.to_ascii_lowercase())),
            GeneralName::IPAddress(octets) => {
                let (address, mask) = octets.split_at(octets.len() / 2);
                matches!(octets.len(), 8 | 32).then(|| Self::Ip(address.to_vec(), mask.to_vec()))
            }
            GeneralName::Invalid(..) => None,
            other => Some(Self::new(other)),
        }
    }

    /// Whether this subtree contains a name or a subtree. `None` if the two cannot be compared.
    fn contains(&self, other: &Self) -> Option<bool> {
        // A base with a leading dot stands for the names below that domain.
        let within = |base: &str, name: &str, separator: Option<char>| {
            name.strip_suffix(base).is_some_and(|rest| {
                rest.is_empty()
                    || base.starts_with('.')
                    || separator.is_some_and(|separator| rest.ends_with(separator))
            })
        };
        Some(match (self, other) {
            (Self::Dns(base), Self::Dns(name)) => within(base, name, Some('.')),
            (Self::Email(base), Self::Email(name)) if base.contains('@') => base == name,
            (Self::Email(base), Self::Email(name)) => within(base, name, Some('@')),
            (Self::Uri(base), Self::Uri(host)) => within(base, host, None),
            (Self::Directory(base), Self::Directory(name)) => name.starts_with(base),
            (Self::Ip(base, mask), Self::Ip(address, own_mask)) => {
                let masked = address.iter().zip(mask).map(|(octet, mask)| octet & mask);
                base.len() == address.len()
                    && masked.eq(base.iter().copied())
                    && mask.iter().zip(own_mask).all(|(mask, own)| mask & own == *mask)
            }
            _ => return None,
        })
    }

    /// Like [`Self::contains`], but another spelling of a name does not escape the subtree.
    fn may_contain(&self, other: &Self) -> Option<bool> {
        match (self, other) {
            (Self::Directory(base), Self::Directory(name)) => Some(name.may_start_with(base)),
            // Java 17 compares the leading octets, whatever the address family is.
            (Self::Ip(base, mask), Self::Ip(address, _)) => Some(
                address.iter().zip(mask).zip(base).all(|((it, mask), base)| it & mask == *base),
            ),
            _ => self.contains(other),
        }
    }
}

/// The names of a certificate that constraints apply to.
pub(super) struct Names {
    listed: Vec<Name>,
    /// The common name, if it looks like a host and no alternative name has its form.
    host: Option<Name>,
}

impl Names {
    pub(super) fn of(link: &Link<'_>) -> Result<Self, CertificateError> {
        let x509 = &link.x509;
        let alternative = well_formed(x509).ok_or_else(|| Fault::Malformed.of(x509))?;
        let mut listed: Vec<_> = alternative.iter().map(Name::new).collect();
        if x509.extensions().iter().all(|it| it.oid != OID_X509_EXT_SUBJECT_ALT_NAME) {
            listed.extend(x509.subject().iter_email().map(|it| {
                it.as_str().map_or(Name::Opaque(EMAIL), |it| Name::Email(it.to_ascii_lowercase()))
            }));
        }
        if x509.subject().iter().next().is_some() {
            listed.push(Name::Directory(link.subject.clone()));
        }
        let host = common_name(x509.subject()).and_then(|name| match name.parse() {
            Ok(address) => Some(Name::ip(address)),
            Err(_) => is_host_name(&name).then(|| Name::Dns(name.to_ascii_lowercase())),
        });
        let host = host.filter(|host| listed.iter().all(|it| it.form() != host.form()));
        Ok(Self { listed, host })
    }

    pub(super) fn count(&self) -> usize {
        self.listed.len() + 1
    }

    pub(super) fn iter(&self, with_common_name: bool) -> impl Iterator<Item = &Name> {
        self.listed.iter().chain(self.host.as_ref().filter(|_| with_common_name))
    }
}

/// The name constraints of one CA.
#[derive(Debug, Default)]
pub(crate) struct Constraints {
    permitted: Vec<Name>,
    excluded: Vec<Name>,
}

impl Constraints {
    pub(super) fn of(x509: &X509Certificate<'_>) -> Result<Option<Self>, CertificateError> {
        let extension = x509.extensions().iter().find(|it| it.oid == OID_X509_EXT_NAME_CONSTRAINTS);
        let parsed = extension.map(|it| Self::parse(it.value, it.critical));
        parsed.map(|it| it.ok_or_else(|| Fault::Malformed.of(x509))).transpose()
    }

    /// x509-parser drops a list of subtrees that it cannot parse, which would lift the constraint.
    fn parse(der: &[u8], is_critical: bool) -> Option<Self> {
        let mut constraints = Self::default();
        let [extension] = &elements(der)?[..] else { return None };
        for list in elements(extension.data)? {
            let bases = match (list.class(), list.tag()) {
                (Class::ContextSpecific, Tag(0)) => &mut constraints.permitted,
                (Class::ContextSpecific, Tag(1)) => &mut constraints.excluded,
                _ => return None,
            };
            for subtree in elements(list.data)? {
                let fields = elements(subtree.data)?;
                let (base, distances) = fields.split_first()?;
                // The RFC allows only the default distances: a minimum of 0 and no maximum.
                if distances.iter().any(|it| it.tag() != Tag(0) || it.data != [0]) {
                    return None;
                }
                let parsed = Name::base(&GeneralName::try_from(base.clone()).ok()?);
                bases.push(parsed.or_else(|| (!is_critical).then(|| Name::Opaque(base.tag().0)))?);
            }
        }
        Some(constraints)
    }

    pub(super) fn count(&self) -> usize {
        self.permitted.len() + self.excluded.len()
    }

    pub(super) fn check(&self, name: &Name) -> Result<(), Fault> {
        for base in of_form(&self.excluded, name) {
            if base.may_contain(name).ok_or(Fault::NameNotComparable)? {
                return Err(Fault::NameExcluded);
            }
        }
        let mut result = Ok(());
        for base in of_form(&self.permitted, name) {
            if base.contains(name).ok_or(Fault::NameNotComparable)? {
                return Ok(());
            }
            result = Err(Fault::NameNotPermitted);
        }
        result
    }

    /// Whether both permit names of some form, but no name of that form is permitted by both.
    pub(super) fn contradicts(&self, other: &Self) -> bool {
        [EMAIL, DNS, DIRECTORY, URI, IP].map(Name::Opaque).iter().any(|form| {
            let pairs = of_form(&self.permitted, form)
                .flat_map(|own| of_form(&other.permitted, form).map(move |other| (own, other)));
            let overlaps = pairs.map(|(own, other)| {
                own.contains(other) == Some(true) || other.contains(own) == Some(true)
            });
            overlaps.max() == Some(false)
        })
    }

    /// Checks that the CA may vouch for `host`. A wildcard or the common name of `leaf` can match a
    /// host that the constraints do not allow.
    pub(crate) fn check_host(
        &self,
        host: &ServerName<'_>,
        leaf: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        let name = match host {
            ServerName::IpAddress(address) => Name::ip((*address).into()),
            host => Name::Dns(host.to_str().trim_end_matches('.').to_ascii_lowercase()),
        };
        self.check(&name).map_err(|_| Fault::HostNotPermitted.of(leaf))
    }
}

fn of_form<'a>(bases: &'a [Name], name: &'a Name) -> impl Iterator<Item = &'a Name> {
    bases.iter().filter(|base| base.form() == name.form())
}

/// Splits the content of a DER sequence.
fn elements(mut content: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut elements = Vec::new();
    while !content.is_empty() {
        let (rest, element) = Any::from_der(content).ok()?;
        elements.push(element);
        content = rest;
    }
    Some(elements)
}
