//! Dead letters (KIP-1191): what a share group gives up goes to a topic that an administrator reads.
//!
//! A record is first stored as archiving (`state.rs`), then written here, then stored as archived.
//! After a crash in between it is written again, so its letter exists at least once. A failed write
//! is reported, and retried for as long as this broker leads the partition and the group names a topic.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use controller::MetadataImage;
use controller::acl::{AclOperation, TopicAccess};
use controller::dead_letters::{AUTO_CREATE, PREFIX, Rules, Unusable};
use kelda_config::dynamic;
use kelda_coordinator::group::share::config::{copies_dead_letters, dead_letter_topic};
use kelda_coordinator::share::ShareKey;
use kelda_coordinator::share_partition::{Cause, DeadBatch};
use protocol_compat::ErrorCode;
use protocol_compat::batch::{
    BATCH_OVERHEAD_BYTES, BatchBuilder, BatchError, BatchIter, BatchOptions, NewRecord, Record,
    records,
};
use protocol_compat::ids::{Offset, PartitionIndex, Timestamp};

use super::acquire::read_from;
use super::state::Held;
use super::wake;
use crate::core::Core;
use crate::kraft::auto_create::try_create_dead_letter_topic;
use crate::partition::read_error::report_io_to_owner;
use crate::partition::reader::bytes_of;
use crate::partition_client;
use crate::produce::append_own;
use crate::remote_log::read::windows::is_loading;
use crate::runtime::backoff::Backoff;
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;

/// Bytes of the log that are looked at together.
const READ_BYTES: u32 = 1 << 20;
/// Letters that are made together.
const LETTERS_MAX: i64 = 10_000;
/// The pause between two checks whether remote records are loaded.
const REMOTE_PAUSE: Duration = Duration::from_millis(20);

thread_local! {
    static RETRY_WARNINGS: Quiet = Quiet::new(5, Duration::from_secs(10));
    static ACL_WARNINGS: Quiet = Quiet::new(1, Duration::from_secs(10));
}

/// The header that says why a letter lacks the key, value and headers of its record.
const OMISSION: &str = "__dlq.errors.copy.omitted";
const NOT_ENABLED: &str = "errors.deadletterqueue.copy.record.enable is not true.";
const MORE_READERS: &str = "The dead letter topic has readers that the record's topic denies.";
const DELETED: &str = "The record is no longer in its topic.";
const UNDECODABLE: &str = "The record's batch cannot be decoded.";
const TOO_LARGE: &str = "The copy exceeds max.message.bytes of the dead letter topic.";

