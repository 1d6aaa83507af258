//! Gives a log the memory and the disk space that it takes ahead of its records.

use std::sync::Arc;

use storage::log::{IoBudget, Log, MemoryCharge, MemoryUse};

use crate::core::shared::Shared;
use crate::log_dirs::space::Space;
use crate::runtime::budget::{Budget, Kind};

#[derive(Debug)]
struct Limits {
    memory: Arc<Budget>,
    space: Arc<Space>,
}

fn kind(usage: MemoryUse) -> Kind {
    if usage == MemoryUse::Tail { Kind::TailCache } else { Kind::ReadAhead }
}

impl IoBudget for Limits {
    fn take_memory(&self, usage: MemoryUse, bytes: usize) -> Option<MemoryCharge> {
        Some(Box::new(self.memory.try_charge(kind(usage), bytes)?))
    }

    fn is_scarce(&self, usage: MemoryUse) -> bool {
        self.memory.used(kind(usage)) > self.memory.limit(kind(usage)) / 2
    }

    fn take_space(&self, bytes: u64) -> bool {
        self.space.preallocate(bytes)
    }

    fn read_bytes_max(&self) -> Option<u64> {
        self.space.device.piece_bytes()
    }
}

/// Puts a log under the ledger `space`, and lets it use the core's disk engine for segments.
pub(super) fn attach(shared: &Shared, space: &Arc<Space>, log: &mut Log) {
    let limits = Arc::new(Limits { memory: Arc::clone(&shared.memory), space: Arc::clone(space) });
    log.wait_for_space(Arc::clone(&limits) as _);
    let bytes_min = shared.config.settings.int("kelda.direct.io.min.bytes");
    if let Ok(bytes_min @ 1..) = usize::try_from(bytes_min) {
        log.use_direct_writes(Arc::clone(&limits) as _, bytes_min);
    }
    log.use_engine_reads(limits, bytes_min > 0);
}
