//! Follows the source's ACLs.

use std::collections::BTreeSet;

use kafka_protocol::messages::CreateAclsRequest;
use kafka_protocol::messages::create_acls_request::AclCreation;

use super::{Decided, Editor, invalid};
use crate::acl::PatternType;
use crate::decide::{acls, text};
use crate::mirror::{self, SourceAcl};
use crate::records::MetadataRecord;
use crate::records::metadata::RemoveAccessControlEntryRecord;

impl Editor<'_, '_> {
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
        let creations =
            wanted.iter().map(|(kind, name, principal, host, operation, permission)| {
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