/// Why there are no letters.
#[derive(Debug, thiserror::Error)]
enum Undelivered {
    #[error("the group no longer has a dead letter topic")]
    NoTopic,
    #[error(transparent)]
    Unusable(#[from] Unusable),
    #[error("the write to topic {0} failed with {1}")]
    Refused(String, ErrorCode),
    #[error("the read of the records failed with {0}")]
    Read(ErrorCode),
    #[error(transparent)]
    Batch(#[from] BatchError),
    #[error("the broker is stopping")]
    Stopping,
    #[error("the replica has failed")]
    Unreadable,
}

fn record_count(batch: &DeadBatch) -> u64 {
    u64::try_from(batch.last - batch.first + 1).unwrap_or(0)
}

fn topic_name(core: &Core, key: &ShareKey) -> Arc<str> {
    let name = core.image().topics().by_id(key.topic).map(|topic| Arc::clone(topic.name()));
    name.unwrap_or_else(|| key.topic.to_string().into())
}

/// Counts and logs records that the group gives up without a letter.
pub(super) fn report_dropped(core: &Core, key: &ShareKey, batch: &DeadBatch) {
    core.shared.dead_letters.update(&key.group, |it| it.dropped += record_count(batch));
    tracing::warn!(
        group = %key.group, topic = %topic_name(core, key), partition = %key.partition,
        first_offset = batch.first, last_offset = batch.last, deliveries = batch.delivery_count,
        "dropped records after their last delivery: the share group has no dead letter topic"
    );
}

/// Reports records as waiting for their letters, until it is dropped.
struct Waiting<'a> {
    core: &'a Core,
    group: &'a Arc<str>,
    records: u64,
}

impl<'a> Waiting<'a> {
    fn new(core: &'a Core, group: &'a Arc<str>, batches: &[DeadBatch]) -> Self {
        let records = batches.iter().map(record_count).sum();
        core.shared.dead_letters.update(group, |it| it.waiting += records);
        Self { core, group, records }
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.core.shared.dead_letters.update(self.group, |it| it.waiting -= self.records);
    }
}

fn report_failure(core: &Core, key: &ShareKey, batch: &DeadBatch, error: &Undelivered) {
    core.shared.dead_letters.update(&key.group, |it| {
        (it.attempts, it.failures) = (it.attempts + 1, it.failures + 1);
        it.cause = error.to_string();
    });
    if let Some(suppressed) = RETRY_WARNINGS.with(|it| it.line(monotonic())) {
        tracing::warn!(
            group = %key.group, topic = %topic_name(core, key), partition = %key.partition,
            first_offset = batch.first, last_offset = batch.last, %error, suppressed,
            "failed to write records to the dead letter queue: retrying"
        );
    }
}

/// Writes the letters of records that are stored as archiving, and then archives the records.
pub(super) async fn write(core: Rc<Core>, held: Rc<Held>, dead: Vec<DeadBatch>) {
    let key = &held.key;
    let mut retry = None;
    for (index, batch) in dead.iter().enumerate() {
        let (mut progress, mut backoff) =
            (Progress { next: batch.first, built: VecDeque::new() }, Backoff::default());
        loop {
            match deliver(&core, key, *batch, &mut progress).await {
                Ok(()) => break,
                // An administrator has removed the topic from the group's configs.
                Err(Undelivered::NoTopic) => break report_dropped(&core, key, batch),
                // The next start or the next leader goes on with them.
                Err(Undelivered::Stopping | Undelivered::Unreadable) => return,
                Err(error) => report_failure(&core, key, batch, &error),
            }
            if retry.is_none() {
                let waiting = Waiting::new(&core, &key.group, &dead[index..]);
                retry = Some((waiting, held.retry_turn.lock().await));
            } else {
                backoff.pause().await;
                held.compare_if_due(&core).await;
            }
            if held.has_failed() || core.shared.is_stopping() {
                return;
            }
        }
        held.machine.borrow_mut().buried(batch);
        held.write(&core);
        wake(&core, key);
    }
}

/// Where a retry continues, so that it repeats at most the batch that failed.
struct Progress {
    /// The first offset without a letter.
    next: i64,
    /// Batches of letters that are not committed yet.
    built: VecDeque<LetterBatch>,
}

#[derive(Debug)]
struct LetterBatch {
    /// The offset of the first record that has its letter here.
    first: i64,
    letters: u64,
    bytes: Bytes,
}

async fn deliver(
    core: &Rc<Core>,
    key: &ShareKey,
    dead: DeadBatch,
    Progress { next, built }: &mut Progress,
) -> Result<(), Undelivered> {
    let queue = queue(core, &key.group).await?;
    let image = core.image();
    // With its topic the records have gone.
    let Some(source) = image.topics().by_id(key.topic) else { return Ok(()) };
    let Some(topic) = core.partitions.topic_by_name(&queue) else {
        return Err(Undelivered::Refused(queue, ErrorCode::UnknownTopicOrPartition));
    };
    let count = image.topics().by_id(topic.id).map_or(1, |topic| topic.partition_count());
    let index = i32::try_from(count).map_or(0, |count| key.partition.0 % count.max(1));
    let letters = Letters {
        topic: Arc::clone(source.name()),
        key: key.clone(),
        dead,
        batch_bytes_max: topic.config().max_message_bytes,
        omission: omission(core, &image, &key.group, (source.name(), &queue)),
        unfolded_bytes_max: core.config().socket_request_max_bytes,
        skips_unreadable: true,
    };

    loop {
        while let Some(batch) = built.front() {
            let to = (&*queue, PartitionIndex(index));
            let bytes = batch.bytes.clone();
            if let Err(code) =
                partition_client::append(core, to, bytes, append_own, Duration::MAX).await
            {
                if !code.is_retriable() {
                    // The next attempt builds the letters under the configs of that time.
                    *next = batch.first;
                    built.clear();
                }
                return Err(Undelivered::Refused(queue, code));
            }
            core.shared.dead_letters.update(&key.group, |it| {
                (it.attempts, it.letters) = (it.attempts + 1, it.letters + batch.letters);
            });
            built.pop_front();
        }
        if *next > dead.last {
            return Ok(());
        }
        let (from, mut slice, mut letters) = (*next, None, letters.clone());
        // A range that ran out of deliveries can include transaction markers.
        if letters.omission.is_none() || dead.cause == Cause::Deliveries {
            let read = read_from(core, key, from, READ_BYTES, false).await;
            // A replica that stays online, for example without a free descriptor, has no successor.
            let has_failed = || core.shared.replicas.offline((key.topic, key.partition)).is_some();
            if read.error != ErrorCode::None && has_failed() {
                return Err(Undelivered::Unreadable);
            }
            if read.slice.is_none() && is_loading(core, (key.topic, key.partition), Offset(from)) {
                tokio::time::sleep(REMOTE_PAUSE).await;
                continue;
            }
            match read.error {
                // A new leader's high watermark is still behind.
                ErrorCode::None if from >= read.high_watermark => {
                    return Err(Undelivered::Read(ErrorCode::OffsetNotAvailable));
                }
                ErrorCode::None => slice = read.slice,
                ErrorCode::OffsetOutOfRange => {
                    let start = partition_client::log_start(core, (source.name(), key.partition));
                    let Offset(start) = start.await.map_err(Undelivered::Read)?;
                    if start > from {
                        // The later records of the range are still there.
                        letters.dead.last = dead.last.min(start - 1);
                    }
                }
                code => return Err(Undelivered::Read(code)),
            }
        }
        let now = core.wall_clock();
        let size = slice.as_ref().map_or(0, |slice| slice.len as usize);
        let max_bytes = letters.unfolded_bytes_max;
        let job = move |limit| {
            let letters = Letters {
                unfolded_bytes_max: limit,
                skips_unreadable: limit == max_bytes,
                ..letters
            };
            // A record that is no longer in the log gets a letter that says where it was.
            match slice.as_ref().map(bytes_of).transpose() {
                Ok(bytes) => letters.write(from, &bytes.unwrap_or_default(), now).map(Ok),
                Err(cause) => Ok(Err(cause)),
            }
        };
        let written = core.shared.memory.convert_stored(&core.shared.pool, size, max_bytes, job);
        let (batches, end) = match written.await.map_err(|_| Undelivered::Stopping)?? {
            Ok(written) => written,
            Err(cause) => {
                report_io_to_owner(core, key.topic, key.partition, cause).await;
                return Err(Undelivered::Unreadable);
            }
        };
        (*built, *next) = (batches.into(), end);
    }
}

/// Why a group's letters have no copies of a topic's records, if they have none. Whoever may
/// configure the group chooses the `queue`, and must not gain the records by that.
fn omission(
    core: &Core,
    image: &MetadataImage,
    group: &str,
    (topic, queue): (&str, &str),
) -> Option<&'static str> {
    if !copies_dead_letters(image, group) {
        return Some(NOT_ENABLED);
    }
    let (config, acls) = (core.config(), image.acls());
    let (super_users, is_open) = (config.authorizer()?.super_users, config.opens_without_acls());
    let [copy, original] = [queue, topic].map(|name| TopicAccess { name, acls, is_open });
    let excess = copy.excess_over(original, &[AclOperation::Read], |it| {
        super_users.iter().any(|user| user == it)
    })?;
    if let Some(suppressed) = ACL_WARNINGS.with(|it| it.line(monotonic())) {
        tracing::warn!(
            group,
            topic,
            queue,
            suppressed,
            "dead letters omit their records: the dead letter topic allows {excess}, which the \
             records' topic denies"
        );
    }
    Some(MORE_READERS)
}

