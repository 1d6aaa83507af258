//! Serves a broker's `/metrics`: few scrapes at a time, each on a thread of its own and streamed.
//!
//! The admin thread only copies chunks to the socket, so no scrape delays a health check.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::Body;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use hyper::body::Frame;
use kelda_exposition::meters::Meters;
use kelda_exposition::text::Text;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{Instant, timeout};

use super::CONTENT_TYPE;
use crate::core::shared::Shared;
use crate::metrics::Snapshot;
use crate::runtime::budget::{Charge, Kind, Owner};
use crate::runtime::clock::monotonic;

/// Enough for a redundant pair of Prometheus servers.
const SCRAPES_MAX: usize = 2;
/// How long a further scrape waits for its turn: less than Prometheus' default scrape timeout.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(8);
/// A scrape that has waited this long for its client, in total, gives way to a queued scrape.
const SLOW_AFTER: Duration = Duration::from_secs(2);
/// How often a blocked scrape checks for queued ones.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A page up to this size is sent whole, with its length.
const WHOLE_BYTES_MAX: usize = 1 << 20;
/// The chunks between a scrape's thread and its connection.
const CHUNKS_MAX: usize = 4;

/// The scrapes of one admin listener.
#[derive(Debug)]
pub(super) struct Scrapes {
    shared: Arc<Shared>,
    turns: Arc<Semaphore>,
    /// Each queued scrape holds a clone.
    queue: Arc<()>,
    meters: Mutex<Meters>,
    /// The size of the last snapshot, which the next scrape reserves before it starts.
    snapshot_bytes: AtomicUsize,
}

/// A piece of a page. A page that ends without its last chunk is incomplete.
#[derive(Debug)]
struct Chunk {
    text: String,
    is_last: bool,
}

impl Scrapes {
    pub(super) fn new(shared: Arc<Shared>) -> Self {
        Self {
            shared,
            turns: Arc::new(Semaphore::new(SCRAPES_MAX)),
            queue: Arc::default(),
            meters: Mutex::new(Meters::new(monotonic())),
            snapshot_bytes: AtomicUsize::new(0),
        }
    }

    pub(super) async fn respond(self: Arc<Self>) -> Response {
        let admitted = async {
            let queued = Arc::clone(&self.queue);
            let turn = Arc::clone(&self.turns).acquire_owned().await;
            // A second Prometheus server that waits for memory must not abort the first one's scrape.
            drop(queued);
            let bytes = WHOLE_BYTES_MAX + self.snapshot_bytes.load(Ordering::Relaxed);
            (turn, self.shared.memory.charge(Kind::Scrape, bytes, Owner::NODE).await)
        };
        let Ok((turn, charge)) = timeout(QUEUE_TIMEOUT, admitted).await else {
            let text = "too many scrapes are in progress\n";
            return (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], text)
                .into_response();
        };
        let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = self.run(sender, charge) {
                tracing::warn!(%error, "failed to start a scrape");
            }
            drop(turn);
        });
        match body(chunks).await {
            Some(body) => ([(header::CONTENT_TYPE, CONTENT_TYPE)], body).into_response(),
            None => (StatusCode::INTERNAL_SERVER_ERROR, "the scrape failed\n").into_response(),
        }
    }

    /// Collects and writes one page. Blocks, and ends early if the connection ends.
    fn run(&self, sender: mpsc::Sender<Chunk>, mut charge: Charge) -> io::Result<()> {
        let runtime =
            Arc::new(tokio::runtime::Builder::new_current_thread().enable_time().build()?);
        let taken = runtime.block_on(async {
            tokio::select! {
                snapshot = Snapshot::take(&self.shared) => Some(snapshot),
                () = sender.closed() => None,
            }
        });
        let Some(snapshot) = taken else { return Ok(()) };
        self.snapshot_bytes.store(snapshot.size_bytes(), Ordering::Relaxed);
        charge.resize(WHOLE_BYTES_MAX + snapshot.size_bytes());
        let outlet = Arc::new(Outlet::new(sender, &self.queue));
        let send = move |text, is_last| runtime.block_on(outlet.send(Chunk { text, is_last }));
        let send_more = send.clone();
        let mut text = Text::streamed(move |text| send_more(text, false));
        snapshot.write(&mut text, &self.shared, |page| {
            let mut meters = self.meters.lock().unwrap_or_else(PoisonError::into_inner);
            self.shared.config.metrics_dialects.translate(page, &mut meters, monotonic())
        });
        send(text.finish(), true);
        Ok(())
    }
}

