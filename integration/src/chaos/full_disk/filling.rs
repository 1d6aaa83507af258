//! One cause at work, from the preparation of the disks to the remedy.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use super::background::{Actor, Background};
use super::cause::Cause;
use super::committer::Committer;
use super::load::{REPLICATED, slices, spread};
use super::small_cluster::LIMIT;
use super::transactor::Transactor;
use super::{Producer, SmallCluster};
use crate::harness::Volume;
use crate::wire::router::Router;

pub(super) const LARGE_RECORD_BYTES: usize = 128 << 10;
/// The records of the bulk topic before the cause starts. Its deletion must free more than the
/// reserve that the cause can use.
const BULK_RECORDS: usize = 96;
/// What a foreign file leaves above the low-space mark, so that a debug build fills the disk soon.
const HEADROOM_BYTES: u64 = 2 << 20;
const COORDINATOR_HEADROOM_BYTES: u64 = 512 << 10;
const HEADROOM_INODES: u64 = 300;
/// More than the largest write of any cause, which is a Fetch response.
const GAP_BYTES: u64 = 3 << 19;
const GAP_INODES: u64 = 16;
const SMALL_FILE_PARTITIONS: usize = 24;
const FLOOD_PACE: Duration = Duration::from_millis(1);
/// How often the greedy program looks for free space.
const GREEDY_PACE: Duration = Duration::from_millis(10);
/// How long a flood must fail before it counts as stopped by the broker.
const REJECTED_FOR: Duration = Duration::from_millis(500);

/// Takes all free bytes of the volumes in each step.
#[derive(Clone)]
struct Program(Vec<Arc<Volume>>);

impl Actor for Program {
    fn step(&mut self, _: &Router) -> Result<()> {
        self.0.iter().try_for_each(|volume| volume.leave_bytes(0))
    }
}

/// What keeps the disks full during one round.
pub(super) struct Filling {
    cause: Cause,
    /// The topic whose deletion is the remedy, unless the cause is foreign.
    bulk_topic: String,
    /// The producers of that topic, unless they are the flood.
    bulk: Vec<Producer>,
    flood: Option<Background>,
}

impl Filling {
    /// Starts the cause. Replication and a mirror also need the episode to feed their topic.
    pub(super) fn start(nodes: &mut SmallCluster, cause: Cause, round: i32) -> Result<Self> {
        let bulk_topic = format!("bulk{round}");
        let mut bulk = prepare(nodes, cause, &bulk_topic)?;
        let (router, volumes) = (nodes.router(), volumes(nodes, cause));
        let flood = match cause {
            Cause::Producers | Cause::OwnFiles => {
                Some(Background::start("flood", std::mem::take(&mut bulk), router, FLOOD_PACE))
            }
            Cause::Commits => {
                let committer = Committer::flood(&format!("flood{round}"), REPLICATED);
                Some(Background::start("flood", committer, router, FLOOD_PACE))
            }
            Cause::Transactions => {
                Some(Background::start("flood", Transactor::flood(1 + round), router, FLOOD_PACE))
            }
            Cause::GreedyProgram => {
                Some(Background::start("program", Program(volumes), router, GREEDY_PACE))
            }
            Cause::Program => Program(volumes).step(&router).map(|()| None)?,
            Cause::ForeignFiles => {
                volumes.iter().try_for_each(|volume| volume.leave_inodes(0)).map(|()| None)?
            }
            Cause::Replication | Cause::Mirror => None,
        };
        Ok(Self { cause, bulk_topic, bulk, flood })
    }

    /// The client or program that keeps filling the disks.
    pub(super) fn flood(&self) -> Option<&Background> {
        self.flood.as_ref()
    }

    /// Whether the cause has taken all the space that the brokers let it have.
    pub(super) fn is_complete(&self) -> bool {
        self.cause.is_foreign() || self.flood().is_none_or(|it| it.has_failed_for(REJECTED_FOR))
    }

