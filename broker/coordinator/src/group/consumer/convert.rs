//! A group with members changes its protocol (KIP-848): to the consumer protocol when the first member speaks it, back when the
//! last one that does has gone. Members keep what they have.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::ConsumerGroup;
use super::by_name::deleted_id;
use crate::group::classic::{ClassicGroup, Member as OldMember, State};
use crate::group::kind::{classic, classic_mut};
use crate::group::records::consumer::{
    ClassicMember, ConsumerRecord, GroupEpoch, MemberAssignment, MemberMetadata, MemberState,
    OwnedPartitions, Partitions, TargetEpoch,
};
use crate::group::records::group_record;
use crate::group::subscription::{
    NamedPartitions, Subscription, read_assignment, write_assignment,
};
use crate::group::timeline::Happening;
use crate::group::topics::Topics;
use crate::group::{Fx, GroupShard, Refused};
use crate::shard::Now;

/// A member of a classic group on its way.
struct Moving {
    id: Arc<str>,
    metadata: MemberMetadata,
    /// The partitions of its last assignment.
    assigned: NamedPartitions,
    /// The partitions that it owned when it last joined.
    reported: NamedPartitions,
}

/// The partitions that have an owner in the upgraded group.
struct Owners<'a> {
    topics: &'a Topics,
    taken: BTreeMap<TopicId, BTreeSet<PartitionIndex>>,
    /// A partition was claimed twice.
    has_conflict: bool,
}

impl Owners<'_> {
    /// Takes those of the partitions that exist and have no owner yet. Classic members name their
    /// topics, and a topic may have been created again with fewer partitions (KAFKA-21649).
    fn claim(&mut self, named: &NamedPartitions) -> Partitions {
        let mut claimed = Partitions::new();
        for (name, partitions) in named {
            let Some(topic) = self.topics.id(name) else { continue };
            let existing = 0..self.topics.partition_count(topic);
            for partition in partitions.iter().filter(|it| existing.contains(&it.0)) {
                if self.taken.entry(topic).or_default().insert(*partition) {
                    claimed.entry(topic).or_default().insert(*partition);
                } else {
                    self.has_conflict = true;
                }
            }
        }
        claimed
    }

    /// Takes those of the partitions that do not exist. The member reads them if they appear.
    fn claim_deleted(&mut self, member: &Moving) -> Partitions {
        let mut claimed = Partitions::new();
        for (name, partitions) in member.assigned.iter().chain(&member.reported) {
            let count = self.topics.id(name).map_or(0, |id| self.topics.partition_count(id));
            let topic = deleted_id(name);
            for partition in partitions.iter().filter(|it| it.0 >= count) {
                if self.taken.entry(topic).or_default().insert(*partition) {
                    claimed.entry(topic).or_default().insert(*partition);
                }
            }
        }
        claimed
    }

    /// Whether each partition of these topics was claimed exactly once.
    fn is_exact(&self, names: &BTreeSet<Arc<str>>) -> bool {
        let mut topics = names.iter().filter_map(|name| self.topics.id(name));
        !self.has_conflict
            && topics.all(|topic| {
                let taken = self.taken.get(&topic).map_or(0, BTreeSet::len);
                i32::try_from(taken) == Ok(self.topics.partition_count(topic))
            })
    }
}