/// The topic that takes the letters of a group.
async fn queue(core: &Rc<Core>, group: &str) -> Result<String, Undelivered> {
    let image = core.image();
    let node = core.shared.node_id();
    let settings = dynamic::effective(&core.config().settings, image.configs(), node);
    let name = dead_letter_topic(&image, group).ok_or(Undelivered::NoTopic)?.trim().to_owned();
    let rules = Rules { prefix: settings.text(PREFIX), creates_topics: settings.flag(AUTO_CREATE) };
    rules.check(&image, &name)?;
    if image.topics().by_name(&name).is_none()
        && let Err(code) = try_create_dead_letter_topic(core, &name).await
    {
        return Err(Undelivered::Refused(name, code));
    }
    Ok(name)
}

/// What a piece of a log has of the records that letters are about.
#[derive(Default)]
struct Found {
    records: BTreeMap<i64, Record>,
    /// The offsets of the batches that could not be decoded to their end.
    undecodable: Vec<Range<i64>>,
    /// The offset after the piece; `None` if the piece is empty.
    end: Option<i64>,
}

/// Letters of records that were given up together.
#[derive(Clone, Debug)]
struct Letters {
    /// The name of the topic that they are of.
    topic: Arc<str>,
    key: ShareKey,
    dead: DeadBatch,
    /// Of their batches.
    batch_bytes_max: usize,
    /// Of what one batch of the log may unfold to.
    unfolded_bytes_max: usize,
    /// Whether a batch that cannot be decompressed gets letters without copies. Otherwise it is an
    /// error, and the caller retries with a higher limit.
    skips_unreadable: bool,
    /// Why no letter includes the key, value and headers of its record.
    omission: Option<&'static str>,
}

