//! Rebalances of classic groups that no member asks for.

use std::sync::Arc;
use std::time::Instant;

use protocol_compat::ids::PartitionIndex;

use super::{ClassicGroup, Member, State};
use crate::group::kind::{Group, classic_mut};
use crate::group::subscription::read_assignment;
use crate::group::topics::Topics;
use crate::group::{Fx, GroupShard};
use crate::shard::Now;

impl GroupShard {
    /// A loaded group is stable. It rebalances if `group.max.size` was lowered below its size, or
    /// if its record is that of a downgrade, which may leave partitions without an owner.
    pub(crate) fn rebalance_loaded(&mut self, now: Now, fx: &mut Fx) {
        let size_max = self.config.size_max;
        let reason = "the group exceeds group.max.size";
        self.rebalance_where(now, reason, |group| group.members.len() > size_max, fx);
        let reason = "the group was loaded after a downgrade";
        self.rebalance_where(now, reason, |group| group.is_downgraded, fx);
    }

    /// The leader of a classic group watches the subscribed topics. The coordinator watches them
    /// until a downgraded group has told a member that it leads, and for a static leader.
    pub(crate) fn classic_topics_changed(&mut self, now: Now, changed: &[Arc<str>], fx: &mut Fx) {
        let is_due = |group: &ClassicGroup| group.is_downgraded && group.reads_any(changed);
        self.rebalance_where(now, "a subscribed topic changed", is_due, fx);
        let mut scheduled = Vec::new();
        for (id, group) in &mut self.groups {
            if let Group::Classic(group) = group
                && group.partition_check.is_none()
                && group.static_leader().is_some()
                && group.reads_any(changed)
            {
                group.schedule_partition_check(now.clock);
                scheduled.push(Arc::clone(id));
            }
        }
        for id in scheduled {
            self.settle(&id);
        }
    }

    /// Rebalances a group whose check is due, if its assignment lacks new partitions.
    pub(super) fn check_partitions(&mut self, now: Now, id: &str, fx: &mut Fx) {
        let Some(group) = classic_mut(&mut self.groups, id) else { return };
        if group.partition_check.take_if(|at| *at <= now.clock).is_none() {
            return;
        }
        if group.state != State::Stable {
            group.schedule_partition_check(now.clock);
        } else if let Some(topic) = group.grown_topic(&self.topics) {
            self.prepare_rebalance(now, id, format_args!("{topic} has unassigned partitions"), fx);
        }
    }

    fn rebalance_where(
        &mut self,
        now: Now,
        reason: &str,
        is_due: impl Fn(&ClassicGroup) -> bool,
        fx: &mut Fx,
    ) {
        let due = self.groups.iter().filter(|(_, group)| {
            matches!(group, Group::Classic(group) if group.state == State::Stable && is_due(group))
        });
        for id in Vec::from_iter(due.map(|(id, _)| Arc::clone(id))) {
            self.prepare_rebalance(now, &id, format_args!("{reason}"), fx);
            self.settle(&id);
        }
    }
}

impl ClassicGroup {
    /// A static leader that restarts does not assign, and takes the partitions that it finds for
    /// assigned (KIP-814). The check waits for one session timeout, in which a running leader may
    /// start the rebalance itself, and one that was stopped returns or expires.
    pub(crate) fn schedule_partition_check(&mut self, now: Instant) {
        let at = self.static_leader().map(|leader| now + leader.session_timeout);
        self.partition_check = self.partition_check.or(at);
    }

    fn static_leader(&self) -> Option<&Member> {
        self.members.get(self.leader.as_ref()?).filter(|leader| leader.instance_id.is_some())
    }

    fn reads_any(&self, topics: &[Arc<str>]) -> bool {
        self.subscribed().is_some_and(|read| topics.iter().any(|it| read.contains(it)))
    }

    /// A subscribed topic whose last partition has no owner. Other gaps are the assignor's choice.
    fn grown_topic(&self, topics: &Topics) -> Option<Arc<str>> {
        let mut unassigned = self.subscribed()?;
        let last = |name: &str| Some(PartitionIndex(topics.partition_count(topics.id(name)?) - 1));
        for member in self.members.values() {
            for (name, partitions) in read_assignment(&member.assignment).ok()?.0 {
                if last(&name).is_some_and(|last| partitions.contains(&last)) {
                    unassigned.remove(&name);
                }
            }
        }
        unassigned.into_iter().find(|name| last(name).is_some())
    }
}
