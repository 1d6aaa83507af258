//! Changes of a mirror's metadata, from operators and from the brokers that run the link.
//!
//! A change of the writing side raises the leader epochs in the same batch. Leaders that have not
//! heard of it can then commit nothing, and the start of the new epoch marks the cut in each log.

mod acls;
mod copies;
mod groups;
mod notes;
mod phases;
mod returns;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};
use serde::Serialize;
use serde::de::IgnoredAny;

use super::Context;
use crate::acl::ResourceType;
use crate::error::RequestError;
use crate::image::MetadataImage;
use crate::mirror::{
    self, Change, GroupHome, LinkSettings, MirrorLink, Omissions, Phase, SettingsChange,
};
use crate::records::MetadataRecord;
use crate::{config_defs, history};

/// Far below the limit of a string in a metadata record.
const SETTINGS_BYTES_MAX: usize = 16_000;

/// One decision about one link.
struct Editor<'a, 'c> {
    context: &'a mut Context<'c>,
    name: &'a str,
    link: MirrorLink,
    now_ms: i64,
    is_upgraded: bool,
    records: Vec<MetadataRecord>,
}

type Decided = Result<(), RequestError>;

fn invalid(message: impl Into<String>) -> RequestError {
    RequestError::new(ErrorCode::InvalidRequest, message)
}

/// Decides one resource of IncrementalAlterConfigs, as [`mirror::request`] builds it.
pub(super) fn alter(
    context: &mut Context<'_>,
    resource: &AlterConfigsResource,
    now_ms: i64,
) -> Result<Vec<MetadataRecord>, RequestError> {
    let name = resource.resource_name.as_str();
    mirror::name_error(name).map_or(Ok(()), |error| Err(invalid(error)))?;
    let json: String = resource.configs.iter().filter_map(|it| it.value.as_deref()).collect();
    let change = serde_json::from_str(&json)
        .map_err(|error| invalid(format!("Invalid change of a mirror: {error}.")))?;
    let before = mirror::link(context.image, name);
    match (&before, &change) {
        (Some(_), Change::Create { .. }) => {
            return Err(invalid(format!("Mirror {name} already exists.")));
        }
        (None, Change::Create { .. }) => check_support(context.image)?,
        (None, _) => {
            let message = format!("Mirror {name} does not exist.");
            return Err(RequestError::new(ErrorCode::ResourceNotFound, message));
        }
        (Some(_), _) => {}
    }
    let settings = match mirror::copy_whole(context.image) {
        true => LinkSettings::initial(),
        false => LinkSettings::guarded(),
    };
    let new = || MirrorLink { settings, ..MirrorLink::default() };
    let (link, is_deleted) = (before.clone().unwrap_or_else(new), matches!(change, Change::Delete));
    let is_upgraded = mirror::is_upgraded(context.image);
    let mut editor = Editor { context, name, link, now_ms, is_upgraded, records: Vec::new() };
    editor.apply(change)?;
    let (key, link) = (format!("{}{name}", mirror::LINK), editor.link.clone());
    if is_deleted {
        editor.remove(&key);
    } else if before.as_ref() != Some(&link) {
        editor.set(&key, &link);
    }
    Ok(editor.records)
}

/// An earlier release would accept writes to a mirrored topic.
fn check_support(image: &MetadataImage) -> Decided {
    let Some(broker) = image.brokers().find(|it| !it.features.contains_key(mirror::FEATURE)) else {
        return Ok(());
    };
    let message = format!("Broker {} does not support mirrors: upgrade it first.", broker.id);
    Err(RequestError::new(ErrorCode::UnsupportedVersion, message))
}

