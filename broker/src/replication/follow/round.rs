//! One round of a follower: what it asks of a leader, and what it makes of the answer. A machine without IO.

use std::collections::HashMap;

use bytes::Bytes;
use foldhash::fast::FixedState;
use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::hot::replication::{Fetched, Place, Wanted};
use protocol_compat::ids::{DirectoryId, LeaderEpoch, Offset, Timestamp};
use storage::log::AppendError;

use crate::replica::Replica;

/// What an answer did to a replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Taken {
    /// Nothing: since it was asked for the replica follows in another epoch, or has got what comes by the answer before.
    Late,
    /// Nothing: a later request asks for it, too.
    Asked,
    /// Its log changes, and the leader is asked again once all of it counts.
    Changed,
    /// It knows the leader's positions.
    Heard,
    /// Nothing: the leader no longer has what follows this log.
    Lost,
    /// Nothing: the leader refuses.
    Refused(ErrorCode),
    /// Nothing: what the leader has sent cannot be appended.
    Trouble,
}

impl Taken {
    /// The rest cannot be taken.
    fn and_trouble(self) -> Self {
        if self == Self::Changed { self } else { Self::Trouble }
    }
}

/// What a leader was last asked, on one connection.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    /// In which epoch each partition followed, and where its log ended: what comes fits only there. With the request that asked for it:
    /// an answer to one before is of a leader that may have lost its records since.
    wanted: HashMap<Place, Reported, FixedState>,
    asked: u64,
    answered: u64,
}

/// What the last request that listed a partition said about it.
#[derive(Clone, Copy, Debug)]
struct Reported {
    request: u64,
    position: (LeaderEpoch, Offset),
    log_start: Offset,
}

fn position<T>(replica: &Replica<T>) -> Option<(LeaderEpoch, Offset)> {
    replica.is_settled().then(|| (replica.leader_epoch(), replica.log().staged()))
}

impl Rounds {
    /// Another request begins; [`Rounds::want`] says what is in it.
    pub(crate) fn ask(&mut self) {
        self.asked += 1;
    }

    /// An answer has come, and so many requests are still under way; [`Rounds::take`] takes what is in it.
    pub(crate) fn answer(&mut self, under_way: usize) {
        self.answered = self.asked - u64::try_from(under_way).unwrap_or(0).min(self.asked);
    }

    /// What to ask for a partition; `None` while not all that it has counts.
    pub(crate) fn want<T>(
        &mut self,
        place: Place,
        directory: DirectoryId,
        replica: &Replica<T>,
    ) -> Option<Wanted> {
        let position = position(replica)?;
        let log = replica.log();
        let log_start = log.durable_log_start();
        self.wanted.insert(place, Reported { request: self.asked, position, log_start });
        Some(Wanted {
            place,
            leader_epoch: position.0,
            fetch_offset: replica.fetch_offset(),
            last_fetched_epoch: log.latest_leader_epoch(),
            log_start_offset: log_start,
            directory,
        })
    }

    /// Whether the log start offset has moved since the leader was told, also by local retention.
    pub(crate) fn has_unreported_start<T>(&self, place: Place, replica: &Replica<T>) -> bool {
        self.wanted.get(&place).is_some_and(|it| it.log_start < replica.log().log_start_offset())
    }

    /// Partitions that the leader is not asked for any more.
    pub(crate) fn forget(&mut self, places: &[Place]) {
        for place in places {
            self.wanted.remove(place);
        }
    }

    /// Takes what came of a partition.
    pub(crate) fn take<T>(
        &self,
        replica: &mut Replica<T>,
        fetched: Fetched,
        now: Timestamp,
    ) -> Taken {
        if self.wanted.get(&fetched.place).is_some_and(|it| it.request > self.answered) {
            return Taken::Asked;
        }
        if !self.fits(fetched.place, replica) {
            return Taken::Late;
        }
        match fetched.error_code {
            ErrorCode::None => take(replica, fetched, now),
            ErrorCode::OffsetOutOfRange => Taken::Lost,
            code => Taken::Refused(code),
        }
    }

    /// Begins anew where the leader's log begins, unless the replica is another's since it was [`Taken::Lost`], or leads.
    pub(crate) fn begin_anew<T>(
        &self,
        replica: &mut Replica<T>,
        place: Place,
        start: Offset,
    ) -> bool {
        let fits = self.fits(place, replica);
        if fits {
            replica.start_at(start);
        }
        fits
    }

    /// Whether a replica is still where it was when the leader was asked.
    fn fits<T>(&self, place: Place, replica: &Replica<T>) -> bool {
        let asked = self.wanted.get(&place);
        asked.is_some_and(|then| position(replica) == Some(then.position))
    }
}

