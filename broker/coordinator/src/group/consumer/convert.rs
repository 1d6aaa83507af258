//! A group with members changes its protocol (KIP-848): to the consumer protocol when the first member speaks it, back when the
//! last one that does has gone. Members keep what they have.

use std::sync::Arc;
use std::time::Duration;

use protocol_compat::ErrorCode;

use super::ConsumerGroup;
use crate::group::classic::{ClassicGroup, Member as OldMember, State};
use crate::group::kind::{classic, classic_mut};
use crate::group::records::consumer::{
    ClassicMember, ConsumerRecord, GroupEpoch, MemberAssignment, MemberMetadata, MemberState,
    Partitions, TargetEpoch,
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
    target: Partitions,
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
        let protocol = group.protocol.clone().or_else(|| group.select_protocol());
        let protocol = protocol.unwrap_or_default();
        let members: Result<Vec<_>, _> = group
            .members
            .iter()
            .map(|(id, member)| moving(id, member, &protocol, &self.topics).map_err(refuse))
            .collect();
        let members = members?;
        let mut put = |record: ConsumerRecord| fx.records.push(record.write(id));
        let mut names: Vec<_> = members
            .iter()
            .flat_map(|m| m.metadata.subscribed_topic_names.iter().cloned())
            .collect();
        names.sort_unstable();
        names.dedup();
        let (epoch, metadata_hash) = (group.generation, self.topics.hash(names.iter()));
        for member in &members {
            put(ConsumerRecord::Member(Arc::clone(&member.id), Some(member.metadata.clone())));
        }
        put(ConsumerRecord::Epoch(Some(GroupEpoch { epoch, metadata_hash })));
        for member in &members {
            let target = Arc::new(member.target.clone());
            put(ConsumerRecord::Target(Arc::clone(&member.id), Some(target)));
        }
        put(ConsumerRecord::TargetEpoch(Some(TargetEpoch { epoch, timestamp: 0 })));
        for member in members {
            let assigned = member.target.into_iter().map(|(topic, partitions)| {
                (topic, partitions.into_iter().map(|partition| (partition, epoch)).collect())
            });
            let assignment = MemberAssignment {
                epoch,
                previous_epoch: epoch,
                state: MemberState::Stable,
                assigned: Arc::new(assigned.collect()),
                revoking: Arc::default(),
            };
            put(ConsumerRecord::Assignment(member.id, Some(assignment)));
        }
        // Whoever waits for the others of a rebalance joins again, now by itself.
        if let Some(group) = classic_mut(&mut self.groups, id) {
            group.give_up(ErrorCode::RebalanceInProgress, &mut fx.replies);
        }
        self.timelines.tell(now, id, Happening::Became { protocol: "consumer" });
        tracing::info!(group = %id, "upgraded classic group to consumer group");
        Ok(())
    }

    /// Whether a group is to become classic once `leaving` have gone.
    pub(super) fn becomes_classic(&self, group: &ConsumerGroup, leaving: &[Arc<str>]) -> bool {
        group.only_classic_without(leaving)
            && self.config.consumer.migration.downgrades()
            && group.member_count() - leaving.len() <= self.config.size_max
    }
}

fn moving(
    id: &Arc<str>,
    member: &OldMember,
    protocol: &str,
    topics: &Topics,
) -> Result<Moving, &'static str> {
    const MALFORMED: &str = "the embedded consumer protocol is malformed.";
    let subscription = Subscription::read(&member.metadata(protocol)).map_err(|_| MALFORMED)?;
    let (assigned, has_data) = read_assignment(&member.assignment).map_err(|_| MALFORMED)?;
    if has_data {
        return Err(
            "an unsupported custom assignor is in use. Please refer to the documentation or switch to a default assignor before re-attempting the upgrade.",
        );
    }
    let target = assigned.into_iter().filter_map(|(name, p)| Some((topics.id(&name)?, p)));
    let millis = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
    Ok(Moving {
        id: Arc::clone(id),
        target: target.collect(),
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
                protocols: member.protocols.clone(),
            })),
        },
    })
}

impl ConsumerGroup {
    /// Records what makes it a classic group of everyone but `leaving`, each with what it is to have.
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
        group.protocol_type = Some("consumer".into());
        group.become_state(State::Stable, now.wall.0);
        let leaving = std::collections::BTreeSet::from_iter(leaving);
        for (id, member) in self.members().filter(|(id, _)| !leaving.contains(id)) {
            let Some(classic) = &member.metadata.classic else { continue };
            let millis = |ms: i32| Duration::from_millis(u64::try_from(ms).unwrap_or(0));
            let mut named = NamedPartitions::new();
            for (topic, partitions) in self.target(id).iter() {
                if let Some(name) = topics.name(*topic) {
                    named.insert(Arc::clone(name), partitions.clone());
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
            group.leader.get_or_insert_with(|| Arc::clone(id));
            group.members.insert(Arc::clone(id), member);
        }
        group.protocol = group.select_protocol();
        fx.records.push(group_record(&self.id, Some(&group.to_record())));
        tracing::info!(group = %self.id, "downgraded consumer group to classic group");
        group
    }
}
