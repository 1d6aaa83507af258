//! The sequence number at which a transactional producer that is new to a partition must start.
//!
//! A log accepts any first sequence number from an unknown producer. If the producer's first batch
//! fails verification with a retriable error, its second batch would overtake the retry.

use std::collections::VecDeque;

use protocol_compat::ids::{LeaderEpoch, ProducerEpoch, ProducerId};

/// An entry normally lasts for one round trip to the coordinator. The oldest one is evicted.
const ENTRIES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct FirstSequences {
    entries: VecDeque<Entry>,
    leader_epoch: Option<LeaderEpoch>,
}

#[derive(Debug)]
struct Entry {
    producer: ProducerId,
    epoch: ProducerEpoch,
    lowest: i32,
}

impl FirstSequences {
    /// Records a batch that is about to be verified.
    pub(crate) fn note(
        &mut self,
        leader_epoch: LeaderEpoch,
        producer: ProducerId,
        epoch: ProducerEpoch,
        sequence: i32,
    ) {
        // Another leader may have appended the batches of older entries.
        if self.leader_epoch.replace(leader_epoch) != Some(leader_epoch) {
            self.entries.clear();
        }
        let new = Entry { producer, epoch, lowest: sequence.max(0) };
        match self.entries.iter_mut().find(|entry| entry.producer == producer) {
            Some(entry) if epoch > entry.epoch => *entry = new,
            Some(entry) if epoch == entry.epoch => entry.lowest = entry.lowest.min(new.lowest),
            Some(_) => {}
            None => {
                if self.entries.len() == ENTRIES_MAX {
                    self.entries.pop_front();
                }
                self.entries.push_back(new);
            }
        }
    }

    /// Whether a batch would overtake an earlier one that has not been appended.
    pub(super) fn is_ahead(&self, producer: ProducerId, sequence: i32) -> bool {
        self.entries.iter().any(|entry| entry.producer == producer && sequence > entry.lowest)
    }

    /// From now on, the log checks this producer's sequence numbers.
    pub(super) fn appended(&mut self, producer: ProducerId) {
        self.entries.retain(|entry| entry.producer != producer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_does_not_outlive_its_leader_epoch() {
        let (mut first, producer) = (FirstSequences::default(), ProducerId(7));
        for (leader_epoch, sequence, is_ahead) in [(1, 0, false), (1, 5, true), (3, 5, false)] {
            first.note(LeaderEpoch(leader_epoch), producer, ProducerEpoch(0), sequence);
            assert_eq!(first.is_ahead(producer, sequence), is_ahead);
        }
    }
}
