//! The sequence number at which a transactional producer that is new to a partition must start.
//!
//! A log accepts any first sequence number from an unknown producer. If the producer's first batch
//! fails verification with a retriable error, its second batch would overtake the retry.

use std::collections::VecDeque;

use protocol_compat::ids::{ProducerEpoch, ProducerId};

/// An entry normally lasts for one round trip to the coordinator. The oldest one is evicted.
const ENTRIES_MAX: usize = 256;

#[derive(Debug, Default)]
pub(crate) struct FirstSequences(VecDeque<Entry>);

#[derive(Debug)]
struct Entry {
    producer: ProducerId,
    epoch: ProducerEpoch,
    lowest: i32,
}

impl FirstSequences {
    /// Records a batch that is about to be verified.
    pub(crate) fn note(&mut self, producer: ProducerId, epoch: ProducerEpoch, sequence: i32) {
        let new = Entry { producer, epoch, lowest: sequence.max(0) };
        match self.0.iter_mut().find(|entry| entry.producer == producer) {
            Some(entry) if epoch > entry.epoch => *entry = new,
            Some(entry) if epoch == entry.epoch => entry.lowest = entry.lowest.min(new.lowest),
            Some(_) => {}
            None => {
                if self.0.len() == ENTRIES_MAX {
                    self.0.pop_front();
                }
                self.0.push_back(new);
            }
        }
    }

    /// Whether a batch would overtake an earlier one that has not been appended.
    pub(super) fn is_ahead(&self, producer: ProducerId, sequence: i32) -> bool {
        self.0.iter().any(|entry| entry.producer == producer && sequence > entry.lowest)
    }

    /// From now on, the log checks this producer's sequence numbers.
    pub(super) fn appended(&mut self, producer: ProducerId) {
        self.0.retain(|entry| entry.producer != producer);
    }
}
