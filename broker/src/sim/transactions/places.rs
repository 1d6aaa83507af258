//! What transactions write to: partitions, and the offsets of groups.

use std::collections::BTreeSet;

use kelda_coordinator::Now;
use kelda_coordinator::group::api::{
    CommitPartition, CommitTopic, FetchTopic, OffsetCommit, OffsetFetch,
};
use kelda_coordinator::group::testkit::Story as Coordinator;
use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use kelda_coordinator::marker::{Marker, Transactional};
use kelda_coordinator::txn::transaction::Producer;

use protocol_compat::ErrorCode;
use protocol_compat::batch::BatchHeader;
use protocol_compat::batch::produce::CheckedBatch;
use protocol_compat::ids::{Offset, PartitionIndex, ProducerId};
use storage::disk::sim::SimDisk;

use crate::replica::testkit::{lead, run};
use crate::replica::{Acks, Replica};

/// A record as a partition has it: which producer wrote it, and its value; none for a marker, and whether that commits.
type Entry = (Offset, ProducerId, Result<u64, bool>);

pub(super) struct Partition {
    pub(super) replica: Replica<()>,
    entries: Vec<Entry>,
}

impl Partition {
    pub(super) fn new(disk: &SimDisk, at: usize) -> Self {
        Self { replica: lead(disk, &format!("/data-{at}")), entries: Vec::new() }
    }

    pub(super) fn append(
        &mut self,
        now: Now,
        bytes: bytes::Bytes,
        what: Result<u64, bool>,
    ) -> Result<(), ErrorCode> {
        let header = BatchHeader::parse(&bytes).expect("a batch");
        let batch = CheckedBatch { bytes, header, unfinished: None };
        let before = self.replica.log().staged();
        let appended = self.replica.append(batch, Acks::All, now.wall);
        let (appended, _) = appended.map_err(|error| error.code())?;
        if appended.base_offset == before {
            self.entries.push((before, header.producer_id, what));
        }
        run(&mut self.replica);
        Ok(())
    }

    /// What a consumer of committed records gets from an offset on, as clients find it by the list of aborted transactions, and
    /// where it goes on: at the last stable offset, or (a fault) at the end.
    pub(super) fn read(&mut self, from: i64, is_stable: bool) -> (i64, Vec<(i64, u64)>) {
        let log = self.replica.log_mut();
        let end = if is_stable { log.last_stable_offset() } else { log.written() };
        let mut aborted = log.aborted_transactions(Offset(from), end).expect("in memory");
        aborted.sort_by_key(|aborted| aborted.first_offset);
        let mut aborted = aborted.into_iter().peekable();
        let mut void = BTreeSet::new();
        let mut read = Vec::new();
        let entries = self.entries.iter().filter(|entry| (from..end.0).contains(&entry.0.0));
        for (offset, producer, what) in entries {
            while let Some(next) = aborted.next_if(|aborted| aborted.first_offset <= *offset) {
                void.insert(next.producer_id);
            }
            match what {
                Ok(value) if !void.contains(producer) => read.push((offset.0, *value)),
                Err(false) => {
                    void.remove(producer);
                }
                Ok(_) | Err(true) => {}
            }
        }
        (end.0.max(from), read)
    }
}

/// How far groups have read partition 0, as their coordinator has it.
pub(super) struct Groups(Coordinator);

impl Groups {
    pub(super) fn new() -> Self {
        Self(Coordinator::new())
    }

    pub(super) fn restart(self) -> Self {
        Self(self.0.reload())
    }

    /// A producer writes in its transaction how far a group has read.
    pub(super) fn write(&mut self, group: &str, producer: Producer, offset: i64) {
        let partition = CommitPartition {
            partition: PartitionIndex(0),
            offset: Offset(offset),
            leader_epoch: None,
            metadata: "".into(),
        };
        let commit = OffsetCommit {
            group_id: group.into(),
            generation_id: -1,
            transaction: Some(Transactional {
                id: group.into(),
                producer_id: producer.id,
                epoch: producer.epoch,
            }),
            topics: vec![CommitTopic {
                name: "data".into(),
                topic_id: None,
                partitions: vec![partition],
            }],
            ..OffsetCommit::default()
        };
        let token = self.0.ask(5, GroupRequestBody::OffsetCommit(commit));
        let GroupResponse::OffsetCommit(topics) = self.0.answer(token) else { panic!("a commit") };
        assert_eq!(topics[0].partitions[0].1, ErrorCode::None);
    }

    pub(super) fn end(&mut self, marker: Marker) {
        let token = self.0.ask(0, GroupRequestBody::EndTransaction(marker));
        assert_eq!(self.0.answer(token), GroupResponse::EndTransaction(Ok(())));
    }

    /// Where a group stands, -1 while a transaction is open that moves it.
    pub(super) fn position(&mut self, group: &str) -> i64 {
        let partitions = vec![PartitionIndex(0)];
        let topic = FetchTopic { name: "data".into(), topic_id: None, partitions };
        let (group_id, topics) = (group.into(), Some(vec![topic]));
        let fetch =
            OffsetFetch { group_id, topics, require_stable: true, ..OffsetFetch::default() };
        let token = self.0.ask(7, GroupRequestBody::OffsetFetch(fetch));
        let GroupResponse::OffsetFetch(fetched) = self.0.answer(token) else { panic!("fetched") };
        let part = &fetched.topics[0].partitions[0];
        match part.error {
            ErrorCode::None => part.offset.map_or(0, |offset| offset.0),
            _ => -1,
        }
    }
}
