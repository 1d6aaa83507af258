//! The objects in which a broker stores the small appends of many partitions at once.
//!
//! A pack has the batches of its *pieces*, a directory of them, and the size of that directory in four
//! bytes. The directory also names the broker's *live* packs: those with pieces that no chunk has
//! replaced. A pack is deleted once it has not been live for the retention.

mod ledger;
mod packer;

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;

use futures_util::{StreamExt, stream};
use kelda_objects::Store;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Timestamp};
use protocol_compat::wire::structures;

pub use self::packer::Packer;
use crate::copy::Chunk;
use crate::positions::Key;
use crate::{Error, format, intact};

const CONCURRENT_READS: usize = 16;
/// The first read of a directory takes this much of the pack's end.
const TAIL_BYTES: u64 = 128 << 10;
/// How often the packs are listed again while a running broker deletes them.
const RETRIES_MAX: usize = 3;

/// The first and the last of consecutive packs.
type Span = (Timestamp, Timestamp);

structures! {
    /// The batches of one partition in a pack.
    pub(crate) struct Piece {
        key: Key = (protocol_compat::ids::TopicId(protocol_compat::ids::Uuid::nil()), <_>::default()),
        /// The leader epoch and the owner's generation in which the piece was written.
        writer: LeaderEpoch,
        generation: i32,
        /// The leader epoch of the offset before the piece.
        before: Option<LeaderEpoch>,
        /// The copy needed no earlier record at that time.
        is_first: bool,
        chunk: Chunk,
    }

    struct Directory {
        pieces: Vec<Piece>,
        live: Vec<Span>,
        /// `live` says nothing about later packs.
        as_of: Timestamp,
        /// The number of earlier packs in `live`, and the last pack that was stored before this one.
        count: i32,
        previous: Timestamp,
    }
}

impl Directory {
    fn is_live(&self, pack: Timestamp) -> bool {
        pack > self.as_of || contains(&self.live, pack)
    }
}

fn contains(spans: &[Span], pack: Timestamp) -> bool {
    spans.iter().any(|(first, last)| (*first..=*last).contains(&pack))
}

/// A pack's key below the backup's directory.
fn name(broker: BrokerId, time: Timestamp) -> String {
    format!("packs/{broker}-{:020}.chunk", time.0)
}

/// The size of each of a broker's packs.
type Sizes = BTreeMap<Timestamp, u64>;

async fn list(store: &Store, only: Option<BrokerId>) -> Result<BTreeMap<BrokerId, Sizes>, Error> {
    let prefix = only.map(|id| format!("{id}-")).unwrap_or_default();
    let mut all = BTreeMap::<_, Sizes>::new();
    for object in store.list(&format::key(store, &format!("packs/{prefix}"))).await? {
        let Some((broker, time)) = format::numbers(&object.key) else { continue };
        all.entry(BrokerId(broker)).or_default().insert(Timestamp(time), object.size);
    }
    Ok(all)
}

/// The brokers that have packs.
///
/// # Errors
/// The request failed.
pub async fn brokers(store: &Store) -> Result<BTreeSet<BrokerId>, Error> {
    Ok(list(store, None).await?.into_keys().collect())
}

async fn read_directory(
    store: &Store,
    broker: BrokerId,
    (time, size): (Timestamp, u64),
) -> Result<Directory, Error> {
    let name = name(broker, time);
    let key = format::key(store, &name);
    let mut tail = store.get(&key, Some(size.saturating_sub(TAIL_BYTES)..size)).await?;
    let length = tail.last_chunk().map(|it| u64::from(u32::from_be_bytes(*it)) + 4);
    let length =
        length.filter(|it| *it <= size).ok_or_else(|| Error::damaged(&key, "no directory"))?;
    if length > tail.len() as u64 {
        tail = store.get(&key, Some(size - length..size)).await?;
    }
    let bytes = &tail[tail.len() - length as usize..tail.len() - 4];
    let mut directory = format::decode::<Directory>(&key, bytes)?;
    for Piece { chunk, .. } in &mut directory.pieces {
        (chunk.name, chunk.time) = (name.clone(), time);
    }
    Ok(directory)
}

/// Visits the directories of the packs that were live at `since` or are later, oldest first.
/// Without a time it takes those that are live now.
async fn visit_live(
    store: &Store,
    (broker, sizes): (BrokerId, &Sizes),
    since: Option<Timestamp>,
    damage: &mut Vec<String>,
    mut visit: impl FnMut(Timestamp, Directory),
) -> Result<(), Error> {
    let (mut head, mut is_complete) = (None, true);
    for (time, size) in sizes.range(..=since.unwrap_or(Timestamp(i64::MAX))).rev() {
        head = intact(read_directory(store, broker, (*time, *size)).await, damage)?;
        if let Some(Directory { live, count, .. }) = &head {
            let listed = sizes.range(..*time).filter(|it| contains(live, *it.0)).count();
            is_complete = i32::try_from(listed).is_ok_and(|it| it >= *count);
            break;
        }
    }
    let live = sizes.iter().filter(|(time, _)| head.as_ref().is_none_or(|it| it.is_live(**time)));
    let reads = stream::iter(Vec::from_iter(live.map(|(time, size)| (*time, *size))))
        .map(async |pack| (pack.0, read_directory(store, broker, pack).await));
    let spans = head.as_ref().map_or(&[][..], |it| &it.live);
    let mut expected = BTreeSet::from_iter(spans.iter().flat_map(|it| [it.0, it.1]));
    let mut reads = pin!(reads.buffered(CONCURRENT_READS));
    while let Some((time, result)) = reads.next().await {
        let Some(directory) = intact(result, damage)? else { continue };
        let is_inside = spans.iter().any(|(first, last)| *first < time && time <= *last);
        expected.extend(is_inside.then_some(directory.previous));
        visit(time, directory);
    }
    // A span that was rebuilt after a restart can include packs that were rightly deleted before.
    let missing = expected.into_iter().filter(|it| !is_complete && !sizes.contains_key(it));
    let keys = missing.map(|time| format::key(store, &name(broker, time)));
    damage.extend(keys.map(|key| format!("object {key} does not exist")));
    damage.dedup();
    Ok(())
}

