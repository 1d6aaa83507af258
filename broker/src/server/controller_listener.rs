//! Accepts connections on a controller listener, authenticates them, and passes their frames to
//! the request pipeline.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::api::controller::Session;
use crate::kraft::{Links, failure_detector};
use crate::net::CloseReason;
use crate::net::authenticator::{self, Authenticator, Verdict};
use crate::net::context::is_fetch;
use crate::net::link::FRAME_BYTES_MAX;
use crate::net::memory::{FREE_BYTES, FREE_LOGIN_BYTES, SILENCE_MAX};
use crate::net::principal::Principal;
use crate::net::transport::{self, Reader, Writer};
use crate::runtime::budget::{Arrival, Budget, Charge, Kind, Owner};
use crate::runtime::clock::monotonic;
use crate::runtime::host::{BoundListener, TcpListener, TcpStream};
use crate::runtime::tasks::{self, Task};

/// Responses that may wait for a peer to read them.
const UNREAD_MAX: usize = 64;
/// A request with its decoded form is charged as this many times its size.
const REQUEST_EXPANSION: usize = 16;
/// A response is written in steps of this size, each of which shows that the peer reads.
const WRITE_STEP_BYTES: usize = 16 << 10;
/// How often a stalled transfer checks whether its memory is needed.
const MEMORY_CHECK: Duration = Duration::from_millis(250);
const ACCEPT_RETRY: Duration = Duration::from_millis(100);
/// How long a rejected peer has to read the error.
const LAST_RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn run(links: Links, name: Arc<str>, listener: BoundListener) -> io::Result<()> {
    let listener = TcpListener::from_std(listener)?;
    let config = links.config();
    let is_early = config.early_start_listeners().iter().any(|early| **early == *name);
    if config.authorizer().is_some() && !is_early {
        while !links.controller().is_some_and(|controller| controller.is_loaded()) {
            sleep(ACCEPT_RETRY).await;
        }
    }
    tasks::supervise(Task::ControllerListener, || accept_all(&links, &name, &listener)).await;
    Ok(())
}

async fn accept_all(links: &Links, name: &Arc<str>, listener: &TcpListener) {
    loop {
        match tasks::idle(listener.accept()).await {
            Ok((stream, address)) => {
                let served = serve(links.clone(), stream, address, Arc::clone(name));
                tasks::spawn_send(Task::Request, async move {
                    if let Err(error) = served.await {
                        tracing::debug!(%address, %error, "controller connection closed");
                    }
                });
            }
            Err(error) => {
                tracing::warn!(%error, "failed to accept a controller connection; retrying");
                sleep(ACCEPT_RETRY).await;
            }
        }
    }
}

async fn serve(
    links: Links,
    stream: TcpStream,
    address: SocketAddr,
    listener: Arc<str>,
) -> Result<(), CloseReason> {
    let security = links.security().listener(&listener).ok_or(CloseReason::Closed)?;
    let peer = transport::accepted(&stream, address, listener)?;
    let (reader, writer, authenticator) = authenticator::accept(stream, peer.address, &security)?;
    let (responses, unsent) = mpsc::channel::<Bytes>(UNREAD_MAX);
    let mut writing = tasks::spawn_send(
        Task::Request,
        write_responses(writer, unsent, Arc::clone(links.memory())),
    );
    let protocol = security.protocol();
    let open = |principal| {
        Session::new(links.clone(), peer.clone(), principal, protocol, responses.clone())
    };
    let mut session = open(Principal::anonymous());
    let mut input = Input {
        reader,
        is_logged_in: authenticator.is_none(),
        authenticator,
        owner: Owner::address(peer.address.ip()),
        links: &links,
        responses: &responses,
        is_rejected: false,
        is_fetching: false,
    };
    let reading = async {
        if let Some(authenticator) = &mut input.authenticator {
            let (evict, evicted) = oneshot::channel();
            authenticator.admit(move || evict.send(()).unwrap_or(()));
            let login = tokio::select! {
                login = timeout(security.timeout, input.log_in(&mut session)) => login,
                Ok(()) = evicted => return Err(CloseReason::Closed),
            };
            let login = login.inspect_err(|_| authenticator::timed_out(&security, peer.address));
            let principal = login.map_err(|_| CloseReason::Closed)??;
            (input.owner, input.is_logged_in) = (principal.owner(peer.address.ip()), true);
            session = open(principal);
        }
        loop {
            input.step(&mut session).await?;
        }
    };
    let ended = reading.await;
    let (is_rejected, broker) = (input.is_rejected, session.into_broker());
    drop(input);
    drop(responses);
    if is_rejected {
        let _ = timeout(LAST_RESPONSE_TIMEOUT, &mut writing).await;
    }
    writing.abort();
    if let Some((id, epoch)) = broker {
        failure_detector::cut(links, id, epoch).await;
    }
    ended
}

/// Sends responses until the peer is gone, or does not read them while their memory is needed.
async fn write_responses(
    mut writer: Writer,
    mut unsent: mpsc::Receiver<Bytes>,
    budget: Arc<Budget>,
) {
    let mut largest = 0;
    while let Some(frame) = unsent.recv().await {
        largest = frame.len().max(if unsent.is_empty() { 0 } else { largest });
        let mut charge = budget.force(Kind::Replication, frame.len());
        for step in frame.chunks(WRITE_STEP_BYTES) {
            let (since, mut write) = (monotonic(), pin!(writer.write(step)));
            loop {
                match timeout(MEMORY_CHECK, &mut write).await {
                    Ok(Ok(())) => break,
                    Ok(Err(_)) => return,
                    // The sizes of the queued responses are not known here.
                    Err(_) => charge.resize(charge.bytes().max(largest * (unsent.len() + 1))),
                }
                if monotonic() - since > SILENCE_MAX && budget.is_exhausted(Kind::Replication) {
                    return;
                }
            }
        }
    }
}

