//! The metadata changes that wait for a core.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::sync::Arc;

use controller::{MetadataDelta, MetadataImage};
use tokio::sync::{Mutex, MutexGuard, Notify};

/// Changes that a core has not applied yet.
#[derive(Debug, Default)]
pub(crate) struct Updates {
    pub(crate) queue: RefCell<VecDeque<(Arc<MetadataImage>, Arc<MetadataDelta>)>>,
    pub(crate) notify: Notify,
    /// Held while a change is applied, and while a partition changes its place.
    busy: Mutex<()>,
}

impl Updates {
    /// No change is applied until the guard goes.
    pub(crate) async fn hold(&self) -> MutexGuard<'_, ()> {
        self.busy.lock().await
    }
}
