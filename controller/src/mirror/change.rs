//! The changes of a link that operators and brokers send to the controller.

use std::collections::BTreeMap;

use kafka_protocol::messages::IncrementalAlterConfigsRequest;
use serde::{Deserialize, Deserializer, Serialize};

use super::{
    Configs, GroupHome, LinkSettings, Omissions, Outage, ReturnProducer, Risks, StopCause,
    Translation, is_default,
};

/// One change of a link. Fields that earlier releases lack are omitted while they have their defaults.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case", deny_unknown_fields)]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Change {
    Create {
        settings: SettingsChange,
    },
    Alter {
        settings: SettingsChange,
    },
    Delete,
    /// Without `topics`, all that are being copied.
    Promote {
        topics: Option<Vec<String>>,
        quiet_ms: u64,
        timeout_ms: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        allows_expiry: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        accepts: Risks,
    },
    Failover,
    /// The topics may be stopped, promoted, or ordinary topics of this cluster.
    Resync {
        topics: Vec<String>,
    },
    /// Without `topics`, all that were promoted.
    Return {
        is_final: bool,
        #[serde(default, skip_serializing_if = "is_default")]
        topics: Option<Vec<String>>,
        /// A partition may continue at other offsets.
        #[serde(default, skip_serializing_if = "is_default")]
        translates: bool,
    },
    CancelReturn {
        #[serde(default, skip_serializing_if = "is_default")]
        topics: Option<Vec<String>>,
    },
    Verify,
    /// This and the remaining changes come from brokers.
    Promoted {
        id: i64,
    },
    NotPromoted {
        id: i64,
        reason: String,
    },
    /// From earlier releases, in place of [`Self::TopicsReturned`].
    Returned {
        epoch: i32,
    },
    /// The source has all records and group offsets of these topics, which had these epochs.
    TopicsReturned {
        topics: Vec<(String, i32)>,
    },
    Verified {
        id: i64,
    },
    /// All coordinators have applied the rewinds up to this id, except in these topics.
    Rewound {
        id: i64,
        #[serde(default, skip_serializing_if = "is_default")]
        except: Vec<String>,
    },
    Outage {
        outage: Option<Outage>,
    },
    Compared {
        omissions: Omissions,
    },
    /// Whether the group offsets wait for the records of each of these topics.
    Awaited {
        topics: Vec<(String, bool)>,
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
    /// Each group is here, but its offsets in these topics follow the source.
    GroupsFollow {
        groups: Vec<(String, Vec<String>)>,
    },
    /// Each group's offsets in these topics return. The flag says that none stays here.
    GroupsLeave {
        groups: Vec<(String, Vec<String>, bool)>,
    },
    /// From earlier releases, in place of [`Self::AclChanges`]: all ACLs of the link.
    Acls {
        acls: Vec<SourceAcl>,
    },
    /// Only an ACL that the link has created is removed.
    AclChanges {
        create: Vec<SourceAcl>,
        remove: Vec<SourceAcl>,
    },
    /// These topics, which had these epochs, and these groups have the source's ACLs.
    AclsCopied {
        topics: Vec<(String, i32)>,
        groups: Vec<String>,
    },
    /// The link cannot follow the source's ACLs any more.
    AclsUnknown,
    /// See [`MirrorLink::hides_offsets`](super::MirrorLink::hides_offsets).
    HidesOffsets,
    /// See [`MirrorLink::has_schema_ids`](super::MirrorLink::has_schema_ids).
    HasSchemaIds,
    /// All configs that the source has for a group.
    GroupConfigs {
        group: String,
        configs: Configs,
    },
}

impl Change {
    /// The request that makes this change of a link.
    #[must_use]
    pub fn request(&self, link: &str) -> IncrementalAlterConfigsRequest {
        super::request(link, &serde_json::to_value(self).unwrap_or_default())
    }
}

/// Tells a field that is null from one that is absent.
fn given<'de, T: Deserialize<'de>, D: Deserializer<'de>>(field: D) -> Result<Option<T>, D::Error> {
    T::deserialize(field).map(Some)
}

