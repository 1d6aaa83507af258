//! Validates one path whose signatures lead to the trust store (RFC 5280, section 6.1).

use rustls::CertificateError;
use rustls::pki_types::UnixTime;
use x509_parser::certificate::X509Certificate;

use super::constraints::{Constraints, Names};
use super::{Fault, Link, policies, profile};

/// `path` starts with the peer's own certificate, and `anchor` has signed its last one. Returns the
/// name constraints that apply to the peer.
pub(super) fn validate(
    path: &[&Link<'_>],
    anchor: &X509Certificate<'_>,
    now: UnixTime,
    comparisons_left: &mut usize,
) -> Result<Vec<Constraints>, CertificateError> {
    // The intermediate CAs below the current one. A CA's certificate for its own new key is free.
    let mut below = 0;
    for (index, link) in path.iter().enumerate() {
        profile::check_validity(&link.x509, now)?;
        profile::check_critical_extensions(&link.x509)?;
        if index > 0 {
            if profile::check_issuer(&link.x509)?.is_some_and(|limit| below > limit) {
                return Err(Fault::PathLength.of(&link.x509));
            }
            below += u32::from(!link.is_self_issued());
        }
    }
    policies::check(path)?;
    check_names(path, anchor, comparisons_left)
}

fn check_names(
    path: &[&Link<'_>],
    anchor: &X509Certificate<'_>,
    comparisons_left: &mut usize,
) -> Result<Vec<Constraints>, CertificateError> {
    let of_anchor = Constraints::of(anchor)?;
    let mut of_issuers: Vec<Constraints> = Vec::new();
    for (index, link) in path.iter().enumerate().rev() {
        let mut spend = |count: usize| {
            let left = comparisons_left.checked_sub(count);
            left.map(|left| *comparisons_left = left)
                .ok_or_else(|| Fault::TooComplex.of(&link.x509))
        };
        let is_constrained = of_anchor.is_some() || !of_issuers.is_empty();
        if is_constrained && (index == 0 || !link.is_self_issued()) {
            let names = Names::of(link)?;
            // Java takes a common name for a host name, even in a client's certificate. It ignores
            // the anchor's constraints, so the common names under those may be user names.
            let all = of_anchor.iter().map(|it| (it, false));
            for (constraints, with_common_name) in all.chain(of_issuers.iter().map(|it| (it, true)))
            {
                spend(names.count().saturating_mul(constraints.count()))?;
                let mut names = names.iter(with_common_name);
                names.try_for_each(|it| constraints.check(it)).map_err(|it| it.of(&link.x509))?;
            }
        }
        if let Some(own) = Constraints::of(&link.x509)? {
            for earlier in &of_issuers {
                spend(own.count().saturating_mul(earlier.count()))?;
                if own.contradicts(earlier) {
                    return Err(Fault::DisjointConstraints.of(&link.x509));
                }
            }
            of_issuers.extend((index > 0).then_some(own));
        }
    }
    of_issuers.extend(of_anchor);
    Ok(of_issuers)
}