    /// Takes back space that a broker has freed, as a start does with its journal. A flood would
    /// need long for that, and the program that fills a disk once would never take it.
    pub(super) fn refill(&self, nodes: &SmallCluster) -> Result<()> {
        for volume in volumes(nodes, self.cause) {
            let (free, mark) = (volume.free_bytes()?, volume.mark_bytes()?);
            match self.cause {
                Cause::Program if free >= mark => volume.leave_bytes(0)?,
                // Coordinators accept these floods for another quarter of the mark.
                Cause::Commits | Cause::Transactions if free < mark => {
                    volume.leave_bytes(mark - mark / 4 + COORDINATOR_HEADROOM_BYTES)?;
                }
                Cause::Program | Cause::GreedyProgram | Cause::OwnFiles | Cause::ForeignFiles => {}
                Cause::Producers
                | Cause::Commits
                | Cause::Transactions
                | Cause::Replication
                | Cause::Mirror => volume.leave_bytes(mark + HEADROOM_BYTES)?,
            }
        }
        Ok(())
    }

    /// The volumes with so little room above the mark that the cause's next write may not fit.
    pub(super) fn nearly_full(&self, nodes: &SmallCluster) -> Result<Vec<Arc<Volume>>> {
        let mut near = Vec::new();
        for volume in volumes(nodes, self.cause) {
            let is_near = if self.cause == Cause::OwnFiles {
                volume.free_inodes()? < volume.mark_inodes()? + GAP_INODES
            } else {
                volume.free_bytes()? < volume.mark_bytes()? + GAP_BYTES
            };
            near.extend(is_near.then_some(volume));
        }
        Ok(near)
    }

    /// Takes the rest of the room above the mark, which small records would need minutes for.
    pub(super) fn close_gap(&self, volume: &Volume) -> Result<()> {
        if self.cause == Cause::OwnFiles {
            volume.leave_inodes(volume.mark_inodes()?.saturating_sub(1))
        } else {
            volume.leave_bytes(volume.mark_bytes()? - 1)
        }
    }

    /// Stops the flood, and reads back the bulk topic. Returns the number of its records.
    pub(super) fn stop(&mut self, nodes: &mut SmallCluster) -> Result<u64> {
        self.flood.iter_mut().for_each(Background::stop);
        self.flood().map_or(Ok(()), Background::check)?;
        let flood =
            self.flood.take_if(|_| matches!(self.cause, Cause::Producers | Cause::OwnFiles));
        let router = nodes.router();
        nodes.observe(LIMIT, |_| match &flood {
            Some(flood) => flood.verify(&router),
            None => self.bulk.verify(&router),
        })
    }

    /// Frees the space as an operator would.
    pub(super) fn remedy(&self, nodes: &SmallCluster) -> Result<()> {
        if self.cause.is_foreign() {
            volumes(nodes, self.cause).iter().try_for_each(|it| it.remove_foreign_files())
        } else {
            nodes.kelda(&format!("topic delete {}", self.bulk_topic)).map(drop)
        }
    }

    /// The stopped flood, if its writes outlive the remedy.
    pub(super) fn into_flood(self) -> Option<Background> {
        self.flood
    }
}

/// The volumes that the cause fills.
fn volumes(nodes: &SmallCluster, cause: Cause) -> Vec<Arc<Volume>> {
    let ids = nodes.ids();
    let first = if cause == Cause::Replication { ids.len() - 1 } else { 0 };
    ids[first..].iter().map(|id| nodes.volume(*id)).collect()
}

/// Writes the bulk topic, and leaves little room above the low-space mark. Returns the producers.
fn prepare(nodes: &mut SmallCluster, cause: Cause, topic: &str) -> Result<Vec<Producer>> {
    if cause.is_foreign() {
        return Ok(Vec::new());
    }
    let (ids, volumes) = (nodes.ids(), volumes(nodes, cause));
    let (partitions, record_bytes, records, configs) = if cause == Cause::OwnFiles {
        for volume in &volumes {
            volume.leave_inodes(volume.mark_inodes()? + HEADROOM_INODES)?;
        }
        (SMALL_FILE_PARTITIONS, 100, SMALL_FILE_PARTITIONS, &[("segment.ms", "1")][..])
    } else {
        (ids.len(), LARGE_RECORD_BYTES, BULK_RECORDS, &[][..])
    };
    nodes.create(topic, &slices(&spread(&ids, partitions)), configs)?;
    let producers = (0..).take(partitions).map(|index| Producer::new(topic, index, record_bytes));
    let mut producers = Vec::from_iter(producers);
    for index in (0..partitions).cycle().take(records) {
        nodes.write(LIMIT, |router| producers[index].send(router))?;
    }
    for volume in volumes.iter().filter(|_| cause != Cause::OwnFiles) {
        volume.leave_bytes(volume.mark_bytes()? + HEADROOM_BYTES)?;
    }
    Ok(producers)
}