/// Passes a scrape's chunks to its connection.
struct Outlet {
    sender: mpsc::Sender<Chunk>,
    queue: std::sync::Weak<()>,
    waited: Mutex<Duration>,
    has_failed: AtomicBool,
}

impl Outlet {
    fn new(sender: mpsc::Sender<Chunk>, queue: &Arc<()>) -> Self {
        let queue = Arc::downgrade(queue);
        Self { sender, queue, waited: Mutex::default(), has_failed: AtomicBool::new(false) }
    }

    /// Returns false if the connection has ended, or if this or an earlier chunk had to give way.
    async fn send(&self, chunk: Chunk) -> bool {
        while !self.has_failed.load(Ordering::Relaxed) {
            let began = Instant::now();
            let reserved = timeout(CHECK_INTERVAL, self.sender.reserve()).await;
            let mut waited = self.waited.lock().unwrap_or_else(PoisonError::into_inner);
            *waited += began.elapsed();
            let gives_way = *waited >= SLOW_AFTER && self.queue.strong_count() > 1;
            match reserved {
                Ok(Ok(place)) if !gives_way => {
                    place.send(chunk);
                    return true;
                }
                Err(_) if !gives_way => {}
                _ => self.has_failed.store(true, Ordering::Relaxed),
            }
        }
        false
    }
}

/// The body of a response; `None` if the page fails before any of it must be sent.
async fn body(mut chunks: mpsc::Receiver<Chunk>) -> Option<Body> {
    let (mut start, mut bytes) = (Vec::new(), 0);
    while bytes < WHOLE_BYTES_MAX {
        let chunk = chunks.recv().await?;
        bytes += chunk.text.len();
        start.push(chunk.text);
        if chunk.is_last {
            return Some(start.concat().into());
        }
    }
    Some(Body::new(Streamed { start: start.into_iter(), chunks, has_ended: false }))
}

struct Streamed {
    start: std::vec::IntoIter<String>,
    chunks: mpsc::Receiver<Chunk>,
    has_ended: bool,
}

impl hyper::body::Body for Streamed {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        if let Some(start) = self.start.next() {
            return Poll::Ready(Some(Ok(Frame::data(start.into()))));
        }
        if self.has_ended {
            return Poll::Ready(None);
        }
        // The error closes the connection, so that no client takes a part for the whole page.
        self.chunks.poll_recv(context).map(|chunk| {
            let chunk = chunk.ok_or_else(|| io::Error::other("the scrape was aborted"));
            self.has_ended = chunk.as_ref().is_ok_and(|chunk| chunk.is_last);
            Some(chunk.map(|chunk| Frame::data(chunk.text.into())))
        })
    }
}

#[cfg(test)]
mod tests {
    use axum::body::to_bytes;
    use hyper::body::Body as _;

    use super::*;

    fn chunk(bytes: usize, is_last: bool) -> Chunk {
        Chunk { text: "x".repeat(bytes), is_last }
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_client_keeps_its_turn_until_another_scrape_is_queued() {
        let (queue, (sender, mut chunks)) = (Arc::default(), mpsc::channel(1));
        let outlet = Outlet::new(sender, &queue);
        let queued = Arc::clone(&queue);
        assert!(outlet.send(chunk(1, false)).await);
        assert!(timeout(SLOW_AFTER / 2, outlet.send(chunk(1, false))).await.is_err());
        drop(queued);
        assert!(timeout(10 * SLOW_AFTER, outlet.send(chunk(1, false))).await.is_err());
        let _queued = Arc::clone(&queue);
        assert!(!outlet.send(chunk(1, false)).await);
        chunks.recv().await.unwrap();
        assert!(!outlet.send(chunk(1, true)).await, "the page has a gap");
    }

    #[tokio::test]
    async fn only_a_complete_page_ends_without_an_error() {
        for (first, is_complete) in [(1, true), (WHOLE_BYTES_MAX, true), (WHOLE_BYTES_MAX, false)] {
            let (sender, chunks) = mpsc::channel(CHUNKS_MAX);
            sender.try_send(chunk(first, false)).unwrap();
            sender.try_send(chunk(2, is_complete)).unwrap();
            drop(sender);
            let body = body(chunks).await.unwrap();
            assert_eq!(body.size_hint().exact(), (first == 1).then_some(3));
            let read = to_bytes(body, usize::MAX).await.ok().map(|page| page.len());
            assert_eq!(read, is_complete.then_some(first + 2));
        }
    }
}
