//! A plain directory as a store: the key is the file's path below the root.
//!
//! A put writes a file in [`UPLOADS`], syncs it, renames it and syncs every directory up to the
//! root. A missing root means that the store is unavailable, as when a file system is unmounted.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File, Metadata};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, Once};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use rustix::fs::{Advice, CWD, RenameFlags};
use rustix::io::Errno;
use storage::disk::plain::PlainFs;
use storage::disk::{FileSystem, bulk};

use crate::backend::checked_length;
use crate::pacer::Pacer;
use crate::payload::{Readable, read_exact_at};
use crate::traffic::{Request, Traffic};
use crate::{Backend, Error, ErrorKind, Object, Page, Payload, PutMode, lock};

/// The modes of a log directory: the group may read, and other users may not.
const FILE_MODE: u32 = 0o640;
pub(crate) const DIRECTORY_MODE: u32 = 0o750;
/// The directory of unfinished puts, which listings omit.
const UPLOADS: &str = ".kelda-uploads";
/// An unfinished put that has not grown for this long was left by a crash.
const ABANDONED_AFTER: Duration = Duration::from_secs(3600);
/// A put can be cancelled or paced after each step.
const STEP_BYTES: u64 = 8 << 20;
/// The memory of a put.
const PIECE_BYTES: u64 = 1 << 20;
const PAGE_OBJECTS: usize = 10_000;
/// A read of at least this size is taken for a scan, and the kernel reads ahead of it.
const SCAN_BYTES: usize = 256 << 10;

pub(crate) struct Directory {
    root: Arc<Root>,
    pacer: Pacer,
    traffic: Arc<Traffic>,
}

struct Root {
    path: PathBuf,
    may_create: bool,
    first_use: Once,
    swept_at: Mutex<Option<Instant>>,
}

/// An unfinished put. Dropping it removes its file, and [`UPLOADS`] if that is then empty.
struct Upload {
    file: File,
    path: PathBuf,
}

impl Drop for Upload {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.path);
        // A directory that a command created as root would lock the broker out.
        let _ = self.path.parent().map(fs::remove_dir);
    }
}

impl Directory {
    pub(crate) fn new(
        path: PathBuf,
        may_create: bool,
        pacer: Pacer,
        traffic: Arc<Traffic>,
    ) -> Self {
        let root = Root { path, may_create, first_use: Once::new(), swept_at: Mutex::new(None) };
        Self { root: Arc::new(root), pacer, traffic }
    }

    /// Counts a call as one request.
    async fn counted<T>(
        &self,
        request: Request,
        call: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        self.traffic.count(request);
        call.await.inspect_err(|error| {
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::AlreadyExists) {
                self.traffic.count_error(request);
            }
        })
    }

    async fn blocking<T: Send + 'static>(
        &self,
        key: &str,
        work: impl FnOnce(&Root, &str) -> Result<T, Error> + Send + 'static,
    ) -> Result<T, Error> {
        let (root, owned) = (self.root.clone(), key.to_owned());
        let task = tokio::task::spawn_blocking(move || {
            root.first_use.call_once(|| root.create());
            work(&root, &owned)
        });
        task.await.unwrap_or_else(|_| {
            Err(Error::new(ErrorKind::Unavailable, key, "the file operation ended unexpectedly"))
        })
    }

    async fn write(&self, key: &str, payload: Payload, mode: PutMode) -> Result<(), Error> {
        let begin = |root: &Root, key: &str| root.begin().map_err(|error| root.failed(key, &error));
        let mut upload = self.blocking(key, begin).await?;
        for start in (0..payload.len()).step_by(STEP_BYTES as usize) {
            let (size, end) = (payload.len(), payload.len().min(start + STEP_BYTES));
            self.pacer.admit(end - start).await;
            let source = payload.range(start..end).await?;
            let step = move |root: &Root, key: &str| match upload.append(&source, start..end, size)
            {
                Ok(()) => Ok(upload),
                Err(error) => Err(root.failed(key, &error)),
            };
            upload = self.blocking(key, step).await?;
            self.traffic.count_bytes(Request::Put, end - start);
        }
        self.blocking(key, move |root, key| root.publish(&upload, key, mode)).await
    }
}

#[async_trait]
impl Backend for Directory {
    async fn put(&self, key: &str, payload: Payload, mode: PutMode) -> Result<(), Error> {
        self.counted(Request::Put, self.write(key, payload, mode)).await
    }

