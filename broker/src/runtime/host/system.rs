//! The real sockets, threads and disks.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io;
use std::os::fd::AsFd;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, LazyLock};
use std::thread::JoinHandle;

use kelda_objects::{Cache, CacheConfig, Store, StoreConfig};
use protocol_compat::threads;
use socket2::SockRef;
use storage::disk::FileSystem;
use storage::disk::plain::PlainFs;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::oneshot;
use tokio::task::LocalSet;

use crate::runtime::out_queue::{OutQueue, Sent};
use crate::runtime::pool::{Pool, PoolThreads};
use crate::runtime::tasks::{self, Supervisor};
use crate::runtime::thread_clock::ThreadClock;

pub(crate) use std::net::TcpListener as BoundListener;

pub(crate) use controller::Controller;
#[cfg(not(test))]
pub(crate) use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
pub(crate) use tokio::net::{TcpListener, TcpStream};
pub(crate) use tokio::runtime::Handle as Spawner;
pub(crate) use tokio::spawn;

pub(crate) use crate::runtime::bind::bind;
#[cfg(not(test))]
pub(crate) use crate::runtime::budget::machine::memory_bytes;
pub(crate) use crate::runtime::device::counters::take_thread_bytes;
pub(crate) use crate::runtime::disks::{device, engine, measure};

/// A low-priority thread gets a tenth of a contended CPU.
const NICENESS: i32 = 10;

pub(crate) fn supervisor() -> &'static Supervisor {
    static OF_PROCESS: LazyLock<Supervisor> = LazyLock::new(Supervisor::default);
    &OF_PROCESS
}

pub(crate) fn thread_clock() -> Option<ThreadClock> {
    ThreadClock::current()
}

/// Sends the panics of all threads to the log, instead of standard error, which may block.
pub(crate) fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let backtrace =
            Some(Backtrace::capture()).filter(|it| it.status() == BacktraceStatus::Captured);
        tracing::error!(
            task = tasks::current().map(tracing::field::display),
            backtrace = backtrace.map(tracing::field::display),
            "thread {} panicked at {}: {}",
            thread.name().unwrap_or("without a name"),
            panic.location().map(ToString::to_string).unwrap_or_default(),
            panic.payload_as_str().unwrap_or("no message"),
        );
        // A library's thread aborts the process without another flush.
        if tasks::current().is_none() {
            crate::runtime::log_output::flush_briefly();
        }
    }));
}

/// Ends the process like a crash. This call returns only in the simulation.
pub(crate) fn abort() {
    crate::runtime::log_output::flush_briefly();
    std::process::abort();
}

/// Precedes each poll of a task. The simulation uses it to kill and park tasks.
#[cfg(not(test))]
pub(crate) struct TaskHook;

#[cfg(not(test))]
impl TaskHook {
    pub(crate) fn new(_: tasks::Task) -> Self {
        Self
    }

    #[inline]
    pub(crate) fn is_parked(&mut self) -> bool {
        false
    }
}

pub(crate) fn file_system() -> Arc<dyn FileSystem> {
    Arc::new(PlainFs)
}

/// Identifies a directory within one boot of this machine. A copy of it has another value.
pub(crate) fn directory_instance(path: &std::path::Path) -> Option<protocol_compat::ids::Uuid> {
    use std::os::unix::fs::MetadataExt;
    let boot = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?;
    let boot = u128::from_str_radix(&boot.trim().replace('-', ""), 16).ok()?;
    let file = std::fs::metadata(path).ok()?;
    let place = u128::from(file.dev()) << 64 | u128::from(file.ino());
    Some(protocol_compat::ids::Uuid::from_u128(boot ^ place))
}

/// The object store of tiered storage, behind its cache.
pub(crate) fn object_store(store: &StoreConfig, cache: &CacheConfig) -> io::Result<Cache> {
    Ok(Cache::open(Store::open(store)?, cache))
}

pub(crate) fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    SockRef::from(stream).set_keepalive(true)
}