/// How the next frame is charged.
struct Admission<'a> {
    arrival: Arrival<'a>,
    /// A frame up to this size is not charged.
    free_bytes: usize,
    /// A complete frame is charged this many times its size.
    expansion: usize,
}

/// Waits for the next frame, and charges it as it arrives.
async fn read_request(
    reader: &mut Reader,
    Admission { mut arrival, free_bytes, expansion }: Admission<'_>,
    mut limit: impl FnMut(usize) -> usize,
) -> Result<(Bytes, Option<Charge>), CloseReason> {
    let (mut capacity, mut since) = (free_bytes, monotonic());
    loop {
        let size = reader.claimed_size();
        if let Some(frame) = reader.buffered_frame(limit(size))? {
            if arrival.is_charged() {
                reader.detach();
                arrival.reserve(size * expansion).await;
            }
            return Ok((frame, arrival.into_charge()));
        }
        if arrival.must_yield(monotonic() - since > SILENCE_MAX, monotonic()) {
            return Err(CloseReason::Closed);
        }
        let count = if reader.buffered_bytes() < free_bytes {
            reader.fill_small().await?
        } else {
            if reader.buffered_bytes() >= capacity {
                let Ok(has_more) = timeout(MEMORY_CHECK, reader.has_more()).await else { continue };
                has_more?;
                capacity = reader.next_capacity();
                arrival.grow(capacity, size * expansion).await;
                since = monotonic();
            }
            let Ok(count) = timeout(MEMORY_CHECK, reader.fill_up_to(capacity)).await else {
                continue;
            };
            count?
        };
        since = monotonic();
        if count == 0 {
            return Err(CloseReason::Eof);
        }
    }
}

/// The receiving side of a connection.
struct Input<'a> {
    reader: Reader,
    authenticator: Option<Box<Authenticator>>,
    is_logged_in: bool,
    owner: Owner,
    links: &'a Links,
    responses: &'a mpsc::Sender<Bytes>,
    /// The response to a failed login, or to the last request before a revocation, may be queued.
    is_rejected: bool,
    /// The last request was a Fetch, whose response may wait for new records.
    is_fetching: bool,
}

impl Input<'_> {
    /// Until the login succeeds, only ApiVersions reaches `session`.
    async fn log_in(&mut self, session: &mut Session) -> Result<Principal, CloseReason> {
        let authenticator = self.authenticator.as_mut().ok_or(CloseReason::Closed)?;
        let mut principal = authenticator.handshake(&mut self.reader).await?;
        loop {
            match principal {
                Some(principal) => return Ok(principal),
                None => principal = self.step(session).await?,
            }
        }
    }

    /// Handles one frame. Returns the principal if the frame completed the first login.
    async fn step(&mut self, session: &mut Session) -> Result<Option<Principal>, CloseReason> {
        let budget = self.links.memory();
        if budget.is_exhausted(Kind::Replication) {
            // The peer must read its responses first.
            drop(self.responses.reserve_many(UNREAD_MAX).await);
        }
        let admission = if self.is_logged_in {
            let open = Some(Kind::ControllerRequest);
            let arrival = Arrival::new(budget, open, Kind::Controller, self.owner);
            Admission { arrival, free_bytes: FREE_BYTES, expansion: REQUEST_EXPANSION }
        } else {
            let arrival = Arrival::new(budget, None, Kind::Login, self.owner);
            Admission { arrival, free_bytes: FREE_LOGIN_BYTES, expansion: 1 }
        };
        let Some(authenticator) = &mut self.authenticator else {
            let (frame, _charge) =
                read_request(&mut self.reader, admission, |_| FRAME_BYTES_MAX).await?;
            return session.handle(frame).await.map(|()| None);
        };
        let access = authenticator.access();
        let limit = |size| authenticator.frame_limit(size, FRAME_BYTES_MAX);
        let read = tokio::select! {
            biased;
            Some(true) = async { Some(access?.ends().await) } => {
                self.is_rejected = !self.is_fetching;
                return Err(CloseReason::Revoked);
            }
            read = read_request(&mut self.reader, admission, limit) => read,
        };
        let (frame, _charge) = match read {
            Ok(request) => request,
            Err(reason) => return Err(authenticator.invalid_frame(reason).await),
        };
        self.is_fetching = is_fetch(&frame);
        let verdict = if authenticator.passes(&frame) {
            Verdict::Serve(frame)
        } else {
            let image = self.links.controller().map(|it| it.image()).unwrap_or_default();
            authenticator.receive(frame, image, &self.links.security().sessions).await
        };
        let (response, result) = match verdict {
            Verdict::Serve(frame) => return session.handle(frame).await.map(|()| None),
            Verdict::Respond(response) => (Some(response), Ok(None)),
            Verdict::Authenticated(principal, response) => (response, Ok(Some(principal))),
            Verdict::Close(reason, response) => (response, Err(reason)),
        };
        if let Some(response) = response {
            self.is_rejected = result.is_err();
            self.responses.send(response).await.map_err(|_| CloseReason::Eof)?;
        }
        result
    }
}