impl GroupShard {
    /// Records what makes a classic group a consumer group; one without members just goes.
    pub(super) fn upgrade(&mut self, now: Now, id: &Arc<str>, fx: &mut Fx) -> Result<(), Refused> {
        let Some(group) = classic(&self.groups, id) else { return Ok(()) };
        group.put_tombstones(fx);
        if group.is_empty() {
            return Ok(());
        }
        let refuse = |why: &str| {
            let message =
                format!("Cannot upgrade classic group {id} to consumer group because {why}");
            Refused::new(ErrorCode::GroupIdNotFound, message)
        };
        if !self.config.consumer.migration.upgrades() {
            return Err(refuse("online upgrade is disabled."));
        }
        if group.protocol_type.as_deref() != Some("consumer") {
            return Err(refuse("the group does not use the consumer embedded protocol."));
        }
        if group.members.len() > self.config.consumer.size_max {
            return Err(refuse("the group size exceeds the consumer group maximum size."));
        }
        let selected = group.protocol.as_deref();
        let members = group.members.iter().map(|(id, member)| moving(id, member, selected));
        let members: Vec<_> = members.collect::<Result<_, _>>().map_err(refuse)?;
        let records = upgrade_records(group, &members, &mut self.topics);
        fx.records.extend(records.iter().map(|record| record.write(id)));
        // Whoever waits for the others of a rebalance joins again, now by itself.
        if let Some(group) = classic_mut(&mut self.groups, id) {
            group.give_up(ErrorCode::RebalanceInProgress, &mut fx.replies);
        }
        self.timelines.tell(now, id, Happening::Became { protocol: "consumer" });
        tracing::info!(group = %id, "upgraded classic group to consumer group");
        Ok(())
    }

    /// Whether a group is to become classic once `leaving` have gone. A classic group cannot
    /// record that a member still holds a partition of a deleted topic, whose name is unknown.
    pub(super) fn becomes_classic(&self, group: &ConsumerGroup, leaving: &[Arc<str>]) -> bool {
        group.only_classic_without(leaving)
            && self.config.consumer.migration.downgrades()
            && group.member_count() - leaving.len() <= self.config.size_max
            && group.readers_of_deleted(&self.topics).all(|(id, _)| leaving.contains(id))
    }
}

/// The records of the consumer group that continues `group`.
fn upgrade_records(
    group: &ClassicGroup,
    members: &[Moving],
    topics: &mut Topics,
) -> Vec<ConsumerRecord> {
    // Epoch 0 marks a joining member (KAFKA-21584).
    let epoch = group.generation.max(1);
    let names = members.iter().flat_map(|it| it.metadata.subscribed_topic_names.iter().cloned());
    let names = BTreeSet::from_iter(names);
    let hash = topics.hash(names.iter());
    let mut owners = Owners { topics, taken: BTreeMap::new(), has_conflict: false };
    let targets = Vec::from_iter(members.iter().map(|member| owners.claim(&member.assigned)));
    // The last assignment is no valid target if the group is rebalancing, or if it gives a partition
    // to two members or to none (KAFKA-21581, KAFKA-21684). With a hash that does not match, the
    // next heartbeat bumps the group epoch, whether or not its member changes anything.
    let is_valid = group.state == State::Stable && owners.is_exact(&names);
    let metadata_hash = if is_valid { hash } else { !hash };
    let mut records = Vec::from_iter(members.iter().map(|member| {
        ConsumerRecord::Member(Arc::clone(&member.id), Some(member.metadata.clone()))
    }));
    records.push(ConsumerRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash })));
    records.extend(members.iter().zip(&targets).map(|(member, target)| {
        ConsumerRecord::Target(Arc::clone(&member.id), Some(Arc::new(target.clone())))
    }));
    records.push(ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch, timestamp: 0 })));
    let owned = |partitions: Partitions| -> Arc<OwnedPartitions> {
        let topics = partitions.into_iter().map(|(topic, partitions)| {
            (topic, partitions.into_iter().map(|partition| (partition, epoch)).collect())
        });
        Arc::new(topics.collect())
    };
    records.extend(members.iter().zip(targets).map(|(member, target)| {
        // A partition that a cooperative rebalance moves is in no assignment, but its previous
        // owner reads it until that member joins again (KAFKA-21647).
        let mut revoking = owners.claim(&member.reported);
        revoking.extend(owners.claim_deleted(member));
        let revoking = owned(revoking);
        let state = if revoking.is_empty() {
            MemberState::Stable
        } else {
            MemberState::UnrevokedPartitions
        };
        let assigned = owned(target);
        let assignment =
            MemberAssignment { epoch, previous_epoch: epoch, state, assigned, revoking };
        ConsumerRecord::Assignment(Arc::clone(&member.id), Some(assignment))
    }));
    records
}