impl Editor<'_, '_> {
    fn apply(&mut self, change: Change) -> Decided {
        match change {
            Change::Create { settings } | Change::Alter { settings } => self.configure(settings)?,
            Change::Delete => self.delete()?,
            Change::Promote { topics, quiet_ms, timeout_ms, allows_expiry, accepts } => {
                self.promote(topics, (quiet_ms, timeout_ms), allows_expiry)?;
                self.link.accepted = accepts;
            }
            Change::Failover => self.fail_over()?,
            Change::Resync { topics } => self.resync(&topics)?,
            Change::Return { is_final, topics, translates } => {
                self.start_return(topics.as_deref(), (is_final, translates))?;
            }
            Change::CancelReturn { topics } => self.cancel_return(topics.as_deref())?,
            Change::Verify => self.verify()?,
            Change::Promoted { id } => self.end_promotion(id, None),
            Change::NotPromoted { id, reason } => self.end_promotion(id, Some(reason)),
            Change::Returned { epoch } => self.end_whole_return(epoch),
            Change::TopicsReturned { topics } => self.end_return_of(&topics),
            Change::Verified { id } => drop(self.link.verification.take_if(|it| *it == id)),
            Change::Rewound { id, except } => self.end_rewinds(id, &except),
            Change::Compared { omissions } => self.record_omissions(&omissions)?,
            Change::Awaited { topics } => self.await_topics(topics)?,
            Change::Outage { outage } => self.link.outage = outage,
            Change::Topics { cluster_id, topics } => self.follow_topics(cluster_id, &topics)?,
            Change::Notes { notes } => self.change_notes(notes),
            Change::Groups { groups } => self.move_groups(groups),
            Change::GroupsFollow { groups } => {
                self.check_upgraded()?;
                let groups = groups.into_iter().map(|(id, topics)| (id, topics, None));
                self.follow_in_topics(groups, (GroupHome::Here, Phase::is_copying));
            }
            Change::GroupsLeave { groups } => {
                self.check_upgraded()?;
                let is_returning = |phase| phase == Phase::Returning;
                let groups =
                    groups.into_iter().map(|(id, topics, is_whole)| (id, topics, Some(is_whole)));
                self.follow_in_topics(groups, (GroupHome::Leaving, is_returning));
            }
            Change::Acls { acls } => self.replace_acls(&acls)?,
            Change::AclChanges { create, remove } => {
                let remove = BTreeSet::from_iter(remove);
                self.change_acls(&create, |acl| remove.contains(acl))?;
            }
            Change::AclsCopied { topics, groups } => self.end_acl_waits(&topics, &groups),
            Change::AclsUnknown => self.await_acls()?,
            Change::HidesOffsets => {
                self.check_upgraded()?;
                self.link.hides_offsets = true;
            }
            Change::HasSchemaIds => self.link.has_schema_ids = true,
            Change::GroupConfigs { group, configs } => {
                self.follow_group_configs(&group, configs)?
            }
        }
        Ok(())
    }

    fn set(&mut self, key: &str, value: &impl Serialize) {
        let json = serde_json::to_string(value).expect("plain data");
        self.records.push(history::record(key, &json));
    }

    fn remove(&mut self, key: &str) {
        self.records.push(history::removal(key));
    }

    fn check_upgraded(&self) -> Decided {
        let message = "This step of a mirror needs all brokers to be upgraded.";
        self.is_upgraded
            .then_some(())
            .ok_or_else(|| RequestError::new(ErrorCode::UnsupportedVersion, message))
    }

    fn record_omissions(&mut self, omissions: &Omissions) -> Decided {
        self.check_upgraded()?;
        if serde_json::json!(omissions).to_string().len() > Omissions::BYTES_MAX {
            return Err(invalid("The comparison is too large."));
        }
        self.set(&format!("{}{}", mirror::OMISSIONS, self.name), omissions);
        Ok(())
    }

    fn await_topics(&mut self, changes: Vec<(String, bool)>) -> Decided {
        self.check_upgraded()?;
        let mut topics = mirror::topics_of(self.context.image, self.name);
        for (name, is_awaited) in changes {
            if let Some((id, mut topic)) = topics.remove(name.as_str())
                && topic.phase.is_copying()
                && topic.is_unawaited == is_awaited
            {
                topic.is_unawaited = !is_awaited;
                self.set_topic(id, &topic);
            }
        }
        Ok(())
    }

