//! Certificate policies (RFC 5280, sections 6.1.3 to 6.1.5).
//!
//! Kelda requires no particular policy, so only the deepest level of the RFC's policy tree matters.
//! That level is a set, which cannot grow exponentially as the tree can.

use std::collections::BTreeSet;

use rustls::CertificateError;
use x509_parser::extensions::{ParsedExtension, PolicyInformation, PolicyMapping};

use super::{Fault, Link};

/// The encoded OID 2.5.29.32.0.
const ANY_POLICY: &[u8] = &[0x55, 0x1d, 0x20, 0];

type Policies<'a> = BTreeSet<&'a [u8]>;

/// `path` starts with the peer's own certificate.
pub(super) fn check(path: &[&Link<'_>]) -> Result<(), CertificateError> {
    let mut valid = Policies::from([ANY_POLICY]);
    // Each counts the certificates that may follow before its restriction applies.
    let [mut until_required, mut until_no_mapping, mut until_no_any] = [u32::MAX; 3];
    for (index, link) in path.iter().enumerate().rev() {
        let (is_leaf, rejected) = (index == 0, || Fault::Policy.of(&link.x509));
        let is_counted = is_leaf || !link.is_self_issued();
        let (mut asserted, mut mappings) = (&[][..], &[][..]);
        let (mut require, mut inhibit_mapping, mut inhibit_any) = (None, None, None);
        for extension in link.x509.extensions() {
            match extension.parsed_extension() {
                ParsedExtension::CertificatePolicies(policies) => {
                    if extension.critical && !valid.is_empty() && policies.iter().any(is_qualified)
                    {
                        return Err(Fault::PolicyQualifier.of(&link.x509));
                    }
                    asserted = policies;
                }
                ParsedExtension::PolicyMappings(it) => mappings = &it.mappings,
                ParsedExtension::PolicyConstraints(it) => {
                    (require, inhibit_mapping) =
                        (it.require_explicit_policy, it.inhibit_policy_mapping);
                }
                // RFC 5280 requires this extension to be critical, and Java ignores it otherwise.
                ParsedExtension::InhibitAnyPolicy(it) if extension.critical => {
                    inhibit_any = Some(it.skip_certs)
                }
                _ => {}
            }
        }
        valid = narrow(&valid, asserted, until_no_any > 0 || !is_counted);
        if !is_leaf && !valid.is_empty() {
            valid = map(&valid, mappings, until_no_mapping > 0).ok_or_else(rejected)?;
        }
        for (counter, limit) in [
            (&mut until_required, require),
            (&mut until_no_mapping, inhibit_mapping),
            (&mut until_no_any, inhibit_any),
        ] {
            *counter = counter.saturating_sub(u32::from(is_counted)).min(limit.unwrap_or(u32::MAX));
        }
        if is_leaf && until_required == 0 && valid.is_empty() {
            return Err(rejected());
        }
    }
    Ok(())
}

fn is_qualified(policy: &PolicyInformation<'_>) -> bool {
    policy.policy_qualifiers.is_some() && policy.policy_id.as_bytes() != ANY_POLICY
}

/// The policies that remain valid after a certificate that asserts `asserted`.
fn narrow<'a>(
    valid: &Policies<'a>,
    asserted: &'a [PolicyInformation<'_>],
    honours_any: bool,
) -> Policies<'a> {
    let mut next: Policies<'a> = asserted.iter().map(|it| it.policy_id.as_bytes()).collect();
    let asserts_any = next.remove(ANY_POLICY);
    next.retain(|policy| valid.contains(policy) || valid.contains(ANY_POLICY));
    if asserts_any && honours_any {
        next.extend(valid);
    }
    next
}

/// The valid policies under the names that a CA's subjects use. `None` if a mapping is invalid.
fn map<'a>(
    valid: &Policies<'a>,
    mappings: &'a [PolicyMapping<'_>],
    is_allowed: bool,
) -> Option<Policies<'a>> {
    let (mut kept, mut mapped) = (valid.clone(), Policies::new());
    for mapping in mappings {
        let from = mapping.issuer_domain_policy.as_bytes();
        let to = mapping.subject_domain_policy.as_bytes();
        if from == ANY_POLICY || to == ANY_POLICY {
            return None;
        }
        kept.remove(from);
        if is_allowed && (valid.contains(from) || valid.contains(ANY_POLICY)) {
            mapped.insert(to);
        }
    }
    kept.append(&mut mapped);
    Some(kept)
}
