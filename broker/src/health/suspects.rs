//! Brokers that this one cannot reach any more, while the metadata still says that they lead.
//!
//! Clients ask who leads as soon as their connection breaks, which is before another leader can be elected; and one that is told the old
//! one again does not ask anew for a second. Their answer waits a moment for the election.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use controller::MetadataImage;
use protocol_compat::ids::BrokerId;
use tokio::time::{Instant, sleep, timeout_at};

use crate::core::Core;
use crate::runtime::lock;

/// How long an answer waits at most: clients live with an old one.
const ELECTED_WITHIN: Duration = Duration::from_millis(600);

/// A process that is killed gives up its connections one after the other: a client may know it before this broker does.
const MOMENT: Duration = Duration::from_millis(5);

/// A broker that is gone is replaced by then.
const SUSPECTED_FOR: Duration = Duration::from_secs(2);

/// Those of a broker: each with the epoch of the run that is meant, and since when.
#[derive(Debug, Default)]
pub(crate) struct Suspects {
    any: AtomicBool,
    list: Mutex<BTreeMap<BrokerId, (i64, Instant)>>,
    /// Those that have not been heard since. Unlike the list, this does not expire.
    unheard: Mutex<BTreeSet<BrokerId>>,
    has_unheard: AtomicBool,
}

impl Suspects {
    fn change(&self, change: impl FnOnce(&mut BTreeMap<BrokerId, (i64, Instant)>)) {
        let mut list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        change(&mut list);
        self.any.store(!list.is_empty(), Ordering::Relaxed);
    }

    /// A connection to a broker broke, or was refused.
    pub(crate) fn add(&self, image: &MetadataImage, id: BrokerId) {
        if let Some(broker) = image.broker(id) {
            self.change(|list| {
                list.insert(id, (broker.epoch.0, Instant::now()));
            });
            self.change_unheard(|unheard| _ = unheard.insert(id));
        }
    }

    fn change_unheard(&self, change: impl FnOnce(&mut BTreeSet<BrokerId>)) {
        let mut unheard = lock(&self.unheard);
        change(&mut unheard);
        self.has_unheard.store(!unheard.is_empty(), Ordering::Relaxed);
    }

    /// Whether nothing has come from a broker since it was added.
    pub(crate) fn is_unheard(&self, id: BrokerId) -> bool {
        self.has_unheard.load(Ordering::Relaxed) && lock(&self.unheard).contains(&id)
    }

    /// It is there.
    pub(crate) fn remove(&self, id: BrokerId) {
        if self.has_unheard.load(Ordering::Relaxed) {
            self.change_unheard(|unheard| _ = unheard.remove(&id));
        }
        if self.any.load(Ordering::Relaxed) {
            self.change(|list| {
                list.remove(&id);
            });
        }
    }

    /// Forgets the suspects that have expired, and returns those that `image` still registers.
    fn current(&self, image: &MetadataImage) -> Vec<BrokerId> {
        let mut ids = Vec::new();
        self.change(|list| {
            list.retain(|_, (_, since)| since.elapsed() < SUSPECTED_FOR);
            let is_registered = |id, epoch| image.broker(id).is_some_and(|it| it.epoch.0 == epoch);
            ids.extend(list.iter().filter(|(id, it)| is_registered(**id, it.0)).map(|(id, _)| *id));
        });
        ids
    }
}

/// Waits until others lead what suspects have led, of the topics that are `asked` for.
pub(crate) async fn replaced(core: &Rc<Core>, asked: impl Fn(&str) -> bool) {
    let suspects = &core.shared.suspects;
    if !core.config().is_alone {
        sleep(MOMENT).await;
    }
    if !suspects.any.load(Ordering::Relaxed) {
        return;
    }
    let deadline = Instant::now() + ELECTED_WITHIN;
    let mut applied = core.shared.applied[core.id.index()].subscribe();
    loop {
        let image = core.image();
        let suspects = suspects.current(&image);
        let is_led_by_suspect = !suspects.is_empty()
            && image.topics().iter().filter(|topic| asked(topic.name())).any(|topic| {
                let mut leaders = topic.partitions().filter_map(|(_, partition)| partition.leader);
                leaders.any(|leader| suspects.contains(&leader))
            });
        if !is_led_by_suspect {
            return;
        }
        if !matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) {
            return;
        }
    }
}
