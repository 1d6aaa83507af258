//! Files that hold disk space and inodes, which a node gives back when its disk is full.
//!
//! They have no content: their length is 0, and their blocks are preallocated. A backup therefore
//! copies nothing, and anyone may delete them. Kafka ignores files in the root of a log directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;

use crate::disk::{FileRef, FileSystem, OpenMode};
use crate::failure::is_disk_full;
use crate::format::names::BALLAST_PREFIX;
use crate::small_files::if_present;

/// The ballast is released in this many steps.
pub const PIECES: usize = 8;
/// Follows the prefix in the name of a journal's ballast.
const JOURNAL: &str = "journal-";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Piece {
    Missing,
    /// An earlier process created the file, and may have died before it reserved the space.
    Found,
    Held(u64),
}

/// The ballast in one directory. All methods that take `&mut self` block.
#[derive(Debug)]
pub struct Ballast {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    pieces: [Piece; PIECES],
}

impl Ballast {
    /// Finds the pieces that `dir` has, and changes nothing. Blocks.
    #[must_use]
    pub fn open(fs: Arc<dyn FileSystem>, dir: PathBuf) -> Self {
        let pieces = std::array::from_fn(|at| match fs.exists(&piece_path(&dir, at)) {
            Ok(true) => Piece::Found,
            _ => Piece::Missing,
        });
        Self { fs, dir, pieces }
    }

    /// The number of pieces that can be released.
    #[must_use]
    pub fn pieces(&self) -> usize {
        self.pieces.iter().filter(|piece| **piece != Piece::Missing).count()
    }

    /// Whether every piece is known to hold at least `piece_bytes`.
    #[must_use]
    pub fn is_complete(&self, piece_bytes: u64) -> bool {
        self.incomplete(piece_bytes).is_none()
    }

    fn incomplete(&self, piece_bytes: u64) -> Option<usize> {
        let is_short = |piece: &Piece| !matches!(piece, Piece::Held(held) if *held >= piece_bytes);
        let missing = self.pieces.iter().position(|piece| *piece == Piece::Missing);
        missing.or_else(|| self.pieces.iter().position(is_short))
    }

    /// Creates a missing piece, or else makes a smaller one hold `piece_bytes`.
    ///
    /// # Errors
    /// The disk is full or fails. A missing piece then stays missing.
    pub fn restore_piece(&mut self, piece_bytes: u64) -> io::Result<()> {
        let Some(at) = self.incomplete(piece_bytes) else { return Ok(()) };
        let path = piece_path(&self.dir, at);
        hold(&*self.fs, &path, piece_bytes).map(drop).inspect_err(|_| {
            if self.pieces[at] == Piece::Missing {
                release(&*self.fs, &path);
            }
        })?;
        self.pieces[at] = Piece::Held(piece_bytes);
        Ok(())
    }

    /// Frees one piece. Returns false if none is left.
    pub fn release_piece(&mut self) -> bool {
        let Some(at) = self.pieces.iter().rposition(|it| *it != Piece::Missing) else {
            return false;
        };
        self.pieces[at] = Piece::Missing;
        release(&*self.fs, &piece_path(&self.dir, at));
        true
    }

    /// Whether the file system or a quota refuses a new file of `bytes`. The file is removed again.
    pub fn lacks_space(&mut self, bytes: u64) -> bool {
        let path = piece_path(&self.dir, PIECES);
        let held = hold(&*self.fs, &path, bytes).map(drop);
        release(&*self.fs, &path);
        held.is_err_and(|error| is_disk_full(&error))
    }
}

fn piece_path(dir: &Path, at: usize) -> PathBuf {
    dir.join(format!("{BALLAST_PREFIX}{at}"))
}

/// The file that holds the space for a replay of the journal with this salt.
pub(crate) fn journal_path(dir: &Path, salt: u64) -> PathBuf {
    dir.join(format!("{BALLAST_PREFIX}{JOURNAL}{salt:016x}"))
}

/// Frees the ballast of all journals in `dir`.
pub(crate) fn release_journals(fs: &dyn FileSystem, dir: &Path) {
    let prefix = format!("{BALLAST_PREFIX}{JOURNAL}");
    let entries = fs.list(dir).unwrap_or_default();
    for entry in entries.iter().filter(|entry| entry.name.starts_with(&prefix)) {
        release(fs, &dir.join(&entry.name));
    }
}

/// Makes a file hold at least `bytes`. A file system that cannot preallocate gets zeros.
pub(crate) fn hold(fs: &dyn FileSystem, path: &Path, bytes: u64) -> io::Result<FileRef> {
    const STEP_BYTES: usize = 64 << 10;
    let file = fs.open(path, OpenMode::Create)?;
    match file.reserve(0, bytes.max(1)) {
        Err(error) if error.kind() == io::ErrorKind::Unsupported => {
            let zeros = [Bytes::from(vec![0; STEP_BYTES])];
            let mut steps = (file.size()?..bytes).step_by(STEP_BYTES);
            steps.try_for_each(|position| file.write_all_at(&zeros, position))
        }
        reserved => reserved,
    }?;
    Ok(file)
}

/// Truncates the file first, because XFS frees the blocks of a removed file only later.
fn release(fs: &dyn FileSystem, path: &Path) {
    let _ = fs.open(path, OpenMode::ReadWrite).and_then(|file| file.set_len(0));
    if let Err(error) = if_present(fs.remove_file(path)) {
        tracing::debug!(path = %path.display(), %error, "failed to remove a ballast file");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::sim::SimDisk;
    use crate::format::names::is_allowed_in_empty_dir;

    fn open(disk: &SimDisk) -> Ballast {
        disk.create_dir_all(Path::new("/d")).expect("a directory");
        Ballast::open(Arc::new(disk.clone()), "/d".into())
    }

    #[test]
    fn a_restarted_node_releases_what_the_last_one_held() {
        let disk = SimDisk::new(1);
        let mut ballast = open(&disk);
        while !ballast.is_complete(1000) {
            ballast.restore_piece(1000).expect("space");
        }
        assert_eq!(disk.used_bytes(), 8000);
        let files = disk.list(Path::new("/d")).expect("a listing");
        assert!(files.iter().all(|it| it.size == 0 && is_allowed_in_empty_dir(&it.name)));

        let disk = disk.kill();
        let mut ballast = open(&disk);
        assert!(ballast.pieces() == PIECES && !ballast.is_complete(1000));
        assert_eq!(std::iter::from_fn(|| ballast.release_piece().then_some(())).count(), PIECES);
        assert_eq!(disk.used_bytes(), 0);
    }

    #[test]
    fn a_piece_or_a_probe_that_does_not_fit_leaves_nothing() {
        let disk = SimDisk::new(1);
        let mut ballast = open(&disk);
        disk.set_capacity(Some(1500));
        ballast.restore_piece(1000).expect("space");
        assert!(ballast.restore_piece(1000).is_err());
        assert!(!ballast.lacks_space(500) && ballast.lacks_space(501));
        assert_eq!((ballast.pieces(), disk.used_bytes()), (1, 1000));
        assert_eq!(disk.list(Path::new("/d")).expect("a listing").len(), 1);
    }
}
