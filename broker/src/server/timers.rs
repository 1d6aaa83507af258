//! What a core does by the clock: timeouts at their deadlines, and periodic work such as retention.

use std::rc::Rc;
use std::time::Duration;

use crate::coordination::host;
use crate::core::Core;
use crate::core::alarms::Alarm;
use crate::core::shared::BrokerState;
use crate::net::CloseReason;
use crate::partition::own_syncs::may_await_followers;
use crate::partition::steps::start_in_steps;
use crate::remote_log;
use crate::runtime::clock::monotonic;
use crate::runtime::placement::CoreId;
use crate::runtime::tasks::{self, Task};
use crate::share::state::{PRUNE_INTERVAL, prune};

/// The interval of the periodic work, and the longest pause between two rounds of timeouts.
const STEP: Duration = storage::journal::STEP;

/// How long a client may stay with a broker that is cut off. Most leave before by themselves, and the sooner: they ask who leads, and are
/// told of the others.
const SEND_AWAY_AFTER: Duration = Duration::from_secs(1);

/// Runs until the core ends.
pub(crate) async fn run(core: Rc<Core>) {
    core.supervise(Task::Timeouts, |core| async move { run_timeouts(&core).await });
    core.supervise(Task::Reclaim, crate::maintenance::reclaim::run);
    run_periodic(core).await;
}

async fn run_timeouts(core: &Rc<Core>) {
    loop {
        tasks::idle(core.alarms.ring()).await;
        core.read_clocks();
        let now = core.now();
        if core.alarms.take_due(Alarm::Produce, now) {
            expire_produces(core);
        }
        if core.alarms.take_due(Alarm::Coordinators, now) {
            core.each_coordinator(|coordinators| coordinators.tick(core));
        }
        core.shares.tick(core);
        // A round may visit every connection or share partition. Rounds get a tenth of the core.
        let pause = (monotonic() - now) * 9;
        tokio::time::sleep(pause.clamp(Duration::from_micros(100), STEP)).await;
    }
}

async fn run_periodic(core: Rc<Core>) {
    let mut ticks = tokio::time::interval(STEP);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let start = core.now();
    let mut second = start;
    let mut retention = start;
    let mut pruned = start;
    let mut busy = thread_cpu();
    let mut cut_off = None;
    loop {
        ticks.tick().await;
        core.shared.progress.tick(core.id);
        core.read_clocks();
        let now = core.now();
        core.journals.step(&core);
        if core.id == CoreId(0) {
            core.shared.memory.purge_if_scarce();
            core.shared.directories.volumes.measure_devices(now);
        }
        crate::replication::alter_partition::step(&core);
        if core.shared.is_unheard() {
            crate::replication::alter_partition::give_up(&core);
        }
        match cut_off {
            _ if !core.shared.is_cut_off() => cut_off = None,
            None => {
                cut_off = Some(now);
                // A stopping broker ends its heartbeats and its replication itself.
                let is_stopping = core.shared.state.get() >= BrokerState::PendingShutdown;
                if core.id == CoreId(0) && !core.shared.is_stale() && !is_stopping {
                    tracing::warn!(
                        "cut off from the cluster: no controller or broker is reachable; \
                         redirecting clients to other brokers"
                    );
                }
            }
            Some(since) if now.duration_since(since) >= SEND_AWAY_AFTER => {
                cut_off = Some(now);
                send_away(&core);
            }
            Some(_) => {}
        }
        let since = now.duration_since(second);
        if since >= Duration::from_secs(1) {
            second = now;
            let used = thread_cpu();
            let idle = since.saturating_sub(used - busy);
            busy = used;
            let counters = &core.counters;
            counters.idle_time.set(counters.idle_time.get() + idle);
            // Half of it is this second's: a few seconds' mean.
            let ratio = idle.as_secs_f64() / since.as_secs_f64();
            counters.idle.set(f64::midpoint(counters.idle.get(), ratio));
            tick_partitions(&core);
            core.journals.tick(&core);
            if core.id == CoreId(0) {
                storage::disk::release_idle_buffers(core.shared.memory.bytes() / 10);
            }
            remote_log::read::windows::tick(&core);
            close_idle(&core);
            crate::net::memory::reclaim(&core);
            crate::partition::abandoned::release(&core);
            crate::fetch::incremental::reclaim_memory(&core);
        }
        let every = Duration::from_millis(core.config().log_retention_check_interval_ms);
        if now.duration_since(pruned) >= PRUNE_INTERVAL {
            pruned = now;
            tasks::spawn(Task::Step, prune(Rc::clone(&core)));
        }
        if now.duration_since(retention) >= every && core.shared.state.has_recovered() {
            retention = now;
            // The reclaim task has the partitions on the other disks.
            for partition in core.partitions.all().iter().filter(|it| !it.space.is_tight()) {
                partition.check_clock(&core);
                let (now, may_roll) = (core.wall_clock(), || partition.space.may_roll_to_delete());
                partition.replica.borrow_mut().log_mut().start_retention_with(now, may_roll);
                core.partitions.poll_log(&core, partition);
            }
        }
    }
}