impl Letters {
    /// Batches of letters from the record at `from` on, and the offset with which the next ones
    /// begin. The copies come from `log`, a piece of the records' partition.
    fn write(
        &self,
        from: i64,
        log: &Bytes,
        now: Timestamp,
    ) -> Result<(Vec<LetterBatch>, i64), BatchError> {
        let found = self.read(log, from)?;
        let end = found.end.unwrap_or(i64::MAX).min(self.dead.last + 1).min(from + LETTERS_MAX);
        let numbers = [self.key.partition.0.to_string(), self.dead.delivery_count.to_string()];
        let mut full = Vec::new();
        let new_batch = || BatchBuilder::new(BatchOptions::default());
        let (mut batch, mut first, mut letters) = (new_batch(), from, 0);
        let headers = BatchIter::new(log).map_while(Result::ok).map(|batch| batch.header);
        let markers: Vec<_> =
            headers.filter(|it| it.attributes.is_control()).map(|it| it.base_offset.0).collect();
        for offset in (from..end).filter(|offset| markers.binary_search(offset).is_err()) {
            let (place, record) = (offset.to_string(), found.records.get(&offset));
            let omission = self.omission.unwrap_or_else(|| match record {
                Some(_) => TOO_LARGE,
                None if found.undecodable.iter().any(|it| it.contains(&offset)) => UNDECODABLE,
                None => DELETED,
            });
            let headers = [
                ("__dlq.errors.topic", &*self.topic),
                ("__dlq.errors.partition", &numbers[0]),
                ("__dlq.errors.offset", &place),
                ("__dlq.errors.group", &self.key.group),
                ("__dlq.errors.delivery.count", &numbers[1]),
                ("__dlq.errors.message", self.dead.cause.text()),
                (OMISSION, omission),
            ];
            let headers = headers.map(|(name, value)| (name.as_bytes(), Some(value.as_bytes())));
            let mut letter =
                NewRecord { timestamp: now, headers: &headers, ..NewRecord::default() };
            let mut copied_headers = Vec::new();
            if let Some(record) = record {
                // The headers of an earlier dead letter would contradict the new ones.
                let original = record.headers.iter().map(|it| (&*it.key, it.value.as_deref()));
                copied_headers
                    .extend(original.filter(|(key, _)| headers.iter().all(|(own, _)| own != key)));
                copied_headers.extend(headers.iter().filter(|it| it.0 != OMISSION.as_bytes()));
                let copy = NewRecord {
                    headers: &copied_headers,
                    key: record.key.as_deref(),
                    value: record.value.as_deref(),
                    ..letter
                };
                if BATCH_OVERHEAD_BYTES + size_bytes(&copy) <= self.batch_bytes_max {
                    letter = copy;
                }
            }
            if letters > 0 && batch.size_bytes() + size_bytes(&letter) > self.batch_bytes_max {
                full.push(LetterBatch { first, letters, bytes: batch.build()? });
                (batch, first, letters) = (new_batch(), offset, 0);
            }
            batch.push(letter)?;
            letters += 1;
        }
        if letters > 0 {
            full.push(LetterBatch { first, letters, bytes: batch.build()? });
        }
        Ok((full, end))
    }

