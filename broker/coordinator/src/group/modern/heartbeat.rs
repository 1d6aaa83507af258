//! The steps of a heartbeat that do not depend on the protocol, with Kafka's error messages.

use std::sync::Arc;

use protocol_compat::ErrorCode;

use super::{LEAVE_STATIC, MemberOf, ModernGroup, Protocol};
use crate::group::kind::{GroupKind, Groups};
use crate::group::records::consumer::TargetEpoch;
use crate::group::timeline::{Happening, Silence, Timelines, millis};
use crate::group::{Fx, GroupShard, Refused, RequestContext};
use crate::shard::Now;

/// The stages of a heartbeat. Each one sees the records of the previous one replayed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    Epoch,
    Target,
    Assignment,
    Answer,
}

/// The member that a request claims to come from.
pub(crate) struct Caller<'a> {
    pub(crate) id: &'a Arc<str>,
    pub(crate) instance: Option<&'a str>,
    pub(crate) joins: bool,
}

impl Caller<'_> {
    pub(crate) fn joined(&self, context: &RequestContext) -> Happening {
        Happening::Joined {
            member: Arc::clone(self.id),
            client: Arc::clone(&context.client_id),
            host: Arc::clone(&context.client_host),
            instance: self.instance.map(Arc::from),
        }
    }

    pub(crate) fn returned(&self, old: &Arc<str>, context: &RequestContext) -> Happening {
        Happening::Returned {
            member: Arc::clone(self.id),
            instance: self.instance.unwrap_or_default().into(),
            before: Arc::clone(old),
            host: Arc::clone(&context.client_host),
        }
    }
}

pub(crate) fn invalid(message: impl Into<String>) -> Refused {
    Refused::new(ErrorCode::InvalidRequest, message)
}

/// Rejects a request with a blank id.
pub(crate) fn check_ids(
    member: &str,
    group: &str,
    instance: Option<&str>,
    rack: Option<&str>,
) -> Result<(), Refused> {
    let names = ["MemberId", "GroupId", "InstanceId", "RackId"];
    let mut ids = names.into_iter().zip([Some(member), Some(group), instance, rack]);
    let blank = ids.find(|(_, id)| id.is_some_and(|id| id.trim().is_empty()));
    blank.map_or(Ok(()), |(name, _)| Err(invalid(format!("{name} can't be empty."))))
}

impl GroupShard {
    /// Rejects a new member if its group has `max` members, or if the shard is full.
    pub(crate) fn check_capacity<P: Protocol>(
        &self,
        group: &ModernGroup<P>,
        caller: &Caller<'_>,
        max: usize,
    ) -> Result<(), Refused> {
        let is_known = group.member(caller.id).is_some()
            || caller.instance.is_some_and(|instance| group.static_member(instance).is_some());
        if is_known || (group.member_count() < max && self.members < self.config.members_max) {
            return Ok(());
        }
        let kind = P::KIND.name();
        let message =
            format!("The {kind} group has reached its maximum capacity of {max} members.");
        Err(Refused::new(ErrorCode::GroupMaxSizeReached, message))
    }

    /// Returns the members whose session or rebalance timeout has expired.
    pub(crate) fn expired<P: Protocol>(&mut self, now: Now, id: &Arc<str>) -> Vec<Arc<str>> {
        let Some(group) = P::GET_MUT(&mut self.groups, id) else { return Vec::new() };
        let session = self.config.session_timeout(P::KIND, self.topics.image(), id);
        let expired = group.timers.expired(now.clock).into_iter().map(|(member, silence)| {
            let status = group.member(&member).map(P::status).unwrap_or_default();
            let after_ms = millis(match silence {
                Silence::Session => status.classic_session.unwrap_or(session),
                Silence::Join | Silence::Sync | Silence::Revoke => status.rebalance_timeout,
            });
            let event = Happening::TimedOut { member: Arc::clone(&member), silence, after_ms };
            self.timelines.tell(now, id, event);
            member
        });
        expired.collect()
    }
}

