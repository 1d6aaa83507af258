//! Counts how often any process opens a segment or an index in a directory.

use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Context, Result};
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, WatchFlags};
use tempfile::TempDir;

/// The kernel queues few events, so a thread takes them as they come.
#[derive(Debug)]
pub(super) struct Opens {
    /// Opening a file here makes the thread report, once it has counted all earlier events.
    marks: TempDir,
    counts: Receiver<Option<u64>>,
}

impl Opens {
    pub(super) fn watch(directory: &Path) -> Result<Self> {
        let (queue, marks) = (inotify::init(CreateFlags::CLOEXEC)?, TempDir::new()?);
        // The kernel merges equal events that follow each other, so a close must separate two opens.
        inotify::add_watch(&queue, directory, WatchFlags::OPEN | WatchFlags::CLOSE)?;
        let marker = inotify::add_watch(&queue, marks.path(), WatchFlags::CLOSE_WRITE)?;
        let (sender, counts) = channel();
        std::thread::spawn(move || count(&queue, marker, &sender));
        Ok(Self { marks, counts })
    }

    /// The opens since the last call.
    pub(super) fn take(&self) -> Result<u64> {
        drop(File::create(self.marks.path().join("mark"))?);
        self.counts.recv()?.context("the kernel has dropped events")
    }
}

/// Ends when the directory of the marks is removed.
fn count(queue: &OwnedFd, marker: i32, counts: &Sender<Option<u64>>) {
    let mut buffer = vec![MaybeUninit::uninit(); 1 << 20];
    let (mut events, mut opens) = (inotify::Reader::new(queue, &mut buffer), Some(0));
    while let Ok(event) = events.next() {
        let name = event.file_name().map(|name| name.to_bytes()).unwrap_or_default();
        let is_counted = name.ends_with(b".log") || name.ends_with(b"index");
        if event.events().contains(ReadFlags::QUEUE_OVERFLOW) {
            opens = None;
        } else if event.wd() != marker {
            let is_open = is_counted && event.events().contains(ReadFlags::OPEN);
            opens = opens.map(|count| count + u64::from(is_open));
        } else if event.events().contains(ReadFlags::IGNORED)
            || counts.send(opens.replace(0)).is_err()
        {
            return;
        }
    }
}
