//! Simulated processes and their scheduler. Each thread is a task of one tokio runtime whose clock
//! jumps to the next timer.

use std::cell::{Cell, OnceCell, RefCell};
use std::mem::ManuallyDrop;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use controller::MetadataImage;
use storage::disk::sim::SimDisk;
use tokio::task::LocalSet;
use tokio::time::{Instant, Sleep, sleep};

use super::machine::{Condition, Hold, Machine};
use super::{interpose, network};
use crate::core::Core;
use crate::runtime::tasks::{Supervisor, Task};
use crate::sim::{random, trace};

/// More thread switches than this without time passing are a busy loop.
const SWITCHES_MAX: u32 = 200_000;

struct Scheduler {
    threads: LocalSet,
    start: Instant,
    switches: Cell<u32>,
}

thread_local! {
    static SCHEDULER: OnceCell<&'static Scheduler> = const { OnceCell::new() };
    static CURRENT: RefCell<Option<Rc<Process>>> = const { RefCell::new(None) };
}

fn scheduler() -> &'static Scheduler {
    SCHEDULER.with(|scheduler| *scheduler.get().expect("a simulation runs on this thread"))
}

/// Turns the calling thread into a simulation and runs `main` on the clients' machine. The thread
/// must be new, because the standard library seeds hash tables once for each thread.
pub(in crate::sim) fn simulate(seed: u64, main: impl Future<Output = ()> + 'static) -> ! {
    random::seed(seed);
    interpose::set_clocks(Duration::ZERO, 0);
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().expect("a runtime");
    runtime.block_on(async {
        let new =
            Scheduler { threads: LocalSet::new(), start: Instant::now(), switches: Cell::new(0) };
        let scheduler = SCHEDULER.with(|cell| *cell.get_or_init(|| Box::leak(Box::new(new))));
        scheduler.threads.spawn_local(network::deliver_packets());
        Process::new(Machine::new(0), Box::new(|_| ())).spawn_event_loop(LocalSet::new(), main);
        scheduler.threads.run_until(std::future::pending()).await
    })
}

/// The faults that a process has been exposed to, which explain its errors.
#[derive(Default)]
pub(in crate::sim) struct Exposure {
    /// EIO.
    pub io_errors: Cell<bool>,
    /// ENOSPC or EDQUOT, or a disk below its mark.
    pub no_space: Cell<bool>,
    /// EMFILE.
    pub shortage: Cell<bool>,
    /// A hung disk or a pause.
    pub stall: Cell<bool>,
    /// A task was killed or parked.
    pub task_fault: Cell<bool>,
}

impl Exposure {
    pub(in crate::sim) fn lacks_resources(&self) -> bool {
        self.shortage.get() || self.no_space.get()
    }
}

/// Receives each metadata image that a process publishes.
pub(in crate::sim) type ImageObserver = Box<dyn Fn(&Arc<MetadataImage>)>;

pub(in crate::sim) struct Process {
    pub machine: Rc<Machine>,
    /// Fails every call once the process has ended.
    pub disk: SimDisk,
    pub cores: RefCell<Vec<Rc<Core>>>,
    pub exposure: Exposure,
    /// How often each kind of task has been polled.
    pub polls: RefCell<[u64; Task::ALL.len()]>,
    pub supervisor: &'static Supervisor,
    pub(super) observer: ImageObserver,
    running: Condition,
    life: RefCell<Option<Hold>>,
}

impl Process {
    pub(in crate::sim) fn new(machine: Rc<Machine>, observer: ImageObserver) -> Rc<Self> {
        let (disk, running) = (machine.disk.borrow().clone(), Condition::default());
        let life = RefCell::new(Some(running.hold()));
        let (cores, exposure) = Default::default();
        let polls = RefCell::new([0; _]);
        let supervisor = Box::leak(Box::default());
        Rc::new(Self { machine, disk, cores, exposure, supervisor, polls, observer, running, life })
    }

    pub(in crate::sim) fn try_current() -> Option<Rc<Self>> {
        CURRENT.with_borrow(Clone::clone)
    }