/// The pieces of each partition, in the order in which each broker wrote them.
#[derive(Debug, Default)]
pub(crate) struct Pieces(BTreeMap<Key, Vec<Piece>>);

impl Pieces {
    /// Reads the pieces that any state from `since` to `until` has. Both default to the newest.
    pub(crate) async fn read(
        store: &Store,
        only: Option<BrokerId>,
        (since, until): (Option<Timestamp>, Option<Timestamp>),
        damage: &mut Vec<String>,
    ) -> Result<Self, Error> {
        let (mut all, mut lines) = (Self::default(), Vec::new());
        for _ in 0..RETRIES_MAX {
            let earlier = std::mem::take(&mut lines);
            all.0.clear();
            for (broker, mut sizes) in list(store, only).await? {
                sizes.retain(|time, _| until.is_none_or(|it| *time <= it));
                let add = |_, directory: Directory| {
                    for piece in directory.pieces {
                        all.0.entry(piece.key).or_default().push(piece);
                    }
                };
                visit_live(store, (broker, &sizes), since, &mut lines, add).await?;
            }
            if lines == earlier || lines.is_empty() {
                break;
            }
        }
        damage.append(&mut lines);
        Ok(all)
    }

    pub(crate) fn of(&self, key: Key) -> &[Piece] {
        self.0.get(&key).map_or(&[], Vec::as_slice)
    }
}

/// The pieces that continue `chunks` on the timeline `branch`. Two logs that have the same leader
/// epoch at an offset are equal up to there.
pub(crate) fn link(chunks: &[Chunk], pieces: &[Piece], branch: i32) -> Vec<Chunk> {
    // The writer of the last chunk has taken over what earlier leaders packed.
    let flusher = chunks.last().and_then(|it| format::numbers(&it.name)).map_or(0, |it| it.0);
    let usable = || pieces.iter().filter(|it| it.generation >= branch && it.writer.0 >= flusher);
    let of_writer = |writer: LeaderEpoch| {
        let (mut last, mut linked) = (chunks.last(), Vec::new());
        // An earlier release drops the epochs of the chunks when it writes the index.
        for Piece { before, is_first, chunk, .. } in usable().filter(|it| it.writer == writer) {
            if last.is_some_and(|it| {
                it.end == chunk.start && it.epoch.is_none_or(|it| Some(it) == *before)
            }) || *is_first && last.is_none_or(|it| it.end <= chunk.start)
            {
                linked.push(chunk.clone());
                last = Some(chunk);
            }
        }
        linked
    };
    let writers = BTreeSet::from_iter(usable().map(|it| it.writer));
    writers.into_iter().rev().map(of_writer).find(|it| !it.is_empty()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::Offset;

    use super::*;

    /// A piece of a leader epoch, after a record of the epoch `before`.
    fn piece(writer: i32, before: Option<i32>, (start, end): (i64, i64)) -> Piece {
        let (writer, start, end) = (LeaderEpoch(writer), Offset(start), Offset(end));
        let chunk = Chunk { start, end, epoch: Some(writer), ..Chunk::default() };
        let (before, is_first) = (before.map(LeaderEpoch), before.is_none());
        Piece { writer, generation: 1, before, is_first, chunk, ..Piece::default() }
    }

    #[test]
    fn only_the_last_leader_with_the_same_history_continues_a_chain() {
        let name = "0000000002-00000000000000000001.chunk".to_owned();
        let chain = [Chunk { name, ..piece(2, None, (0, 10)).chunk }];
        let next = piece(2, Some(2), (10, 12));
        for (case, pieces, branch, ends) in [
            ("in a row", vec![next.clone(), piece(2, Some(2), (12, 15))], 1, vec![12, 15]),
            ("a repeated put", vec![next.clone(), next.clone()], 1, vec![12]),
            ("flushed", vec![piece(2, Some(2), (8, 10)), next.clone()], 1, vec![12]),
            ("a lost pack", vec![next.clone(), piece(2, Some(2), (13, 15))], 1, vec![12]),
            ("after a deletion", vec![next.clone(), piece(2, None, (13, 15))], 1, vec![12, 15]),
            ("another history", vec![piece(3, Some(1), (10, 12))], 1, vec![]),
            ("a later leader", vec![next.clone(), piece(3, Some(2), (10, 11))], 1, vec![11]),
            ("an earlier leader", vec![piece(1, None, (10, 12))], 1, vec![]),
            ("another timeline", vec![next], 2, vec![]),
        ] {
            let linked = link(&chain, &pieces, branch);
            assert_eq!(Vec::from_iter(linked.iter().map(|it| it.end.0)), ends, "{case}");
        }
    }
}