fn moving(
    id: &Arc<str>,
    member: &OldMember,
    selected: Option<&str>,
) -> Result<Moving, &'static str> {
    const MALFORMED: &str = "the embedded consumer protocol is malformed.";
    // A consumer group expects the member's first protocol in its SyncGroup (KAFKA-21719). A member
    // that joined during the rebalance need not support the selected protocol (KAFKA-21467).
    let mut protocols = member.protocols.clone();
    protocols.sort_by_key(|(name, _)| Some(&**name) != selected);
    let (_, metadata) = protocols.first().ok_or(MALFORMED)?;
    let subscription = Subscription::read(metadata).map_err(|_| MALFORMED)?;
    let (assigned, has_data) = read_assignment(&member.assignment).map_err(|_| MALFORMED)?;
    if has_data {
        return Err(
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default assignor before re-attempting the upgrade.",
        );
    }
    let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    Ok(Moving {
        id: Arc::clone(id),
        assigned,
        reported: subscription.owned,
        metadata: MemberMetadata {
            instance_id: member.instance_id.clone(),
            rack_id: subscription.rack_id,
            client_id: Arc::clone(&member.client_id),
            client_host: Arc::clone(&member.client_host),
            subscribed_topic_names: Arc::new(subscription.topics),
            subscribed_topic_regex: "".into(),
            rebalance_timeout_ms: millis(member.rebalance_timeout),
            server_assignor: None,
            classic: Some(Arc::new(ClassicMember {
                session_timeout_ms: millis(member.session_timeout),
                protocols,
            })),
        },
    })
}

impl ConsumerGroup {
    /// Whether the members can continue as a stable classic group: each has its target assignment,
    /// and all were told the same protocol.
    pub(super) fn downgrades_without_rebalance(&self) -> bool {
        let classic = self.members().filter_map(|(_, member)| member.metadata.classic.as_ref());
        let told = classic.map(|classic| classic.protocols.first().map(|(name, _)| name));
        self.state() == "Stable" && BTreeSet::from_iter(told).len() == 1
    }

    /// Records what makes it a classic group of everyone but `leaving`. Each member keeps its current
    /// assignment: its target may hold partitions that another member has not revoked yet.
    pub(super) fn downgrade(
        &self,
        now: Now,
        generation: i32,
        leaving: &[Arc<str>],
        topics: &Topics,
        fx: &mut Fx,
    ) -> ClassicGroup {
        self.put_tombstones(fx);
        let mut group = ClassicGroup::new(Arc::clone(&self.id), 0);
        group.generation = generation;
        group.is_downgraded = true;
        group.protocol_type = Some("consumer".into());
        group.become_state(State::Stable, now.wall.0);
        let leaving = BTreeSet::from_iter(leaving);
        for (id, member) in self.members().filter(|(id, _)| !leaving.contains(id)) {
            let Some(classic) = &member.metadata.classic else { continue };
            let millis = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
            let mut named = NamedPartitions::new();
            for (topic, partitions) in member.assignment.assigned.iter() {
                if let Some(name) = topics.name(*topic) {
                    named.insert(Arc::clone(name), partitions.keys().copied().collect());
                }
            }
            let subscription = classic.protocols.first().map(|(_, m)| Subscription::read(m));
            let version = subscription.and_then(Result::ok).map_or(0, |s| s.version);
            let member = OldMember {
                instance_id: member.metadata.instance_id.clone(),
                client_id: Arc::clone(&member.metadata.client_id),
                client_host: Arc::clone(&member.metadata.client_host),
                rebalance_timeout: millis(member.metadata.rebalance_timeout_ms),
                session_timeout: millis(classic.session_timeout_ms),
                protocols: classic.protocols.clone(),
                assignment: write_assignment(version, &named),
                joining: None,
                syncing: None,
                is_new: false,
                has_synced: true,
                deadline: now.clock,
            };
            group.members.insert(Arc::clone(id), member);
        }
        group.protocol = group.select_protocol();
        fx.records.push(group_record(&self.id, Some(&group.to_record())));
        tracing::info!(group = %self.id, "downgraded consumer group to classic group");
        group
    }
}