    async fn get(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let read = self.blocking(key, move |root, key| root.read(key, range));
        let bytes = self.counted(Request::Get, read).await?;
        self.traffic.count_bytes(Request::Get, bytes.len() as u64);
        Ok(bytes)
    }

    async fn head(&self, key: &str) -> Result<Object, Error> {
        let lookup = self.blocking(key, |root, key| match fs::metadata(root.path.join(key)) {
            Ok(metadata) if metadata.is_file() => Ok(object(key.to_owned(), &metadata)),
            Ok(_) => Err(Error::not_found(key)),
            Err(error) => Err(root.lookup_failed(key, &error)),
        });
        self.counted(Request::Head, lookup).await
    }

    async fn list_page(&self, prefix: &str, token: Option<String>) -> Result<Page, Error> {
        let page = self.blocking(prefix, move |root, prefix| {
            root.page(prefix, &token.unwrap_or_default(), PAGE_OBJECTS)
        });
        self.counted(Request::List, page).await
    }

    async fn delete(&self, keys: &[String]) -> Result<(), Error> {
        let keys = keys.to_vec();
        self.counted(Request::Delete, self.blocking("", move |root, _| root.delete(&keys))).await
    }
}

impl Upload {
    fn append(&self, source: &Readable, range: Range<u64>, size: u64) -> io::Result<()> {
        for mut position in range.clone().step_by(PIECE_BYTES as usize) {
            for piece in source.read(position..range.end.min(position + PIECE_BYTES))? {
                bulk::write(&self.file, position, &piece)?;
                position += piece.len() as u64;
            }
        }
        if size > STEP_BYTES {
            // Starts the write-back, so that the last sync does not stall the logs on this disk.
            let start = range.end.saturating_sub(STEP_BYTES);
            let _ = rustix::fs::fadvise(&self.file, start, None, Advice::DontNeed);
        }
        Ok(())
    }
}

impl Root {
    /// Creates the root for a new user. A failure shows in the operation that follows.
    fn create(&self) {
        let create = || DirBuilder::new().recursive(true).mode(DIRECTORY_MODE).create(&self.path);
        if self.may_create && !self.path.is_dir() && create().is_ok() {
            for directory in self.path.ancestors().skip(1) {
                let _ = sync(directory);
            }
        }
    }

    fn begin(&self) -> io::Result<Upload> {
        let uploads = self.path.join(UPLOADS);
        self.sweep(&uploads);
        let path = uploads.join(uuid::Uuid::new_v4().to_string());
        let file = despite_removals(|| {
            self.create_dir(&uploads)?;
            File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(&path)
        })?;
        if let Some(owner) = self.other_owner() {
            let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
        }
        Ok(Upload { file, path })
    }

    fn create_dir(&self, path: &Path) -> io::Result<()> {
        match DirBuilder::new().mode(DIRECTORY_MODE).create(path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return Ok(()),
            created => created?,
        }
        if let Some(owner) = self.other_owner() {
            let _ = lchown(path, Some(owner.uid()), Some(owner.gid()));
        }
        Ok(())
    }

    /// The root's metadata, if the superuser writes to another user's store. That user gets the new
    /// files, because the broker could not read them otherwise.
    fn other_owner(&self) -> Option<Metadata> {
        let metadata = rustix::process::geteuid().is_root().then(|| fs::metadata(&self.path))?;
        metadata.ok().filter(|it| (it.uid(), it.gid()) != (0, 0))
    }

