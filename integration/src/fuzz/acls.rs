//! The host field of ACLs, and the prefix search of the ACL index.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use controller::acl::{
    AccessControlEntry, AclOperation, Decision, PatternType, Permission, Requester, ResourceType,
};
use controller::image::AclImage;

/// The first line is a topic. Each further line is both the prefix and the host of an ACL.
///
/// # Panics
/// When the index misses a prefix of the topic, or finds one that is none.
pub fn acls(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (topic, patterns) = text.split_once('\n').unwrap_or((&text, ""));
    let entries = patterns.lines().map(|line| AccessControlEntry {
        resource_type: ResourceType::Topic.code(),
        resource_name: line.to_owned(),
        pattern_type: PatternType::Prefixed.code(),
        principal: "User:*".to_owned(),
        host: line.to_owned(),
        operation: AclOperation::All.code(),
        permission_type: Permission::Allow.code(),
    });
    let image: AclImage = entries.collect();
    let is_protected = patterns.lines().any(|prefix| topic.starts_with(prefix));
    for host in [IpAddr::from(Ipv4Addr::LOCALHOST), Ipv6Addr::LOCALHOST.into()] {
        let requester = Requester { principal: "User:ann", host };
        let decision = image.decide(requester, AclOperation::Read, ResourceType::Topic, topic);
        assert_eq!(decision != Decision::NoAcls, is_protected);
    }
}
