//! Keeps a broker's view of a source current.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::timeout;

use super::{Address, Job};
use crate::core::Core;
use crate::mirror::halt::{Failure, Halt};
use crate::mirror::link::LocalLink;
use crate::runtime::lock;
use crate::runtime::tasks;

const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_MIN: Duration = Duration::from_millis(250);
/// A large source is asked less often.
const TIME_PER_PARTITION: Duration = Duration::from_micros(100);
/// The brokers that are asked together, in case one has outdated metadata.
const BROKERS_ASKED: usize = 3;

pub(in crate::mirror) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (source, mut pause) = (&link.source, INTERVAL_MIN);
    for turn in 0_usize.. {
        link.resumed().await;
        let has_failed = refresh(&core, &link, turn).await.is_err();
        pause = if has_failed { (pause * 2).min(INTERVAL) } else { INTERVAL_MIN };
        let size = TIME_PER_PARTITION * source.view().partition_count();
        tasks::pause(pause + size).await;
        if !has_failed {
            let _ = timeout(INTERVAL + size * 10, tasks::idle(source.outdated.notified())).await;
        }
    }
}

/// Reads the source's metadata now. `turn` selects the brokers that are asked.
pub(in crate::mirror) async fn refresh(
    core: &Core,
    link: &LocalLink,
    turn: usize,
) -> Result<(), Failure> {
    let outcome = read(core, link, turn).await;
    link.source.report(Job::Source, outcome.clone().map_err(Halt::from));
    outcome
}

async fn read(core: &Core, link: &LocalLink, turn: usize) -> Result<(), Failure> {
    let (source, client) = (&link.source, &link.client);
    let reloaded = source.reload(&core.shared).await;
    let (known, bootstrap) = (source.view(), client.bootstrap());
    let mut brokers = Vec::from_iter(known.brokers.values());
    if matches!(reloaded, Ok(true)) {
        // The file may name another cluster, or another login.
        brokers.clear();
        client.close(|_| false);
    }
    let some = |all: Vec<&'_ Address>| {
        let (first, count) = (turn % all.len().max(1), all.len().min(BROKERS_ASKED));
        Vec::from_iter(all.into_iter().cycle().skip(first).take(count).cloned())
    };
    let (asked_ms, contact_ms) = (core.wall_clock().0, lock(&source.health).contact_ms);
    let view = match client.view_of(&some(brokers)).await {
        Ok(view) => Ok(view),
        Err(_) => client.view_of(&some(bootstrap.iter().collect())).await,
    };
    let view = view.map_err(|error| reloaded.clone().err().unwrap_or(error))?;
    client.close(|address| view.brokers.values().any(|it| it == address));
    // A survey reads the metadata too, and may have asked later.
    let mut health = lock(&source.health);
    if health.contact_ms == contact_ms || health.contact_ms <= Some(asked_ms) {
        if view != *source.view() {
            source.view.send_replace(Arc::new(view));
        }
        health.contact_ms = Some(asked_ms);
    }
    reloaded.map(drop)
}
