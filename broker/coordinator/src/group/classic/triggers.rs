//! Rebalances of classic groups that no member asks for.

use std::sync::Arc;

use super::{ClassicGroup, State};
use crate::group::kind::Group;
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

    /// The leader of a classic group watches the subscribed topics. Until a downgraded group has
    /// told a member that it leads, the coordinator watches them.
    pub(crate) fn rebalance_downgraded(&mut self, now: Now, changed: &[Arc<str>], fx: &mut Fx) {
        let is_due = |group: &ClassicGroup| {
            group.is_downgraded
                && group.subscribed().is_some_and(|read| changed.iter().any(|it| read.contains(it)))
        };
        self.rebalance_where(now, "a subscribed topic changed", is_due, fx);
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