    fn configure(&mut self, change: SettingsChange) -> Decided {
        if change.needs_whole_copies()
            && let Some(id) = mirror::earlier_node(self.context.image)
        {
            let message = format!(
                "These settings of a mirror need node {id} to be upgraded, or unregistered if it is gone."
            );
            return Err(RequestError::new(ErrorCode::UnsupportedVersion, message));
        }
        // The next wave. After a failover, only a resync makes the source count again.
        self.link.is_closed &= self.link.has_failed_over || !change.selects();
        let settings = change.applied_to(self.link.settings.clone());
        if serde_json::json!(settings).to_string().len() > SETTINGS_BYTES_MAX {
            return Err(invalid(format!("The settings exceed {SETTINGS_BYTES_MAX} bytes.")));
        }
        if settings.rate == Some(0) || settings.replication_factor.is_some_and(|it| it < 1) {
            return Err(invalid("The rate and the replication factor must be above 0."));
        }
        if settings.acls && super::acls::missing_authorizer(self.context).is_some() {
            let message = "ACLs cannot be copied: a node has no authorizer.";
            return Err(RequestError::new(ErrorCode::SecurityDisabled, message));
        }
        let mut configs = settings.configs.iter();
        if let Some((name, value)) = configs.find(|it| !config_defs::is_topic_config(it.0, it.1)) {
            let message = format!("{name}={value} is not a valid topic config.");
            return Err(RequestError::new(ErrorCode::InvalidConfig, message));
        }
        let before = std::mem::replace(&mut self.link.settings, settings);
        if self.link.settings.keep && !before.keep {
            self.lift_retention();
        }
        if self.link.settings.paused {
            self.cancel_verification();
            if let Some(promotion) = self.link.promotion {
                self.end_promotion(promotion.id, Some("the mirror was paused".to_owned()));
            }
        }
        Ok(())
    }

    /// The topics keep their cut, which separates the source's producers from this cluster's.
    fn delete(&mut self) -> Decided {
        let (image, link) = (self.context.image, self.name);
        for (name, (id, mut topic)) in mirror::topics_of(image, link) {
            if topic.phase.is_writing_back() {
                return Err(invalid(format!(
                    "Mirror {link} still has topic {name}, which is returning. Finish the return, or cancel it."
                )));
            }
            if topic.phase.is_copying() {
                return Err(invalid(format!(
                    "Mirror {link} still has topic {name}. Promote it to keep the topic, or fail over if \
                     the source lacks it, or pause the mirror and delete the topic."
                )));
            }
            topic.link.clear();
            self.set(&format!("{}{id}", mirror::TOPIC), &topic);
            self.records.extend(detail_removals(image, id));
        }
        for group in mirror::groups_of(image, link).keys() {
            self.set_home(group, None);
        }
        for kind in [mirror::ACL, mirror::GROUP_CONFIGS, mirror::RELEASED] {
            self.records.extend(removals(image, &format!("{kind}{link}.")));
        }
        if self.is_upgraded {
            self.remove(&format!("{}{link}", mirror::OMISSIONS));
        }
        Ok(())
    }
}

fn note_key(id: TopicId, index: PartitionIndex) -> String {
    format!("{}{id}.{index}", mirror::NOTE)
}

fn removals(image: &MetadataImage, prefix: &str) -> Vec<MetadataRecord> {
    let all = mirror::entries::<IgnoredAny>(image, prefix);
    all.map(|(rest, _)| history::removal(&format!("{prefix}{rest}"))).collect()
}

/// The records that remove a topic's notes and followers.
fn detail_removals(image: &MetadataImage, id: TopicId) -> Vec<MetadataRecord> {
    [mirror::NOTE, mirror::FOLLOWER].map(|kind| removals(image, &format!("{kind}{id}."))).concat()
}

/// The records that forget a deleted topic.
pub(super) fn forget(image: &MetadataImage, id: TopicId) -> Vec<MetadataRecord> {
    let Some(topic) = mirror::topic(image, id) else { return Vec::new() };
    let mut records = detail_removals(image, id);
    if let Some(local) = image.topics().by_id(id).filter(|_| topic.phase.is_copying()) {
        records.extend(acls::removals(image, &topic.link, (ResourceType::Topic, local.name())));
    }
    records.push(history::removal(&format!("{}{id}", mirror::TOPIC)));
    records
}

/// Rejects a client's change of something that follows the source.
pub(super) fn check_writable(image: &MetadataImage, name: &str) -> Decided {
    let topic = image.topics().by_name(name).and_then(|it| mirror::topic(image, it.id()));
    let Some(topic) = topic.filter(|it| it.phase.is_read_only()) else { return Ok(()) };
    Err(RequestError::new(ErrorCode::PolicyViolation, mirror::read_only_message(name, &topic)))
}

/// As [`check_writable`], for a change of one topic config.
pub(super) fn check_config(image: &MetadataImage, name: &str, config: &str) -> Decided {
    let topic = image.topics().by_name(name).and_then(|it| mirror::topic(image, it.id()));
    let Some(link) = topic.and_then(|it| mirror::link(image, &it.link)) else { return Ok(()) };
    let is_local = config.starts_with("retention.") && link.settings.keep;
    if is_local || !link.settings.follows_config(config) {
        return Ok(());
    }
    check_writable(image, name)
}
