//! [`Syncs`]: how a job makes its writes durable, alone or together with other jobs.
//!
//! Such a job is a future that waits only for its syncs. Alone, it syncs each file and never
//! yields. In a group, one thread runs every job up to its next sync, and then syncs the whole file
//! system once. A job's writes become durable in the same order either way.

use std::cell::OnceCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use crate::disk::{FileRef, FileSystem, Volume};
use crate::failure::sync_error;

pub(crate) type Job<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// The default syncs each file and directory itself.
#[derive(Clone, Default)]
pub(crate) struct Syncs(Option<Rc<Group>>);

struct Group {
    volume: Box<dyn Volume>,
    /// The errno of the first failed sync.
    failure: OnceCell<i32>,
}

impl Syncs {
    /// For the jobs that [`Self::run_group`] will run.
    pub(crate) fn of_group(volume: Box<dyn Volume>) -> Self {
        Self(Some(Rc::new(Group { volume, failure: OnceCell::new() })))
    }

    /// Syncs what this job has written to a file whose earlier writes are durable.
    /// A group does not hold its descriptor meanwhile.
    pub(crate) async fn file(&self, file: FileRef) -> io::Result<()> {
        let Some(group) = &self.0 else { return file.sync_data() };
        drop(file);
        group.next_round().await
    }

    /// Syncs writes that precede the job. `dirty_file` returns the descriptor that made them, or
    /// `None` once they are durable. Their writeback may have failed before the group began, which
    /// only that descriptor still reports.
    pub(crate) async fn earlier_writes(
        &self,
        path: &Path,
        dirty_file: impl Fn() -> io::Result<Option<FileRef>>,
    ) -> io::Result<()> {
        let Some(file) = dirty_file()? else { return Ok(()) };
        let Some(group) = self.0.as_ref().filter(|group| group.volume.contains(path)) else {
            return file.sync_data();
        };
        drop(file);
        group.next_round().await?;
        dirty_file()?.map_or(Ok(()), |file| file.check_writeback())
    }

    pub(crate) async fn dir(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        let Some(group) = &self.0 else { return fs.sync_dir(dir) };
        group.next_round().await
    }

    /// Runs the jobs to their ends, and calls `progress` after each step of each. After a sync
    /// has failed, every further sync fails too. A job's panic resumes once the others have ended.
    pub(crate) fn run_group(&self, mut jobs: Vec<Job<'_, ()>>, progress: impl Fn()) {
        let mut panic = None;
        loop {
            jobs.retain_mut(|job| {
                let polled = catch_unwind(AssertUnwindSafe(|| poll(job.as_mut())));
                progress();
                polled.map_err(|payload| panic = Some(payload)) == Ok(Poll::Pending)
            });
            let Some(group) = self.0.as_ref().filter(|_| !jobs.is_empty()) else { break };
            if group.failure.get().is_none()
                && let Err(error) = group.volume.sync()
            {
                group.failure.get_or_init(|| error.raw_os_error().unwrap_or(libc::EIO));
            }
        }
        if let Some(payload) = panic {
            resume_unwind(payload);
        }
    }
}

/// Runs a job that syncs its own files. Blocks.
pub(crate) fn alone<T>(job: impl AsyncFnOnce(&Syncs) -> T) -> T {
    match poll(pin!(job(&Syncs::default()))) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("a job waits only for the syncs of a group"),
    }
}

fn poll<T>(job: Pin<&mut (impl Future<Output = T> + ?Sized)>) -> Poll<T> {
    job.poll(&mut Context::from_waker(Waker::noop()))
}

impl Group {
    async fn next_round(&self) -> io::Result<()> {
        let mut has_waited = false;
        let wait = |_: &mut Context<'_>| match std::mem::replace(&mut has_waited, true) {
            true => Poll::Ready(()),
            false => Poll::Pending,
        };
        std::future::poll_fn(wait).await;
        self.failure
            .get()
            .map_or(Ok(()), |errno| Err(sync_error(io::Error::from_raw_os_error(*errno))))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::disk::OpenMode;
    use crate::disk::sim::{PowerLoss, SimDisk};
    use crate::small_files;

    /// A file system without files, which counts its syncs.
    struct Empty(Rc<Cell<u32>>);

    impl Volume for Empty {
        fn contains(&self, _: &Path) -> bool {
            false
        }

        fn sync(&self) -> io::Result<()> {
            self.0.update(|count| count + 1);
            Ok(())
        }
    }

    #[test]
    fn a_panic_of_one_job_resumes_after_the_others_have_ended() {
        let (rounds, has_ended) = (Rc::default(), Cell::new(false));
        let syncs = Syncs::of_group(Box::new(Empty(Rc::clone(&rounds))));
        let group = syncs.0.as_ref().expect("a group");
        let healthy = async {
            has_ended.set(group.next_round().await.is_ok() && group.next_round().await.is_ok());
        };
        let jobs: Vec<Job<'_, ()>> = vec![Box::pin(async { panic!("planted") }), Box::pin(healthy)];
        assert!(catch_unwind(AssertUnwindSafe(|| syncs.run_group(jobs, || ()))).is_err());
        assert_eq!((has_ended.get(), rounds.get()), (true, 2));
    }

    #[test]
    fn a_file_on_another_file_system_gets_a_sync_of_its_own() {
        let (disk, path) = (SimDisk::new(1), Path::new("/linked"));
        let file = disk.open(path, OpenMode::Create).expect("created");
        disk.sync_dir("/".as_ref()).expect("synced");
        file.write_all_at(&["records".into()], 0).expect("written");
        let syncs = Syncs::of_group(Box::new(Empty(Rc::default())));
        let job =
            async { syncs.earlier_writes(path, || Ok(Some(file.clone()))).await.expect("synced") };
        syncs.run_group(vec![Box::pin(job)], || ());
        let disk = disk.power_loss(PowerLoss::DropUnsynced);
        assert_eq!(small_files::read(&disk, path).expect("read"), b"records");
    }
}
