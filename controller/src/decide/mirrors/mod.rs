//! Changes of a mirror's metadata, from operators and from the brokers that run the link.
//!
//! A change of the writing side raises the leader epochs in the same batch. Leaders that have not
//! heard of it can then commit nothing, and the start of the new epoch marks the cut in each log.

mod copies;
mod phases;
#[cfg(test)]
mod tests;

use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use self::copies::{NoteChange, SourceAcl, SourceTopic};
use super::Context;
use crate::error::RequestError;
use crate::image::MetadataImage;
use crate::mirror::{self, GroupHome, LinkSettings, MirrorLink, Outage};
use crate::records::MetadataRecord;
use crate::{config_defs, history};

/// Far below the limit of a string in a metadata record.
const SETTINGS_BYTES_MAX: usize = 16_000;

#[derive(Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
enum Change {
    Create {
        settings: Map<String, Value>,
    },
    Alter {
        settings: Map<String, Value>,
    },
    Delete,
    /// Without `topics`, all that are being copied.
    Promote {
        topics: Option<Vec<String>>,
        quiet_ms: u64,
        timeout_ms: u64,
    },
    Failover,
    /// The topics may be stopped, promoted, or ordinary topics of this cluster.
    Resync {
        topics: Vec<String>,
    },
    Return {
        is_final: bool,
    },
    CancelReturn,
    Verify,
    /// The remaining changes come from brokers.
    Promoted {
        id: i64,
    },
    NotPromoted {
        id: i64,
        reason: String,
    },
    Returned {
        epoch: i32,
    },
    Verified {
        id: i64,
    },
    /// All coordinators have applied the rewinds up to this id.
    Rewound {
        id: i64,
    },
    Outage {
        outage: Option<Outage>,
    },
    Topics {
        cluster_id: Option<String>,
        topics: Vec<SourceTopic>,
    },
    Notes {
        notes: Vec<NoteChange>,
    },
    Groups {
        groups: Vec<(String, Option<GroupHome>)>,
    },
    Acls {
        acls: Vec<SourceAcl>,
    },
}

/// One decision about one link.
struct Editor<'a, 'c> {
    context: &'a mut Context<'c>,
    name: &'a str,
    link: MirrorLink,
    now_ms: i64,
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
    let (link, is_deleted) = (before.clone().unwrap_or_default(), matches!(change, Change::Delete));
    let mut editor = Editor { context, name, link, now_ms, records: Vec::new() };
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
            Change::Promote { topics, quiet_ms, timeout_ms } => {
                self.promote(topics, quiet_ms, timeout_ms)?;
            }
            Change::Failover => self.fail_over(),
            Change::Resync { topics } => self.resync(&topics)?,
            Change::Return { is_final } => self.start_return(is_final)?,
            Change::CancelReturn => self.cancel_return(),
            Change::Verify => self.verify()?,
            Change::Promoted { id } => self.end_promotion(id, None),
            Change::NotPromoted { id, reason } => self.end_promotion(id, Some(reason)),
            Change::Returned { epoch } => self.end_return(epoch),
            Change::Verified { id } => drop(self.link.verification.take_if(|it| *it == id)),
            Change::Rewound { id } => self.end_rewinds(id),
            Change::Outage { outage } => self.link.outage = outage,
            Change::Topics { cluster_id, topics } => self.follow_topics(cluster_id, &topics)?,
            Change::Notes { notes } => notes.into_iter().for_each(|note| self.change_note(note)),
            Change::Groups { groups } => self.move_groups(groups),
            Change::Acls { acls } => self.follow_acls(acls)?,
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

    fn configure(&mut self, changed: Map<String, Value>) -> Decided {
        let mut all = serde_json::to_value(&self.link.settings).expect("plain data");
        for (name, value) in changed {
            *all.get_mut(&name).ok_or_else(|| invalid(format!("Unknown setting {name}.")))? = value;
        }
        let mut settings: LinkSettings = serde_json::from_value(all)
            .map_err(|error| invalid(format!("Invalid setting: {error}.")))?;
        // A change names only the configs that differ. An empty value removes one.
        settings.configs =
            self.link.settings.configs.clone().into_iter().chain(settings.configs).collect();
        settings.configs.retain(|_, value| !value.is_empty());
        if serde_json::json!(settings).to_string().len() > SETTINGS_BYTES_MAX {
            return Err(invalid(format!("The settings exceed {SETTINGS_BYTES_MAX} bytes.")));
        }
        if settings.rate == Some(0) || settings.replication_factor.is_some_and(|it| it < 1) {
            return Err(invalid("The rate and the replication factor must be above 0."));
        }
        if settings.acls && !self.context.settings.has_authorizer() {
            let message = "ACLs cannot be copied: no authorizer is configured.";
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
            if topic.phase.is_read_only() || topic.phase.is_writing_back() {
                return Err(invalid(format!(
                    "Mirror {link} still has topic {name}. Promote it or fail over to keep the \
                     topic, or pause the mirror and delete the topic."
                )));
            }
            topic.link.clear();
            self.set(&format!("{}{id}", mirror::TOPIC), &topic);
            self.records.extend(note_removals(image, id));
        }
        for group in mirror::groups_of(image, link).keys() {
            self.remove(&format!("{}{group}", mirror::GROUP));
        }
        let prefix = format!("{}{link}.", mirror::ACL);
        for (id, _) in mirror::entries::<Value>(image, &prefix) {
            self.remove(&format!("{prefix}{id}"));
        }
        Ok(())
    }
}

fn note_key(id: TopicId, index: PartitionIndex) -> String {
    format!("{}{id}.{index}", mirror::NOTE)
}

fn note_removals(image: &MetadataImage, id: TopicId) -> Vec<MetadataRecord> {
    let prefix = format!("{}{id}.", mirror::NOTE);
    let notes = mirror::entries::<Value>(image, &prefix);
    notes.map(|(index, _)| history::removal(&format!("{prefix}{index}"))).collect()
}

/// The records that forget a deleted topic.
pub(super) fn forget(image: &MetadataImage, id: TopicId) -> Vec<MetadataRecord> {
    if mirror::topic(image, id).is_none() {
        return Vec::new();
    }
    let mut records = note_removals(image, id);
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
    let is_kept = || {
        let topic = mirror::topic(image, image.topics().by_name(name)?.id())?;
        Some(mirror::link(image, &topic.link)?.settings.keep)
    };
    let is_local = config.starts_with("retention.") && is_kept() == Some(true);
    if is_local || !mirror::COPIED_CONFIGS.contains(&config) {
        return Ok(());
    }
    check_writable(image, name)
}
