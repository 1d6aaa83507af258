//! [`KeyMap`]: the newest offset of each key in the part of a log that is being cleaned, within a fixed memory.
//!
//! Keys are told apart by 96 bits of a keyed hash and by their place in the table: two keys that look alike would cost a
//! record its life, so the hash is one for which nobody can make such keys without knowing this cleaning's secret. An entry
//! has 16 bytes (Apache Kafka's has 24 and MD5).

use protocol_compat::ids::Offset;
use siphasher::sip128::SipHasher13;

/// Bytes of an entry.
const ENTRY_BYTES: usize = 16;
/// Offsets are kept relative to the first, in 32 bits of which 0 means that there is no entry.
const SPAN: i64 = u32::MAX as i64 - 1;
/// Fuller tables are searched too long.
const LOAD_MAX: f64 = 0.97;

/// What the map knows a key by.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct KeyHash {
    place: u32,
    low: u32,
    high: u64,
}

/// Newest offsets by key.
#[derive(Debug)]
pub(super) struct KeyMap {
    /// The high part of the hash; its low part and the relative offset.
    entries: Vec<[u64; 2]>,
    count: usize,
    limit: usize,
    first: Offset,
    hasher: SipHasher13,
}

impl KeyMap {
    /// A map for the keys of the records from `first` up to `end`, in at most `bytes`, of which `load` may be used.
    pub(super) fn new(first: Offset, end: Offset, bytes: usize, load: f64, secret: u128) -> Self {
        let load = if load > 0.0 { load.min(LOAD_MAX) } else { LOAD_MAX };
        let offsets = usize::try_from((end.0 - first.0).max(0)).unwrap_or(usize::MAX);
        // No more than a key for each offset.
        let useful = ((offsets as f64 / load) as usize).saturating_add(1);
        let slots = (bytes / ENTRY_BYTES).min(useful).clamp(1, u32::MAX as usize);
        let [low, high] = [secret as u64, (secret >> 64) as u64];
        Self {
            entries: vec![[0; 2]; slots],
            count: 0,
            // One place stays free, so that a search ends.
            limit: ((slots as f64 * load) as usize).min(slots - 1),
            first,
            hasher: SipHasher13::new_with_keys(low, high),
        }
    }

    /// Enlarges an empty map that is too small for a batch of `keys`. A cleaning maps whole batches,
    /// so it could otherwise make no progress.
    pub(super) fn fit_first_batch(&mut self, keys: usize) {
        if self.count == 0 && self.limit < keys {
            (self.entries, self.limit) = (vec![[0; 2]; keys + keys / 8 + 1], keys);
        }
    }

    /// What a key is known by here.
    pub(super) fn hash(&self, key: &[u8]) -> KeyHash {
        let hash = self.hasher.hash(key);
        KeyHash { place: (hash.h1 >> 32) as u32, low: hash.h1 as u32, high: hash.h2 }
    }

    /// The entry of a key, or the free place where it would be.
    fn find(&self, hash: KeyHash) -> usize {
        let slots = self.entries.len();
        let mut at = ((u64::from(hash.place) * slots as u64) >> 32) as usize;
        loop {
            let [high, rest] = self.entries[at];
            if rest as u32 == 0 || (high == hash.high && (rest >> 32) as u32 == hash.low) {
                return at;
            }
            at = if at + 1 == slots { 0 } else { at + 1 };
        }
    }

    /// Notes a record; offsets rise. `false` when it does not fit: the map is full, or the offset too far from the first.
    #[must_use]
    pub(super) fn put(&mut self, hash: KeyHash, offset: Offset) -> bool {
        let relative = offset.0 - self.first.0;
        if !(0..=SPAN).contains(&relative) {
            return false;
        }
        let at = self.find(hash);
        let is_new = self.entries[at][1] as u32 == 0;
        if is_new {
            if self.count >= self.limit {
                return false;
            }
            self.count += 1;
        }
        let relative = u64::try_from(relative + 1).unwrap_or(0);
        self.entries[at] = [hash.high, u64::from(hash.low) << 32 | relative];
        true
    }

    /// The newest offset of a key.
    pub(super) fn get(&self, hash: KeyHash) -> Option<Offset> {
        let relative = self.entries[self.find(hash)][1] as u32;
        (relative > 0).then(|| Offset(self.first.0 + i64::from(relative) - 1))
    }

    /// The part of it that is in use.
    pub(super) fn utilization(&self) -> f64 {
        self.count as f64 / self.entries.len() as f64
    }

    /// Keys in it.
    pub(super) fn len(&self) -> usize {
        self.count
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashMap;

    use super::*;

    #[test]
    fn it_is_a_map_until_it_is_full() {
        for (bytes, load) in [(16 * 1000, 0.9), (16 * 1000, 1.0), (16 * 3, 0.9), (16, 0.9)] {
            let mut map = KeyMap::new(Offset(50), Offset(100_000), bytes, load, 7);
            let mut model = HashMap::new();
            for offset in 50..5000_i64 {
                let key = (offset * offset % 2003).to_be_bytes();
                let hash = map.hash(&key);
                let fits = model.contains_key(&key) || model.len() < map.limit;
                assert_eq!(map.put(hash, Offset(offset)), fits);
                if fits {
                    model.insert(key, offset);
                }
            }
            for number in 0..2003_i64 {
                let key = number.to_be_bytes();
                let found = map.get(map.hash(&key)).map(|offset| offset.0);
                assert_eq!(found, model.get(&key).copied(), "{number}");
            }
            assert!(map.len() == model.len() && map.len() <= (bytes / 16) * 97 / 100);
        }
    }

    #[test]
    fn few_records_take_little_memory() {
        let map = KeyMap::new(Offset(10), Offset(19), 128 << 20, 0.9, 7);
        assert_eq!(map.entries.len(), 11);
        assert!(map.limit >= 9);
        assert_eq!(KeyMap::new(Offset(10), Offset(10), 128 << 20, 0.9, 7).entries.len(), 1);
    }

    #[test]
    fn the_first_batch_fits_under_any_settings() {
        for (bytes, load) in [(0, 0.9), (1600, f64::MIN_POSITIVE), (1600, f64::NAN)] {
            let mut map = KeyMap::new(Offset(0), Offset(1000), bytes, load, 7);
            map.fit_first_batch(200);
            assert!((0..200_i64).all(|it| map.put(map.hash(&it.to_be_bytes()), Offset(it))));
            map.fit_first_batch(400);
            assert!(!map.put(map.hash(b"next"), Offset(200)), "a later batch needs another pass");
        }
    }

    #[test]
    fn offsets_too_far_from_the_first_do_not_fit() {
        let mut map = KeyMap::new(Offset(1), Offset(i64::MAX), 1600, 0.9, 7);
        let hash = map.hash(b"k");
        assert!(map.put(hash, Offset(1 + SPAN)));
        assert_eq!(map.get(hash), Some(Offset(1 + SPAN)));
        assert!(!map.put(hash, Offset(2 + SPAN)));
    }
}
