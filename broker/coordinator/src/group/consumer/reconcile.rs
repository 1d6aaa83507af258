//! How a member gets from what it has to what it is to have: it gives up first, and gets only what nobody has any more.

use std::collections::BTreeMap;
use std::sync::Arc;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{PartitionIndex, TopicId};

use super::heartbeat::Beat;
use super::{ConsumerGroup, Member};
use crate::group::Refused;
use crate::group::records::consumer::{MemberAssignment, MemberState, OwnedPartitions};
use crate::group::topics::Topics;

/// The next assignment of a member; `None` while nothing changes for it.
pub(super) fn reconcile(
    group: &ConsumerGroup,
    topics: &Topics,
    beat: &Beat,
) -> Result<Option<MemberAssignment>, Refused> {
    let Some(member) = group.member(&beat.member) else { return Ok(None) };
    let own = &member.assignment;
    let is_there = own.state == MemberState::Stable && own.epoch == group.target_epoch();
    if is_there && !beat.reads_others {
        return Ok(None);
    }
    let owned = beat.owned.as_deref();
    let next = match own.state {
        MemberState::Stable if own.epoch == group.target_epoch() => {
            only_subscribed(group, topics, member, owned)
        }
        // What it is to lose it still has.
        MemberState::UnrevokedPartitions if owns_any(&own.revoking, owned) => {
            if !beat.reads_others {
                return Ok(None);
            }
            only_subscribed(group, topics, member, owned)
        }
        MemberState::Stable
        | MemberState::UnrevokedPartitions
        | MemberState::UnreleasedPartitions => {
            toward_target(group, topics, &beat.member, member, owned)
        }
        MemberState::Unknown(_) => {
            if owned.is_none_or(|owned| !owned.is_empty()) {
                return Err(Refused::new(
                    ErrorCode::FencedMemberEpoch,
                    "The consumer group member is in a unknown state. The member must abandon all its partitions and rejoin.",
                ));
            }
            toward_target(group, topics, &beat.member, member, owned)
        }
    };
    Ok((next != *own).then_some(next))
}

/// Whether a member may still have one of these partitions: it says so, or says nothing.
fn owns_any(these: &OwnedPartitions, owned: Option<&[(TopicId, PartitionIndex)]>) -> bool {
    owned.is_none_or(|owned| {
        owned.iter().any(|(topic, partition)| {
            these.get(topic).is_some_and(|partitions| partitions.contains_key(partition))
        })
    })
}

/// A member reads other topics, and its target has not been made anew: what it reads no longer is taken at once.
fn only_subscribed(
    group: &ConsumerGroup,
    topics: &Topics,
    member: &Member,
    owned: Option<&[(TopicId, PartitionIndex)]>,
) -> MemberAssignment {
    let own = &member.assignment;
    let reads = group.topics_of(member, topics);
    let (kept, lost): (OwnedPartitions, OwnedPartitions) =
        own.assigned.as_ref().clone().into_iter().partition(|(topic, _)| reads.contains(topic));
    if lost.is_empty() {
        return own.clone();
    }
    let mut revoking = own.revoking.as_ref().clone();
    for (topic, partitions) in lost {
        revoking.entry(topic).or_default().extend(partitions);
    }
    let next =
        MemberAssignment { previous_epoch: own.epoch, assigned: Arc::new(kept), ..own.clone() };
    if owns_any(&revoking, owned) {
        let state = MemberState::UnrevokedPartitions;
        return MemberAssignment { state, revoking: Arc::new(revoking), ..next };
    }
    next
}

fn toward_target(
    group: &ConsumerGroup,
    topics: &Topics,
    id: &str,
    member: &Member,
    owned: Option<&[(TopicId, PartitionIndex)]>,
) -> MemberAssignment {
    let own = &member.assignment;
    let reads = group.topics_of(member, topics);
    let mut target = group.target(id).as_ref().clone();
    target.retain(|topic, _| reads.contains(topic));
    let (mut assigned, mut revoking) = (OwnedPartitions::new(), OwnedPartitions::new());
    for (topic, partitions) in own.assigned.iter() {
        let wanted = target.get(topic);
        let (kept, lost): (BTreeMap<_, _>, BTreeMap<_, _>) = partitions
            .iter()
            .map(|(partition, epoch)| (*partition, *epoch))
            .partition(|(partition, _)| wanted.is_some_and(|wanted| wanted.contains(partition)));
        if !kept.is_empty() {
            assigned.insert(*topic, kept);
        }
        if !lost.is_empty() {
            revoking.insert(*topic, lost);
        }
    }
    if !revoking.is_empty() && owns_any(&revoking, owned) {
        // It stays in its epoch until it has given them up.
        return MemberAssignment {
            epoch: own.epoch,
            previous_epoch: own.epoch,
            state: MemberState::UnrevokedPartitions,
            assigned: Arc::new(assigned),
            revoking: Arc::new(revoking),
        };
    }
    let epoch = group.target_epoch();
    let mut state = MemberState::Stable;
    let read_by_name = group.read_by_name(id, topics);
    for (topic, partitions) in &target {
        for partition in partitions {
            let has = assigned.get(topic).is_some_and(|has| has.contains_key(partition));
            if has {
                continue;
            }
            if group.is_free(own, &read_by_name, *topic, *partition) {
                assigned.entry(*topic).or_default().insert(*partition, epoch);
            } else {
                state = MemberState::UnreleasedPartitions;
            }
        }
    }
    MemberAssignment {
        epoch,
        previous_epoch: own.epoch,
        state,
        assigned: Arc::new(assigned),
        revoking: Arc::default(),
    }
}
