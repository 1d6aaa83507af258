//! The ACL index against a model that scans a list. `PROPTEST_CASES` sets the number of ACL sets.

use std::collections::BTreeMap;
use std::net::IpAddr;

use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, Decision, PatternType, Permission, Requester,
    ResourceType, host_text,
};
use controller::image::AclImage;
use controller::image::replay::Replay;
use controller::records::MetadataRecord;
use controller::records::metadata::{AccessControlEntryRecord, RemoveAccessControlEntryRecord};
use controller::token::TokenSecret;
use proptest::prelude::*;
use proptest::sample::select;
use protocol_compat::ids::{Offset, Uuid};

use AclOperation::{All, Alter, AlterConfigs, Delete, Describe, DescribeConfigs, Read, Write};

const NAMES: &[&str] = &["*", "*a", "a", "aa", "ab", "aba", "abb", "b", "é", "éa", "è", "hard"];
const PRINCIPALS: &[&str] = &["User:ann", "User:anna", "Group:ann", "User:*", "Group:*"];
const OPERATIONS: &[AclOperation] = &[Read, Write, Describe, DescribeConfigs, AlterConfigs, All];
const TYPES: &[ResourceType] = &[ResourceType::Topic, ResourceType::Group];
const CLIENTS: &[&str] = &["10.0.0.1", "10.0.1.1", "::1"];
/// Each host with the clients that it matches.
const HOSTS: &[(&str, &[&str])] = &[
    ("*", CLIENTS),
    ("10.0.0.1", &["10.0.0.1"]),
    ("10.0.0.0/24", &["10.0.0.1"]),
    ("10.0.0.9/16", &["10.0.0.1", "10.0.1.1"]),
    ("0:0:0:0:0:0:0:1", &["::1"]),
    ("::/0", &["::1"]),
    ("::1", &["::1"]),
    ("::ffff:10.0.1.1", &["10.0.1.1"]),
    ("localhost", &[]),
];

fn allow(name: &str, principal: &str, host: &str) -> AccessControlEntry {
    AccessControlEntry {
        resource_type: ResourceType::Topic.code(),
        resource_name: name.to_owned(),
        pattern_type: PatternType::Literal.code(),
        principal: principal.to_owned(),
        host: host.to_owned(),
        operation: Read.code(),
        permission_type: Permission::Allow.code(),
    }
}

fn entries() -> impl Strategy<Value = AccessControlEntry> {
    let host = prop_oneof![Just(HOSTS[0]), select(HOSTS)];
    let pattern = (select(TYPES), select(NAMES), 3..=4_i8);
    let permission = select(&[Permission::Allow, Permission::Allow, Permission::Deny][..]);
    (pattern, select(PRINCIPALS), host, select(OPERATIONS), permission).prop_map(
        |((resource_type, name, pattern_type), principal, host, operation, permission)| {
            AccessControlEntry {
                resource_type: resource_type.code(),
                pattern_type,
                operation: operation.code(),
                permission_type: permission.code(),
                ..allow(name, principal, host.0)
            }
        },
    )
}

fn is_prefixed(entry: &AccessControlEntry) -> bool {
    entry.pattern_type == PatternType::Prefixed.code()
}

fn is_denial(entry: &AccessControlEntry) -> bool {
    entry.permission_type == Permission::Deny.code()
}

fn protects(entry: &AccessControlEntry, name: &str) -> bool {
    let pattern = entry.resource_name.as_str();
    if is_prefixed(entry) { name.starts_with(pattern) } else { [name, "*"].contains(&pattern) }
}

/// A request, and the ACLs of its resource type.
struct Model<'a> {
    entries: &'a [&'a AccessControlEntry],
    principal: &'a str,
    client: &'a str,
    operation: AclOperation,
}

