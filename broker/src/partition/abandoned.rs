//! Ends the waits for a commit whose producers have timed out or gone.
//!
//! A partition that cannot commit would otherwise keep such requests, and their sockets, until its
//! high watermark moves.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use protocol_compat::ErrorCode;

use super::outcome::AppendTarget;
use crate::core::Core;
use crate::runtime::placement::CoreId;

/// Releases the abandoned requests of this core's connections. Call about once a second.
pub(crate) fn release(core: &Rc<Core>) {
    let Some(numbers) = core.remote.abandoned() else { return };
    let (from, numbers) = (core.id, Arc::new(numbers));
    for owner in core.shared.placement.cores().filter(|it| *it == from || !numbers.is_empty()) {
        let numbers = Arc::clone(&numbers);
        core.shared.mailbox(owner).answer(move |core| release_here(core, from, &numbers));
    }
}

fn release_here(core: &Rc<Core>, from: CoreId, numbers: &BTreeSet<u64>) {
    let is_abandoned = |target: &AppendTarget| match target {
        AppendTarget::Local { pending, .. } => pending.is_abandoned(),
        AppendTarget::Remote { core, request, .. } => *core == from && numbers.contains(request),
        AppendTarget::Own(_) => false,
    };
    for partition in core.partitions.all() {
        let waiters =
            partition.replica.borrow_mut().take_written(|(target, _)| is_abandoned(target));
        for (target, _) in waiters {
            target.finish(core, Err(ErrorCode::RequestTimedOut.into()));
        }
    }
}