    fn read(&self, log: &Bytes, from: i64) -> Result<Found, BatchError> {
        let (mut found, mut held_bytes) = (Found::default(), 0);
        for batch in BatchIter::new(log).map_while(Result::ok) {
            let offsets = batch.header.base_offset.0..batch.header.next_offset().0;
            if offsets.start > self.dead.last {
                break;
            }
            found.end = Some(offsets.end).filter(|end| *end > from);
            let bytes = log.slice(batch.position..batch.position + batch.bytes.len());
            if batch.header.attributes.is_control() || self.omission.is_some() {
                continue;
            }
            let list = match records(&bytes, self.unfolded_bytes_max) {
                Ok(list) => list,
                Err(_) if self.skips_unreadable => {
                    found.undecodable.push(offsets);
                    continue;
                }
                Err(error) => return Err(error),
            };
            for record in list {
                let Ok(record) = record else {
                    found.undecodable.push(offsets);
                    break;
                };
                let headers = record.headers.iter().flat_map(|it| it.value.iter().chain([&it.key]));
                let fields = record.key.iter().chain(&record.value).chain(headers);
                held_bytes += fields.map(Bytes::len).sum::<usize>();
                if (from..=self.dead.last).contains(&record.offset.0) {
                    found.records.insert(record.offset.0, record);
                }
            }
            // Each record keeps its decompressed batch in memory.
            if !found.records.is_empty() && held_bytes >= self.unfolded_bytes_max / 2 {
                break;
            }
        }
        Ok(found)
    }
}

/// Bytes of a record in a batch, or a few more.
fn size_bytes(record: &NewRecord<'_>) -> usize {
    let fields = record.headers.iter().flat_map(|(key, value)| [Some(*key), *value]);
    let fields = fields.chain([record.key, record.value]);
    // Lengths, deltas and counts take up to 5 bytes each.
    fields.map(|field| field.map_or(1, |field| field.len() + 5)).sum::<usize>() + 30
}

#[cfg(test)]
mod tests {
    use protocol_compat::batch::RecordHeader;
    use protocol_compat::ids::{Offset, TopicId, Uuid};

    use super::*;

    fn letters(first: i64, last: i64, batch_bytes_max: usize) -> Letters {
        Letters {
            topic: "orders".into(),
            key: ShareKey {
                group: "g".into(),
                topic: TopicId(Uuid::from_u128(1)),
                partition: PartitionIndex(3),
            },
            dead: DeadBatch { first, last, delivery_count: 2, cause: Cause::Rejected },
            batch_bytes_max,
            unfolded_bytes_max: 1 << 20,
            skips_unreadable: true,
            omission: None,
        }
    }

    fn log(first: i64, values: &[usize]) -> Bytes {
        let options = BatchOptions { base_offset: Offset(first), ..BatchOptions::default() };
        let mut batch = BatchBuilder::new(options);
        for size in values {
            let value = vec![b'v'; *size];
            let record = NewRecord { key: Some(b"k"), value: Some(&value), ..NewRecord::default() };
            batch.push(record).expect("fits");
        }
        batch.build().expect("a batch")
    }

    fn read(batches: &[LetterBatch]) -> Vec<Record> {
        let lists = batches.iter().map(|batch| records(&batch.bytes, 1 << 20).expect("a batch"));
        lists.flatten().map(|record| record.expect("a record")).collect()
    }

    fn header(record: &Record, name: &str) -> String {
        let find = |header: &&RecordHeader| header.key == name.as_bytes();
        let value = record.headers.iter().find(find).and_then(|header| header.value.clone());
        String::from_utf8(value.expect("a value").to_vec()).expect("text")
    }

    #[test]
    fn a_letter_says_what_became_of_a_record_and_has_what_is_left_of_it() {
        // The batch at 10 has three records, of which the last is rejected, and the log has nothing more yet.
        let piece = log(10, &[1, 2, 3]);
        let letters = letters(12, 14, 1 << 20);
        let (batches, next) = letters.write(12, &piece, Timestamp(7)).expect("written");
        assert_eq!(next, 13);
        let [letter] = &read(&batches)[..] else { panic!("one letter") };
        assert_eq!((letter.timestamp, letter.key.as_deref()), (Timestamp(7), Some(&b"k"[..])));
        assert_eq!(letter.value.as_deref(), Some(&b"vvv"[..]));
        for (name, value) in [
            ("__dlq.errors.topic", "orders"),
            ("__dlq.errors.partition", "3"),
            ("__dlq.errors.offset", "12"),
            ("__dlq.errors.group", "g"),
            ("__dlq.errors.delivery.count", "2"),
            ("__dlq.errors.message", "Offset rejected by client."),
        ] {
            assert_eq!(header(letter, name), value);
        }
        let (batches, next) = letters.write(13, &Bytes::new(), Timestamp(7)).expect("written");
        let rest = read(&batches);
        assert_eq!((next, rest.len()), (15, 2));
        assert!(rest.iter().all(|letter| letter.key.is_none() && letter.value.is_none()));
        assert_eq!(header(&rest[0], OMISSION), DELETED);
    }

