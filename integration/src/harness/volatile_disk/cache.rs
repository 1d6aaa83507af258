//! The contents of a disk with a volatile write cache. It does no I/O.

use std::collections::HashSet;
use std::ops::Range;

/// The unit that a disk writes atomically.
const SECTOR: usize = 512;
const PAGE: usize = 4096;
/// The one exception: ext4's superblock has two sectors and a checksum, and if it is torn, only
/// `e2fsck` makes the file system mountable again.
const SUPERBLOCK: Range<usize> = 1024..2048;

/// Reads see every write, but only a flush makes the writes before it survive a power cut.
pub(super) struct Cache {
    /// What reads return. The system provides its memory only where it was written.
    bytes: Vec<u8>,
    /// The position of each unflushed write and the bytes that it replaced, oldest first.
    replaced: Vec<(usize, Vec<u8>)>,
    random: fastrand::Rng,
}

impl Cache {
    pub(super) fn new(size: usize, seed: u64) -> Self {
        Self { bytes: vec![0; size], replaced: Vec::new(), random: fastrand::Rng::with_seed(seed) }
    }

    pub(super) fn size(&self) -> usize {
        self.bytes.len()
    }

    /// The result is short at the end of the disk.
    pub(super) fn read(&self, position: usize, size: usize) -> &[u8] {
        &self.bytes[position.min(self.size())..(position + size).min(self.size())]
    }

    /// Takes whole sectors.
    pub(super) fn write(&mut self, position: usize, bytes: &[u8]) {
        assert!(position.is_multiple_of(SECTOR) && bytes.len().is_multiple_of(SECTOR));
        let target = &mut self.bytes[position..position + bytes.len()];
        self.replaced.push((position, target.to_vec()));
        target.copy_from_slice(bytes);
    }

    /// A write that fails: none, some or all of its sectors arrive.
    pub(super) fn write_partly(&mut self, position: usize, bytes: &[u8]) {
        let percent = [0, 0, 50, 100][self.random.usize(..4)];
        for (index, piece) in bytes.chunks(SUPERBLOCK.len()).enumerate() {
            if self.random.u8(..100) < percent {
                self.write(position + index * SUPERBLOCK.len(), piece);
            }
        }
    }

    pub(super) fn unflushed_bytes(&self) -> usize {
        self.replaced.iter().map(|(_, bytes)| bytes.len()).sum()
    }

    /// Draws how full the cache is to be at a cut. Most flushes find only one small write in it.
    pub(super) fn draw_unflushed_bytes(&mut self) -> usize {
        [0, 16 << 10, 64 << 10, 128 << 10, 256 << 10][self.random.usize(..5)]
    }

    pub(super) fn flush(&mut self) {
        self.replaced.clear();
    }

    /// Keeps a random subset of the pieces of the unflushed writes, so each sector ends with its
    /// flushed contents or those of any later write. Returns the number of sectors that changed.
    pub(super) fn lose_power(&mut self) -> usize {
        let piece = [SECTOR, PAGE][self.random.usize(..2)];
        // A high share leaves single holes in writes that otherwise look complete.
        let percent = [0, 20, 50, 80, 95][self.random.usize(..5)];
        let (mut kept, mut changed) = (HashSet::new(), HashSet::new());
        while let Some((start, old)) = self.replaced.pop() {
            let mut keeps = false;
            for (position, old) in (start..).step_by(SECTOR).zip(old.chunks(SECTOR)) {
                let may_tear = position != SUPERBLOCK.start + SECTOR;
                if position == start || (may_tear && position.is_multiple_of(piece)) {
                    keeps = self.random.u8(..100) < percent;
                }
                let sector = &mut self.bytes[position..position + SECTOR];
                if keeps {
                    kept.insert(position);
                } else if !kept.contains(&position) && sector != old {
                    sector.copy_from_slice(old);
                    changed.insert(position);
                }
            }
        }
        changed.len()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// The byte that fills each sector.
    fn sectors(cache: &Cache) -> Vec<u8> {
        let sectors = cache.read(0, cache.size()).chunks(SECTOR);
        sectors
            .inspect(|it| assert!(it.iter().all(|byte| *byte == it[0]), "a torn sector"))
            .map(|it| it[0])
            .collect()
    }

    /// Three pages of flushed ones. Twos overwrite the first two pages, and then threes the first.
    fn after_cut(seed: u64) -> Vec<u8> {
        let mut cache = Cache::new(3 * PAGE, seed);
        cache.write(0, &[1; 3 * PAGE]);
        cache.flush();
        cache.write(0, &[2; 2 * PAGE]);
        cache.write(0, &[3; PAGE]);
        let before = sectors(&cache);
        assert_eq!(before, [[3; 8], [2; 8], [1; 8]].concat());
        let lost = cache.lose_power();
        let after = sectors(&cache);
        assert_eq!(lost, before.iter().zip(&after).filter(|(old, new)| old != new).count());
        assert_eq!((cache.lose_power(), sectors(&cache)), (0, after.clone()), "a second cut");
        after
    }

    #[test]
    fn a_cut_keeps_flushed_sectors_and_any_version_of_the_others() {
        let cuts: Vec<_> = (0..200).map(after_cut).collect();
        for (sector, versions) in [(0, &[1, 2, 3][..]), (8, &[1, 2]), (16, &[1])] {
            let found: BTreeSet<u8> = cuts.iter().map(|cut| cut[sector]).collect();
            assert_eq!(Vec::from_iter(found), versions, "sector {sector}");
        }
    }

    #[test]
    fn cuts_drop_reorder_and_tear_writes() {
        let cuts: Vec<_> = (0..200).map(after_cut).collect();
        assert!(cuts.iter().any(|cut| cut[..16] == [1; 16]), "dropped");
        assert!(cuts.iter().any(|cut| cut[..8] == [3; 8] && cut[8..16] == [1; 8]), "reordered");
        assert!(cuts.iter().any(|cut| cut[8] == 1 && cut[9] == 2), "torn inside a page");
        assert!(cuts.iter().all(|cut| cut[2] == cut[3]), "a torn superblock");
    }

    #[test]
    fn the_seed_decides_what_a_cut_keeps() {
        assert!((0..20).all(|seed| after_cut(seed) == after_cut(seed)));
    }

    #[test]
    fn a_failed_write_leaves_none_some_or_all_of_its_sectors() {
        let arrived = |seed| {
            let mut cache = Cache::new(PAGE, seed);
            cache.write_partly(0, &[1; PAGE]);
            sectors(&cache).into_iter().sum::<u8>()
        };
        let counts: BTreeSet<_> = (0..50).map(arrived).collect();
        assert!(counts.contains(&0) && counts.contains(&8) && counts.len() > 2, "{counts:?}");
    }
}
