//! The full-disk campaign: one cause fills the disks of one or three nodes, which must keep serving.
//!
//! A cell is a file system, a number of nodes and a cause. `episode` has the steps and the checks.
//! The tests of the runbook's remedies share [`SmallCluster`] and [`Producer`].

mod background;
mod cause;
mod committer;
mod consumer;
mod episode;
mod feed;
mod figures;
mod filling;
mod load;
mod producer;
mod small_cluster;
mod transactor;

use anyhow::Result;

use self::cause::Cause;
use self::episode::Episode;
pub use self::figures::Figures;
pub use self::producer::Producer;
pub use self::small_cluster::{RESUME_LIMIT, SmallCluster};
use crate::harness::FileSystem;

/// The name, kind and MiB of each file system. Both have room for a journal.
const FILE_SYSTEMS: [(&str, FileSystem, u64); 2] =
    [("ext4", FileSystem::Ext4, 128), ("xfs", FileSystem::Xfs, 300)];

/// One cell of the matrix.
#[derive(Clone, Debug)]
pub struct Cell {
    name: String,
    file_system: FileSystem,
    mebibytes: u64,
    nodes: i32,
    cause: Cause,
}

/// The whole matrix.
#[must_use]
pub fn cells() -> Vec<Cell> {
    let mut cells = Vec::new();
    for nodes in [1, 3] {
        for (cause_name, cause) in Cause::ALL {
            for (file_system_name, file_system, mebibytes) in FILE_SYSTEMS {
                let name = format!("{file_system_name}/{nodes}-node/{cause_name}");
                cells.push(Cell { name, file_system, mebibytes, nodes, cause });
            }
        }
    }
    cells.retain(|cell| cell.nodes > 1 || cell.cause != Cause::Replication);
    cells
}

impl Cell {
    /// Such as `xfs/3-node/commits`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Runs the cell. Returns `None`, and reports the test as skipped, if no disk can be mounted.
    ///
    /// # Errors
    /// A check failed. The error names a directory with the brokers' logs.
    pub fn run(&self) -> Result<Option<Figures>> {
        let nodes = SmallCluster::unstarted(self.file_system, self.mebibytes, self.nodes)?;
        nodes.map(|nodes| Episode::run(nodes, self.cause)).transpose()
    }
}
