//! What a member of a streams group says in a heartbeat: whether it may, and what it means.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::protocol::StrBytes;
use protocol_compat::codec::streams::{
    KeyValue, StreamsGroupHeartbeatRequest as Request, TaskIds, TaskOffset,
};
use protocol_compat::ids::PartitionIndex;

use super::LEAVE_STATIC;
use super::topology::{Configured, check};
use crate::group::modern::heartbeat::{check_ids, invalid};
use crate::group::records::streams::{MemberMetadata, OwnedTasks, Task, Tasks};
use crate::group::{Refused, RequestContext};

/// Offsets of states that are kept of one member (Kelda's own bound): they only help to choose who gets a task.
const OFFSETS_MAX: usize = 10_000;

/// What no heartbeat may say, whatever the group is.
pub(super) fn check_request(request: &Request) -> Result<(), Refused> {
    let (instance, rack) = (request.instance_id.as_deref(), request.rack_id.as_deref());
    check_ids(&request.member_id, &request.group_id, instance, rack)?;
    let tasks = [
        (&request.active_tasks, "ActiveTasks"),
        (&request.standby_tasks, "StandbyTasks"),
        (&request.warmup_tasks, "WarmupTasks"),
    ];
    match request.member_epoch {
        0 => {
            if request.rebalance_timeout_ms == -1 {
                return Err(invalid("RebalanceTimeoutMs must be provided in first request."));
            }
            for (tasks, name) in &tasks {
                if tasks.as_ref().is_none_or(|tasks| !tasks.is_empty()) {
                    return Err(invalid(format!("{name} must be empty when (re-)joining.")));
                }
            }
            let topology = request.topology.as_ref();
            check(
                topology.ok_or_else(|| invalid("Topology must be non-null when (re-)joining."))?,
            )?;
        }
        LEAVE_STATIC if request.instance_id.is_none() => {
            return Err(invalid("InstanceId can't be null."));
        }
        epoch @ ..LEAVE_STATIC => {
            return Err(invalid(format!(
                "MemberEpoch is {epoch}, but must be greater than or equal to -2."
            )));
        }
        _ => {}
    }
    let given = tasks.iter().filter(|(tasks, _)| tasks.is_some()).count();
    if given != 0 && given != tasks.len() {
        return Err(invalid("If one task-type is non-null, all must be non-null."));
    }
    if request.member_epoch != 0 && request.topology.is_some() {
        return Err(invalid("Topology can only be provided when (re-)joining."));
    }
    Ok(())
}

fn tasks_of(wire: &[TaskIds]) -> BTreeSet<Task> {
    let tasks = wire.iter().flat_map(|part| {
        let id: Arc<str> = part.subtopology_id.as_str().into();
        part.partitions.iter().map(move |p| (Arc::clone(&id), PartitionIndex(*p)))
    });
    tasks.collect()
}

pub(super) fn owned_tasks(request: &Request) -> Option<Tasks> {
    Some(Tasks {
        active: tasks_of(request.active_tasks.as_ref()?),
        standby: tasks_of(request.standby_tasks.as_ref()?),
        warmup: tasks_of(request.warmup_tasks.as_ref()?),
    })
}

/// A member must not say that it has tasks which there are not.
pub(super) fn check_tasks(configured: &Configured, owned: &Tasks) -> Result<(), Refused> {
    if configured.problem.is_some() {
        return Ok(());
    }
    for (part, partition) in owned.active.iter().chain(&owned.standby).chain(&owned.warmup) {
        let known = configured.parts.get(part).ok_or_else(|| {
            invalid(format!("Subtopology {part} does not exist in the topology."))
        })?;
        if !(0..known.tasks).contains(&partition.0) {
            return Err(invalid(format!(
                "Task {partition} for subtopology {part} is invalid. Number of tasks for this subtopology: {}",
                known.tasks
            )));
        }
    }
    Ok(())
}

pub(super) fn offsets(wire: Option<&[TaskOffset]>) -> Result<Option<BTreeMap<Task, i64>>, Refused> {
    let Some(wire) = wire else { return Ok(None) };
    let mut offsets = BTreeMap::new();
    for TaskOffset { subtopology_id, partition, offset } in wire.iter().take(OFFSETS_MAX) {
        let task = (subtopology_id.as_str().into(), PartitionIndex(*partition));
        if offsets.insert(task, *offset).is_some() {
            return Err(invalid(format!(
                "Task offsets contain a duplicate entry for subtopology {subtopology_id} and partition {partition}."
            )));
        }
    }
    Ok(Some(offsets))
}

/// Whether every owned task is assigned.
pub(super) fn is_subset(owned: &Tasks, assigned: &OwnedTasks) -> bool {
    owned.active.iter().all(|task| assigned.active.contains_key(task))
        && owned.standby.is_subset(&assigned.standby)
        && owned.warmup.is_subset(&assigned.warmup)
}

/// What a member says of itself; what it leaves out is as before.
pub(super) fn said(
    before: &MemberMetadata,
    is_new: bool,
    context: &RequestContext,
    request: &Request,
) -> MemberMetadata {
    let or = |said: &Option<StrBytes>, before: &Option<Arc<str>>| match said.as_deref() {
        Some(said) if before.as_deref() != Some(said) => Some(said.into()),
        _ => before.clone(),
    };
    let endpoint = request.user_endpoint.as_ref().map(|e| (Arc::from(e.host.as_str()), e.port));
    let joins = request.member_epoch == 0;
    let unset = |number: i32| if is_new { -1 } else { number };
    let pair =
        |tag: &KeyValue| (Arc::<str>::from(tag.key.as_str()), Arc::<str>::from(tag.value.as_str()));
    let tags = request.client_tags.as_ref().map(|tags| tags.iter().map(pair).collect());
    MemberMetadata {
        instance_id: or(&request.instance_id, &before.instance_id),
        // A join omits the rack only if the member has none (KAFKA-21212).
        rack_id: or(&request.rack_id, if joins { &None } else { &before.rack_id }),
        client_id: Arc::clone(&context.client_id),
        client_host: Arc::clone(&context.client_host),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => unset(before.rebalance_timeout_ms),
            timeout => timeout,
        },
        topology_epoch: match &request.topology {
            Some(topology) => topology.epoch,
            None => unset(before.topology_epoch),
        },
        process_id: match request.process_id.as_deref() {
            Some(process) if *process != *before.process_id => process.into(),
            _ => Arc::clone(&before.process_id),
        },
        user_endpoint: if joins {
            endpoint
        } else {
            endpoint.or_else(|| before.user_endpoint.clone())
        },
        client_tags: tags.unwrap_or_else(|| before.client_tags.clone()),
    }
}

/// Whether tasks are to be assigned anew since a member is not what it was. For static members only what matters counts.
pub(super) fn needs_assignment(
    before: &MemberMetadata,
    after: &MemberMetadata,
    request: &Request,
) -> bool {
    if request.instance_id.is_none() {
        return before != after;
    }
    before.topology_epoch != after.topology_epoch
        || before.rack_id != after.rack_id
        || before.client_tags != after.client_tags
        || before.process_id != after.process_id
}
