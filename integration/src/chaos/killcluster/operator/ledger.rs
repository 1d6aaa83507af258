//! What the clients were told, which losses were reported, and the comparison with what is served.
//!
//! The `history` checker allows no loss and no compaction. The ledger allows exactly the losses
//! that a procedure reported before the clients could notice them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use anyhow::{Context, Result, bail, ensure};

use crate::wire::batch::{Record, now_ms};

/// A partition that the clients write to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Partition {
    pub(super) topic: &'static str,
    pub(super) index: i32,
    pub(super) is_compacted: bool,
}

impl fmt::Display for Partition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.index)
    }
}

/// A position in the order of acknowledgements.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) struct Moment(u64);

/// A record in the ledger. The record's value contains this number.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordId(usize);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Outcome {
    Unknown,
    Acknowledged(Moment),
    /// Aborted, or found missing by an earlier check. No replica may serve the record.
    Absent,
}

#[derive(Debug)]
struct Entry {
    partition: Partition,
    /// Each key has one writer, so the entries of a key are in offset order.
    key: String,
    is_tombstone: bool,
    is_transactional: bool,
    offset: Option<i64>,
    outcome: Outcome,
    is_reported_lost: bool,
}

impl Entry {
    fn is_required(&self) -> bool {
        matches!(self.outcome, Outcome::Acknowledged(_)) && !self.is_reported_lost
    }
}

/// Every record, offset commit and producer id of one episode.
#[derive(Default)]
pub(super) struct Ledger {
    entries: Vec<Entry>,
    now: Moment,
    /// The acknowledged offset commits that were not reported lost. The offsets increase.
    commits: Vec<(Moment, i64)>,
    /// The client and the highest epoch of each producer id.
    producer_ids: BTreeMap<i64, (String, i16)>,
    /// Counts the events after which a broker may reject a producer's epoch or sequence.
    disruptions: u32,
    anomalies: Vec<String>,
}

impl Ledger {
    pub(super) fn now(&self) -> Moment {
        self.now
    }

    fn tick(&mut self) -> Moment {
        self.now.0 += 1;
        self.now
    }

    /// Registers a record before it is sent.
    pub(super) fn add(&mut self, partition: Partition, key: String, kind: RecordKind) -> RecordId {
        self.entries.push(Entry {
            partition,
            key,
            is_tombstone: kind == RecordKind::Tombstone,
            is_transactional: kind == RecordKind::Transactional,
            offset: None,
            outcome: Outcome::Unknown,
            is_reported_lost: false,
        });
        RecordId(self.entries.len() - 1)
    }

    pub(super) fn record(&self, id: RecordId) -> Record {
        let entry = &self.entries[id.0];
        let mut record = Record::keyed(&entry.key, &format!("record-{:06}", id.0)).at(now_ms());
        record.value.take_if(|_| entry.is_tombstone);
        record
    }

    pub(super) fn appended(&mut self, ids: &[RecordId], base_offset: i64) {
        (base_offset..).zip(ids).for_each(|(offset, id)| self.entries[id.0].offset = Some(offset));
    }

    pub(super) fn acknowledged(&mut self, ids: &[RecordId]) {
        let now = self.tick();
        ids.iter().for_each(|id| self.entries[id.0].outcome = Outcome::Acknowledged(now));
    }

    pub(super) fn aborted(&mut self, ids: &[RecordId]) {
        ids.iter().for_each(|id| self.entries[id.0].outcome = Outcome::Absent);
    }

    pub(super) fn committed(&mut self, offset: i64) {
        let now = self.tick();
        self.commits.push((now, offset));
    }

    /// The lowest offset that the group may have.
    pub(super) fn commit_floor(&self) -> Option<i64> {
        self.commits.last().map(|(_, offset)| *offset)
    }

    /// Notes a producer id and epoch from a response. Neither may be issued twice.
    pub(super) fn issued(&mut self, client: &str, id: i64, epoch: i16) {
        if let Some((owner, last)) = self.producer_ids.insert(id, (client.to_owned(), epoch))
            && (owner != client || epoch <= last)
        {
            self.anomaly(format!(
                "{client} got producer id {id} with epoch {epoch}, but {owner} had epoch {last}"
            ));
        }
    }

    /// Allows each client to get its own epochs again.
    pub(super) fn forget_producer_epochs(&mut self) {
        self.producer_ids.values_mut().for_each(|(_, epoch)| *epoch = -1);
    }

    pub(super) fn disruptions(&self) -> u32 {
        self.disruptions
    }

    /// Allows brokers to reject the current epoch of each producer.
    pub(super) fn disrupt_producers(&mut self) {
        self.disruptions += 1;
    }

    /// A backup from `moment` was restored, which loses everything acknowledged since.
    pub(super) fn report_restore(&mut self, moment: Moment) {
        self.commits.retain(|(at, _)| *at <= moment);
        self.report(|it| matches!(it.outcome, Outcome::Acknowledged(at) if at > moment));
    }

