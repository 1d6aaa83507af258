//! The lasting faults, and the hard conditions that are no fault.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use anyhow::{Context, Result};

use super::probe::PARTITIONS;
use super::site::{BULK, NODES, Site};
use crate::wire::batch::{Batch, Record, now_ms};

const DELAY: Duration = Duration::from_millis(200);
const BROKER_PORT: u16 = 9092;
const CONTROLLER_PORT: u16 = 9093;
const BUSY_THREADS: usize = 4;

/// What goes wrong, for one node or for all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fault {
    /// Its peers cannot reach the node's broker port.
    Unreachable,
    /// The link between the two nodes that are not the active controller is dead.
    DeadLink,
    /// The node's link to the active controller's node is dead.
    Stale,
    Delay,
    Loss,
    SlowDisk,
    /// The node sends and receives nothing, and closes no connection.
    VanishedZone,
    /// Producers that do not wait for followers, and threads that take all CPU time.
    Overload,
    /// Batches of 16 MB on links of 200 Mbit/s.
    HugeBatches,
    EqualDistance,
    IdlePartitions,
    /// No node reaches another's controller port, so no controller is active.
    NoController,
}

/// What a cell must show.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Target {
    /// No partition goes without an acknowledgement for more seconds.
    Writes(u64),
    /// No consumer goes without a record for more seconds.
    Reads(u64),
    WritesAndReads(u64),
    /// The 99th percentile returns to below 100 ms.
    Latency,
    /// No broker is suspected or demoted, no leader changes, and the clients are served.
    NoAction,
}

impl Fault {
    pub(super) const ALL: [(&str, Self, Target); 12] = [
        ("unreachable", Self::Unreachable, Target::Writes(5)),
        ("dead-link", Self::DeadLink, Target::Writes(3)),
        ("stale", Self::Stale, Target::Reads(10)),
        ("delay", Self::Delay, Target::Latency),
        ("loss", Self::Loss, Target::Latency),
        ("slow-disk", Self::SlowDisk, Target::Latency),
        ("vanished-zone", Self::VanishedZone, Target::WritesAndReads(10)),
        ("overload", Self::Overload, Target::NoAction),
        ("huge-batches", Self::HugeBatches, Target::NoAction),
        ("equal-distance", Self::EqualDistance, Target::NoAction),
        ("idle-partitions", Self::IdlePartitions, Target::NoAction),
        ("no-controller", Self::NoController, Target::NoAction),
    ];

    /// Whether the fault has one victim, which may be the active controller.
    pub(super) fn has_victim(self) -> bool {
        use Fault::{Delay, Loss, SlowDisk, Unreachable, VanishedZone};
        matches!(self, Unreachable | Delay | Loss | SlowDisk | VanishedZone)
    }

    /// Runs `watch` during the fault. Nodes are counted from 0.
    pub(super) fn hold<T>(
        self,
        site: &Site,
        [victim, controller]: [usize; 2],
        watch: impl FnOnce() -> T,
    ) -> Result<T> {
        let network = &site.network;
        let cut = |a, b| [(a, b), (b, a)].into_iter().for_each(|(from, to)| network.cut(from, to));
        let (mut delayed, mut load) = (0..0, None);
        match self {
            Self::Unreachable => network.block_port(victim, BROKER_PORT),
            Self::DeadLink => cut((controller + 1) % NODES, (controller + 2) % NODES),
            Self::Stale => cut(victim, controller),
            Self::Delay => delayed = victim..victim + 1,
            Self::Loss => network.lose_all(victim, 0.2),
            Self::SlowDisk => site.volumes.get(victim).context("no volume")?.set_delay(DELAY),
            Self::VanishedZone => network.lose_all(victim, 1.0),
            Self::Overload => load = Some((900_000, 1, BUSY_THREADS)),
            Self::HugeBatches => {
                (0..NODES).for_each(|node| network.limit(node, 200));
                load = Some((16_000_000, -1, 0));
            }
            Self::EqualDistance => delayed = 0..NODES,
            Self::IdlePartitions => {}
            Self::NoController => {
                (0..NODES).for_each(|node| network.block_port(node, CONTROLLER_PORT));
            }
        }
        let delay = if self == Self::EqualDistance { DELAY / 4 } else { DELAY };
        delayed.clone().try_for_each(|node| network.delay(node, delay))?;
        let result = match load {
            Some(load) => under_load(site, load, watch)?,
            None => watch(),
        };
        delayed.for_each(|node| network.end_delay(node));
        site.volumes.iter().for_each(|it| it.set_delay(Duration::ZERO));
        network.heal();
        Ok(result)
    }
}

/// One producer for each partition sends batches of this size without a pause.
fn under_load<T>(
    site: &Site,
    (bytes, acks, busy_threads): (usize, i16, usize),
    watch: impl FnOnce() -> T,
) -> Result<T> {
    let batch = Batch::of(vec![Record::value(&"x".repeat(bytes)).at(now_ms())]).bytes();
    let (router, is_done) = (&site.router, &AtomicBool::new(false));
    let produce = |index| -> Result<()> {
        let mut client = router.leader(BULK, index)?;
        while !is_done.load(Relaxed) {
            let response = client.try_produce(9, BULK, index, acks, batch.clone())?;
            crate::wire::router::success("Produce", response.error_code)?;
        }
        Ok(())
    };
    std::thread::scope(|scope| {
        let producers = Vec::from_iter((0..PARTITIONS).map(|it| scope.spawn(move || produce(it))));
        for _ in 0..busy_threads {
            scope.spawn(|| {
                while !is_done.load(Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let result = watch();
        is_done.store(true, Relaxed);
        producers
            .into_iter()
            .try_for_each(|it| it.join().ok().context("a producer panicked")?)?;
        Ok(result)
    })
}
