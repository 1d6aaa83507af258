//! Decides whether a peer's certificate chain leads to the trust store.
//!
//! Every chain takes the same route: `Search` finds paths whose signatures lead to an entry of the
//! store, and `path::validate` applies RFC 5280, section 6, to each. The rules are those of Java's
//! PKIX trust manager. webpki cannot be used, because it rejects chains that are common with Kafka:
//! X.509 version 1, peers with the CA flag, policies, and most forms of name constraints.

mod constraints;
mod path;
mod policies;
mod profile;
mod rejection;

use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms};
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::{CertificateError, DistinguishedName};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

use self::constraints::Constraints;
pub(crate) use self::rejection::{Fault, Rejection};
use crate::Side;
use crate::certificate::parse;
use crate::name::Canonical;
use crate::signature::check_signature;

/// Java's default for `jdk.tls.maxCertificateChainLength`.
const MAX_CHAIN: usize = 10;
/// Java's limit for the intermediate CAs of a path that it has to search for.
const MAX_UNORDERED_ISSUERS: usize = 5;
/// Bounds the search among certificates that share a name, which is otherwise factorial.
const MAX_SIGNATURES: usize = 100;
/// Bounds the comparisons of names with name constraints for one handshake.
const MAX_COMPARISONS: usize = 250_000;
/// Java clients reject a handshake message above 32 KiB. An empty list of issuers means any.
const MAX_SUBJECT_BYTES: usize = 30_000;

#[derive(Debug)]
pub(crate) struct Trust {
    entries: Vec<Entry>,
    pub(crate) subjects: Vec<DistinguishedName>,
    pub(crate) algorithms: WebPkiSupportedAlgorithms,
}

/// A certificate of the trust store.
#[derive(Debug)]
struct Entry {
    der: CertificateDer<'static>,
    subject: Canonical,
    key: Vec<u8>,
}

/// A certificate that the peer sent.
struct Link<'a> {
    x509: X509Certificate<'a>,
    subject: Canonical,
    issuer: Canonical,
}

impl<'a> Link<'a> {
    fn new(der: &'a [u8]) -> Result<Self, CertificateError> {
        let x509 = parse(der)?;
        profile::check_encoding(&x509)?;
        let (subject, issuer) = (Canonical::new(x509.subject()), Canonical::new(x509.issuer()));
        Ok(Self { x509, subject, issuer })
    }

    fn is_self_issued(&self) -> bool {
        self.subject == self.issuer
    }

    fn key(&self) -> &[u8] {
        self.x509.public_key().raw
    }
}

impl Trust {
    pub(crate) fn new(store: Vec<CertificateDer<'static>>, provider: &CryptoProvider) -> Self {
        let (mut entries, mut subjects) = (Vec::new(), Vec::new());
        for der in store {
            let Ok(x509) = parse(&der) else { continue };
            subjects.push(DistinguishedName::from(x509.subject().as_raw().to_vec()));
            let (subject, key) = (Canonical::new(x509.subject()), x509.public_key().raw.to_vec());
            entries.push(Entry { der, subject, key });
        }
        if subjects.iter().map(|name| name.as_ref().len() + 2).sum::<usize>() > MAX_SUBJECT_BYTES {
            subjects.clear();
        }
        Self { entries, subjects, algorithms: provider.signature_verification_algorithms }
    }

    /// Validates the chain of a peer that acts as `peer`. Returns the name constraints of its path.
    pub(crate) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        peer: Side,
        now: UnixTime,
    ) -> Result<Vec<Constraints>, CertificateError> {
        let own = Link::new(leaf)?;
        if intermediates.len() >= MAX_CHAIN {
            return Err(Fault::TooComplex.of(&own.x509));
        }
        let issuers = intermediates.iter().map(|der| Link::new(der));
        let issuers = issuers.collect::<Result<Vec<_>, _>>()?;
        if self.entries.iter().any(|entry| entry.der == *leaf) {
            return Ok(Vec::new());
        }
        profile::check_purpose(&own.x509, peer)?;
        let mut search = Search {
            trust: self,
            issuers: &issuers,
            ordered: self.ordered_issuers(&own, &issuers),
            now,
            signatures_left: MAX_SIGNATURES,
            comparisons_left: MAX_COMPARISONS,
            error: CertificateError::UnknownIssuer,
        };
        search.extend(&[&own]).ok_or(search.error)
    }

    /// How many of `issuers` lead to the trust store by their names, in the order sent. As in Java,
    /// no other path is tried for such a chain.
    fn ordered_issuers(&self, leaf: &Link<'_>, issuers: &[Link<'_>]) -> Option<usize> {
        let mut wanted = &leaf.issuer;
        for (count, issuer) in issuers.iter().enumerate() {
            if issuer.subject != *wanted {
                return None;
            }
            if self.has_key_of(issuer) {
                return Some(count);
            }
            wanted = &issuer.issuer;
        }
        self.named(wanted).next().map(|_| issuers.len())
    }

    fn has_key_of(&self, link: &Link<'_>) -> bool {
        self.named(&link.subject).any(|entry| entry.key == link.key())
    }

    fn named<'a>(&'a self, subject: &'a Canonical) -> impl Iterator<Item = &'a Entry> {
        self.entries.iter().filter(move |entry| entry.subject == *subject)
    }
}

