//! Follows the source's ACLs.

use std::collections::BTreeSet;

use kafka_protocol::messages::CreateAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;
use protocol_compat::ids::Uuid;

use super::{Decided, Editor, invalid};
use crate::acl::{AclFilter, AclOperation, PatternType, Permission, ResourceType, WILDCARD};
use crate::decide::{acls, text};
use crate::history;
use crate::image::MetadataImage;
use crate::mirror::{self, GroupHome, MirroredTopic, Phase, SourceAcl};
use crate::records::MetadataRecord;
use crate::records::metadata::RemoveAccessControlEntryRecord;

/// The ids of the ACLs that a link has given a topic or a group.
fn copied_for(
    image: &MetadataImage,
    link: &str,
    (resource_type, name): (ResourceType, &str),
) -> Vec<Uuid> {
    let filter = AclFilter {
        resource_type,
        resource_name: Some(name),
        pattern_type: PatternType::Literal,
        principal: None,
        host: None,
        operation: AclOperation::Any,
        permission: Permission::Any,
    };
    let mut own = Vec::from_iter(image.acls().matching(&filter));
    own.retain(|(id, _)| mirror::is_copied_acl(image, link, *id));
    // A large batch is split, so the denials go last.
    own.sort_by_key(|(_, it)| it.permission_type == Permission::Deny.code());
    own.into_iter().map(|(id, _)| id).collect()
}

/// Removes those ACLs, so that no local topic or group with the name inherits them.
pub(super) fn removals(
    image: &MetadataImage,
    link: &str,
    resource: (ResourceType, &str),
) -> Vec<MetadataRecord> {
    let remove = |id| {
        let record =
            MetadataRecord::RemoveAccessControlEntry(RemoveAccessControlEntryRecord { id });
        [record, history::removal(&format!("{}{link}.{id}", mirror::ACL))]
    };
    copied_for(image, link, resource).into_iter().flat_map(remove).collect()
}

impl Editor<'_, '_> {
    /// Whether a topic that begins to follow the source must get its ACLs first.
    pub(super) fn needs_acls(&self) -> bool {
        self.link.settings.follows_access() && self.is_upgraded
    }

    pub(super) fn set_awaits_acls(&mut self, group: &str, awaits: bool) {
        let key = format!("{}{}.{group}", mirror::AWAITS_ACLS, self.name);
        if awaits {
            self.set(&key, &true);
        } else if mirror::awaits_acls(self.context.image, self.name, group) {
            self.remove(&key);
        }
    }

    pub(super) fn end_acl_waits(&mut self, seen: &[(String, i32)], groups: &[String]) {
        let mut topics = mirror::topics_of(self.context.image, self.name);
        for (name, epoch) in seen {
            if let Some((id, mut topic)) = topics.remove(name.as_str())
                && topic.awaits_acls
                && topic.epoch == *epoch
            {
                topic.awaits_acls = false;
                self.set_topic(id, &topic);
            }
        }
        groups.iter().for_each(|group| self.set_awaits_acls(group, false));
    }

    /// Gives up a group's ACLs. Another link that holds the group relies on them, and takes them over.
    pub(super) fn release_acls(&mut self, group: &str) {
        let (image, resource) = (self.context.image, (ResourceType::Group, group));
        let heir = mirror::links(image).find(|(name, link)| {
            *name != self.name
                && link.settings.acls
                && mirror::home(image, name, group) == Some(GroupHome::Source)
        });
        let Some((heir, _)) = heir else {
            return self.records.extend(removals(image, self.name, resource));
        };
        for id in copied_for(image, self.name, resource) {
            self.set(&format!("{}{heir}.{id}", mirror::ACL), &true);
            self.remove(&format!("{}{}.{id}", mirror::ACL, self.name));
        }
    }

    /// Records wait again, because the source may have denied them to somebody.
    pub(super) fn await_acls(&mut self) -> Decided {
        self.check_upgraded()?;
        for (id, topic) in self.topics_in(Phase::is_copying) {
            if self.needs_acls() && !topic.awaits_acls {
                self.set_topic(id, &MirroredTopic { awaits_acls: true, ..topic });
            }
        }
        Ok(())
    }

    /// A source's ACL may apply only to what follows that source.
    fn follows_source(&self, (kind, name, ..): &SourceAcl) -> bool {
        let image = self.context.image;
        match ResourceType::from_code(*kind) {
            ResourceType::Topic => (image.topics().by_name(name))
                .and_then(|it| mirror::topic(image, it.id()))
                .is_some_and(|it| it.link == self.name && it.phase.is_copying()),
            ResourceType::Group => {
                !["", WILDCARD].contains(&name.as_str())
                    && mirror::home(image, self.name, name) == Some(GroupHome::Source)
            }
            _ => false,
        }
    }

    /// Makes these all the ACLs of the link.
    pub(super) fn replace_acls(&mut self, wanted: &[SourceAcl]) -> Decided {
        let kept = BTreeSet::from_iter(wanted);
        self.change_acls(wanted, |acl| !kept.contains(acl))
    }

    /// Creates the missing ACLs, and removes some of those that the link has created.
    pub(super) fn change_acls(
        &mut self,
        wanted: &[SourceAcl],
        is_removed: impl Fn(&SourceAcl) -> bool,
    ) -> Decided {
        if !self.link.settings.acls || self.link.is_closed {
            return Ok(());
        }
        let (image, prefix) = (self.context.image, format!("{}{}.", mirror::ACL, self.name));
        let wanted = wanted.iter().filter(|it| self.follows_source(it));
        let creations = wanted.map(|(kind, name, principal, host, operation, permission)| {
            AclCreation::default()
                .with_resource_type(*kind)
                .with_resource_name(text(name))
                .with_resource_pattern_type(PatternType::Literal.code())
                .with_principal(text(principal))
                .with_host(text(host))
                .with_operation(*operation)
                .with_permission_type(*permission)
        });
        let request = CreateAclsRequest::default().with_creations(creations.collect());
        let created = acls::create(self.context, &request);
        if let Some(failed) = created.response.results.iter().find(|it| it.error_code != 0) {
            return Err(invalid(failed.error_message.as_deref().unwrap_or("Invalid ACL.")));
        }
        for record in created.records {
            if let MetadataRecord::AccessControlEntry(entry) = &record {
                self.set(&format!("{prefix}{}", entry.id), &true);
            }
            self.records.push(record);
        }
        let mut obsolete = mirror::copied_acls(image, self.name);
        for (id, entry) in image.acls().iter() {
            if obsolete.contains(&id) && is_removed(&mirror::literal_acl(entry)) {
                let record = RemoveAccessControlEntryRecord { id };
                self.records.push(MetadataRecord::RemoveAccessControlEntry(record));
            } else {
                obsolete.remove(&id);
            }
        }
        obsolete.into_iter().for_each(|id| self.remove(&format!("{prefix}{id}")));
        Ok(())
    }
}
