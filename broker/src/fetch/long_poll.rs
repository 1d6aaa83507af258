//! Reading until there is enough to answer with.

use std::rc::Rc;
use std::time::Duration;

use protocol_compat::ErrorCode;
use tokio::time::Instant;

use super::read::{PollFor, Read, ReadRules, read, unwatch};
use super::session::Planned;
use crate::core::Core;
use crate::replica::waiters::{Poll, PollRef};

/// With more partitions, a second read of all costs more than watches that turn out to be unneeded.
const PROBED_MAX: usize = 8;

/// The watches of a long poll: over with it, also where its connection ends meanwhile.
struct Watching<'a> {
    core: &'a Rc<Core>,
    planned: &'a [Planned],
    poll: &'a PollFor,
}

impl Drop for Watching<'_> {
    fn drop(&mut self) {
        unwatch(self.core, self.planned, self.poll);
    }
}

/// Reads all planned partitions; where that gives fewer than `min_bytes` and no error, watches them and reads those that have
/// news until there are enough bytes, or `wait` or `until` is over.
pub async fn read_enough(
    core: &Rc<Core>,
    planned: &[Planned],
    rules: ReadRules,
    min_bytes: u64,
    wait: Duration,
    until: impl Future<Output = ()>,
) -> Vec<Read> {
    let mut until = std::pin::pin!(until);
    let mut reads = vec![Read::failed(ErrorCode::UnknownServerError); planned.len()];
    let all = 0..u32::try_from(planned.len()).unwrap_or(u32::MAX);
    let is_probed = wait.is_zero() || planned.len() <= PROBED_MAX;
    if is_probed {
        read(core, planned, all.clone(), rules, None, &mut reads).await;
        if wait.is_zero() || planned.is_empty() || is_enough(&reads, min_bytes) {
            return reads;
        }
    }
    let rules = ReadRules { is_again: rules.is_again || is_probed, ..rules };
    let deadline = Instant::now() + wait;
    let poll = Rc::new(Poll::default());
    let number = core.polls.register(&poll);
    let poll_for = PollFor { local: PollRef::Local(Rc::clone(&poll)), number };
    let watching = Watching { core, planned, poll: &poll_for };
    // Watching begins with a read in the same step, so that nothing is missed in between.
    read(core, planned, all.clone(), rules, Some(&poll_for), &mut reads).await;
    let rules = ReadRules { is_again: true, ..rules };
    while !is_enough(&reads, min_bytes) {
        let changed = tokio::select! {
            biased;
            changed = poll.changed() => changed,
            () = tokio::time::sleep_until(deadline) => break,
            () = &mut until => break,
        };
        match changed {
            Some(numbers) => {
                let numbers = numbers.into_iter();
                read(core, planned, numbers, rules, Some(&poll_for), &mut reads).await;
            }
            None => {
                read(core, planned, all.clone(), rules, Some(&poll_for), &mut reads).await;
            }
        }
    }
    drop(watching);
    reads
}

fn is_enough(reads: &[Read], min_bytes: u64) -> bool {
    let mut bytes = 0;
    for read in reads {
        if read.error != ErrorCode::None || read.diverging_epoch.is_some() || read.has_commits {
            return true;
        }
        bytes += u64::from(read.size_bytes());
    }
    bytes >= min_bytes
}
