//! Closes a connection whose user is deleted, or whose delegation token has expired.

use std::rc::Rc;
use std::time::Duration;

use super::{CloseReason, Connection};
use crate::core::Core;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};
use crate::security::sessions::Access;

/// How long the responses to earlier requests may take. Without its response, a producer would write
/// a batch again, and a user that deletes itself would see an error.
const GRACE: Duration = Duration::from_secs(2);

impl Connection {
    /// The wait has a task of its own, so that no request pays for it.
    pub(super) fn close_after(self: &Rc<Self>, core: &Rc<Core>, access: Access) {
        let (connection, core) = (Rc::downgrade(self), Rc::clone(core));
        tasks::spawn(Task::Request, async move {
            if !access.ends().await {
                return;
            }
            if connection.upgrade().is_some_and(|it| it.revoke(&core)) {
                tokio::time::sleep(GRACE).await;
                connection.upgrade().into_iter().for_each(|it| it.abort());
            }
        });
    }

    /// Returns whether the connection may still send responses.
    fn revoke(&self, core: &Core) -> bool {
        let reason = CloseReason::Revoked;
        core.shared.metrics.closed.with_label_values(&[reason.name()]).inc();
        if let Some(held_back) = core.closed_lines.line(monotonic()) {
            let (peer, principal) = (self.peer.address, self.principal());
            tracing::info!(%peer, %principal, %reason, held_back, "connection closed");
        }
        self.is_revoked.set(true);
        self.close();
        // A fetch would return records that are written from now on.
        if self.is_fetching.get() {
            self.shut();
            self.abort();
        }
        !self.is_closed()
    }
}
