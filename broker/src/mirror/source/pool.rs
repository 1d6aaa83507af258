//! The connections to one broker of a source for requests other than a feed's.
//!
//! A connection sends all queued requests before it reads their responses, so the number of requests
//! in flight follows the number of callers and not that of the connections.

use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Address;
use super::client::Connector;
use crate::mirror::halt::Failure;
use crate::net::peer::foreign::{Encoded, ForeignConnection};
use crate::net::versions::Versions;
use crate::runtime::budget::LocalCharge;
use crate::runtime::tasks::{self, Task};

const CONNECTIONS_MAX: usize = 8;
/// A load balancer may drop an idle connection without a word, which would cost a timeout.
const IDLE_TIME_MAX: Duration = Duration::from_secs(60);
/// A service behind a proxy can gain an API without closing a connection.
const UNSUPPORTED_TIME: Duration = Duration::from_secs(20);
/// Neither side may block in a write while the other does. The responses to this many Produce
/// requests fit into a socket's buffer, and so do this many bytes of requests with larger responses.
const WRITES_MAX: usize = 256;
const READ_REQUEST_BYTES_MAX: usize = 32 << 10;
const WRITE_REQUEST_BYTES_MAX: usize = 8 << 20;

pub(super) type Response = Result<(Bytes, LocalCharge), Failure>;

struct Call {
    request: Encoded,
    response: oneshot::Sender<Response>,
}

pub(super) struct Pool {
    to: Address,
    is_for_writes: bool,
    connector: Rc<Connector>,
    /// With the time of their last use, in that order.
    idle: RefCell<Vec<(ForeignConnection, Instant)>>,
    queue: RefCell<VecDeque<Call>>,
    workers: Cell<usize>,
    /// The versions of the last connection, and when it was opened.
    versions: RefCell<Option<(Versions, Instant)>>,
    /// Held by the caller that connects first. It keeps the last failure for those that have waited.
    opening: tokio::sync::Mutex<Option<(Instant, Failure)>>,
}

impl Pool {
    pub(super) fn new(to: &Address, is_for_writes: bool, connector: &Rc<Connector>) -> Rc<Self> {
        let (idle, queue, workers, versions, opening) = Default::default();
        let (to, connector) = (to.clone(), Rc::clone(connector));
        Rc::new(Self { to, is_for_writes, connector, idle, queue, workers, versions, opening })
    }

    async fn connect(&self) -> Result<ForeignConnection, Failure> {
        let connection = Box::pin(self.connector.connect(&self.to)).await?;
        self.versions.replace(Some((connection.versions().clone(), Instant::now())));
        Ok(connection)
    }

    /// The newest common version of an API in a range. The first caller connects for all.
    pub(super) async fn version(&self, key: i16, (min, max): (i16, i16)) -> Result<i16, Failure> {
        let (start, mut failed) = (Instant::now(), tasks::idle(self.opening.lock()).await);
        if let Some((_, failure)) = failed.as_ref().filter(|(at, _)| *at > start) {
            return Err(failure.clone());
        }
        self.versions.borrow_mut().take_if(|(known, since)| {
            since.elapsed() >= UNSUPPORTED_TIME && known.negotiate(key, min..=max).is_err()
        });
        if self.versions.borrow().is_none() {
            let connection = self.connect().await;
            *failed = connection.as_ref().err().map(|it| (Instant::now(), it.clone()));
            self.idle.borrow_mut().push((connection?, Instant::now()));
        }
        let versions = self.versions.borrow();
        let version = versions.as_ref().ok_or(Failure::Unreachable)?.0.negotiate(key, min..=max);
        version.map_err(|error| Failure::Unsupported(error.to_string().replace("peer", "source")))
    }

    pub(super) fn close_unused(&self) {
        self.idle.borrow_mut().retain(|(_, used)| used.elapsed() < IDLE_TIME_MAX);
    }

    /// The request may be sent twice, because the source may have closed an idle connection.
    pub(super) async fn call(self: &Rc<Self>, request: Encoded) -> Response {
        let (response, result) = oneshot::channel();
        self.queue.borrow_mut().push_back(Call { request, response });
        let is_crowded = self.connector.source.connections.is_crowded();
        if self.workers.get() < if is_crowded { 1 } else { CONNECTIONS_MAX } {
            self.workers.update(|it| it + 1);
            tasks::spawn(Task::Step, Rc::clone(self).work());
        }
        tasks::idle(result).await.unwrap_or(Err(Failure::Stopping))
    }

    async fn work(self: Rc<Self>) {
        loop {
            let mut calls = self.take_calls();
            if calls.is_empty() {
                return self.workers.update(|it| it - 1);
            }
            if let Err(failure) = self.serve(&mut calls).await {
                self.idle.take();
                self.versions.take();
                // The queued calls would wait for the same failure again.
                for call in calls.into_iter().chain(self.queue.take()) {
                    let _ = call.response.send(Err(failure.clone()));
                }
            }
            // The callers of these responses queue their next requests.
            tokio::task::yield_now().await;
        }
    }

    fn take_calls(&self) -> VecDeque<Call> {
        let mut queue = self.queue.borrow_mut();
        queue.retain(|it| !it.response.is_closed());
        let (count, limit) = match self.is_for_writes {
            true => (WRITES_MAX, WRITE_REQUEST_BYTES_MAX),
            false => (usize::MAX, READ_REQUEST_BYTES_MAX),
        };
        let mut bytes = 0;
        let fits = |it: &&Call| {
            bytes += it.request.size();
            bytes <= limit
        };
        // A broker serves the requests of one connection in turn, so all connections get a share.
        let share = queue.len().div_ceil(self.idle.borrow().len().max(1)).min(count);
        let count = queue.iter().take(share).take_while(fits).count().max(1).min(queue.len());
        queue.drain(..count).collect()
    }

    async fn serve(&self, calls: &mut VecDeque<Call>) -> Result<(), Failure> {
        loop {
            self.close_unused();
            let idle = self.idle.borrow_mut().pop();
            let (was_idle, mut connection) = match idle {
                Some((connection, _)) => (true, connection),
                None => (false, self.connect().await?),
            };
            match Box::pin(exchange(&mut connection, calls)).await {
                Ok(()) => {
                    if !self.connector.source.connections.is_scarce() {
                        self.idle.borrow_mut().push((connection, Instant::now()));
                    }
                    return Ok(());
                }
                Err(error) if was_idle && error.kind() != ErrorKind::TimedOut => self.idle.take(),
                Err(error) => return Err(Failure::connection(&self.to, error)),
            };
        }
    }
}

/// Removes each call that has got its response.
async fn exchange(
    connection: &mut ForeignConnection,
    calls: &mut VecDeque<Call>,
) -> io::Result<()> {
    let mut sent = Vec::new();
    for call in &*calls {
        sent.push(connection.send(&call.request).await?);
    }
    for sent in sent {
        let response = connection.receive(sent).await?;
        let _ = calls.pop_front().map(|call| call.response.send(Ok(response)));
    }
    Ok(())
}