fn take<T>(replica: &mut Replica<T>, fetched: Fetched, now: Timestamp) -> Taken {
    if is_compacted_past(&fetched) {
        tracing::warn!(dir = %replica.log().dir().display(), end = %replica.log().staged(), "the leader has removed tombstones or markers that this replica lacks: replicating from the start");
        replica.discard_and_start_at(fetched.log_start_offset.max(Offset(0)));
        return Taken::Changed;
    }
    if let Some(parted) = fetched.diverging_epoch {
        let (end, high_watermark) = (replica.log().staged(), replica.log().high_watermark());
        if parted.end_offset < end {
            tracing::info!(dir = %replica.log().dir().display(), %end, epoch = %parted.epoch, leader_end = %parted.end_offset, "truncated log at diverging epoch");
        }
        // After an unclean election, the logs may diverge before this one starts.
        let is_before_start = replica.common_end(parted) < replica.log().local_log_start_offset();
        if parted.end_offset < fetched.log_start_offset || is_before_start {
            // All that it has is others', as is what it remembers of producers; or nobody can tell.
            replica.start_at(fetched.log_start_offset.max(Offset(0)));
        } else {
            replica.cut(parted);
        }
        if replica.log().high_watermark() < high_watermark {
            tracing::warn!(dir = %replica.log().dir().display(), %high_watermark, "truncated committed records after an unclean leader election");
        }
        return Taken::Changed;
    }
    replica.hear_leader(fetched.high_watermark, fetched.log_start_offset);
    let mut records = fetched.records;
    let mut taken = Taken::Heard;
    while let Some(batch) = next_batch(&mut records) {
        let batch = match batch {
            Ok(batch) => batch,
            Err(what) => {
                // The leader's disk has other bytes than it was given, or the network.
                tracing::error!(dir = %replica.log().dir().display(), what, "rejected invalid batch from the leader");
                return taken.and_trouble();
            }
        };
        let epoch = batch.header.partition_leader_epoch;
        if epoch > replica.leader_epoch() {
            // A deposed Kafka leader has truncated and refilled its segment while sending it.
            tracing::warn!(dir = %replica.log().dir().display(), %epoch, "rejected a batch with a later leader epoch than its leader's");
            return taken.and_trouble();
        }
        if replica.begins_with(&batch.header) {
            // It comes again once that is done.
            replica.start_at(batch.header.base_offset);
            replica.hear_leader(batch.header.base_offset, fetched.log_start_offset);
            return Taken::Changed;
        }
        match replica.append_replicated(batch, now) {
            Ok(()) => taken = Taken::Changed,
            // It was on its way twice.
            Err(AppendError::OffsetsNotContinuous { .. }) => {}
            Err(error) => {
                tracing::warn!(dir = %replica.log().dir().display(), %error, "failed to append replicated batch");
                return taken.and_trouble();
            }
        }
    }
    taken
}

/// Whether the leader's compaction has made this replica obsolete: see `Read::compacted_past`.
pub(super) fn is_compacted_past(fetched: &Fetched) -> bool {
    fetched.diverging_epoch.is_some() && fetched.high_watermark < Offset(0)
}

/// Whether all batches are control batches.
pub(super) fn are_markers(mut records: &[u8]) -> bool {
    while let Ok(header) = BatchHeader::parse(records) {
        if !header.attributes.is_control() {
            return false;
        }
        records = records.get(header.batch_size()..).unwrap_or_default();
    }
    true
}