    /// A partition continues from a copy that ended at `moment`.
    pub(super) fn report_loss_since(&mut self, partition: Partition, moment: Moment) {
        let is_earlier = |outcome| matches!(outcome, Outcome::Acknowledged(at) if at <= moment);
        self.report(|it| it.partition == partition && !is_earlier(it.outcome));
    }

    /// A repair gave up these offsets. The older values of their keys may have been compacted.
    pub(super) fn report_lost_offsets(&mut self, partition: Partition, lost: &RangeInclusive<i64>) {
        let is_lost = |it: &Entry| it.offset.is_some_and(|offset| lost.contains(&offset));
        let entries = self.entries.iter().filter(|it| it.partition == partition && is_lost(it));
        let keys: BTreeSet<_> = entries.map(|it| it.key.clone()).collect();
        self.report(|it| {
            let is_older = it.offset.is_some_and(|offset| offset < *lost.start());
            let is_superseded = partition.is_compacted && is_older && keys.contains(&it.key);
            it.partition == partition && (is_lost(it) || is_superseded)
        });
    }

    /// A repair aborted the transaction within these offsets.
    pub(super) fn report_abort(&mut self, partition: Partition, range: &RangeInclusive<i64>) {
        let entries = self.entries.iter().filter(|it| it.partition == partition);
        let offsets = entries.filter(|it| it.is_transactional).filter_map(|it| it.offset);
        for offset in offsets.filter(|offset| range.contains(offset)).collect::<Vec<_>>() {
            self.report_lost_offsets(partition, &(offset..=offset));
        }
    }

    /// A repair said that aborted records can return.
    pub(super) fn report_lost_aborts(&mut self, partition: Partition) {
        let entries = self.entries.iter_mut().filter(|it| it.partition == partition);
        for entry in entries.filter(|it| it.outcome == Outcome::Absent) {
            entry.outcome = Outcome::Unknown;
        }
    }

    fn report(&mut self, is_lost: impl Fn(&Entry) -> bool) {
        self.disrupt_producers();
        self.entries.iter_mut().filter(|it| is_lost(it)).for_each(|it| it.is_reported_lost = true);
    }

    /// Fails unless `dump` shows every record that a partition acknowledged after `moment`.
    pub(super) fn check_dump(
        &self,
        partition: Partition,
        moment: Moment,
        dump: &str,
    ) -> Result<()> {
        let mut found = 0;
        for (id, entry) in self.entries.iter().enumerate() {
            let is_later = matches!(entry.outcome, Outcome::Acknowledged(at) if at > moment);
            if entry.partition == partition && is_later && !entry.is_tombstone {
                let is_there = dump.contains(&format!("record-{id:06}"));
                ensure!(is_there || !entry.is_reported_lost, "{entry:?} was not set aside");
                found += usize::from(is_there);
            }
        }
        ensure!(found > 0, "no record of {partition} was set aside");
        Ok(())
    }

    pub(super) fn anomaly(&mut self, text: String) {
        self.anomalies.push(text);
    }

    pub(super) fn ensure_no_anomaly(&self) -> Result<()> {
        ensure!(self.anomalies.is_empty(), "{}", self.anomalies.join("; "));
        Ok(())
    }

    /// The number of records that must be served.
    pub(super) fn required(&self) -> usize {
        self.entries.iter().filter(|it| it.is_required()).count()
    }

    /// Compares a complete `read_committed` read of a partition with the ledger. The read decides
    /// the fate of each record that was in doubt, so that later reads must agree with it.
    pub(super) fn check(&mut self, partition: Partition, records: &[Record]) -> Result<()> {
        let (mut served, mut table) = (BTreeSet::new(), BTreeMap::new());
        for record in records {
            let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
            let id = record.value.as_deref().map(|value| self.identify(partition, record, value));
            let id = id.transpose()?;
            ensure!(id.is_none_or(|id| served.insert(id)), "served twice: {record:?}");
            table.insert(key.into_owned(), id);
        }
        if partition.is_compacted {
            self.check_table(partition, &table)?;
        }
        let now = self.tick();
        let mut lost = Vec::new();
        for (id, entry) in self.entries.iter_mut().enumerate() {
            if served.contains(&id) {
                entry.is_reported_lost = false;
                if entry.outcome == Outcome::Unknown {
                    entry.outcome = Outcome::Acknowledged(now);
                }
            } else if entry.partition == partition && !partition.is_compacted {
                lost.extend(entry.offset.filter(|_| entry.is_required()));
                entry.outcome = Outcome::Absent;
            }
        }
        let (count, first) = (lost.len(), &lost[..lost.len().min(20)]);
        ensure!(count == 0, "{count} acknowledged records are lost, at offsets {first:?}");
        Ok(())
    }

