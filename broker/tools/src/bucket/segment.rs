//! Checks the three objects of one finished segment.

use kelda_objects::{Error, ErrorKind, Store};
use kelda_tiered::{Manifest, Segment, TopicIdPartition, layout};
use protocol_compat::batch::{BatchHeader, BatchIter};

use super::inventory::Sizes;
use super::report::Fault;

/// The size of one download, unless a batch is larger.
const READ_BYTES: u64 = 4 << 20;

/// The size of an object; `None` if the store responds that it has none.
pub(super) async fn size(store: &Store, key: &str) -> Result<Option<u64>, Error> {
    match store.head(key).await {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        found => found.map(|object| Some(object.size)),
    }
}

fn damaged(key: &str, reason: impl std::fmt::Display) -> Error {
    Error::new(ErrorKind::Corrupt, key, reason.to_string())
}

/// Separates the faults of an object from the failures of the store, which prove nothing.
fn fault(error: Error) -> Result<Fault, Error> {
    match error.kind() {
        ErrorKind::NotFound => Ok(Fault::missing(error.key())),
        ErrorKind::Corrupt => Ok(Fault::damaged(error.key(), error.detail())),
        _ => Err(error),
    }
}

pub(super) async fn check(
    store: &Store,
    partition: &TopicIdPartition,
    segment: &Segment,
    mut sizes: Sizes,
    downloads: bool,
) -> Result<Vec<Fault>, Error> {
    let (keys, mut faults) = (layout::keys(store.prefix(), partition, segment), Vec::new());
    for (key, unlisted) in keys.iter().zip(&mut sizes).filter(|it| it.1.is_none()) {
        *unlisted = size(store, key).await?;
        faults.extend(unlisted.is_none().then(|| Fault::missing(key)));
    }
    let [Some(log_bytes), Some(indexes_bytes), Some(_)] = sizes else { return Ok(faults) };
    let [log, indexes, manifest] = &keys;
    let manifest = match read_manifest(store, manifest, segment).await {
        Ok(manifest) => manifest,
        Err(error) => return Ok(vec![fault(error)?]),
    };
    for (key, bytes, expected) in [
        (log, log_bytes, manifest.object_size()),
        (indexes, indexes_bytes, manifest.indexes_size()),
    ] {
        faults.extend((bytes != expected).then(|| Fault::size(key, bytes, expected)));
    }
    if downloads && faults.is_empty() {
        let split = |object| manifest.split(&object).map(drop).map_err(|it| damaged(indexes, it));
        let results = [
            read_batches(store, log, segment, &manifest).await,
            store.get(indexes, None).await.and_then(split),
        ];
        return results.into_iter().filter_map(Result::err).map(fault).collect();
    }
    Ok(faults)
}

async fn read_manifest(store: &Store, key: &str, segment: &Segment) -> Result<Manifest, Error> {
    let manifest = Manifest::parse(&store.get(key, None).await?).map_err(|it| damaged(key, it))?;
    let is_other = manifest.segment().is_some_and(|(_, described)| described.id != segment.id);
    if is_other || manifest.segment_size() != u64::from(segment.size) {
        return Err(damaged(key, "it describes another segment than the metadata"));
    }
    Ok(manifest)
}

async fn read_batches(
    store: &Store,
    key: &str,
    segment: &Segment,
    manifest: &Manifest,
) -> Result<(), Error> {
    let size = manifest.segment_size();
    // A restore can record a lower end offset than the object has.
    let last = manifest.segment().map_or(segment.end_offset, |(_, it)| it.end_offset);
    let (mut position, mut length, mut next) = (0, READ_BYTES, segment.start_offset);
    while position < size {
        let range = position..size.min(position + length);
        let stored = store.get(key, Some(manifest.object_range(range.clone()))).await?;
        let bytes = manifest.decompress(range, stored).map_err(|it| damaged(key, it))?;
        let bad = |at: u64, reason: &str| damaged(key, format!("the batch at byte {at} {reason}"));
        let first = position;
        for batch in BatchIter::new(&bytes) {
            let batch = batch.map_err(|_| bad(position, "has an invalid header"))?;
            if !batch.header.crc_matches(batch.bytes) {
                return Err(bad(position, "has a wrong checksum"));
            }
            // The checksum does not cover the base offset.
            if batch.header.base_offset < next || batch.header.last_offset() > last {
                return Err(bad(position, "has a wrong offset"));
            }
            next = batch.header.next_offset();
            position += batch.bytes.len() as u64;
        }
        length = READ_BYTES;
        if position == first {
            let whole = BatchHeader::parse(&bytes).ok().map(|it| it.batch_size() as u64);
            let whole =
                whole.filter(|whole| (bytes.len() as u64 + 1..=size - position).contains(whole));
            length = whole.ok_or_else(|| bad(position, "extends beyond the segment"))?;
        }
    }
    Ok(())
}
