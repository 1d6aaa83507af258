//! How a member gets from the tasks that it has to those that it is to have: it gives up first, and gets only what nobody has
//! any more. A task changes its role within a member without leaving it, so that its state stays open.

use std::cell::LazyCell;
use std::collections::BTreeSet;
use std::sync::Arc;

use protocol_compat::ErrorCode;

use super::{Member, StreamsGroup};
use crate::group::Refused;
use crate::group::records::streams::{MemberAssignment, MemberState, OwnedTasks, Task, Tasks};

/// The next assignment of a member; `None` while nothing changes for it. `owned` is what it says that it has.
pub(super) fn reconcile(
    group: &StreamsGroup,
    id: &str,
    owned: Option<&Tasks>,
) -> Result<Option<MemberAssignment>, Refused> {
    let Some(member) = group.member(id) else { return Ok(None) };
    let own = &member.assignment;
    let epoch = match own.state {
        MemberState::Stable if own.epoch == group.target_epoch() => return Ok(None),
        // What it is to lose it still has.
        MemberState::UnrevokedTasks if has_any(&own.revoking, owned) => return Ok(None),
        MemberState::UnrevokedTasks => own.epoch.saturating_add(1),
        MemberState::Stable | MemberState::UnreleasedTasks => own.epoch,
        MemberState::Unknown(_) => {
            if owned.is_none_or(|owned| *owned != Tasks::default()) {
                return Err(Refused::new(
                    ErrorCode::FencedMemberEpoch,
                    "The streams group member is in a unknown state. The member must abandon all its tasks and rejoin.",
                ));
            }
            group.target_epoch()
        }
    };
    let next = toward_target(group, id, member, epoch, owned);
    Ok((next != *own).then_some(next))
}

/// Whether a member may still have one of these tasks: it says so, or says nothing.
fn has_any(these: &OwnedTasks, owned: Option<&Tasks>) -> bool {
    owned.is_none_or(|owned| {
        owned.active.iter().any(|task| these.active.contains_key(task))
            || !owned.standby.is_disjoint(&these.standby)
            || !owned.warmup.is_disjoint(&these.warmup)
    })
}

/// Tasks that members have, or have not given up.
#[derive(Default)]
struct Held<'a> {
    active: BTreeSet<&'a Task>,
    active_here: BTreeSet<&'a Task>,
    standby_here: BTreeSet<&'a Task>,
    warmup_here: BTreeSet<&'a Task>,
}

impl<'a> Held<'a> {
    /// `process` is that of the member that is looked at.
    fn by(group: &'a StreamsGroup, process: &str) -> Self {
        let mut held = Self::default();
        for (_, member) in group.members() {
            let is_here = *member.metadata.process_id == *process;
            for tasks in [&member.assignment.assigned, &member.assignment.revoking] {
                held.active.extend(tasks.active.keys());
                if is_here {
                    held.active_here.extend(tasks.active.keys());
                    held.standby_here.extend(&tasks.standby);
                    held.warmup_here.extend(&tasks.warmup);
                }
            }
        }
        held
    }
}

fn toward_target(
    group: &StreamsGroup,
    id: &str,
    member: &Member,
    epoch: i32,
    owned: Option<&Tasks>,
) -> MemberAssignment {
    let target = group.target(id);
    let before = &member.assignment.assigned;
    // Only a member that is to get a task needs to know the tasks of the others.
    let held = LazyCell::new(|| Held::by(group, &member.metadata.process_id));
    // A process must not have a task twice, but a member may change what it does with one.
    let other = |here: &BTreeSet<&Task>, own: bool, task: &Task| here.contains(task) && !own;
    let other_active = |t: &Task| other(&held.active_here, before.active.contains_key(t), t);
    let other_standby = |t: &Task| other(&held.standby_here, before.standby.contains(t), t);
    let other_warmup = |t: &Task| other(&held.warmup_here, before.warmup.contains(t), t);

    let mut is_blocked = false;
    let mut free = |wanted: &BTreeSet<Task>,
                    has: &dyn Fn(&Task) -> bool,
                    is_held: &dyn Fn(&Task) -> bool| {
        let new: Vec<&Task> = wanted.iter().filter(|task| !has(task)).collect();
        let free: BTreeSet<Task> = new.iter().copied().filter(|t| !is_held(t)).cloned().collect();
        is_blocked |= free.len() < new.len();
        free
    };
    let new_active = free(&target.active, &|t| before.active.contains_key(t), &|t| {
        held.active.contains(t) || other_standby(t) || other_warmup(t)
    });
    let mut new_standby = free(&target.standby, &|t| before.standby.contains(t), &|t| {
        other_active(t) || held.standby_here.contains(t) || other_warmup(t)
    });
    let mut new_warmup = free(&target.warmup, &|t| before.warmup.contains(t), &|t| {
        held.active_here.contains(t) || other_standby(t) || held.warmup_here.contains(t)
    });

    let (kept, lost) =
        before.active.clone().into_iter().partition(|(t, _)| target.active.contains(t));
    let mut assigned = OwnedTasks {
        active: kept,
        standby: before.standby.intersection(&target.standby).cloned().collect(),
        warmup: before.warmup.intersection(&target.warmup).cloned().collect(),
    };
    // What turns from one kind of copy into the other, or is to become active, is not given up.
    let lose = |tasks: &BTreeSet<Task>,
                wanted: &BTreeSet<Task>,
                turned: &BTreeSet<Task>|
     -> BTreeSet<Task> {
        let lost = tasks.difference(wanted);
        lost.filter(|t| !turned.contains(*t) && !target.active.contains(*t)).cloned().collect()
    };
    let revoking = OwnedTasks {
        active: lost,
        standby: lose(&before.standby, &target.standby, &new_warmup),
        warmup: lose(&before.warmup, &target.warmup, &new_standby),
    };
    // Changes of role within the member come at once.
    let turned = |new: &mut BTreeSet<Task>, was: &dyn Fn(&Task) -> bool| {
        let turned: BTreeSet<Task> = new.iter().filter(|task| was(task)).cloned().collect();
        new.retain(|task| !turned.contains(task));
        turned
    };
    let to_standby =
        turned(&mut new_standby, &|t| before.active.contains_key(t) || before.warmup.contains(t));
    let to_warmup = turned(&mut new_warmup, &|t| before.standby.contains(t));
    assigned.standby.extend(to_standby);
    assigned.warmup.extend(to_warmup);

    let revokes = revoking != OwnedTasks::default() && has_any(&revoking, owned);
    // A copy stays one until the task is given to the member as active.
    let waits =
        |task: &&Task| target.active.contains(*task) && (revokes || !new_active.contains(*task));
    assigned.standby.extend(before.standby.iter().filter(waits).cloned());
    assigned.warmup.extend(before.warmup.iter().filter(waits).cloned());

    let previous_epoch = member.assignment.epoch;
    if revokes {
        // It does not reach the next epoch until it has given them up.
        return MemberAssignment {
            epoch,
            previous_epoch,
            state: MemberState::UnrevokedTasks,
            assigned: Arc::new(assigned),
            revoking: Arc::new(revoking),
        };
    }
    let epoch = group.target_epoch();
    assigned.active.extend(new_active.into_iter().map(|task| (task, epoch)));
    assigned.standby.extend(new_standby);
    assigned.warmup.extend(new_warmup);
    MemberAssignment {
        epoch,
        previous_epoch,
        state: if is_blocked { MemberState::UnreleasedTasks } else { MemberState::Stable },
        assigned: Arc::new(assigned),
        revoking: Arc::default(),
    }
}