    fn identify(&self, partition: Partition, record: &Record, value: &[u8]) -> Result<usize> {
        let (offset, value) = (record.offset, String::from_utf8_lossy(value));
        let id = value.strip_prefix("record-").and_then(|id| id.parse::<usize>().ok());
        let found = id.and_then(|id| Some((id, self.entries.get(id)?)));
        let (id, entry) = found.with_context(|| format!("nobody sent {value} at {offset}"))?;
        let is_in_place = entry.partition == partition
            && record.key.as_deref() == Some(entry.key.as_bytes())
            && entry.offset.is_none_or(|acknowledged| acknowledged == offset);
        ensure!(is_in_place, "{entry:?} is served at offset {offset}");
        ensure!(entry.outcome != Outcome::Absent, "an aborted or lost record is served: {entry:?}");
        Ok(id)
    }

    /// Each key must have its last acknowledged value, or a later one that is in doubt.
    fn check_table(
        &self,
        partition: Partition,
        table: &BTreeMap<String, Option<usize>>,
    ) -> Result<()> {
        let mut allowed = BTreeMap::new();
        for (id, entry) in self.entries.iter().enumerate() {
            if entry.partition == partition && entry.outcome != Outcome::Absent {
                let values = allowed.entry(&entry.key).or_insert_with(|| vec![None]);
                if entry.is_required() {
                    values.clear();
                }
                values.push((!entry.is_tombstone).then_some(id));
            }
        }
        for (key, values) in allowed {
            let value = table.get(key).copied().flatten();
            if !values.contains(&value) {
                bail!("key {key} has the value of record {value:?} instead of one of {values:?}");
            }
        }
        Ok(())
    }
}

/// How a record is written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum RecordKind {
    Plain,
    Tombstone,
    Transactional,
}

#[cfg(test)]
mod tests {
    use super::*;

    const LOG: Partition = Partition { topic: "log", index: 0, is_compacted: false };
    const TABLE: Partition = Partition { topic: "table", index: 0, is_compacted: true };

    /// Acknowledges one record for each kind, all with one key, and returns them as served.
    fn write(ledger: &mut Ledger, partition: Partition, kinds: &[RecordKind]) -> Vec<Record> {
        let write = |kind: &RecordKind| {
            let offset = i64::try_from(ledger.entries.len()).expect("few records");
            let id = ledger.add(partition, "key".to_owned(), *kind);
            ledger.appended(&[id], offset);
            ledger.acknowledged(&[id]);
            Record { offset, ..ledger.record(id) }
        };
        kinds.iter().map(write).collect()
    }

    #[test]
    fn only_a_reported_loss_is_accepted() {
        for (reported, is_accepted) in [(1..=1, true), (2..=2, false)] {
            let mut ledger = Ledger::default();
            let mut records = write(&mut ledger, LOG, &[RecordKind::Plain; 3]);
            records.remove(1);
            ledger.report_lost_offsets(LOG, &reported);
            assert_eq!(ledger.check(LOG, &records).is_ok(), is_accepted);
        }
    }

    #[test]
    fn a_restore_excuses_nothing_that_is_acknowledged_afterwards() {
        let mut ledger = Ledger::default();
        let backup = ledger.now();
        write(&mut ledger, LOG, &[RecordKind::Plain]);
        ledger.report_restore(backup);
        ledger.check(LOG, &[]).expect("the loss was reported");
        write(&mut ledger, LOG, &[RecordKind::Plain]);
        assert!(ledger.check(LOG, &[]).is_err());
    }

    #[test]
    fn replicas_must_agree_on_a_reported_loss() {
        for is_served_first in [true, false] {
            let mut ledger = Ledger::default();
            let records = write(&mut ledger, LOG, &[RecordKind::Plain]);
            ledger.report_lost_offsets(LOG, &(0..=0));
            let (first, second) = records.split_at(usize::from(is_served_first));
            ledger.check(LOG, first).expect("either is right");
            assert!(ledger.check(LOG, second).is_err());
        }
    }

    #[test]
    fn a_deleted_key_must_not_return() {
        let mut ledger = Ledger::default();
        let records = write(&mut ledger, TABLE, &[RecordKind::Plain, RecordKind::Tombstone]);
        ledger.check(TABLE, &records).expect("not compacted yet");
        ledger.check(TABLE, &[]).expect("compacted");
        assert!(ledger.check(TABLE, &records[..1]).is_err());
    }

    #[test]
    fn a_producer_id_or_epoch_is_issued_once() {
        for (client, epoch, is_accepted) in [("a", 4, true), ("a", 3, false), ("b", 4, false)] {
            let mut ledger = Ledger::default();
            ledger.issued("a", 7, 3);
            ledger.issued(client, 7, epoch);
            assert_eq!(ledger.ensure_no_anomaly().is_ok(), is_accepted);
        }
    }
}
