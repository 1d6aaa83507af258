//! Whether a copy of a topic gives a client more than the original does.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::host::HostPattern;
use super::{
    AccessControlEntry, AclFilter, AclOperation, CLUSTER_NAME, PatternType, Requester,
    ResourceType, WILDCARD_PRINCIPAL,
};
use crate::image::AclImage;

/// The lowest address of each family. It stands for those below the first that an ACL names.
const LOWEST: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::from_bits(1)), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// What decides on the access to one topic.
#[derive(Clone, Copy, Debug)]
pub struct TopicAccess<'a> {
    /// The topic's name.
    pub name: &'a str,
    /// The ACLs of its cluster.
    pub acls: &'a AclImage,
    /// Whether a topic without ACLs is open to all.
    pub is_open: bool,
}

/// An operation that a copy allows to a principal, and the original does not.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Excess {
    /// `User:*` stands for the users that no ACL of the two topics names.
    pub principal: String,
    /// What the principal gains, from at least one address.
    pub operation: AclOperation,
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} to {}", self.operation, self.principal.escape_debug())
    }
}

impl<'a> TopicAccess<'a> {
    /// The ACLs that apply to the topic.
    pub fn entries(self) -> Vec<&'a AccessControlEntry> {
        let filter = AclFilter {
            resource_type: ResourceType::Topic,
            resource_name: Some(self.name),
            pattern_type: PatternType::Match,
            ..AclFilter::ANY
        };
        self.acls.matching(&filter).map(|(_, entry)| entry).collect()
    }

    fn allows(self, requester: Requester<'_>, operation: AclOperation) -> bool {
        let decision = self.acls.decide(requester, operation, ResourceType::Topic, self.name);
        decision.is_allowed(self.is_open)
    }

    /// Such a principal can read every topic, and act in the name of any user.
    fn is_node(self, requester: Requester<'_>) -> bool {
        let operation = AclOperation::ClusterAction;
        self.acls
            .decide(requester, operation, ResourceType::Cluster, CLUSTER_NAME)
            .is_allowed(false)
    }

    /// The first of `operations` that this topic allows to some client, and `original` does not.
    /// Decisions differ only by the principals and at the addresses that ACLs name, so those suffice.
    #[must_use]
    pub fn excess_over(
        self,
        original: Self,
        operations: &[AclOperation],
        is_super_user: impl Fn(&str) -> bool,
    ) -> Option<Excess> {
        let mut hosts = BTreeMap::<&str, BTreeSet<IpAddr>>::new();
        for entry in self.entries().into_iter().chain(original.entries()) {
            let bounds = HostPattern::parse(&entry.host).bounds();
            hosts.entry(&entry.principal).or_default().extend(bounds.into_iter().flatten());
        }
        let mut of_all = hosts.remove(WILDCARD_PRINCIPAL).unwrap_or_default();
        of_all.extend(LOWEST);
        hosts.retain(|principal, _| principal.starts_with("User:") && !is_super_user(principal));
        hosts.insert(WILDCARD_PRINCIPAL, BTreeSet::new());
        operations.iter().find_map(|&operation| {
            let (principal, _) = hosts.iter().find(|(principal, own)| {
                own.union(&of_all).any(|&host| {
                    let requester = Requester { principal, host };
                    self.allows(requester, operation)
                        && !original.allows(requester, operation)
                        && !self.is_node(requester)
                })
            })?;
            Some(Excess { principal: (*principal).to_owned(), operation })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::acl::Permission;

    /// `PERMISSION USER TOPIC HOST`, for READ. A topic that ends in `-` is a prefix.
    fn acl(text: &str) -> AccessControlEntry {
        let words = Vec::from_iter(text.split(' '));
        let is_prefix = words[2].ends_with('-');
        let pattern = if is_prefix { PatternType::Prefixed } else { PatternType::Literal };
        AccessControlEntry {
            resource_type: ResourceType::Topic.code(),
            resource_name: words[2].trim_end_matches('-').to_owned(),
            pattern_type: pattern.code(),
            principal: format!("User:{}", words[1]),
            host: words.get(3).unwrap_or(&"*").to_string(),
            operation: AclOperation::Read.code(),
            permission_type: Permission::from_name(words[0]).expect("a permission").code(),
        }
    }

    #[test]
    fn every_client_that_gains_by_a_copy_is_found() {
        for (acls, is_open, expected) in [
            ("", true, None),
            ("allow a old", false, None),
            ("allow a old", true, Some("*")),
            ("allow a old,allow a new", true, None),
            ("allow a old,allow b new", false, Some("b")),
            ("allow root new", false, None),
            ("allow a old,allow a n-", false, None),
            ("allow * *,deny a old", false, Some("a")),
            ("allow * *,deny a old,deny a new", false, None),
            ("allow * old,allow a new", false, None),
            ("allow a old 10.0.0.0/8,allow a new 10.1.0.0/16", false, None),
            ("allow a old 10.0.0.0/9,allow a new 10.0.0.0/8", false, Some("a")),
            ("allow a old ::ffff:10.0.0.1,allow a new 10.0.0.1", false, None),
            ("allow a old 0.0.0.0/0,allow a new", false, Some("a")),
            ("allow a *,deny * old fe80::/64", false, Some("a")),
        ] {
            let image = AclImage::from_iter(acls.split_terminator(',').map(acl));
            let [new, old] = ["new", "old"].map(|name| TopicAccess { name, acls: &image, is_open });
            let found = new.excess_over(old, &[AclOperation::Read], |it| it == "User:root");
            assert_eq!(
                found.map(|it| it.principal),
                expected.map(|it| format!("User:{it}")),
                "{acls}"
            );
        }
    }
}
