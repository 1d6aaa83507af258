//! Finds the records of the source that a copy lacks without a reason.
//!
//! This cluster's cleaner may be ahead of the source's. A record that it has removed was a tombstone,
//! was aborted, or has a later record with its key. A marker goes only after its transaction's
//! records. Any other one was never copied.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use protocol_compat::ids::{Offset, ProducerId};

/// A record of the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Seen {
    pub(crate) offset: Offset,
    pub(crate) kind: Kind,
    /// The producer of its transaction.
    pub(crate) producer: Option<ProducerId>,
    pub(crate) is_lacking: bool,
}

/// A key is given as its hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Value(u64),
    Tombstone(u64),
    Keyless,
    Commit,
    Abort,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Pass {
    #[default]
    First,
    /// The records that were copied during the first pass may have replaced a suspect.
    Extension,
    /// So may records that both cleaners have removed since. The source then lacks the suspect too.
    Recheck,
}

/// The keys whose first `bits` bits are `prefix`.
#[derive(Clone, Copy, Debug, Default)]
struct Share {
    prefix: u64,
    bits: u32,
}

impl Share {
    fn has(self, key: u64) -> bool {
        key.unbounded_shr(u64::BITS - self.bits) == self.prefix
    }

    fn first_half(self) -> Self {
        if self.bits == u64::BITS {
            self
        } else {
            Self { prefix: self.prefix << 1, bits: self.bits + 1 }
        }
    }

    fn next(self) -> Option<Self> {
        let prefix = self.prefix.checked_add(1).filter(|it| it.unbounded_shr(self.bits) == 0)?;
        Some(Self { prefix, ..self })
    }
}

#[derive(Debug, Default)]
pub(crate) struct Lacking {
    pass: Pass,
    /// The lacking records that nothing has replaced so far, by key.
    suspects: BTreeMap<u64, Offset>,
    /// Those of open transactions.
    open: BTreeMap<ProducerId, Vec<(u64, Offset)>>,
    open_count: usize,
    /// The producers whose open transactions have a record in the copy.
    present: BTreeSet<ProducerId>,
    /// Without memory for all suspects, the passes follow one share of the keys after the other.
    share: Share,
    /// The first lacking record, at which the passes of a further share begin.
    first: Option<Offset>,
}

impl Lacking {
    /// Whether the keys of records that both sides have matter too.
    pub(crate) fn has_suspects(&self) -> bool {
        !self.suspects.is_empty()
    }

    /// Takes the next record. Returns false if the copy has lost it.
    pub(crate) fn take(&mut self, it: Seen, may_be_cleaned: bool, capacity: usize) -> bool {
        let is_marker = matches!(it.kind, Kind::Commit | Kind::Abort);
        if !is_marker && !it.is_lacking && may_be_cleaned && self.present.len() < capacity {
            self.present.extend(it.producer);
        }
        match it.kind {
            _ if !may_be_cleaned => return !it.is_lacking,
            Kind::Commit | Kind::Abort => {
                if it.producer.is_some_and(|id| self.present.remove(&id)) && it.is_lacking {
                    return false;
                }
                let own = it.producer.and_then(|id| self.open.remove(&id)).unwrap_or_default();
                self.open_count -= own.len();
                for (key, offset) in own.into_iter().filter(|_| it.kind == Kind::Abort) {
                    if self.suspects.get(&key) == Some(&offset) {
                        self.suspects.remove(&key);
                    }
                }
            }
            Kind::Keyless => {}
            Kind::Value(key) | Kind::Tombstone(key) if self.pass == Pass::Recheck => {
                return !it.is_lacking || self.suspects.get(&key) != Some(&it.offset);
            }
            Kind::Value(key) if it.is_lacking && self.pass == Pass::First => {
                self.suspect((key, it.offset), it.producer, capacity);
            }
            Kind::Value(key) | Kind::Tombstone(key) => drop(self.suspects.remove(&key)),
        }
        true
    }

