//! The object store that all nodes share. A request that was sent outlives its process.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kelda_client::clock::wall_clock;
use kelda_objects::{
    Backend, Cache, CacheConfig, Error, ErrorKind, Object, Page, Payload, PutMode, Store,
    StoreConfig, Transient, async_trait,
};
use kelda_tiered::layout::{Kind, ParsedKey, parse_key};
use kelda_tiered::{SegmentId, TopicIdPartition};
use protocol_compat::batch::{BatchIter, records};
use tokio::time::Instant;

use super::interpose::is_simulated;
use super::machine::Condition;
use super::process::Process;
use crate::runtime::host::system;
use crate::sim::coverage::Case;
use crate::sim::{random, trace};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(in crate::sim) enum Fault {
    Outage,
    Errors,
    Delays,
    CutBodies,
    LostResponses,
    /// Every request gets 503.
    SlowDown,
}

const KEY_INTERVAL: Duration = Duration::from_secs(1);

/// A segment that a node has tried to upload. It stays listed after its deletion.
#[derive(Default)]
pub(in crate::sim) struct Segment {
    pub objects: BTreeSet<Kind>,
    pub was_complete: bool,
    /// The offset after its last batch.
    pub end: i64,
    /// The offset of each record, and its number in the model.
    pub records: Vec<(i64, usize)>,
    /// The node that uploads it.
    pub node: u8,
}

impl Segment {
    pub(in crate::sim) fn is_complete(&self) -> bool {
        self.objects.len() == Kind::ALL.len()
    }

    fn read(&mut self, bytes: &Bytes) {
        self.records.clear();
        let batches = BatchIter::new(bytes).map_while(Result::ok);
        for batch in batches.take_while(|it| it.header.crc_matches(it.bytes)) {
            self.end = batch.header.next_offset().0;
            for record in records(&bytes.slice_ref(batch.bytes), 1 << 20).expect("a batch") {
                let record = record.expect("a record");
                let number = record.headers.first().and_then(|it| it.value.as_ref()?.first_chunk());
                self.records.extend(number.map(|it| (record.offset.0, usize::from_be_bytes(*it))));
            }
        }
    }
}

/// The content and the modification time of each object.
pub(in crate::sim) type Objects = BTreeMap<String, (Bytes, i64)>;

#[derive(Default)]
pub(in crate::sim) struct Bucket {
    objects: Objects,
    pub segments: BTreeMap<TopicIdPartition, BTreeMap<SegmentId, Segment>>,
    pub deletions: u64,
    /// The only site that may write, if a run has several.
    pub owner: Option<u8>,
    /// The machines whose requests are denied.
    pub revoked: BTreeSet<u8>,
    /// How often each machine has saved its positions.
    pub backups: BTreeMap<u8, u64>,
    faults: BTreeMap<Fault, Condition>,
    cut_keys: BTreeSet<String>,
    /// Whether a key takes one write a second, as on GCS and R2. The first put of a run decides.
    limits_keys: Option<bool>,
    written_at: BTreeMap<String, Instant>,
}

thread_local! {
    pub(in crate::sim) static BUCKET: RefCell<Bucket> = RefCell::default();
}

impl Fault {
    pub(in crate::sim) fn condition(self) -> Condition {
        BUCKET.with_borrow_mut(|bucket| bucket.faults.entry(self).or_default().clone())
    }

    fn strikes(self) -> bool {
        self.condition().is_held()
            && (matches!(self, Self::Outage | Self::SlowDown) || random::one_in(2))
    }
}

impl Bucket {
    /// Whether a log line is about an object whose body was cut.
    pub(in crate::sim) fn explains(&self, line: &str) -> bool {
        (line.contains("is shorter") || line.contains("is damaged"))
            && self.cut_keys.iter().any(|key| line.contains(key))
    }

    pub(in crate::sim) fn remove_below(&mut self, prefix: &str) {
        self.objects.retain(|key, _| !key.starts_with(prefix));
    }

    /// Exchanges all objects, as the mount of another directory does.
    pub(in crate::sim) fn mount(&mut self, objects: Objects) -> Objects {
        std::mem::replace(&mut self.objects, objects)
    }

    pub(in crate::sim) fn objects(&self) -> &Objects {
        &self.objects
    }

    /// Call before a node changes an object.
    fn check_writer(&self, key: &str) {
        let is_lease = key.contains("/owners/") || key.contains("/leases/");
        let process = Process::try_current().filter(|it| it.is_alive() && it.machine.id > 0);
        if let Some((process, owner)) = process.zip(self.owner).filter(|_| !is_lease) {
            let site = (process.machine.id - 1) / 3;
            assert!(site == owner, "a second copy writes to the bucket: site {site} changes {key}");
        }
    }

    fn segment(&mut self, key: &str) -> Option<(&mut Segment, Kind)> {
        let ParsedKey { partition, id, kind, .. } = parse_key("", key)?;
        Some((self.segments.entry(partition).or_default().entry(id).or_default(), kind))
    }

    fn put(&mut self, key: &str, bytes: Bytes, mode: PutMode) -> Result<(), Error> {
        if *self.limits_keys.get_or_insert_with(|| random::one_in(2))
            && self.written_at.get(key).is_some_and(|at| at.elapsed() < KEY_INTERVAL)
        {
            Case::LimitedKey.count();
            return Err(Error::transient(Transient::TooManyRequests, key, "is written too often"));
        }
        if mode == PutMode::Create && self.objects.contains_key(key) {
            return Err(Error::new(ErrorKind::AlreadyExists, key, "already exists"));
        }
        self.written_at.insert(key.to_owned(), Instant::now());
        if let Some((segment, kind)) = self.segment(key) {
            segment.objects.insert(kind);
            if segment.is_complete() && !std::mem::replace(&mut segment.was_complete, true) {
                Case::Upload.count();
            }
        }
        self.objects.insert(key.to_owned(), (bytes, wall_clock().0));
        Ok(())
    }