    fn sweep(&self, uploads: &Path) {
        {
            let mut swept_at = lock(&self.swept_at);
            if swept_at.is_some_and(|at| at.elapsed() < ABANDONED_AFTER) {
                return;
            }
            *swept_at = Some(Instant::now());
        }
        for entry in fs::read_dir(uploads).into_iter().flatten().flatten() {
            let modified = entry.metadata().and_then(|metadata| metadata.modified());
            if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age > ABANDONED_AFTER)) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }

    fn publish(&self, upload: &Upload, key: &str, mode: PutMode) -> Result<(), Error> {
        let failed = |error: io::Error| self.failed(key, &error);
        upload.file.sync_all().map_err(failed)?;
        despite_removals(|| self.rename(&upload.path, key, mode)).map_err(|error| {
            let exists = error.kind() == io::ErrorKind::AlreadyExists;
            if exists { Error::already_exists(key) } else { failed(error) }
        })?;
        parents(key).chain([""]).try_for_each(|it| sync(&self.path.join(it))).map_err(failed)
    }

    fn rename(&self, from: &Path, key: &str, mode: PutMode) -> io::Result<()> {
        for parent in parents(key).rev() {
            self.create_dir(&self.path.join(parent))?;
        }
        let to = self.path.join(key);
        match mode {
            PutMode::Overwrite => fs::rename(from, to),
            PutMode::Create => {
                match rustix::fs::renameat_with(CWD, from, CWD, &to, RenameFlags::NOREPLACE) {
                    // NFS lacks the flag.
                    Err(Errno::INVAL | Errno::NOSYS) => fs::hard_link(from, to),
                    renamed => Ok(renamed?),
                }
            }
        }
    }

    fn read(&self, key: &str, range: Option<Range<u64>>) -> Result<Bytes, Error> {
        let failed = |error: io::Error| self.lookup_failed(key, &error);
        let file = File::open(self.path.join(key)).map_err(failed)?;
        let metadata = file.metadata().map_err(failed)?;
        let range = range.unwrap_or(0..metadata.len());
        if !metadata.is_file() {
            return Err(Error::not_found(key));
        } else if range.end > metadata.len() {
            return Err(Error::too_short(key, range.end));
        }
        let length = checked_length(key, &range)?;
        if let Some(bytes) = bulk::read(&file, range.start, length) {
            return Ok(bytes);
        }
        if length >= SCAN_BYTES {
            let _ = rustix::fs::fadvise(&file, 0, None, Advice::Sequential);
        }
        read_exact_at(&file, range.start, length).map_err(failed)
    }

    /// Up to `limit` objects with `prefix` whose keys sort after `after`.
    fn page(&self, prefix: &str, after: &str, limit: usize) -> Result<Page, Error> {
        let mut objects = Vec::new();
        // Keys to visit, last first. A directory's key is empty or ends with a slash.
        let mut stack = vec![prefix[..prefix.rfind('/').map_or(0, |at| at + 1)].to_owned()];
        while objects.len() < limit
            && let Some(key) = stack.pop()
        {
            let visited = if key.is_empty() || key.ends_with('/') {
                self.children(&key).map(|mut children| {
                    children.retain(|child| {
                        let holds_token = child.ends_with('/') && after.starts_with(child.as_str());
                        child.starts_with(prefix) && (child.as_str() > after || holds_token)
                    });
                    children.sort_unstable_by(|a, b| b.cmp(a));
                    stack.append(&mut children);
                })
            } else {
                fs::metadata(self.path.join(&key)).map(|it| objects.push(object(key, &it)))
            };
            match visited.map_err(|error| self.lookup_failed(prefix, &error)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        let next = objects.last().filter(|_| !stack.is_empty()).map(|last| last.key.clone());
        Ok(Page::new(objects, next))
    }

    fn children(&self, directory: &str) -> io::Result<Vec<String>> {
        let mut children = Vec::new();
        for entry in fs::read_dir(self.path.join(directory))? {
            let entry = entry?;
            let Ok(name) = entry.file_name().into_string() else { continue };
            // Only root may read `lost+found`, which a file system has at its top.
            if name == UPLOADS || name == "lost+found" {
                continue;
            }
            let kind = entry.file_type()?;
            let is_dir = kind.is_dir() || (kind.is_symlink() && entry.path().is_dir());
            children.push(format!("{directory}{name}{}", if is_dir { "/" } else { "" }));
        }
        Ok(children)
    }

    fn delete(&self, keys: &[String]) -> Result<(), Error> {
        let mut changed = BTreeSet::new();
        for key in keys {
            match fs::remove_file(self.path.join(key)).map_err(|it| self.lookup_failed(key, &it)) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
                _ => {}
            }
            let is_kept = |parent: &&str| fs::remove_dir(self.path.join(parent)).is_err();
            changed.insert(parents(key).find(is_kept).unwrap_or_default());
        }
        for directory in changed {
            match sync(&self.path.join(directory)) {
                Err(error) if !is_absent(&error) => return Err(self.failed(directory, &error)),
                _ => {}
            }
        }
        Ok(())
    }

    /// The error of an operation on an object that may not exist.
    fn lookup_failed(&self, key: &str, error: &io::Error) -> Error {
        if is_absent(error) && self.path.is_dir() {
            Error::not_found(key)
        } else {
            self.failed(key, error)
        }
    }

    fn failed(&self, key: &str, error: &io::Error) -> Error {
        let root = self.path.display();
        let (kind, detail) = match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
                (ErrorKind::Denied, format!("{error} in {root}"))
            }
            _ if !self.path.is_dir() => (
                ErrorKind::Unavailable,
                format!("the directory {root} does not exist or cannot be opened"),
            ),
            _ => (ErrorKind::Unavailable, format!("{error} in {root}")),
        };
        Error::new(kind, key, detail)
    }
}