/// A depth-first search for a valid path.
struct Search<'a> {
    trust: &'a Trust,
    issuers: &'a [Link<'a>],
    /// The result of [`Trust::ordered_issuers`].
    ordered: Option<usize>,
    now: UnixTime,
    signatures_left: usize,
    comparisons_left: usize,
    /// The most specific reason so far for which a path failed.
    error: CertificateError,
}

impl<'a> Search<'a> {
    /// Tries each continuation of `path`, which starts with the peer's own certificate.
    fn extend(&mut self, path: &[&'a Link<'a>]) -> Option<Vec<Constraints>> {
        let (top, used) = (*path.last()?, path.len() - 1);
        if self.ordered.is_none_or(|count| count == used) {
            for entry in self.trust.named(&top.issuer) {
                match self.finish(path, top, entry) {
                    Ok(constraints) => return Some(constraints),
                    Err(error) => self.note(error),
                }
            }
        }
        let candidates = match self.ordered {
            Some(count) => self.issuers.get(used..count.min(used + 1))?,
            None => self.issuers,
        };
        for issuer in candidates.iter().filter(|it| it.subject == top.issuer) {
            if self.ordered.is_none() {
                if path.iter().any(|it| it.subject == issuer.subject && it.key() == issuer.key()) {
                    continue;
                }
                if self.exceeds_search(path, issuer) {
                    self.note(Fault::TooComplex.of(&top.x509));
                    continue;
                }
            }
            if let Err(error) = self.check_signature(top, &issuer.x509) {
                self.note(error);
            } else if let Some(constraints) = self.extend(&[path, &[issuer]].concat()) {
                return Some(constraints);
            }
        }
        None
    }

    /// Ends `path`, whose last certificate is `top`, at an entry of the trust store.
    fn finish(
        &mut self,
        path: &[&Link<'_>],
        top: &Link<'_>,
        entry: &Entry,
    ) -> Result<Vec<Constraints>, CertificateError> {
        let anchor = parse(&entry.der)?;
        self.check_signature(top, &anchor)?;
        profile::check_anchor(&anchor)?;
        // Java selects the entry by different criteria in the two cases.
        if self.ordered.is_some() {
            profile::check_authority_id(&top.x509, &anchor)?;
        } else if path.len() > 1 || anchor.version() != X509Version::V3 {
            profile::check_validity(&anchor, self.now)?;
        }
        path::validate(path, &anchor, self.now, &mut self.comparisons_left)
    }

    /// Whether Java's search may give up at `next`: the path is too long, or `next` is one of
    /// several certificates that a CA issued to itself.
    fn exceeds_search(&self, path: &[&Link<'_>], next: &Link<'_>) -> bool {
        let issuers = path.iter().skip(1).chain([&next]).filter(|it| !it.is_self_issued());
        let is_rival = |it: &Link<'_>| {
            it.is_self_issued()
                && it.subject == next.subject
                && it.key() != next.key()
                && !self.trust.has_key_of(it)
        };
        issuers.count() > MAX_UNORDERED_ISSUERS
            || next.is_self_issued() && self.issuers.iter().any(is_rival)
    }

    fn check_signature(
        &mut self,
        link: &Link<'_>,
        issuer: &X509Certificate<'_>,
    ) -> Result<(), CertificateError> {
        let left = self.signatures_left.checked_sub(1);
        self.signatures_left = left.ok_or_else(|| Fault::TooComplex.of(&link.x509))?;
        check_signature(&self.trust.algorithms, &link.x509, issuer)
    }

    fn note(&mut self, error: CertificateError) {
        if matches!(self.error, CertificateError::UnknownIssuer | CertificateError::BadSignature) {
            self.error = error;
        }
    }
}
