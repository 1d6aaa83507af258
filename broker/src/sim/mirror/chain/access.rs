//! The source's ACLs, and a comparison of what each user may do on both sites. It decides by Kafka's
//! rules, without the brokers' authorizer.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use controller::acl::AccessControlEntry as Acl;
use controller::image::MetadataImage;
use controller::mirror::Phase;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::delete_acls_request::DeleteAclsFilter;
use kafka_protocol::messages::{CreateAclsRequest, DeleteAclsRequest, DescribeAclsRequest};
use kelda_client::client::text;

use super::contents::Contents;
use super::topics::{self, GROUPS, LOCAL, TOPICS};
use super::traffic::is_stray;
use crate::sim::checks::eventually;
use crate::sim::client::{Outcome, check, ensure};
use crate::sim::mirror::Run;
use crate::sim::mirror::site::Site;
use crate::sim::random;

/// A resource type and a name.
pub(super) type Resource = (i8, &'static str);
/// Users with operations.
type Rights = BTreeSet<(&'static str, i8)>;

// The codes of the protocol.
pub(super) const TOPIC: i8 = 2;
pub(super) const GROUP: i8 = 3;
const ANY: i8 = 1;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const DENY: i8 = 2;
const ALLOW: i8 = 3;
const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const DESCRIBE: i8 = 8;

const USERS: [&str; 3] = ["User:first", "User:second", "User:contractor"];
/// Only the source knows that the last user has this role.
const ROLE: &str = "RedpandaRole:contractors";

pub(super) struct Access {
    /// The mirrors have `--acls`.
    pub is_copied: bool,
    /// The standby has `allow.everyone.if.no.acl.found`.
    pub is_open: bool,
    /// The source's responses may have shown other ACLs than it has.
    pub is_misreported: Cell<bool>,
    /// What the source has allowed at any time, because a copy follows a change late.
    ever_allowed: RefCell<BTreeSet<(Resource, (&'static str, i8))>>,
}

fn applying(image: &MetadataImage, (kind, name): Resource) -> Vec<&Acl> {
    let applies = |it: &&Acl| match it.pattern_type {
        _ if it.resource_type != kind => false,
        PREFIXED => name.starts_with(&it.resource_name),
        _ => it.resource_name == name || it.resource_name == "*",
    };
    image.acls().iter().map(|it| it.1).filter(applies).collect()
}

fn rights(acls: &[&Acl], knows_roles: bool) -> Rights {
    let is_allowed = |&(user, operation): &(&str, i8)| {
        let has = |permission, operations: &[i8]| {
            acls.iter().any(|it| {
                let has_role = knows_roles && it.principal == ROLE && user == USERS[2];
                (it.principal == user || it.principal == "User:*" || has_role)
                    && it.permission_type == permission
                    && operations.contains(&it.operation)
            })
        };
        !has(DENY, &[ALL, operation])
            && (has(ALLOW, &[ALL, operation])
                || operation == DESCRIBE && has(ALLOW, &[READ, WRITE]))
    };
    everything().filter(is_allowed).collect()
}

fn everything() -> impl Iterator<Item = (&'static str, i8)> {
    USERS.into_iter().flat_map(|user| [READ, WRITE, DESCRIBE].map(|it| (user, it)))
}

fn acl((kind, name): (i8, &str), principal: &str, (permission, operation): (i8, i8)) -> Acl {
    Acl {
        resource_type: kind,
        resource_name: name.to_owned(),
        pattern_type: LITERAL,
        principal: principal.to_owned(),
        host: "*".to_owned(),
        operation,
        permission_type: permission,
    }
}

fn random_acl() -> Acl {
    let (topic, group) = ((TOPIC, random::pick(&TOPICS)), (GROUP, random::pick(&GROUPS).0));
    let ((kind, name), permission) =
        (random::pick(&[topic, topic, group]), random::pick(&[ALLOW, ALLOW, DENY]));
    let (name, pattern_type) = match random::within(0..8) {
        0 => ("*", LITERAL),
        1 => (LOCAL, LITERAL),
        2 | 3 => (&name[..1], PREFIXED),
        _ => (name, LITERAL),
    };
    let principal = match random::within(0..8) {
        0 if permission == ALLOW => ROLE,
        1 | 2 => "User:*",
        _ => random::pick(&USERS),
    };
    let operation = random::pick(&[ALL, READ, READ, WRITE, DESCRIBE]);
    Acl { pattern_type, ..acl((kind, name), principal, (permission, operation)) }
}

/// A DENY for a role, and an ALLOW that it limits.
pub(super) fn denied_to_role(resource: Resource) -> [Acl; 2] {
    [
        acl(resource, ROLE, (DENY, READ)),
        acl(resource, random::pick(&["User:*", USERS[2]]), (ALLOW, READ)),
    ]
}

async fn send(site: &Site, it: &Acl, is_wanted: bool) -> Outcome {
    let (name, principal, host) = (text(&it.resource_name), text(&it.principal), text(&it.host));
    let code = if is_wanted {
        let creation = AclCreation::default()
            .with_resource_type(it.resource_type)
            .with_resource_name(name)
            .with_resource_pattern_type(it.pattern_type)
            .with_principal(principal)
            .with_host(host)
            .with_operation(it.operation)
            .with_permission_type(it.permission_type);
        let request = CreateAclsRequest::default().with_creations(vec![creation]);
        site.client().call_any(3, &request).await?.results[0].error_code
    } else {
        let filter = DeleteAclsFilter::default()
            .with_resource_type_filter(it.resource_type)
            .with_resource_name_filter(Some(name))
            .with_pattern_type_filter(it.pattern_type)
            .with_principal_filter(Some(principal))
            .with_host_filter(Some(host))
            .with_operation(it.operation)
            .with_permission_type(it.permission_type);
        let request = DeleteAclsRequest::default().with_filters(vec![filter]);
        site.client().call_any(3, &request).await?.filter_results[0].error_code
    };
    Ok(check(code, &[])?)
}

/// Fails until each broker has as many ACLs as the controller.
async fn check_brokers(site: &Site) -> Outcome {
    let request = DescribeAclsRequest::default()
        .with_resource_type_filter(ANY)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(ANY)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(ANY)
        .with_permission_type(ANY);
    for node in &site.cluster.nodes {
        let resources = site.client().call(node.id, 3, &request).await?.resources;
        let count: usize = resources.iter().map(|it| it.acls.len()).sum();
        ensure!(count == site.cluster.metadata.image().acls().len(), "node {} lags", node.id);
    }
    Ok(())
}

impl Access {
    pub(super) fn random() -> Self {
        let (is_copied, is_open) = (!random::one_in(4), random::one_in(2));
        tracing::info!(is_copied, is_open, "SIM access");
        Self {
            is_copied,
            is_open,
            is_misreported: Cell::default(),
            ever_allowed: RefCell::default(),
        }
    }

    /// Creates or deletes an ACL at the source.
    pub(super) async fn set(&self, source: &Site, acl: &Acl, is_wanted: bool) {
        tracing::info!(?acl, is_wanted, "SIM source changes an ACL");
        eventually("an ACL does not change", async || {
            send(source, acl, is_wanted).await?;
            let image = source.cluster.metadata.image();
            ensure!(image.acls().iter().any(|it| it.1 == acl) == is_wanted, "it is not committed");
            for resource in TOPICS.map(|it| (TOPIC, it)) {
                let allowed = rights(&applying(&image, resource), true).into_iter();
                self.ever_allowed.borrow_mut().extend(allowed.map(|it| (resource, it)));
            }
            check_brokers(source).await
        })
        .await;
    }

    /// Creates some ACLs at the source, and deletes some.
    pub(super) async fn change(&self, source: &Site) {
        let image = source.cluster.metadata.image();
        for (_, old) in image.acls().iter() {
            if random::one_in(3) {
                self.set(source, old, false).await;
            }
        }
        for _ in 0..random::within(2..8) {
            self.set(source, &random_acl(), true).await;
        }
    }

    fn rights_on_standby(&self, image: &MetadataImage, resource: Resource) -> Rights {
        match &applying(image, resource)[..] {
            [] if self.is_open => everything().collect(),
            acls => rights(acls, false),
        }
    }

    /// The standby allows nothing that the source denies. Unless the source's ACLs name a role, it
    /// allows the same.
    pub(super) fn compare(&self, run: &Run, resource: Resource) -> Outcome {
        let [theirs, ours] = [&run.source, &run.mirror].map(|it| it.cluster.metadata.image());
        let acls = applying(&theirs, resource);
        if !self.is_copied {
            return Ok(());
        }
        let (theirs, ours) = (rights(&acls, true), self.rights_on_standby(&ours, resource));
        let (more, fewer) = (&ours - &theirs, &theirs - &ours);
        ensure!(more.is_empty(), "the copy of {resource:?} grants {more:?} beyond its source");
        let has_role = acls.iter().any(|it| it.principal == ROLE);
        ensure!(fewer.is_empty() || has_role, "the copy of {resource:?} denies {fewer:?}");
        Ok(())
    }

    /// Checks each state of the standby's metadata: its own topic and group have no ACL, and no copy
    /// shows a record to a user whom the source has never allowed that.
    pub(super) async fn watch(self: Rc<Self>, run: Rc<Run>) {
        let mut checked = None;
        loop {
            random::pause(5..20).await;
            let image = run.mirror.cluster.metadata.image();
            if self.is_misreported.get()
                || checked.as_ref().is_some_and(|it| Arc::ptr_eq(it, &image))
            {
                continue;
            }
            for resource in [(TOPIC, LOCAL), (GROUP, LOCAL)] {
                let acls = applying(&image, resource);
                assert!(acls.is_empty(), "the standby's own {resource:?} gets {acls:?}");
            }
            let excess = |topic| {
                let mut ours =
                    self.rights_on_standby(&run.mirror.cluster.metadata.image(), (TOPIC, topic));
                ours.retain(|it| !self.ever_allowed.borrow().contains(&((TOPIC, topic), *it)));
                let is_copy = topics::phase(&run.mirror, topic).is_some_and(Phase::is_copying);
                (is_copy && !ours.is_empty()).then_some(ours)
            };
            checked = Some(image);
            for topic in TOPICS.into_iter().filter(|it| excess(it).is_some()) {
                checked = None;
                let Ok(copy) = Contents::try_read(&run.mirror, topic).await else { continue };
                let has_records =
                    copy.logs.iter().flat_map(|it| &it.records).any(|it| !is_stray(it));
                let excess = excess(topic).filter(|_| has_records && !self.is_misreported.get());
                assert!(excess.is_none(), "the records of {topic} are open to {excess:?}");
            }
        }
    }
}
