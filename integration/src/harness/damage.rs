//! Damages the files of a log directory.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use fastrand::Rng;

/// What happens to a file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Damage {
    /// One bit is inverted.
    BitFlip,
    /// The file loses its end.
    Truncated,
    /// The file is removed.
    Missing,
}

impl Damage {
    /// Every kind of damage.
    pub const ALL: [Self; 3] = [Self::BitFlip, Self::Truncated, Self::Missing];

    /// Damages the file at a random position and describes the change. Returns `None` if the file
    /// has no content to damage.
    ///
    /// # Errors
    /// The file cannot be read or changed.
    pub fn apply(self, path: &Path, random: &mut Rng) -> Result<Option<String>> {
        let length = content_length(path)?;
        let position = random.u64(..length.max(1));
        Ok(Some(match self {
            Self::Missing => {
                fs::remove_file(path)?;
                "removed".to_owned()
            }
            _ if length == 0 => return Ok(None),
            Self::BitFlip => {
                let bit = random.u8(..8);
                flip_bit(path, position, bit)?;
                format!("bit {bit} of byte {position} of {length} flipped")
            }
            Self::Truncated => {
                File::options().write(true).open(path)?.set_len(position)?;
                format!("truncated from {length} to {position} bytes")
            }
        }))
    }
}

/// The length of a file without the zeros that are preallocated at its end.
///
/// # Errors
/// The file cannot be read.
pub fn content_length(path: &Path) -> Result<u64> {
    Ok(fs::read(path)?.iter().rposition(|byte| *byte != 0).map_or(0, |last| last as u64 + 1))
}

/// Inverts one bit in place, so that a running broker sees the change too.
///
/// # Errors
/// The file has no such byte.
pub fn flip_bit(path: &Path, position: u64, bit: u8) -> Result<()> {
    let file = File::options().read(true).write(true).open(path)?;
    let mut byte = [0];
    file.read_exact_at(&mut byte, position)?;
    file.write_all_at(&[byte[0] ^ (1 << bit)], position)?;
    Ok(file.sync_data()?)
}

/// All files below a directory, sorted. Entries that disappear meanwhile are omitted.
#[must_use]
pub fn files_in(directory: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut files: Vec<_> =
        paths.flat_map(|path| if path.is_file() { vec![path] } else { files_in(&path) }).collect();
    files.sort();
    files
}
