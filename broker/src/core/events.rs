//! The one place from which the rest of a core learns what happens to a partition.

use std::rc::Rc;

use protocol_compat::ids::BrokerId;

use super::Core;
use crate::partition::Partition;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum PartitionEvent {
    /// The replica leads, for the first time or in a later epoch.
    BecameLeader,
    /// The replica has led, and follows now.
    BecameFollower,
    /// The replica follows this leader, or waits for one.
    Follows(Option<BrokerId>),
    /// A later log start offset has become durable.
    LogStartMoved,
    /// The replica is being closed, or has gone offline.
    Closed,
    HighWatermarkMoved,
}

impl Core {
    pub(crate) fn partition_event(
        self: &Rc<Self>,
        partition: &Rc<Partition>,
        event: PartitionEvent,
    ) {
        let key = (partition.topic.id, partition.index);
        match event {
            PartitionEvent::BecameLeader => {
                self.following.leave(key);
                self.each_coordinator(|it| it.partition_online(self, partition));
                crate::mirror::became_leader(self, partition);
            }
            PartitionEvent::BecameFollower => self.leadership_ended(partition),
            PartitionEvent::Follows(leader) => self.following.follow(self, key, leader),
            PartitionEvent::LogStartMoved => self.following.touch(key),
            PartitionEvent::Closed => {
                partition.replica.borrow_mut().wake_all();
                self.following.leave(key);
                self.leadership_ended(partition);
                self.entrances.refuse(self, partition);
                self.remote_logs.closed(key);
            }
            PartitionEvent::HighWatermarkMoved => {
                self.each_coordinator(|it| it.high_watermark_moved(self, partition));
            }
        }
    }

    fn leadership_ended(self: &Rc<Self>, partition: &Partition) {
        self.each_coordinator(|it| it.partition_lost(self, partition));
        self.shares.partition_lost(partition);
        crate::mirror::leadership_ended(self, partition);
    }
}