/// Cuts the next whole batch from the front.
fn next_batch(records: &mut Bytes) -> Option<Result<CheckedBatch, String>> {
    let header = match BatchHeader::parse(records) {
        Ok(header) => header,
        // The end is cut where the answer was full.
        Err(_) if records.len() < protocol_compat::batch::BATCH_OVERHEAD_BYTES => return None,
        Err(error) => return Some(Err(error.to_string())),
    };
    if records.len() < header.batch_size() {
        return None;
    }
    let bytes = records.split_to(header.batch_size());
    if !header.crc_matches(&bytes) {
        return Some(Err(format!("CRC mismatch at offset {}", header.base_offset)));
    }
    Some(Ok(CheckedBatch { bytes, header, unfinished: None }))
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
    use protocol_compat::hot::fetch_response::EpochAndOffset;
    use protocol_compat::ids::{PartitionIndex, TopicId, Uuid};
    use storage::disk::sim::SimDisk;

    use super::*;
    use crate::replica::testkit::{open, run};

    const PLACE: Place = (TopicId(Uuid::from_u128(7)), PartitionIndex(0));

    /// Asks, and takes an answer while so many requests are under way: of a leader that has one batch of three records, the first of which are deleted.
    fn round(rounds: &mut Rounds, replica: &mut Replica<()>, under_way: usize) -> (Offset, Taken) {
        let directory = DirectoryId(Uuid::from_u128(1));
        rounds.ask();
        let wanted = rounds.want(PLACE, directory, replica).expect("settled");
        let mut builder = BatchBuilder::new(BatchOptions::default());
        for _ in 0..3 {
            builder.push(NewRecord::default()).expect("fits");
        }
        let fetched = Fetched {
            place: PLACE,
            error_code: ErrorCode::None,
            high_watermark: Offset(3),
            log_start_offset: Offset(2),
            diverging_epoch: None,
            records: builder.build().expect("a batch"),
        };
        rounds.answer(under_way);
        let taken = rounds.take(replica, fetched, Timestamp(1));
        run(replica);
        (wanted.fetch_offset, taken)
    }

    #[test]
    fn a_log_that_begins_within_a_batch_has_all_of_it() {
        let mut replica = open(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        let mut rounds = Rounds::default();
        replica.start_at(Offset(2));
        run(&mut replica);
        assert_eq!(round(&mut rounds, &mut replica, 0), (Offset(2), Taken::Changed));
        assert_eq!(replica.log().staged(), Offset(0), "it begins where the batch does");
        assert_eq!(round(&mut rounds, &mut replica, 0), (Offset(2), Taken::Changed));
        let log = replica.log();
        assert_eq!((log.log_start_offset(), log.high_watermark()), (Offset(2), Offset(3)));
    }

    fn response(log_start: i64, epochs: &[i32], first: i64) -> Fetched {
        let mut records = Vec::new();
        for (offset, epoch) in (first..).zip(epochs) {
            let mut builder = BatchBuilder::new(BatchOptions::default());
            builder.push(NewRecord::default()).expect("fits");
            let mut batch = builder.build().expect("a batch").to_vec();
            // The checksum covers neither field.
            batch[..8].copy_from_slice(&offset.to_be_bytes());
            batch[12..16].copy_from_slice(&epoch.to_be_bytes());
            records.extend(batch);
        }
        Fetched {
            place: PLACE,
            error_code: ErrorCode::None,
            high_watermark: Offset(first + i64::try_from(epochs.len()).expect("few")),
            log_start_offset: Offset(log_start),
            diverging_epoch: None,
            records: records.into(),
        }
    }

    fn follower(epoch: i32) -> Replica<()> {
        let mut replica = open(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        replica.follow(LeaderEpoch(epoch), &mut Vec::new());
        replica
    }

    #[test]
    fn batches_of_a_later_leader_are_not_taken_from_an_earlier_one() {
        let mut replica = follower(1);
        take(&mut replica, response(0, &[1, 1, 2], 0), Timestamp(1));
        assert_eq!(replica.log().staged(), Offset(2));
    }

    #[test]
    fn a_log_start_beyond_an_unclean_leaders_log_is_forgotten() {
        for leader_start in [0, 3, 7] {
            let mut replica = follower(0);
            take(&mut replica, response(15, &[0; 20], 0), Timestamp(1));
            run(&mut replica);
            run(&mut replica);
            assert_eq!(replica.log().log_start_offset(), Offset(15));
            replica.follow(LeaderEpoch(1), &mut Vec::new());
            let parted = EpochAndOffset { epoch: LeaderEpoch(0), end_offset: Offset(5) };
            let diverging =
                Fetched { diverging_epoch: Some(parted), ..response(leader_start, &[], 0) };
            take(&mut replica, diverging, Timestamp(1));
            replica.follow(LeaderEpoch(2), &mut Vec::new());
            run(&mut replica);
            assert_eq!(replica.fetch_offset(), Offset(leader_start));
            take(&mut replica, response(leader_start, &[1; 20], leader_start), Timestamp(1));
            run(&mut replica);
            let log = replica.log();
            assert_eq!(log.log_start_offset(), Offset(leader_start));
            assert_eq!(log.high_watermark(), Offset(leader_start + 20));
        }
    }

    #[test]
    fn an_answer_is_taken_by_the_request_that_it_is_to() {
        let mut replica = open(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        let mut rounds = Rounds::default();
        // It is asked for, again in another epoch, and then comes what was asked for first.
        rounds.ask();
        rounds.want(PLACE, DirectoryId(Uuid::from_u128(1)), &replica).expect("settled");
        replica.follow(LeaderEpoch(3), &mut Vec::new());
        assert_eq!(round(&mut rounds, &mut replica, 1).1, Taken::Asked);
    }

    #[test]
    fn a_log_begins_anew_only_where_it_was_when_its_leader_was_asked() {
        let mut replica = open::<()>(&SimDisk::new(1), "/t-0");
        run(&mut replica);
        let mut rounds = Rounds::default();
        assert!(!rounds.begin_anew(&mut replica, PLACE, Offset(5)), "nothing was asked");
        rounds.want(PLACE, DirectoryId(Uuid::from_u128(1)), &replica).expect("settled");
        replica.follow(LeaderEpoch(3), &mut Vec::new());
        assert!(!rounds.begin_anew(&mut replica, PLACE, Offset(5)), "another leads");
    }
}
