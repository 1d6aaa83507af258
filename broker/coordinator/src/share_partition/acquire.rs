//! Selects the records that one ShareFetch acquires from a share partition.
//!
//! Limits count offsets, as in Kafka. An acquired range can therefore include transaction markers
//! and compacted offsets, which the consumer acknowledges as gaps.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Instant;

use protocol_compat::hot::fetch_response::AbortedTransaction;

use super::{Acquired, ReadBatch, ShareLimits, SharePartition, State, Wanted};

/// Returns the data batches of aborted transactions. `transactional` holds the transactional
/// batches of one read, markers included, in offset order and each with its producer id.
#[must_use]
pub fn aborted_batches(
    transactional: &[(ReadBatch, i64)],
    mut aborted: Vec<AbortedTransaction>,
) -> Vec<ReadBatch> {
    aborted.sort_unstable_by_key(|transaction| transaction.first_offset);
    let mut aborted = aborted.into_iter().peekable();
    let mut producers = BTreeSet::new();
    let mut batches = Vec::new();
    for (batch, producer) in transactional {
        while let Some(begun) = aborted.next_if(|next| next.first_offset <= batch.last) {
            producers.insert(begun.producer_id);
        }
        if batch.is_control {
            producers.remove(producer);
        } else if producers.contains(producer) {
            batches.push(*batch);
        }
    }
    batches
}

impl Acquired {
    /// The number of offsets in the range.
    #[must_use]
    pub fn count(&self) -> i64 {
        self.last - self.first + 1
    }
}

impl ShareLimits {
    /// How often the size of a redelivery is halved, to isolate a record that crashes consumers.
    fn halvings(&self, delivery_count: i16) -> u32 {
        let unthrottled = ((i32::from(self.deliveries_max) + 1) / 2).max(2);
        u32::try_from(i32::from(delivery_count) - unthrottled).unwrap_or(0)
    }

    /// Shortens the available ranges of an in-flight batch of `size` records to one delivery.
    fn throttle(&self, available: Vec<Acquired>, size: i64, mut limit: i64) -> Vec<Acquired> {
        let mut delivery = Vec::new();
        let (mut count, mut is_halved) = (0, false);
        for range in available {
            let halvings = self.halvings(range.delivery_count);
            if self.deliveries_max > 2 && range.delivery_count == self.deliveries_max {
                // The final attempt delivers one record alone.
                limit = 1;
            } else if halvings > 0 && !std::mem::replace(&mut is_halved, true) {
                let halved = size.checked_shr(halvings).unwrap_or(0).max(1);
                if halved > count {
                    limit = limit.min(halved);
                }
            }
            let taken = range.count().min(limit - count);
            if taken <= 0 {
                break;
            }
            count += taken;
            delivery.push(Acquired { last: range.first + taken - 1, ..range });
        }
        delivery
    }
}

impl SharePartition {
    /// Acquires for `member` the available records of `batches`, which a read at `from` returned.
    pub fn acquire(
        &mut self,
        now: Instant,
        member: &Arc<str>,
        from: i64,
        batches: &[ReadBatch],
        wanted: Wanted,
        limits: &ShareLimits,
    ) -> Vec<Acquired> {
        let mut acquired = Vec::new();
        let (Some(head), Some(tail)) = (batches.first(), batches.last()) else { return acquired };
        let (mut left, last) = match limits.in_flight_max - (self.end - self.start) {
            // A full partition only redelivers.
            ..=0 => (wanted.records_max, tail.last.min(self.end - 1)),
            room => (wanted.records_max.min(room), tail.last),
        };
        // Compaction has removed the offsets before the first batch.
        self.give_up(from.max(self.start), head.first);
        let state = State::Acquired { member: Arc::clone(member), until: now + limits.lock };
        let mut at = head.first.max(self.start);
        while left > 0 {
            let next = self.available(at, last).next();
            at = next.map_or_else(|| self.end.max(at), |range| range.first);
            if at > last {
                break;
            }
            let known = self.in_flight.range(..=at).next_back().filter(|(_, end)| **end >= at);
            let (batch_first, batch_last) = match known {
                Some((first, last)) => (*first, *last),
                None => {
                    let limit = next.map_or(last, |range| range.last);
                    (
                        at,
                        self.begin_batch(
                            at,
                            limit,
                            batches,
                            Wanted { records_max: left, ..wanted },
                        ),
                    )
                }
            };
            let available: Vec<_> = self.available(at, batch_last.min(last)).collect();
            let is_throttled = available.iter().any(|it| limits.halvings(it.delivery_count) > 0);
            if is_throttled && !acquired.is_empty() {
                break;
            }
            let limit = if wanted.is_strict { left } else { i64::MAX };
            for range in limits.throttle(available, batch_last - batch_first + 1, limit) {
                self.set(range.first, range.last, &state, range.delivery_count);
                left -= range.count();
                acquired.push(range);
            }
            if is_throttled {
                break;
            }
            at = batch_last + 1;
        }
        self.move_start();
        acquired
    }