    pub(super) fn current() -> Rc<Self> {
        Self::try_current().expect("a simulated thread is running")
    }

    /// False as soon as a planned crash has interrupted a file operation. The rest of that thread's
    /// time slice has no effect outside the process.
    pub(in crate::sim) fn is_alive(&self) -> bool {
        !self.disk.is_off()
    }

    pub(in crate::sim) async fn ended(&self) {
        self.running.released().await;
    }

    /// Ends the process like SIGKILL: no destructor runs, and unsynced data stays in the page cache.
    pub(in crate::sim) fn kill(&self) {
        if self.life.take().is_some() {
            self.machine.disk.replace(self.disk.kill());
            network::close_all(self.machine.id);
        }
    }

    /// Starts a thread that spawns no tasks.
    pub(in crate::sim) fn spawn(self: &Rc<Self>, main: impl Future<Output = ()> + 'static) {
        scheduler().threads.spawn_local(Thread {
            process: Rc::clone(self),
            main: ManuallyDrop::new(Some(Box::pin(main))),
            preempted: None,
            is_in_write: false,
        });
    }

    /// Starts a thread that runs `tasks` until `main` completes.
    pub(in crate::sim) fn spawn_event_loop(
        self: &Rc<Self>,
        tasks: LocalSet,
        main: impl Future<Output = ()> + 'static,
    ) {
        let main = tasks.spawn_local(main);
        self.spawn(async move { drop(tasks.run_until(main).await) });
    }

    /// Starts a thread for one blocking job.
    pub(super) fn spawn_job(self: &Rc<Self>, job: impl FnOnce() + 'static) {
        let process = Rc::clone(self);
        self.spawn(async move { process.run_job(job).await });
    }

    pub(super) async fn run_job(&self, job: impl FnOnce()) {
        self.machine.disk_latency().await;
        // Only the job's own IO delays its result.
        self.disk.take_transferred_bytes();
        job();
    }
}

struct Thread {
    process: Rc<Process>,
    /// Leaked if the process is killed.
    main: ManuallyDrop<Option<Pin<Box<dyn Future<Output = ()>>>>>,
    preempted: Option<Pin<Box<Sleep>>>,
    is_in_write: bool,
}

impl Thread {
    /// Ready when the thread gets a time slice.
    fn poll_scheduled(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let conditions = &self.process.machine.conditions;
        ready!(conditions.paused.poll_released(context.waker()));
        if self.is_in_write {
            ready!(conditions.blocking_writes.poll_released(context.waker()));
        }
        if self.preempted.is_none() && random::one_in(100) {
            self.preempted = Some(Box::pin(sleep(random::millis(1..20))));
        }
        if let Some(preempted) = &mut self.preempted {
            ready!(preempted.as_mut().poll(context));
            self.preempted = None;
        } else if random::one_in(6) {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn run(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let (scheduler, process) = (scheduler(), &self.process);
        let (machine, now) = (&process.machine, scheduler.start.elapsed());
        scheduler.switches.update(|count| if now == interpose::elapsed() { count + 1 } else { 0 });
        assert!(scheduler.switches.get() < SWITCHES_MAX, "node {} is in a busy loop", machine.id);
        interpose::set_clocks(now, machine.wall_clock_skew_ms.get());
        trace::record(&[machine.id]);
        let changes = machine.conditions.blocking_writes.is_held().then(|| process.disk.changes());
        CURRENT.set(Some(Rc::clone(process)));
        let result = self.main.as_mut().expect("not finished").as_mut().poll(context);
        if result.is_ready() {
            *self.main = None;
        }
        CURRENT.set(None);
        self.is_in_write = changes.is_some_and(|before| before != process.disk.changes());
        result
    }
}

impl Future for Thread {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if !self.process.running.is_held() {
            return Poll::Ready(());
        }
        ready!(self.poll_scheduled(context));
        let result = self.run(context);
        if !self.process.is_alive() {
            self.process.kill();
        }
        result
    }
}
