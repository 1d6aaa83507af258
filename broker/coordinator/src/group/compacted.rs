//! Completes deletions of which compaction has kept only some tombstones (KAFKA-21102, KAFKA-21117).
//!
//! The cleaner may stop within a batch, and a load may read one segment before a cleaning and the
//! next one after it. Tombstones are written in a fixed order, so a later one implies the earlier
//! ones. Only a load needs this: a coordinator replays all the records that it writes.

use std::sync::Arc;
use std::time::Instant;

use super::GroupShard;
use super::consumer::Consumer;
use super::kind::GroupKind;
use super::modern::{ModernGroup, Protocol};
use super::records::Record;
use super::records::consumer::ConsumerRecord;
use super::records::share::ShareRecord;
use super::records::streams::StreamsRecord;
use super::share::Share;
use super::streams::Streams;

/// What a record deletes apart from its own key.
enum Implied<'a> {
    Nothing,
    Member(&'a Arc<str>),
    Targets,
    Group,
}

impl GroupShard {
    /// Deletes whatever was deleted before `record` was written.
    pub(super) fn complete_deletions(&mut self, clock: Instant, record: &Record<'_>) {
        macro_rules! implied {
            ($record:ident, $piece:ident) => {
                match $piece {
                    $record::Member(member, None) => Implied::Member(member),
                    $record::TargetEpoch(None) => Implied::Targets,
                    $record::Epoch(None) => Implied::Group,
                    _ => Implied::Nothing,
                }
            };
        }
        match record {
            Record::Classic { group, .. } => self.remove_unless(group, GroupKind::Classic),
            Record::Consumer { group, piece } => {
                self.delete_implied::<Consumer>(clock, group, &implied!(ConsumerRecord, piece));
            }
            Record::Share { group, piece } => {
                self.delete_implied::<Share>(clock, group, &implied!(ShareRecord, piece));
            }
            Record::Streams { group, piece } => {
                self.delete_implied::<Streams>(clock, group, &implied!(StreamsRecord, piece));
            }
            Record::Offset { .. } | Record::Other(_) => {}
        }
    }

    /// A group is deleted before a group of another type writes a record under its id.
    fn remove_unless(&mut self, id: &Arc<str>, kind: GroupKind) {
        if self.groups.get(id).is_some_and(|group| group.kind() != kind) {
            self.put_group(Arc::clone(id), None);
        }
    }

    fn delete_implied<P: Protocol>(
        &mut self,
        clock: Instant,
        id: &Arc<str>,
        implied: &Implied<'_>,
    ) {
        self.remove_unless(id, P::KIND);
        let Some(group) = P::GET(&self.groups, id) else { return };
        let tombstones = match implied {
            Implied::Nothing => return,
            Implied::Member(member) => ModernGroup::<P>::member_tombstones(member).into(),
            Implied::Targets => {
                Vec::from_iter(group.targets.keys().map(|it| P::TARGET(Arc::clone(it), None)))
            }
            Implied::Group => return drop(self.put_group(Arc::clone(id), None)),
        };
        for tombstone in tombstones {
            self.replay_modern::<P>(clock, Arc::clone(id), tombstone);
        }
    }
}
