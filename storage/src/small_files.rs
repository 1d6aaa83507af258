//! Small files read and replaced as a whole.

use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;

use crate::disk::{File, FileRef, FileSystem, OpenMode};
use crate::failure::{DirectoryFailed, discarded_file_error, failed, is_disk_full};
use crate::format::names::TMP_SUFFIX;
use crate::syncs::{self, Syncs};
use crate::unreadable;

/// Largest file that is taken into memory as a whole.
const SMALL_FILE_BYTES_MAX: u64 = 1 << 30;

/// `None` for a call that failed because its file or directory does not exist.
pub(crate) fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The bytes of a file.
pub(crate) fn read(fs: &dyn FileSystem, path: &Path) -> io::Result<Vec<u8>> {
    let file = fs.open(path, OpenMode::Read)?;
    let size = file.size()?;
    if size > SMALL_FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, format!("{size} bytes")));
    }
    let mut bytes = vec![0; usize::try_from(size).unwrap_or(0)];
    let count = unreadable::read_around(fs, path, &*file, &mut bytes, 0)?;
    bytes.truncate(count);
    Ok(bytes)
}

/// The bytes of a file, `None` when there is none.
pub(crate) fn read_if_present(fs: &dyn FileSystem, path: &Path) -> io::Result<Option<Vec<u8>>> {
    if_present(read(fs, path))
}

/// Replaces a file: on return the new bytes, and nothing else, survive a power cut.
pub(crate) fn replace(fs: &dyn FileSystem, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    syncs::alone(async |syncs| syncs.replace(fs, path, bytes).await)
}

/// Writes and syncs a file; its name is durable only once its directory is synced.
pub(crate) fn write_new(fs: &dyn FileSystem, path: &Path, bytes: Vec<u8>) -> io::Result<()> {
    create(fs, path, bytes)?.sync_data()
}

fn create(fs: &dyn FileSystem, path: &Path, bytes: Vec<u8>) -> io::Result<FileRef> {
    let file = fs.open(path, OpenMode::Truncate)?;
    file.write_all_at(&[Bytes::from(bytes)], 0).map(|()| file)
}

impl Syncs {
    /// As [`replace`].
    pub(crate) async fn replace(
        &self,
        fs: &dyn FileSystem,
        path: &Path,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        self.put(fs, path, bytes).await?;
        let Some(parent) = path.parent() else { return Ok(()) };
        self.dir(fs, parent).await
    }

    /// Replaces a file: a power cut leaves the old bytes or the new ones, and these once the
    /// directory is synced.
    pub(crate) async fn put(
        &self,
        fs: &dyn FileSystem,
        path: &Path,
        bytes: Vec<u8>,
    ) -> io::Result<()> {
        let mut tmp = path.as_os_str().to_owned();
        tmp.push(TMP_SUFFIX);
        let tmp = Path::new(&tmp);
        let put = async {
            let file = create(fs, tmp, bytes).map_err(discarded_file_error)?;
            self.file(file).await.map_err(discarded_file_error)?;
            fs.rename(tmp, path)
        };
        put.await.inspect_err(|error| {
            if is_disk_full(error) {
                let _ = fs.remove_file(tmp);
            }
        })
    }
}

/// Copies a file of any size from `position` on into a new file. Durable on return.
pub(crate) fn copy_tail(
    fs: &dyn FileSystem,
    from: &Path,
    position: u64,
    to: &Path,
) -> io::Result<()> {
    let (source, target) = (unreadable::open(fs, from)?, fs.open(to, OpenMode::Truncate)?);
    append_range(&*source, position..source.size()?, &*target)?;
    target.sync_data()?;
    sync_parent(fs, to)
}

/// Moves a file, also out of a partition directory that is a link to another file system. The new
/// name is durable on return.
pub(crate) fn move_file(fs: &dyn FileSystem, from: &Path, to: &Path) -> io::Result<()> {
    match fs.rename(from, to) {
        Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
            copy_tail(fs, from, 0, to)?;
            fs.remove_file(from)
        }
        renamed => renamed.and_then(|()| sync_parent(fs, to)),
    }
}

/// Appends a range of one file to another.
pub(crate) fn append_range(
    source: &dyn File,
    range: Range<u64>,
    target: &dyn File,
) -> io::Result<()> {
    const STEP_BYTES: usize = 1 << 20;
    for position in range.clone().step_by(STEP_BYTES) {
        let left = usize::try_from(range.end - position).unwrap_or(usize::MAX);
        let mut bytes = vec![0; left.min(STEP_BYTES)];
        if source.read_at(&mut bytes, position)? < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        target.write_all_at(&[bytes.into()], target.size()?)?;
    }
    Ok(())
}

/// Syncs the directory that holds `path`.
pub(crate) fn sync_parent(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    path.parent().map_or(Ok(()), |parent| fs.sync_dir(parent))
}

/// Removes a file; absent is fine.
pub(crate) fn remove_if_present(fs: &dyn FileSystem, path: &Path) -> io::Result<()> {
    if_present(fs.remove_file(path)).map(drop)
}

/// As [`remove_if_present`], with an error that names the file.
pub(crate) fn remove(fs: &dyn FileSystem, path: &Path) -> Result<(), DirectoryFailed> {
    remove_if_present(fs, path).map_err(|cause| failed("removal of", path, cause))
}

/// Syncs a directory, with an error that names it.
pub(crate) fn sync_dir(fs: &dyn FileSystem, dir: &Path) -> Result<(), DirectoryFailed> {
    fs.sync_dir(dir).map_err(|cause| failed("sync of", dir, cause))
}

/// Makes a directory and its missing parents. Durable on return.
pub(crate) fn create_dir(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for ancestor in dir.ancestors().filter(|ancestor| !ancestor.as_os_str().is_empty()) {
        if fs.exists(ancestor)? {
            break;
        }
        missing.push(ancestor);
    }
    fs.create_dir_all(dir)?;
    for made in missing.into_iter().rev() {
        match made.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => fs.sync_dir(parent)?,
            _ => {}
        }
    }
    Ok(())
}