/// Repeats an attempt while a concurrent call removes the empty directory that it just created.
fn despite_removals<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..64 {
        match attempt() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            result => return result,
        }
    }
    attempt()
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

/// The directories between the root and an object, innermost first.
fn parents(key: &str) -> impl DoubleEndedIterator<Item = &str> {
    key.rmatch_indices('/').map(|(at, _)| &key[..at])
}

/// Also fails if ext4 has aborted its journal, and so has not kept an earlier sync.
fn sync(directory: &Path) -> io::Result<()> {
    PlainFs.sync_dir(directory)
}

fn object(key: String, metadata: &Metadata) -> Object {
    let millis = metadata.mtime().saturating_mul(1000);
    Object::new(key, metadata.len(), millis.saturating_add(metadata.mtime_nsec() / 1_000_000))
}

#[cfg(test)]
mod tests {
    use std::time::SystemTime;

    use super::*;

    fn directory(path: &Path) -> Directory {
        Directory::new(path.to_owned(), true, Pacer::new(None), Arc::default())
    }

    #[tokio::test]
    async fn pages_of_every_size_list_each_key_once_in_order() {
        let root = tempfile::tempdir().unwrap();
        let store = directory(root.path());
        let keys = ["a-b/0/x", "a.c", "a/0/x", "a/0/y", "a/1/x", "a0", "b/x"];
        for key in keys {
            store.put(key, vec![1].into(), PutMode::Create).await.unwrap();
        }
        for prefix in ["", "a", "a/", "a/0/x", "a.c/", "c/"] {
            let expected: Vec<_> = keys.into_iter().filter(|it| it.starts_with(prefix)).collect();
            for limit in 1..9 {
                let (mut listed, mut token) = (Vec::new(), Some(String::new()));
                while let Some(after) = token {
                    let page = store.root.page(prefix, &after, limit).unwrap();
                    listed.extend(page.objects.into_iter().map(|it| it.key));
                    token = page.next;
                }
                assert_eq!(listed, expected, "prefix {prefix:?} in pages of {limit}");
            }
        }
    }

    #[tokio::test]
    async fn other_users_cannot_open_what_the_store_creates() {
        let parent = tempfile::tempdir().unwrap();
        let store = directory(&parent.path().join("root"));
        store.put("a/b/key", vec![1].into(), PutMode::Create).await.unwrap();
        for path in ["root", "root/a", "root/a/b", "root/a/b/key"] {
            let mode = fs::metadata(parent.path().join(path)).unwrap().mode();
            assert_eq!(mode & 0o027, 0, "{path} has the mode {mode:o}");
        }
    }

    #[tokio::test]
    async fn each_call_counts_as_one_request_of_its_kind() {
        let root = tempfile::tempdir().unwrap();
        let store = directory(root.path());
        store.put("key", vec![1; 7].into(), PutMode::Create).await.unwrap();
        store.get("key", Some(1..4)).await.unwrap();
        store.get("key", Some(1..9)).await.unwrap_err();
        store.head("other").await.unwrap_err();
        store.list_page("", None).await.unwrap();
        store.delete(&["key".to_owned()]).await.unwrap();
        let counts = store.traffic.stats().into_iter().map(|it| [it.requests, it.errors, it.bytes]);
        assert_eq!(Vec::from_iter(counts), [[2, 1, 3], [1, 0, 0], [1, 0, 7], [1, 0, 0], [1, 0, 0]]);
    }

    #[tokio::test]
    async fn a_put_removes_only_abandoned_uploads() {
        let root = tempfile::tempdir().unwrap();
        let uploads = root.path().join(UPLOADS);
        fs::create_dir(&uploads).unwrap();
        let old = File::create(uploads.join("old")).unwrap();
        old.set_modified(SystemTime::now() - 2 * ABANDONED_AFTER).unwrap();
        File::create(uploads.join("recent")).unwrap();
        directory(root.path()).put("key", vec![1].into(), PutMode::Overwrite).await.unwrap();
        let left: Vec<_> =
            fs::read_dir(&uploads).unwrap().map(|it| it.unwrap().file_name()).collect();
        assert_eq!(left, ["recent"]);
    }
}