/// CPU time of this thread.
fn thread_cpu() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap_or(0), time.tv_nsec.try_into().unwrap_or(0))
}

fn expire_produces(core: &Rc<Core>) {
    if core.in_flight.bytes() == 0 {
        // Nothing waits, however many connections there are.
        return;
    }
    let now = core.now();
    let connections: Vec<_> = core.connections.borrow().values().map(Rc::clone).collect();
    for connection in connections {
        for pending in connection.overdue_produces(now) {
            if may_await_followers(core, &pending) {
                pending.time_out(core);
            } else {
                // A follower may join the ISR.
                core.alarms.set(Alarm::Produce, Some(now + STEP));
            }
        }
        core.alarms.set(Alarm::Produce, connection.next_produce_deadline(now));
    }
}

fn tick_partitions(core: &Rc<Core>) {
    let (mut removed, mut buffered) = (Vec::new(), Vec::new());
    core.partitions.tick(|partition| {
        partition.check_clock(core);
        partition.replica.borrow_mut().log_mut().tick(core.wall_clock());
        if core.shared.state.has_recovered() && !partition.space.is_tight() {
            partition.replica.borrow_mut().log_mut().roll_for_compaction(core.wall_clock());
        }
        if partition.space.is_at_last_reserve() {
            partition.replica.borrow_mut().log_mut().postpone_stalled_work();
        }
        if partition.replica.borrow().log().has_idle_write_buffer() {
            buffered.push(Rc::downgrade(partition));
        } else {
            core.partitions.poll_log(core, partition);
        }
        remote_log::replicas::visit(core, partition);
        removed.extend(partition.removed());
        crate::replication::alter_partition::check_lag(core, partition);
    });
    // The end of a burst leaves thousands of buffers, whose writes would stall the core.
    start_in_steps(core, buffered, |_| ());
    host::tell_removed(core, removed);
}

/// Others lead by now. Clients hear who from any other broker, and ask one only when this one ends their connections.
fn send_away(core: &Rc<Core>) {
    core.connections.borrow().values().for_each(|connection| connection.close());
}

/// As Kafka, also where the peer waits for an answer or does not take one: it may be gone.
fn close_idle(core: &Rc<Core>) {
    let limit = core.config().connections_max_idle;
    let now = core.now();
    for connection in core.connections.borrow().values() {
        connection.check_login_deadline(core);
        if now.duration_since(connection.last_active()) > limit {
            core.shared.metrics.closed.with_label_values(&[CloseReason::Closed.name()]).inc();
            tracing::debug!(peer = %connection.peer.address, "connection closed: idle for connections.max.idle.ms");
            connection.abort();
        }
    }
}
