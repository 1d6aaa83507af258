//! Keeps the large direct writes of one log from delaying the small writes of others.
//!
//! A disk serves writes roughly in order, so a small one waits for everything in flight. While another
//! log of the directory makes small writes, a log therefore sends large ones in pieces, one at a time.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use crate::log_dirs::space::DirectoryWrites;

const PIECE_BYTES: usize = 256 << 10;
/// Pacing ends when the directory has had this many large writes since the last small one.
const PACED_WRITES: u64 = 256;
/// The small writes of a log do not count for this many writes after a large one.
const HEAVY_WRITES: u8 = 64;

/// The writes of one log.
#[derive(Debug, Default)]
pub(super) struct Pacing(Cell<u8>);

impl Pacing {
    /// The size to which the next direct write is limited, if any.
    pub(super) fn piece_bytes(&self, directory: &DirectoryWrites) -> Option<usize> {
        let is_paced = self.0.get() > 0
            && directory.large.load(Ordering::Relaxed)
                < directory.paced_until.load(Ordering::Relaxed);
        is_paced.then_some(PIECE_BYTES)
    }

    pub(super) fn note_write(&self, directory: &DirectoryWrites, bytes: usize) {
        if bytes >= PIECE_BYTES {
            self.0.set(HEAVY_WRITES);
            directory.large.fetch_add(1, Ordering::Relaxed);
        } else if self.0.replace(self.0.get().saturating_sub(1)) == 0 {
            // Without large writes the cores only read this cache line.
            let end = directory.large.load(Ordering::Relaxed) + PACED_WRITES;
            if directory.paced_until.load(Ordering::Relaxed) != end {
                directory.paced_until.store(end, Ordering::Relaxed);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_paced_only_while_another_makes_small_writes() {
        let (directory, heavy, light) = <(DirectoryWrites, Pacing, Pacing)>::default();
        heavy.note_write(&directory, 18_000_000);
        heavy.note_write(&directory, 4_096);
        assert_eq!(heavy.piece_bytes(&directory), None);
        light.note_write(&directory, 100_000);
        assert_eq!(light.piece_bytes(&directory), None);
        for _ in 0..PACED_WRITES {
            assert_eq!(heavy.piece_bytes(&directory), Some(PIECE_BYTES));
            heavy.note_write(&directory, PIECE_BYTES);
        }
        assert_eq!(heavy.piece_bytes(&directory), None);
    }
}
