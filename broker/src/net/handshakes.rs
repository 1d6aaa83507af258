//! Runs the cryptography of inbound TLS handshakes beside the thread that serves the connection.
//!
//! A key exchange and a signature take as long as dozens of requests, and any peer can cause them.

use std::cell::RefCell;
use std::future::pending;
use std::io;

use tokio::sync::oneshot;

use crate::runtime::host::{EventLoop, Spawner, Thread};
use crate::runtime::tasks::{self, Task};

thread_local! {
    /// Starts with the first handshake, and ends with the thread that it serves.
    static WORKER: RefCell<Option<(Spawner, Thread)>> = const { RefCell::new(None) };
}

fn start() -> io::Result<(Spawner, Thread)> {
    let event_loop = EventLoop::new()?;
    Ok((event_loop.spawner(), event_loop.start("handshakes", pending)?))
}

/// Runs the steps of one serving thread in order. A step is skipped if its caller is gone.
pub(super) async fn run<R: Send + 'static>(
    step: impl FnOnce() -> R + Send + 'static,
) -> io::Result<R> {
    let (sender, result) = oneshot::channel();
    WORKER.with_borrow_mut(|worker| {
        let (spawner, _) = match worker {
            Some(worker) => worker,
            None => worker.insert(start()?),
        };
        tasks::spawn_on(spawner, Task::Request, async move {
            if !sender.is_closed() {
                let _ = sender.send(step());
            }
        });
        io::Result::Ok(())
    })?;
    result.await.map_err(io::Error::other)
}