impl Model<'_> {
    fn applies(&self, entry: &AccessControlEntry, with_implied: bool) -> bool {
        let implying: &[_] = match self.operation {
            _ if is_denial(entry) || !with_implied => &[],
            Describe => &[Read, Write, Delete, Alter],
            DescribeConfigs => &[AlterConfigs],
            _ => &[],
        };
        let operation = AclOperation::from_code(entry.operation);
        [self.principal, "User:*"].contains(&&*entry.principal)
            && ([self.operation, All].contains(&operation) || implying.contains(&operation))
            && HOSTS.iter().any(|host| host.0 == entry.host && host.1.contains(&self.client))
    }

    fn deciding(&self, name: &str) -> Vec<&AccessControlEntry> {
        let entries = self.entries.iter().copied();
        entries.filter(|entry| protects(entry, name) && self.applies(entry, true)).collect()
    }

    fn allows(&self, name: &str, default: bool) -> bool {
        if !self.entries.iter().any(|entry| protects(entry, name)) {
            return default;
        }
        let deciding = self.deciding(name);
        !deciding.is_empty() && !deciding.into_iter().any(is_denial)
    }

    /// Tries a name under each ALLOW pattern; no pattern contains `~`.
    fn allows_any(&self, default: bool) -> bool {
        let applicable = || self.entries.iter().filter(|entry| self.applies(entry, false));
        let is_denied = |name: &str| applicable().any(|it| is_denial(it) && protects(it, name));
        self.allows("hardcode", default)
            || applicable().filter(|entry| !is_denial(entry)).any(|entry| {
                !is_denied(&match (is_prefixed(entry), entry.resource_name.as_str()) {
                    (true, prefix) => format!("{prefix}~"),
                    (false, "*") => "~".to_owned(),
                    (false, name) => name.to_owned(),
                })
            })
    }

    fn check(&self, acls: &AclImage, resource_type: ResourceType) {
        let requester = requester(self.principal, self.client);
        for name in NAMES.iter().chain(&["", "abab", "ac", "c", "éé"]) {
            let decision = acls.decide(requester, self.operation, resource_type, name);
            for default in [false, true] {
                assert_eq!(decision.is_allowed(default), self.allows(name, default), "{name}");
            }
            let deciding = self.deciding(name);
            match decision.entry() {
                Some(entry) => {
                    assert!(deciding.contains(&entry));
                    assert_eq!(is_denial(entry), decision == Decision::Denied(entry));
                }
                None => assert!(deciding.is_empty()),
            }
        }
        for default in [false, true] {
            let decision =
                acls.decide_by_resource_type(requester, self.operation, resource_type, default);
            assert_eq!(decision.is_allowed(default), self.allows_any(default), "{decision:?}");
        }
    }
}

fn requester<'a>(principal: &'a str, client: &str) -> Requester<'a> {
    Requester { principal, host: client.parse().expect("an address") }
}

fn check(acls: &AclImage, stored: &BTreeMap<u128, AccessControlEntry>) {
    assert_eq!(acls.len(), stored.len());
    for resource_name in NAMES.iter().copied().map(Some).chain([None]) {
        for principal in PRINCIPALS.iter().copied().map(Some).chain([None]) {
            let filter = AclFilter { resource_name, principal, ..AclFilter::ANY };
            assert!(acls.matching(&filter).eq(acls.iter().filter(|(_, it)| filter.matches(it))));
        }
    }
    for &resource_type in TYPES {
        let of_type = stored.values().filter(|entry| entry.resource_type == resource_type.code());
        let entries: &[_] = &of_type.collect::<Vec<_>>();
        for (principal, client) in PRINCIPALS.iter().zip(CLIENTS.iter().cycle()) {
            for operation in [Read, Describe, DescribeConfigs] {
                Model { entries, principal, client, operation }.check(acls, resource_type);
            }
        }
        for name in NAMES {
            let (resource_name, pattern_type) = (Some(*name), PatternType::Match);
            let filter = AclFilter { resource_type, resource_name, pattern_type, ..AclFilter::ANY };
            let expected = entries.iter().copied().filter(|entry| protects(entry, name));
            assert!(acls.matching(&filter).map(|(_, entry)| entry).eq(expected));
        }
    }
}

fn record(id: u128, entry: Option<AccessControlEntry>) -> MetadataRecord {
    let id = Uuid::from_u128(id);
    let Some(entry) = entry else {
        return MetadataRecord::RemoveAccessControlEntry(RemoveAccessControlEntryRecord { id });
    };
    MetadataRecord::AccessControlEntry(AccessControlEntryRecord {
        id,
        resource_type: entry.resource_type,
        resource_name: entry.resource_name,
        pattern_type: entry.pattern_type,
        principal: entry.principal,
        host: entry.host,
        operation: entry.operation,
        permission_type: entry.permission_type,
    })
}

fn matches(host: &str, client: IpAddr) -> bool {
    let acls = AclImage::from_iter([allow("t", "User:*", host)]);
    let requester = Requester { principal: "User:ann", host: client };
    acls.decide(requester, Read, ResourceType::Topic, "t").is_allowed(false)
}