    fn suspect(
        &mut self,
        (key, offset): (u64, Offset),
        producer: Option<ProducerId>,
        capacity: usize,
    ) {
        self.first.get_or_insert(offset);
        if !self.share.has(key) {
            return;
        }
        self.suspects.insert(key, offset);
        if let Some(id) = producer {
            self.open.entry(id).or_default().push((key, offset));
            self.open_count += 1;
        }
        if self.suspects.len() + self.open_count <= capacity {
            return;
        }
        for is_halving in [false, true] {
            if is_halving {
                self.share = self.share.first_half();
            }
            self.suspects.retain(|key, _| self.share.has(*key));
            self.open.retain(|_, own| {
                own.retain(|(key, offset)| self.suspects.get(key) == Some(offset));
                !own.is_empty()
            });
            self.open_count = self.open.values().map(Vec::len).sum();
            if self.suspects.len() + self.open_count <= capacity - capacity / 4 {
                return;
            }
        }
    }

    /// Ends a pass, and returns the offsets of the next one. `new` has those that were copied meanwhile.
    pub(crate) fn next_pass(&mut self, new: Range<Offset>) -> Option<Range<Offset>> {
        let suspects = self.suspects.values().min().zip(self.suspects.values().max());
        let (pass, range) = match (self.pass, suspects) {
            (Pass::First, Some(_)) if !new.is_empty() => (Pass::Extension, new),
            (Pass::First | Pass::Extension, Some((first, last))) => {
                (Pass::Recheck, *first..Offset(last.0 + 1))
            }
            _ => {
                (self.suspects, self.open, self.open_count) = Default::default();
                self.share = self.share.next()?;
                (Pass::First, self.first?..new.end)
            }
        };
        self.pass = pass;
        // A pass may begin or end within a transaction.
        self.present.clear();
        Some(range)
    }
}

#[cfg(test)]
mod tests {
    use super::Kind::*;
    use super::*;

    /// The first lost offset. Each record has its kind, its producer, and whether the copy lacks it.
    fn lost(log: &[(Kind, Option<i64>, bool)], first_end: i64, capacity: usize) -> Option<i64> {
        let (mut lacking, mut pass) = (Lacking::default(), Some(Offset(0)..Offset(first_end)));
        while let Some(range) = pass {
            for at in range.start.0..range.end.0 {
                let (kind, producer, is_lacking) = log[at as usize];
                let seen = Seen {
                    offset: Offset(at),
                    kind,
                    producer: producer.map(ProducerId),
                    is_lacking,
                };
                if !lacking.take(seen, true, capacity) {
                    return Some(at);
                }
                assert!(lacking.suspects.len() + lacking.open_count <= capacity);
            }
            pass = lacking.next_pass(range.end..Offset(log.len() as i64));
        }
        None
    }

    #[test]
    fn only_a_record_that_no_cleaner_would_remove_is_lost() {
        for (log, expected) in [
            (&[(Value(1), None, true), (Value(2), None, false)][..], Some(0)),
            (&[(Value(1), None, true), (Value(1), None, false)], None),
            (&[(Value(1), None, true), (Tombstone(1), None, true)], None),
            (&[(Value(1), Some(7), true), (Abort, Some(7), true)], None),
            (&[(Value(1), Some(7), true), (Commit, Some(7), false)], Some(0)),
            (&[(Keyless, None, true), (Value(1), None, false)], None),
        ] {
            assert_eq!([1, 2].map(|end| lost(log, end, 10)), [expected; 2], "{log:?}");
        }
        assert_eq!(lost(&[(Value(1), Some(7), false), (Abort, Some(7), true)], 2, 10), Some(1));
        let seen = Seen { offset: Offset(0), kind: Abort, producer: None, is_lacking: true };
        assert!(!Lacking::default().take(seen, false, 10));
    }

    #[test]
    fn many_suspects_stay_within_their_memory_and_each_is_followed() {
        let key = |it: u64| Value(it.wrapping_mul(0x9e37_79b9_7f4a_7c15));
        let mut log = Vec::from_iter((1..5_000).map(|it| (key(it), Some(7), true)));
        assert!(lost(&log, 4_999, 64).is_some());
        log.extend((1..5_000).map(|it| (key(it), None, false)));
        assert_eq!(lost(&log, 4_999, 64), None);
        for at in [0, 1, 2_000, 4_998] {
            let mut log = log.clone();
            log.remove(4_999 + at);
            assert_eq!(lost(&log, 4_999, 64), Some(at as i64));
        }
    }
}
