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

use crate::disk::{FileRef, FileSystem};

pub(crate) type Job<'a, T> = Pin<Box<dyn Future<Output = T> + 'a>>;

/// The default syncs each file and directory itself. A group's value holds its first error.
#[derive(Clone, Debug, Default)]
pub(crate) struct Syncs(Option<Rc<OnceCell<i32>>>);

impl Syncs {
    /// For the jobs that [`Self::run_group`] will run.
    pub(crate) fn of_group() -> Self {
        Self(Some(Rc::default()))
    }

    /// Syncs what this job has written to a file whose earlier writes are durable.
    /// A group does not hold its descriptor meanwhile.
    pub(crate) async fn file(&self, file: FileRef) -> io::Result<()> {
        let Some(failure) = &self.0 else { return file.sync_data() };
        drop(file);
        next_round(failure).await
    }

    pub(crate) async fn dir(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        let Some(failure) = &self.0 else { return fs.sync_dir(dir) };
        next_round(failure).await
    }

    /// Runs the jobs to their ends, and calls `progress` after each step of each. After `sync_all`
    /// has failed, every further sync fails too. A job's panic resumes once the others have ended.
    pub(crate) fn run_group(
        &self,
        mut jobs: Vec<Job<'_, ()>>,
        sync_all: impl Fn() -> io::Result<()>,
        progress: impl Fn(),
    ) {
        let mut panic = None;
        loop {
            jobs.retain_mut(|job| {
                let polled = catch_unwind(AssertUnwindSafe(|| poll(job.as_mut())));
                progress();
                polled.map_err(|payload| panic = Some(payload)) == Ok(Poll::Pending)
            });
            let Some(failure) = self.0.as_ref().filter(|_| !jobs.is_empty()) else { break };
            if failure.get().is_none()
                && let Err(error) = sync_all()
            {
                failure.get_or_init(|| error.raw_os_error().unwrap_or(libc::EIO));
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

async fn next_round(failure: &OnceCell<i32>) -> io::Result<()> {
    let mut has_waited = false;
    let wait = |_: &mut Context<'_>| match std::mem::replace(&mut has_waited, true) {
        true => Poll::Ready(()),
        false => Poll::Pending,
    };
    std::future::poll_fn(wait).await;
    failure.get().map_or(Ok(()), |errno| Err(io::Error::from_raw_os_error(*errno)))
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_panic_of_one_job_resumes_after_the_others_have_ended() {
        let (syncs, rounds, has_ended) = (Syncs::of_group(), Cell::new(0), Cell::new(false));
        let failure = syncs.0.as_ref().expect("a group");
        let healthy = async {
            has_ended.set(next_round(failure).await.is_ok() && next_round(failure).await.is_ok());
        };
        let jobs: Vec<Job<'_, ()>> = vec![Box::pin(async { panic!("planted") }), Box::pin(healthy)];
        let sync_all = || {
            rounds.update(|count| count + 1);
            Ok(())
        };
        assert!(catch_unwind(AssertUnwindSafe(|| syncs.run_group(jobs, sync_all, || ()))).is_err());
        assert_eq!((has_ended.get(), rounds.get()), (true, 2));
    }
}