impl<P: Protocol> ModernGroup<P> {
    pub(crate) fn find<'a>(groups: &'a Groups, id: &str) -> Result<&'a Self, Refused> {
        P::GET(groups, id).ok_or_else(|| {
            let message = match groups.get(id) {
                Some(_) => format!("Group {id} is not a {} group.", P::KIND.name()),
                None => format!("Group {id} not found."),
            };
            Refused::new(ErrorCode::GroupIdNotFound, message)
        })
    }

    /// Finds the group of a heartbeat. If there is none, a join gets `new`, an empty group.
    pub(crate) fn find_or<'a>(
        groups: &'a Groups,
        new: &'a Self,
        joins: bool,
        groups_max: usize,
    ) -> Result<&'a Self, Refused> {
        if groups.contains_key(&new.id) {
            Self::find(groups, &new.id)
        } else if joins {
            (groups.len() < groups_max)
                .then_some(new)
                .ok_or_else(|| ErrorCode::PolicyViolation.into())
        } else {
            let message = format!("{:?} group {} not found.", P::KIND, new.id);
            Err(Refused::new(ErrorCode::GroupIdNotFound, message))
        }
    }

    /// Finds a member and checks that it owns the instance id.
    pub(crate) fn identify(
        &self,
        id: &str,
        instance: Option<&str>,
    ) -> Result<&MemberOf<P>, Refused> {
        let unknown = |message| Refused::new(ErrorCode::UnknownMemberId, message);
        let Some(instance) = instance else {
            let message = || format!("Member {id} is not a member of group {}.", self.id);
            return self.member(id).ok_or_else(|| unknown(message()));
        };
        match self.static_member(instance) {
            Some((owner, member)) if **owner == *id => Ok(member),
            Some((owner, _)) => Err(Refused::new(
                ErrorCode::FencedInstanceId,
                format!(
                    "Static member {id} with instance id {instance} was fenced by member {owner}."
                ),
            )),
            None => Err(unknown(format!("Instance id {instance} is unknown."))),
        }
    }

    /// The id of the static member that a joining caller replaces: the caller's own, if it has left
    /// temporarily. An active member that joins again, as after a lost response, replaces nobody.
    pub(crate) fn replaced_by(&self, caller: &Caller<'_>) -> Result<Option<&Arc<str>>, Refused> {
        let Caller { id, instance: Some(instance), joins: true } = *caller else { return Ok(None) };
        if let Some(known) = self.member(id).map(|member| P::status(member).instance)
            && known.is_none_or(|known| **known != *instance)
        {
            let owner = known.map_or_else(
                || "a dynamic member".to_owned(),
                |known| format!("a static member with instance id {known}"),
            );
            return Err(invalid(format!(
                "Member id {id} belongs to {owner}, and cannot join with instance id {instance}."
            )));
        }
        let Some((old, member)) = self.static_member(instance) else { return Ok(None) };
        let status = P::status(member);
        if old == id {
            return Ok((status.epoch == LEAVE_STATIC).then_some(old));
        }
        if status.classic_session.is_some() || status.epoch == LEAVE_STATIC {
            return Ok(Some(old));
        }
        let message = format!(
            "Static member {id} with instance id {instance} cannot join the group because the \
             instance id is owned by {old} member."
        );
        Err(Refused::new(ErrorCode::UnreleasedInstanceId, message))
    }

    /// Returns the caller's member, or `None` if it is new. The previous epoch is accepted from a
    /// member that owns only what is assigned to it, because a response may have been lost.
    pub(crate) fn check_member(
        &self,
        caller: &Caller<'_>,
        epoch: i32,
        owns_only: impl Fn(&P::Assignment) -> bool,
    ) -> Result<Option<&MemberOf<P>>, Refused> {
        if caller.joins {
            return Ok(self.member(caller.id));
        }
        let member = self.identify(caller.id, caller.instance)?;
        let status = P::status(member);
        let is_previous = epoch < status.epoch && epoch == status.previous_epoch;
        if epoch == status.epoch || (is_previous && owns_only(&member.assignment)) {
            return Ok(Some(member));
        }
        let (kind, known, previous) = (P::KIND.name(), status.epoch, status.previous_epoch);
        let than = if epoch > known { "greater" } else { "smaller" };
        let detail = if P::KIND == GroupKind::Share && epoch < known {
            format!(", and it does not match the previous member epoch ({previous})")
        } else {
            String::new()
        };
        let message = format!(
            "The {kind} group member has a {than} member epoch ({epoch}) than the one known by the \
             group coordinator ({known}){detail}. The member must abandon all its partitions and \
             rejoin."
        );
        Err(Refused::new(ErrorCode::FencedMemberEpoch, message))
    }

    /// Follows the epoch bump for removed members. An empty group also advances its assignment
    /// epoch, so that the next member does not wait for the assignment interval.
    pub(crate) fn after_removal(
        &self,
        now: Now,
        is_empty: bool,
        timelines: &mut Timelines,
        fx: &mut Fx,
    ) {
        let generation = self.epoch();
        if is_empty {
            timelines.tell(now, &self.id, Happening::Empty { generation });
            let epoch = TargetEpoch { epoch: generation.saturating_add(1), timestamp: 0 };
            self.write([P::TARGET_EPOCH(Some(epoch))], fx);
        } else {
            timelines.rebalance(now, &self.id, generation, || "members are gone".into());
        }
    }

    /// Records the end of a rebalance in the group's timeline.
    pub(crate) fn tell_stable(&self, now: Now, assignor: &str, timelines: &mut Timelines) {
        let (generation, members) = (self.epoch(), self.member_count());
        let took_ms = millis(timelines.rebalancing_for(now, &self.id));
        let stable = Happening::Stable { generation, members, assignor: assignor.into(), took_ms };
        timelines.tell(now, &self.id, stable);
    }
}