    /// Archives the records of `aborted` among those just acquired, and returns the others.
    /// Share consumers do not filter by transaction. Aborted records produce no dead letters.
    pub fn archive_aborted(
        &mut self,
        acquired: &[Acquired],
        aborted: &[ReadBatch],
    ) -> Vec<Acquired> {
        let mut committed = Vec::new();
        for range in acquired {
            let mut first = range.first;
            let after = aborted.iter().skip(aborted.partition_point(|batch| batch.last < first));
            for batch in after.take_while(|batch| batch.first <= range.last) {
                if first < batch.first {
                    committed.push(Acquired { first, last: batch.first - 1, ..*range });
                }
                self.bring(first.max(batch.first), batch.last.min(range.last), &State::Archived);
                first = batch.last + 1;
            }
            if first <= range.last {
                committed.push(Acquired { first, ..*range });
            }
        }
        self.move_start();
        committed
    }

    /// Archives and removes the ranges that overlap none of the batches with records (`data`).
    /// librdkafka never acknowledges a response without records, which would stall the partition.
    pub fn archive_empty(&mut self, acquired: &mut Vec<Acquired>, data: &[ReadBatch]) {
        acquired.retain(|range| {
            let next = data.get(data.partition_point(|batch| batch.last < range.first));
            let has_data = next.is_some_and(|batch| batch.first <= range.last);
            if !has_data {
                self.bring(range.first, range.last, &State::Archived);
            }
            has_data
        });
        self.move_start();
    }

    /// The available ranges from `first` to `last`, each with its next delivery count.
    fn available(&self, first: i64, last: i64) -> impl Iterator<Item = Acquired> {
        let floor = self.runs.range(..=first).next_back().map_or(first, |(at, _)| *at);
        let runs = self.runs.range(floor..).take_while(move |(at, _)| **at <= last);
        runs.filter(|(_, run)| run.state == State::Available)
            .map(move |(at, run)| Acquired {
                first: first.max(*at),
                last: last.min(run.last),
                delivery_count: run.deliveries.saturating_add(1),
            })
            .filter(|range| range.first <= range.last)
    }

    /// Starts an in-flight batch at `first` and returns its last offset, which is at most `limit`.
    /// The in-flight batch does not end inside a record batch unless `limit` does.
    fn begin_batch(
        &mut self,
        first: i64,
        limit: i64,
        batches: &[ReadBatch],
        wanted: Wanted,
    ) -> i64 {
        let needed = first.saturating_add(wanted.records_max - 1);
        let holder = batches.get(batches.partition_point(|batch| batch.last < needed));
        let mut last = holder.filter(|batch| batch.first <= needed).map_or(needed, |it| it.last);
        if !wanted.is_strict {
            let full = first.saturating_add(wanted.batch_size.max(1));
            let next = batches.get(batches.partition_point(|batch| batch.first < full));
            last = next.map_or(last, |next| last.min(next.first - 1));
        }
        let next = self.in_flight.range(first..).next();
        last = next.map_or(last, |(next, _)| last.min(next - 1)).min(limit);
        self.extend_to(last + 1, &State::Available, 0);
        self.in_flight.insert(first, last);
        last
    }
}