    #[test]
    fn a_letter_without_a_copy_says_why() {
        let mut damaged = log(0, &[1]).to_vec();
        // The attributes claim gzip.
        damaged[22] = 1;
        for (piece, omission, why) in
            [(log(0, &[1]), Some(NOT_ENABLED), NOT_ENABLED), (damaged.into(), None, UNDECODABLE)]
        {
            let letters = Letters { omission, ..letters(0, 0, 1 << 20) };
            let (batches, _) = letters.write(0, &piece, Timestamp(7)).expect("written");
            assert_eq!(header(&read(&batches)[0], OMISSION), why);
        }
    }

    /// KAFKA-21197.
    #[test]
    fn a_copy_keeps_the_original_headers_except_those_of_an_earlier_letter() {
        let trace = (&b"trace"[..], Some(&b"7"[..]));
        let stale = (&b"__dlq.errors.offset"[..], Some(&b"99"[..]));
        let mut headers = vec![trace, stale];
        headers.extend([(&b"null"[..], None); 100]);
        let mut batch = BatchBuilder::new(BatchOptions::default());
        batch.push(NewRecord { headers: &headers, ..NewRecord::default() }).expect("fits");
        let piece = batch.build().expect("a batch");
        // Headers that do not fit the topic are left out, like a key and a value.
        for (batch_bytes_max, copied) in [(1 << 20, 101), (600, 0)] {
            let written = letters(0, 0, batch_bytes_max).write(0, &piece, Timestamp(7));
            let [letter] = &read(&written.expect("written").0)[..] else { panic!("one letter") };
            assert_eq!(letter.headers.len(), if copied > 0 { copied + 6 } else { 7 });
            assert_eq!(letter.headers[0].key == trace.0, copied > 0);
            assert_eq!(header(letter, "__dlq.errors.offset"), "0");
        }
    }

    /// KAFKA-21356.
    #[test]
    fn batches_after_the_dead_records_are_not_read() {
        let piece = Bytes::from([log(0, &[1]), log(1, &[1]), log(2, &[1])].concat());
        let found = letters(0, 0, 1 << 20).read(&piece, 0).expect("read");
        assert_eq!((found.records.len(), found.end), (1, Some(1)));
    }

    #[test]
    fn one_step_copies_a_bounded_amount_of_records() {
        let piece = Bytes::from([log(0, &[600]), log(1, &[600])].concat());
        let letters = Letters { unfolded_bytes_max: 1000, ..letters(0, 1, 1 << 20) };
        for offset in [0, 1] {
            let (batches, next) = letters.write(offset, &piece, Timestamp(7)).expect("written");
            let [letter] = &read(&batches)[..] else { panic!("one letter") };
            assert_eq!((letter.value.as_ref().map(Bytes::len), next), (Some(600), offset + 1));
        }
    }

    #[test]
    fn letters_are_as_large_as_their_topic_takes_them() {
        let piece = log(0, &[100, 5_000, 100, 600, 600]);
        let letters = letters(0, 4, 1_000);
        let (batches, _) = letters.write(0, &piece, Timestamp(7)).expect("written");
        assert!(batches.iter().all(|batch| batch.bytes.len() <= 1_000));
        for batch in batches.chunks(1) {
            assert_eq!(header(&read(batch)[0], "__dlq.errors.offset"), batch[0].first.to_string());
        }
        assert_eq!(header(&read(&batches)[1], OMISSION), TOO_LARGE);
        let sizes = read(&batches).into_iter().map(|letter| letter.value.map(|value| value.len()));
        let due = [Some(100), None, Some(100), Some(600), Some(600)];
        assert_eq!(sizes.collect::<Vec<_>>(), due);
    }
}
