//! One page's client of the schema registry. No response outlives the page, so the registry
//! authorizes everything that a user sees.
#![allow(clippy::disallowed_methods, reason = "a panic fails only the request that waits")]

use std::cell::{Cell, OnceCell};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use kelda_client::registry::{Error, Registry, Transport};

/// How long a page waits for the registry in total.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(3);

/// The registry as one user may see it.
pub(crate) type Source = Arc<dyn Transport + Send + Sync>;

/// A client whose requests take at most `wait` together. It sends none after a failed one.
pub(crate) fn open(source: &Source, wait: Duration) -> Registry<'static> {
    Registry::new(Timed { source: Arc::clone(source), left: wait.into(), failure: OnceCell::new() })
}

struct Timed {
    source: Source,
    left: Cell<Duration>,
    failure: OnceCell<Error>,
}

impl Transport for Timed {
    fn send(&self, method: &str, path: &str, body: Option<&[u8]>) -> Result<(u16, Vec<u8>), Error> {
        if let Some(error) = self.failure.get() {
            return Err(error.clone());
        }
        let (method, path, body) = (method.to_owned(), path.to_owned(), body.map(<[u8]>::to_vec));
        let (source, began) = (Arc::clone(&self.source), Instant::now());
        let (sender, receiver) = mpsc::sync_channel(1);
        // A request cannot be cancelled. Its thread ends at the source's own timeout.
        let request = move || _ = sender.send(source.send(&method, &path, body.as_deref()));
        let thread = std::thread::Builder::new().name("console-schemas".to_owned());
        thread.spawn(request).map_err(Error::unavailable)?;
        let response = receiver.recv_timeout(self.left.get()).unwrap_or_else(|_| {
            Err(Error::unavailable("the schema registry did not respond in time"))
        });
        self.left.set(self.left.get().saturating_sub(began.elapsed()));
        response.map_err(|error| self.failure.get_or_init(|| error).clone())
    }
}
