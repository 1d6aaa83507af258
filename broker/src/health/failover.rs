//! Delays a response that would name a leader which this broker has just lost.
//!
//! A client asks for the leader as soon as its connection breaks, which is before the election. If
//! it gets the old leader again, it waits for a second.

use std::rc::Rc;
use std::time::Duration;

use controller::facts::Cause;
use tokio::time::{Instant, sleep, timeout_at};

use crate::core::Core;

const WAIT_MAX: Duration = Duration::from_millis(600);
/// A killed process closes its connections one by one, so a client may notice before this broker.
const NOTICED_WITHIN: Duration = Duration::from_millis(5);

/// Waits until no missed broker leads a partition of the `requested` topics.
pub(crate) async fn replaced(core: &Rc<Core>, requested: impl Fn(&str) -> bool) {
    if core.config().is_alone {
        return;
    }
    sleep(NOTICED_WITHIN).await;
    let deadline = Instant::now() + WAIT_MAX;
    let mut applied = core.shared.applied[core.id.index()].subscribe();
    loop {
        let image = core.image();
        let observed = core.shared.peers().observed(&image).into_iter();
        let missed = Vec::from_iter(observed.filter(|it| it.2 == Cause::Missed).map(|it| it.0));
        let topics = image.topics().iter().filter(|topic| requested(topic.name()));
        let mut leaders =
            topics.flat_map(|topic| topic.partitions()).filter_map(|(_, it)| it.leader);
        let is_awaited = !missed.is_empty() && leaders.any(|leader| missed.contains(&leader));
        if !is_awaited || !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}