proptest! {
    #[test]
    fn decisions_equal_the_model_after_any_changes(
        changes in prop::collection::vec((0..40_u128, prop::option::weighted(0.7, entries())), 0..90),
    ) {
        let (mut replay, mut stored) = (Replay::default(), BTreeMap::new());
        let mut earlier = None;
        for (offset, (id, entry)) in (0..).zip(changes) {
            let before = match &entry {
                Some(entry) => stored.insert(id, entry.clone()),
                None => stored.remove(&id),
            };
            let (version, is_change) = (replay.image().acls().version(), before.is_some() || entry.is_some());
            prop_assert_eq!(replay.apply(Offset(offset), &record(id, entry.clone())).is_ok(), is_change);
            let acls = replay.image().acls();
            prop_assert_eq!(acls.version() != version, is_change);
            for entry in before.iter().chain(&entry) {
                prop_assert_eq!(acls.contains(entry), stored.values().any(|it| it == entry));
            }
            if offset == 8 {
                earlier = Some((acls.clone(), stored.clone()));
            }
        }
        check(replay.image().acls(), &stored);
        if let Some((acls, stored)) = earlier {
            check(&acls, &stored);
        }
    }

    #[test]
    fn a_range_contains_the_addresses_with_its_leading_bits(
        network: u128, flipped in 0..128_u32, bits in 0..=128_u32, is_v4: bool,
    ) {
        let width = if is_v4 { 32 } else { 128 };
        let (flipped, bits) = (flipped % width, bits % (width + 1));
        let address = |value: u128| match is_v4 {
            true => IpAddr::from(((value >> 96) as u32).to_be_bytes()),
            false => IpAddr::from(value.to_be_bytes()),
        };
        let (network, client) = (address(network), address(network ^ (1 << (127 - flipped))));
        prop_assume!(!client.is_unspecified());
        prop_assert_eq!(matches(&format!("{network}/{bits}"), client), flipped >= bits);
        prop_assert!(matches(&host_text(client), client) && !matches(&host_text(network), client));
    }

    #[test]
    fn malformed_hosts_match_no_client(host in r"[0-9a-f:./%\[\]+é-]{0,24}", client: IpAddr) {
        let is_range = host.split_once('/').is_some_and(|(_, bits)| bits.parse::<i32>().is_ok());
        prop_assert!(!matches(&host, client) || is_range || host.starts_with(&host_text(client)));
    }
}

#[test]
fn every_spelling_of_an_address_matches_its_client() {
    for (client, spellings, others) in [
        (
            "10.0.0.1",
            "010.0.0.01 0010.0.0.1 ::ffff:10.0.0.1 ::FFFF:a00:1 0:0:0:0:0:ffff:010.0.0.1",
            "8.0.0.1 10.1 10.0.0.257 10.0.0.+1 10.0.0.1. 10.0.0.1%1 ::10.0.0.1",
        ),
        (
            "fe80::1",
            "fe80::1 FE80::0001 fe80::00001 fe80:0:0:0:0:0:0:1 fe80::1%eth0 fe80::1%2",
            "fe80::2 fe80:::1 fe80::1% fe80::1%a%b [fe80::1]",
        ),
    ] {
        let client: IpAddr = client.parse().expect("an address");
        spellings.split(' ').for_each(|host| assert!(matches(host, client), "{host}"));
        others.split(' ').for_each(|host| assert!(!matches(host, client), "{host}"));
    }
}

#[test]
fn an_ipv4_client_of_an_ipv6_socket_has_its_ipv4_address() {
    let client = "::ffff:10.0.0.1".parse().expect("an address");
    assert!(matches("10.0.0.1", client) && matches("010.0.0.0/08", client));
    assert!(!matches("::/0", client));
}

#[test]
fn the_most_specific_of_many_entries_is_named() {
    let literal = (0..5_000).map(|n| allow(&format!("t{n}"), &format!("User:u{}", n % 100), "*"));
    let prefixed = (0..5_000).map(|n| AccessControlEntry {
        pattern_type: PatternType::Prefixed.code(),
        ..allow(&format!("t{n}"), "User:*", "*")
    });
    let acls: AclImage = literal.chain(prefixed).collect();
    let named = |principal, name| {
        let decision =
            acls.decide(requester(principal, "::1"), Describe, ResourceType::Topic, name);
        decision.entry().map(ToString::to_string)
    };
    let literal = "ALLOW User:u21 READ on TOPIC:LITERAL:t4321 from *";
    assert_eq!(named("User:u21", "t4321").as_deref(), Some(literal));
    let prefixed = "ALLOW User:* READ on TOPIC:PREFIXED:t4321 from *";
    assert_eq!(named("User:u21", "t43210").as_deref(), Some(prefixed));
    assert_eq!(named("User:u21", "u"), None);
}

#[test]
fn images_that_are_loaded_separately_have_different_versions() {
    let [first, second] = ["a", "b"].map(|name| AclImage::from_iter([allow(name, "User:*", "*")]));
    assert_ne!(first.version(), second.version());
}

#[test]
fn a_token_hmac_is_hmac_sha_512_of_the_token_id() {
    // RFC 4231, test case 2.
    let hmac = TokenSecret::new("Jefe").hmac("what do ya want for nothing?");
    assert_eq!(hmac[..8], [0x16, 0x4b, 0x7a, 0x7b, 0xfc, 0xf8, 0x19, 0xe2]);
    assert_eq!(format!("{:?}", TokenSecret::new("Jefe")), "TokenSecret { .. }");
}
