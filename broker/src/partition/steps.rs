//! Spreads background work on many partitions over time, so that a request waits for little of it.

use std::rc::{Rc, Weak};
use std::time::Duration;

use storage::log::Log;

use super::Partition;
use crate::core::Core;
use crate::runtime::tasks::{self, Task};

/// The work is due again a second later.
const PERIOD: Duration = Duration::from_millis(900);
const STEPS_MAX: usize = 64;

/// Calls `prepare` for each partition that is still online at its step, and starts its log's work.
pub(crate) fn start_in_steps(core: &Rc<Core>, due: Vec<Weak<Partition>>, prepare: fn(&mut Log)) {
    if due.is_empty() {
        return;
    }
    let core = Rc::clone(core);
    tasks::spawn(Task::Step, async move {
        let steps = due.chunks(due.len().div_ceil(STEPS_MAX));
        let pause = PERIOD / u32::try_from(steps.len()).unwrap_or(u32::MAX);
        for (number, step) in steps.enumerate() {
            if number > 0 {
                tokio::time::sleep(pause).await;
            }
            for partition in step.iter().filter_map(Weak::upgrade) {
                let mut replica = partition.replica.borrow_mut();
                if replica.is_offline() {
                    continue;
                }
                if !core.shared.is_stopping() {
                    prepare(replica.log_mut());
                }
                core.partitions.mark_dirty(&core, &partition);
            }
        }
    });
}