/// Sends until the queue is empty or the socket is full.
pub(crate) fn send(stream: &TcpStream, queue: &mut OutQueue) -> io::Result<Sent> {
    queue.send(stream.as_fd())
}

/// Sends as much as the socket takes, or fails with `WouldBlock`.
pub(crate) fn send_slices(stream: &TcpStream, slices: &[io::IoSlice<'_>]) -> io::Result<usize> {
    SockRef::from(stream).send_vectored_with_flags(slices, libc::MSG_NOSIGNAL)
}

/// Shuts down both directions. Any thread may call this.
pub(crate) fn shut_down(stream: &TcpStream) {
    // The call fails only if the connection has already ended.
    let _ = rustix::net::shutdown(stream, rustix::net::Shutdown::Both);
}

/// Runs a job on a blocking thread of the caller's runtime. `None` if it panicked.
pub(crate) async fn run_blocking<T: Send + 'static>(
    job: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    tokio::task::spawn_blocking(job).await.ok()
}

/// The simulation has no HTTP: it runs the registry's service itself.
pub(crate) fn serves_http() -> bool {
    true
}

pub(crate) fn start_pool(threads: usize) -> io::Result<(Pool, PoolThreads)> {
    Pool::start(threads)
}

/// While so many of a core's logs wait for a pool job before they can append, others defer theirs.
pub(crate) fn blocking_jobs_max() -> usize {
    16
}

/// Divides the bound on the bytes that a start after a crash scans.
pub(crate) fn scan_bound_divisor() -> u64 {
    1
}

/// So many queued jobs of a log directory share their syncs. The pool's threads are quicker for fewer.
pub(crate) fn sync_group_min() -> usize {
    32
}

/// Delivers the result of a pool job. The simulation delays it by the duration of the job's IO.
pub(crate) fn finish_job(deliver: impl FnOnce() + 'static) {
    deliver();
}

/// Precedes each attempt of a background step. The simulation lets other steps overtake some.
pub(crate) async fn start_step() {}

/// Runs a blocking job on a new low-priority thread.
pub(crate) fn spawn_low_priority(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    let run = move || {
        // On Linux this applies to the calling thread only.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        // The waiter of the job gets an error.
        drop(catch_unwind(AssertUnwindSafe(job)));
    };
    threads::spawn("slow", Some(1 << 20), run).map(drop)
}

/// Runs a blocking job on a new thread.
pub(crate) fn spawn_background(job: impl FnOnce() + Send + 'static) -> io::Result<()> {
    threads::spawn("background", Some(1 << 20), job).map(drop)
}

/// A single-threaded runtime whose thread has not started yet.
#[derive(Debug)]
pub(crate) struct EventLoop(Runtime);

impl EventLoop {
    pub(crate) fn new() -> io::Result<Self> {
        let mut builder = Builder::new_current_thread();
        builder.enable_all().on_thread_unpark(super::unpark::unparked).build().map(Self)
    }

    /// Lets other threads spawn tasks on this loop.
    pub(crate) fn spawner(&self) -> Spawner {
        self.0.handle().clone()
    }

    /// Runs `main` on a new thread. All tasks of the loop end when `main` does.
    pub(crate) fn start<F: Future<Output = ()> + 'static>(
        self,
        name: &str,
        main: impl FnOnce() -> F + Send + 'static,
    ) -> io::Result<Thread> {
        let (stop, stopped) = oneshot::channel();
        let run = move || {
            LocalSet::new().block_on(&self.0, async {
                tokio::select! {
                    biased;
                    _ = stopped => {}
                    () = main() => {}
                }
            });
        };
        let handle = threads::spawn(name, None, run)?;
        Ok(Thread { stop, handle })
    }
}

/// A running [`EventLoop`]. Dropping it cancels the loop without waiting.
#[derive(Debug)]
pub(crate) struct Thread {
    stop: oneshot::Sender<()>,
    handle: JoinHandle<()>,
}

impl Thread {
    /// Cancels the loop and waits for its thread.
    pub(crate) fn stop(self) {
        drop(self.stop);
        let _ = self.handle.join();
    }
}
