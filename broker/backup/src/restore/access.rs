//! Finds where a restore would give clients more access than they had.

use std::collections::BTreeSet;

use controller::MetadataImage;
use controller::acl::{AccessControlEntry, AclOperation, Excess, Permission, TopicAccess};
use controller::image::AclImage;
use kelda_config::BrokerConfig;

use super::cluster;
use crate::Error;
use crate::metadata::Backup;

/// What one state of the backup says about access.
#[derive(Debug)]
pub(super) struct Rules {
    image: MetadataImage,
    has_acls: bool,
    has_users: bool,
    is_closed: bool,
}

impl Rules {
    pub(super) fn new(backup: &Backup, image: &MetadataImage) -> Self {
        Self {
            image: image.clone(),
            has_acls: backup.has_acls(),
            has_users: backup.has_security,
            is_closed: backup.is_closed,
        }
    }

    pub(super) fn read(backup: &Backup) -> Result<Self, Error> {
        let image = cluster::apply(MetadataImage::default(), &cluster::decode(&backup.records)?)?;
        Ok(Self::new(backup, &image))
    }

    /// What a cluster with these rules and settings opens. `newest` is given for an earlier state.
    pub(super) fn opened(&self, config: &BrokerConfig, newest: Option<&Self>) -> Vec<String> {
        let (acls, mut lines) = (self.image.acls(), Vec::new());
        let is_open = config.opens_without_acls();
        // Only this setting shows that the cluster has relied on ACLs to close a topic.
        if !self.has_acls && config.settings.flag("allow.everyone.if.no.acl.found") {
            lines.push(
                "the backup has no ACLs, so allow.everyone.if.no.acl.found opens every topic"
                    .into(),
            );
        }
        if is_open && newest.unwrap_or(self).is_closed {
            lines.push(
                "the cluster denied every resource without an ACL, and this node would not: it needs \
                 authorizer.class.name, without allow.everyone.if.no.acl.found"
                    .into(),
            );
        }
        let Some(newest) = newest else { return lines };
        if newest.has_acls {
            let is_allow = |it: &AccessControlEntry| it.permission_type == Permission::Allow.code();
            let later = newest.image.acls();
            let removed = acls.iter().filter(|(_, it)| is_allow(it) && !later.contains(it));
            lines.extend(removed.map(|(_, it)| format!("this ACL was removed later: {it}")));
            // On an open cluster, an ALLOW also closes its resource to all others.
            let added =
                later.iter().filter(|(_, it)| (is_open || !is_allow(it)) && !acls.contains(it));
            lines.extend(added.map(|(_, it)| format!("this ACL was added later: {it}")));
        }
        if newest.has_users {
            let later = newest.image.scram();
            let ended = self.image.scram().iter().filter(|it| later.get(it.0, it.1) != Some(it.2));
            let users =
                BTreeSet::from_iter(ended.map(|(_, user, _)| user.escape_debug().to_string()));
            lines.extend(
                users.into_iter().map(|user| {
                    format!("user {user} was deleted later, or has got a new password")
                }),
            );
        }
        lines
    }
}

/// What the running cluster tells about the access to a topic that is to be restored.
#[derive(Debug)]
pub enum Running {
    /// It has no authorizer.
    Open,
    /// Its ACLs.
    Acls(AclImage),
    /// The login may not read the ACLs, so those of the last backup count.
    Hidden,
}

/// Why a restored topic might give more access than its original.
#[derive(Debug, thiserror::Error)]
pub enum Opening {
    /// The ACLs of the new name allow more.
    #[error("its ACLs would allow {0}, which those of the original deny")]
    Wider(Excess),
    /// Nothing is known of the original's ACLs.
    #[error("it would be open to all users, and the backup has no ACLs of the original")]
    UnknownOriginal,
    /// Nothing is known of the new topic's ACLs.
    #[error("the backup has no ACLs, and the login needs DESCRIBE on the cluster to compare them")]
    UnknownCopy,
}

/// The rules for one topic: of the restored state, and of the newest.
#[derive(Debug)]
pub struct TopicRules {
    /// The name of the original.
    pub name: String,
    pub(super) restored: Rules,
    pub(super) newest: Rules,
}

impl TopicRules {
    /// Checks that a topic with the name `copy` lets nobody read or write whom the original denies.
    /// While the original `exists`, its present ACLs count, and otherwise those of the backup.
    ///
    /// # Errors
    /// It does, or that cannot be ruled out.
    pub fn check(&self, copy: &str, running: &Running, exists: bool) -> Result<(), Opening> {
        let (restored, newest, none) = (&self.restored, &self.newest, AclImage::default());
        let (acls, is_open) = match running {
            Running::Open => (&none, true),
            Running::Acls(acls) => (acls, !newest.is_closed),
            Running::Hidden if newest.has_acls => (newest.image.acls(), !newest.is_closed),
            Running::Hidden => return Err(Opening::UnknownCopy),
        };
        let (copy, name) = (TopicAccess { name: copy, acls, is_open }, self.name.as_str());
        let original = match (exists, restored.has_acls) {
            (false, true) => {
                TopicAccess { name, acls: restored.image.acls(), is_open: !restored.is_closed }
            }
            (false, false)
                if is_open && !matches!(running, Running::Open) && copy.entries().is_empty() =>
            {
                return Err(Opening::UnknownOriginal);
            }
            _ => TopicAccess { name, ..copy },
        };
        let excess =
            copy.excess_over(original, &[AclOperation::Read, AclOperation::Write], |_| false);
        excess.map_or(Ok(()), |it| Err(Opening::Wider(it)))
    }
}

#[cfg(test)]
mod tests {
    use kelda_config::Settings;

    use super::*;

    #[test]
    fn a_backup_without_acls_is_refused_only_where_it_opens_topics() {
        let authorizer =
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer";
        let open = "allow.everyone.if.no.acl.found=true";
        let rules = Rules::read(&Backup::default()).unwrap();
        for (lines, count) in [(&[][..], 0), (&[authorizer], 0), (&[authorizer, open], 1)] {
            let lines = Vec::from_iter(lines.iter().map(ToString::to_string));
            let config = BrokerConfig::of(Settings::load(None, [], &lines).unwrap()).unwrap();
            assert_eq!(rules.opened(&config, None).len(), count, "{lines:?}");
        }
        let rules = TopicRules {
            name: "t".to_owned(),
            restored: rules,
            newest: Rules::read(&Backup::default()).unwrap(),
        };
        let unprotected = Running::Acls(AclImage::default());
        assert!(rules.check("t", &Running::Open, false).is_ok());
        assert!(rules.check("u", &unprotected, true).is_ok());
        assert!(matches!(rules.check("t", &unprotected, false), Err(Opening::UnknownOriginal)));
        assert!(matches!(rules.check("t", &Running::Hidden, true), Err(Opening::UnknownCopy)));
    }
}