/// The [`LinkSettings`] that change.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[allow(missing_docs, reason = "named as the settings")]
pub struct SettingsChange {
    #[serde(skip_serializing_if = "is_default")]
    pub topics: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub groups: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub acls: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub schemas: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub share_groups: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub group_configs: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub min_isr: Option<bool>,
    #[serde(skip_serializing_if = "is_default")]
    pub keep: Option<bool>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "given")]
    pub rate: Option<Option<u64>>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "given")]
    pub replication_factor: Option<Option<i16>>,
    /// Only those that differ. An empty value removes one.
    #[serde(skip_serializing_if = "is_default")]
    pub configs: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "is_default")]
    pub paused: Option<bool>,
    #[serde(skip_serializing_if = "is_default", deserialize_with = "given")]
    pub cluster_id: Option<Option<String>>,
}

impl SettingsChange {
    /// The settings after the change.
    #[must_use]
    pub fn applied_to(self, before: LinkSettings) -> LinkSettings {
        let mut configs = BTreeMap::from_iter(before.configs.into_iter().chain(self.configs));
        configs.retain(|_, value| !value.is_empty());
        LinkSettings {
            topics: self.topics.unwrap_or(before.topics),
            groups: self.groups.unwrap_or(before.groups),
            acls: self.acls.unwrap_or(before.acls),
            is_guarded: self
                .acls
                .map_or(before.is_guarded, |is_on| is_on && (before.is_guarded || !before.acls)),
            schemas: self.schemas.unwrap_or(before.schemas),
            schemas_are_optional: before.schemas_are_optional && self.schemas.is_none(),
            omits_schemas: self.schemas.map_or(before.omits_schemas, |is_on| !is_on),
            share_groups: self.share_groups.or(before.share_groups),
            group_configs: self.group_configs.or(before.group_configs),
            min_isr: self.min_isr.or(before.min_isr),
            keep: self.keep.unwrap_or(before.keep),
            rate: self.rate.unwrap_or(before.rate),
            replication_factor: self.replication_factor.unwrap_or(before.replication_factor),
            configs,
            paused: self.paused.unwrap_or(before.paused),
            cluster_id: self.cluster_id.unwrap_or(before.cluster_id),
        }
    }

    /// Whether it turns on a part that needs [`copy_whole`](super::copy_whole).
    pub(crate) fn needs_whole_copies(&self) -> bool {
        [self.share_groups, self.group_configs, self.min_isr].contains(&Some(true))
    }

    /// Whether the change asks for more of the source, which continues a promoted link.
    pub(crate) fn selects(&self) -> bool {
        self.topics.is_some() || self.schemas == Some(true) || self.acls == Some(true)
    }
}

/// A topic as the source describes it.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SourceTopic {
    /// The same on both sides.
    pub name: String,
    /// If the source has topic ids.
    pub id: Option<String>,
    /// Their number.
    pub partitions: usize,
    /// The highest leader epoch of its partitions.
    pub epoch: i32,
    /// The effective values.
    pub configs: BTreeMap<String, String>,
}

/// A leader's change of the [note](super::PartitionNote) on its partition.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NoteChange {
    /// The topic's id.
    pub topic: String,
    /// The partition's index.
    pub partition: i32,
    /// Only the current leader counts.
    pub leader_epoch: i32,
    /// The partition needs an operator.
    #[serde(skip_serializing_if = "is_default")]
    pub stopped: Option<(StopCause, String)>,
    /// The leader starts a resync.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_resync: bool,
    /// The offset from which the resync must replace the records.
    #[serde(skip_serializing_if = "is_default")]
    pub rewind_to: Option<i64>,
    /// The resync has ended.
    #[serde(skip_serializing_if = "is_default")]
    pub is_resynced: bool,
    /// A new producer of a return, with the number of those before it.
    #[serde(skip_serializing_if = "is_default")]
    pub producer: Option<(usize, ReturnProducer)>,
    /// The offsets that the source has deleted before they were copied.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped_offsets: u64,
    /// A return can no longer keep the offsets.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_translation: bool,
    /// A new translation, with the producer id of the one that it replaces.
    #[serde(skip_serializing_if = "is_default")]
    pub translation: Option<(Option<i64>, Translation)>,
    /// A cancelled return has no open transaction at the source any more.
    #[serde(skip_serializing_if = "is_default")]
    pub is_closed: bool,
}

/// A literal ACL: resource type and name, principal, host, operation and permission.
pub type SourceAcl = (i8, String, String, String, i8, i8);

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    #[test]
    fn the_messages_of_release_0_4_0_round_trip() {
        for line in include_str!("changes-0.4.0.jsonl").lines() {
            let change: Change = serde_json::from_str(line).expect(line);
            let sent: Value = serde_json::from_str(line).expect(line);
            assert_eq!(serde_json::to_value(change).expect("plain data"), sent);
        }
    }
}