    fn find(&self, key: &str) -> Result<&(Bytes, i64), Error> {
        self.objects.get(key).ok_or_else(|| Error::new(ErrorKind::NotFound, key, "does not exist"))
    }

    fn head(&self, key: &str) -> Result<Object, Error> {
        self.find(key).map(|(bytes, time)| Object::new(key, bytes.len() as u64, *time))
    }

    fn delete(&mut self, key: &str) {
        if self.objects.remove(key).is_some()
            && let Some((segment, kind)) = self.segment(key)
        {
            segment.objects.remove(&kind);
            self.deletions += 1;
        }
    }
}

pub(in crate::sim) fn store() -> Store {
    Store::with_backend(Arc::new(Connection))
}

pub(crate) fn object_store(store: &StoreConfig, cache: &CacheConfig) -> io::Result<Cache> {
    if !is_simulated() {
        return system::object_store(store, cache);
    }
    Ok(Cache::in_memory(self::store(), random::pick(&[16 << 10, 1 << 20])))
}

/// The client repeats the request only after some failures, so the others reach its callers.
fn unavailable(key: &str) -> Error {
    let detail = "the simulated request failed";
    match random::one_in(2) {
        true => Error::transient(Transient::NoResponse, key, detail),
        false => Error::new(ErrorKind::Unavailable, key, detail),
    }
}

async fn travel() {
    random::pause(if Fault::Delays.strikes() { 100..2000 } else { 1..12 }).await;
}

async fn request<T: Send + 'static>(
    key: &str,
    serve: impl FnOnce(&mut Bucket, &str) -> Result<T, Error> + Send + 'static,
) -> Result<T, Error> {
    if Process::try_current().is_some_and(|process| !process.is_alive()) {
        return Err(unavailable(key));
    }
    let machine = Process::try_current().map_or(0, |process| process.machine.id);
    if BUCKET.with_borrow(|bucket| bucket.revoked.contains(&machine)) {
        travel().await;
        return Err(Error::new(ErrorKind::Denied, key, "the simulated key is revoked"));
    }
    trace::record(key.as_bytes());
    let key = key.to_owned();
    let exchange = system::spawn(async move {
        travel().await;
        if Fault::Outage.strikes() || Fault::Errors.strikes() {
            Case::FailedRequest.count();
            return Err(unavailable(&key));
        }
        if Fault::SlowDown.strikes() {
            Case::SlowDown.count();
            return Err(Error::transient(Transient::Busy, &key, "the simulated store is busy"));
        }
        let response = BUCKET.with_borrow_mut(|bucket| serve(bucket, &key));
        travel().await;
        response
    });
    exchange.await.expect("no panic")
}

/// The response to a change that has taken effect.
fn acknowledge(key: &str) -> Result<(), Error> {
    if Fault::LostResponses.strikes() {
        Case::LostResponse.count();
        return Err(unavailable(key));
    }
    Ok(())
}

struct Connection;

#[async_trait]
impl Backend for Connection {
    async fn put(&self, key: &str, payload: Payload, mode: PutMode) -> Result<(), Error> {
        tracing::debug!(key, "SIM put");
        let bytes = payload.to_bytes(key).await?;
        BUCKET.with_borrow_mut(|bucket| {
            bucket.check_writer(key);
            if let Some((segment, Kind::Log)) = bucket.segment(key) {
                segment.read(&bytes);
                segment.node = Process::current().machine.id;
            }
        });
        request(key, move |bucket, key| bucket.put(key, bytes, mode)).await?;
        if let Some(process) = Process::try_current().filter(|_| key.contains("/positions/")) {
            BUCKET.with_borrow_mut(|it| *it.backups.entry(process.machine.id).or_default() += 1);
        }
        acknowledge(key)
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let mut bytes = request(key, |bucket, key| Ok(bucket.find(key)?.0.clone())).await?;
        if let Some(range) = range {
            let [start, end] = [range.start, range.end].map(|it| bytes.len().min(it as usize));
            bytes = bytes.slice(start..end);
        }
        if Fault::CutBodies.strikes() && !bytes.is_empty() {
            Case::CutBody.count();
            // An HTTP client notices a cut, unless a proxy hides it.
            if parse_key("", key).is_none() || random::one_in(2) {
                return Err(unavailable(key));
            }
            BUCKET.with_borrow_mut(|bucket| bucket.cut_keys.insert(key.to_owned()));
            bytes.truncate(random::within(0..bytes.len() as u64) as usize);
        }
        Ok(bytes)
    }

    async fn head(&self, key: &str) -> Result<Object, Error> {
        request(key, |bucket, key| bucket.head(key)).await
    }

    async fn list_page(&self, prefix: &str, _: Option<String>) -> Result<Page, Error> {
        request(prefix, |bucket, prefix| {
            let keys = bucket.objects.range(prefix.to_owned()..).map(|it| it.0);
            let keys = keys.take_while(|key| key.starts_with(prefix));
            Ok(Page::new(keys.map(|key| bucket.head(key)).collect::<Result<_, _>>()?, None))
        })
        .await
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Error> {
        tracing::debug!(?keys, "SIM delete");
        BUCKET.with_borrow(|bucket| keys.iter().for_each(|key| bucket.check_writer(key)));
        // Two requests, so that a deletion can fail halfway.
        for half in keys.chunks(keys.len().div_ceil(2)) {
            let (first, half) = (&half[0], half.to_vec());
            request(first, move |bucket, _| {
                half.iter().for_each(|key| bucket.delete(key));
                Ok(())
            })
            .await?;
        }
        acknowledge(&keys[0])
    }
}
