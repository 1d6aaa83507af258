//! A connection to another node of the cluster: it is there as soon as something is to be sent, and carries many requests at once.

use std::collections::BTreeMap;
use std::io;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_config::BrokerConfig;
use protocol_compat::api_table::{self, API_VERSIONS};
use protocol_compat::{ErrorCode, codec};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::context::PRODUCE;
use super::dial::{self, Destination};
use super::outbound::{LOGIN_TIMEOUT, Outbound};
use super::versions::{self, Versions};
use crate::runtime::host::Spawner;
use crate::runtime::tasks;
use crate::security::dialer::Dialer;

/// Requests that wait for one node.
const WAITING_MAX: usize = 256;
/// How often a connection that owes a response is checked for a node that has moved.
const SILENCE_CHECK: Duration = Duration::from_secs(1);
/// The largest frame that is taken: a piece of a snapshot, or some batches of the log.
pub(crate) const FRAME_BYTES_MAX: usize = 72 << 20;

/// The slowest link between brokers on which a Produce request completes, in bytes per second.
const TRANSFER_RATE_MIN: usize = 64 << 10;

/// How long records may take to cross one link, in whole seconds.
pub(crate) fn transfer_time(bytes: usize) -> Duration {
    Duration::from_secs(u64::try_from(bytes / TRANSFER_RATE_MIN).unwrap_or(0))
}

/// The setting for the silence after a request to another node.
pub(crate) const REQUEST_TIMEOUT: &str = "request.timeout.ms";

/// A timeout that the operator has set. Without one, each kind of request has its own.
pub(crate) fn explicit_timeout(config: &BrokerConfig, name: &str) -> Option<Duration> {
    config.settings.explicit_value(name)?;
    let millis = u64::try_from(config.settings.int(name)).unwrap_or(0);
    Some(Duration::from_millis(millis.max(1)))
}

/// Hears the body of an answer, or that none will come: the connection is broken, was refused, or is silent.
pub(crate) type Then = Box<dyn FnOnce(Option<Bytes>) + Send>;

/// The node and its current address, if that is known.
pub(crate) type Locate = Box<dyn Fn() -> Option<Destination> + Send>;

/// Why a request to another node failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum PeerError {
    #[error("a timeout")]
    TimedOut,
    #[error("a rejected login")]
    LoginRejected,
    #[error("an API version that the peer lacks")]
    UnsupportedVersion,
    #[error("a network error ({0})")]
    Network(io::ErrorKind),
    #[error("a malformed message")]
    Malformed,
    #[error("{}", .0.name())]
    Rejected(ErrorCode),
}

impl From<io::ErrorKind> for PeerError {
    fn from(kind: io::ErrorKind) -> Self {
        match kind {
            io::ErrorKind::TimedOut => Self::TimedOut,
            io::ErrorKind::PermissionDenied => Self::LoginRejected,
            io::ErrorKind::NotFound | io::ErrorKind::Unsupported => Self::UnsupportedVersion,
            kind => Self::Network(kind),
        }
    }
}

impl From<ErrorCode> for PeerError {
    fn from(code: ErrorCode) -> Self {
        Self::Rejected(code)
    }
}

/// A request without a valid response may be retried, whatever the cause.
impl From<PeerError> for ErrorCode {
    fn from(error: PeerError) -> Self {
        if let PeerError::Rejected(code) = error { code } else { Self::NetworkException }
    }
}

/// Gets the body of a response, or the reason why none will come.
type Done = Box<dyn FnOnce(Result<Bytes, io::ErrorKind>) + Send>;

/// Makes a request once its version is known, or learns why the request cannot be sent.
type Prepare = Box<dyn FnOnce(Result<i16, &io::Error>) -> Option<(Bytes, Done)> + Send>;

/// A request that waits for the connection.
struct Job {
    key: i16,
    versions: RangeInclusive<i16>,
    prepare: Prepare,
}

/// The peer's versions while there is a connection. The peer may come back as another release.
#[derive(Debug, Default)]
struct Advertised(Mutex<Option<Versions>>);

impl Advertised {
    fn lock(&self) -> MutexGuard<'_, Option<Versions>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends to one node.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    waiting: mpsc::Sender<Job>,
    advertised: Arc<Advertised>,
}

impl Link {
    /// A link with the security protocol and credentials of `dialer`, on the calling runtime.
    /// `patience` bounds a connection attempt, and the wait for each response.
    pub(crate) fn start(dialer: Arc<Dialer>, locate: Locate, patience: Duration) -> Self {
        let (link, task) = Self::with_task(dialer, locate, patience);
        tasks::spawn_send(tasks::Task::NodeLink, task.run());
        link
    }

    /// As [`Link::start`], on the event loop of another thread.
    pub(crate) fn start_on(
        spawner: &Spawner,
        dialer: Arc<Dialer>,
        locate: Locate,
        patience: Duration,
    ) -> Self {
        let (link, task) = Self::with_task(dialer, locate, patience);
        tasks::spawn_on(spawner, tasks::Task::NodeLink, task.run());
        link
    }

    fn with_task(dialer: Arc<Dialer>, locate: Locate, patience: Duration) -> (Self, Task) {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        let link = Self { waiting: sender, advertised: Arc::default() };
        let (advertised, address) = (Arc::clone(&link.advertised), String::new());
        (link, Task { dialer, locate, patience, waiting, advertised, address, next: None })
    }

    fn send_encoded(&self, key: i16, version: i16, body: Bytes, done: Done) {
        let prepare: Prepare = Box::new(move |version| {
            let Err(error) = version else { return Some((body, done)) };
            done(Err(error.kind()));
            None
        });
        self.enqueue(Job { key, versions: version..=version, prepare });
    }

    /// Sends what `prepare` encodes in the newest of `versions` that the peer supports.
    pub(crate) fn send_newest(
        &self,
        key: i16,
        versions: RangeInclusive<i16>,
        prepare: impl FnOnce(Result<i16, &io::Error>) -> Option<(Bytes, Then)> + Send + 'static,
    ) {
        let prepare: Prepare = Box::new(move |version| {
            let (body, then) = prepare(version)?;
            Some((body, Box::new(move |result: Result<_, _>| then(result.ok())) as Done))
        });
        self.enqueue(Job { key, versions, prepare });
    }

    fn enqueue(&self, job: Job) {
        if let Err(error) = self.waiting.try_send(job) {
            (error.into_inner().prepare)(Err(&io::ErrorKind::WouldBlock.into()));
        }
    }

    /// The version in which to send a request, at most `newest`. Connects if necessary.
    pub(crate) async fn negotiate(&self, key: i16, newest: i16) -> Result<i16, io::ErrorKind> {
        let wanted = versions::up_to(key, newest);
        let known = self.advertised.lock().as_ref().and_then(|it| it.newest(key, wanted.clone()));
        if let Some(version) = known {
            return Ok(version);
        }
        let (sender, version) = oneshot::channel();
        self.send_newest(key, wanted, move |version| {
            let _ = sender.send(version.map_err(io::Error::kind));
            None
        });
        version.await.unwrap_or(Err(io::ErrorKind::NotConnected))
    }

    /// Sends a request in the newest flexible version, up to the given one, that the peer supports.
    /// Returns `None` if there is no such version or no response.
    pub(crate) async fn ask<Q: Encodable, R: Decodable>(
        &self,
        api: (i16, i16),
        request: &Q,
    ) -> Option<R> {
        self.call(api, request).await.ok()
    }

    /// As [`Link::ask`], with the cause of a failure.
    pub(crate) async fn call<Q: Encodable, R: Decodable>(
        &self,
        (key, newest): (i16, i16),
        request: &Q,
    ) -> Result<R, PeerError> {
        let version = self.negotiate(key, newest).await?;
        // Versions beyond the codec's add only tagged fields to the requests that nodes send.
        let row = api_table::find(key).ok_or(PeerError::UnsupportedVersion)?;
        let body =
            codec::encode_request(version.min(row.request_max), request).map_err(|error| {
                tracing::error!(key, version, %error, "failed to encode inter-node request");
                PeerError::Malformed
            })?;
        let response = self.call_encoded(key, version, body).await?;
        codec::decode_answer(key, version.min(row.response_max), response).map_err(|error| {
            tracing::warn!(key, version, %error, "failed to decode inter-node response");
            PeerError::Malformed
        })
    }

    /// Sends a request of one version, and returns the body of the response.
    pub(crate) async fn call_encoded(
        &self,
        key: i16,
        version: i16,
        body: Bytes,
    ) -> Result<Bytes, PeerError> {
        let (sender, response) = oneshot::channel();
        self.send_encoded(key, version, body, Box::new(move |result| drop(sender.send(result))));
        Ok(response.await.unwrap_or(Err(io::ErrorKind::NotConnected))?)
    }
}

/// The requests without a response, by correlation id: the API key, and how long the request's
/// records may be in transit.
type Pending = BTreeMap<i32, (i16, Duration, Done)>;

/// The task that owns a link's connection.
struct Task {
    dialer: Arc<Dialer>,
    locate: Locate,
    patience: Duration,
    waiting: mpsc::Receiver<Job>,
    advertised: Arc<Advertised>,
    address: String,
    /// A request that found the connection outdated, and waits for the next one.
    next: Option<Job>,
}

impl Task {
    async fn next_job(&mut self) -> Option<Job> {
        match self.next.take() {
            Some(job) => Some(job),
            None => tasks::idle(self.waiting.recv()).await,
        }
    }

    async fn run(mut self) {
        while let Some(first) = self.next_job().await {
            let Some(to) = (self.locate)() else {
                (first.prepare)(Err(&io::ErrorKind::AddrNotAvailable.into()));
                continue;
            };
            self.address = to.address();
            let error = match dial::connect(&self.dialer, &to, self.patience).await {
                Ok(mut stream) => {
                    *self.advertised.lock() = Some(stream.versions().clone());
                    let mut pending = Pending::new();
                    let ended = self.talk(&mut stream, first, &mut pending).await;
                    *self.advertised.lock() = None;
                    for (key, _, then) in pending.into_values() {
                        ended.as_ref().err().into_iter().for_each(|error| self.count(key, error));
                        then(Err(ended
                            .as_ref()
                            .map_or_else(io::Error::kind, |()| io::ErrorKind::NotConnected)));
                    }
                    let Err(error) = ended else { continue };
                    stream.ended(error).await
                }
                Err(error) => {
                    self.fail(first, &error);
                    // Each would wait as long for a machine that is gone.
                    while let Ok(job) = self.waiting.try_recv() {
                        self.fail(job, &error);
                    }
                    error
                }
            };
            tracing::debug!(address = %self.address, %error, "connection to node failed");
        }
    }

    fn count(&self, key: i16, error: &io::Error) {
        let timeout = self.patience.max(LOGIN_TIMEOUT);
        self.dialer.peers.unanswered(&self.address, key, error, timeout);
    }

    fn fail(&self, job: Job, error: &io::Error) {
        self.count(job.key, error);
        (job.prepare)(Err(error));
    }

    /// The request of a job, if the peer supports one of its versions.
    fn prepare(&self, job: Job, peer: &Versions) -> Option<(i16, i16, Bytes, Done)> {
        match peer.negotiate(job.key, job.versions.clone()) {
            Ok(version) => {
                let (body, then) = (job.prepare)(Ok(version))?;
                Some((job.key, version, body, then))
            }
            Err(error) => {
                self.fail(job, &error);
                None
            }
        }
    }

    async fn talk(
        &mut self,
        stream: &mut Outbound,
        first: Job,
        pending: &mut Pending,
    ) -> io::Result<()> {
        let (mut next, mut correlation_id) = (Some(first), 0_i32);
        // Since when an answer is waited for: what is asked meanwhile buys no time.
        let mut since = Instant::now();
        let mut checked = since;
        // A bootstrap address is looked up once for each connection.
        let is_identified = stream.is_for_known_node();
        loop {
            let call = next.take().and_then(|job| self.prepare(job, stream.versions()));
            if let Some((key, version, body, then)) = call {
                let was_idle = pending.is_empty();
                correlation_id = correlation_id.wrapping_add(1) & i32::MAX;
                // Records travel to the leader and then to its followers, which looks like silence
                // from here. A retry would append them again.
                let transit = transfer_time(if key == PRODUCE { body.len() } else { 0 }) * 2;
                pending.insert(correlation_id, (key, transit, then));
                let header = request_header(key, version, correlation_id);
                stream.write(&frame(&header, &body), FRAME_BYTES_MAX).await?;
                if was_idle {
                    since = Instant::now();
                }
            }
            let (is_waited_for, has_early) = (!pending.is_empty(), stream.has_early_response());
            let transit = pending.values().next().map_or(Duration::ZERO, |oldest| oldest.1);
            let deadline = since + self.patience + transit;
            let check = since.max(checked) + SILENCE_CHECK;
            tokio::select! {
                job = tasks::idle(self.waiting.recv()) => match job {
                    Some(job) => {
                        let current = || is_identified.then(&self.locate).flatten();
                        if !is_waited_for && stream.is_outdated(current().as_ref()) {
                            self.next = Some(job);
                            return Ok(());
                        }
                        next = Some(job);
                    }
                    None => return Ok(()),
                },
                answer = stream.frame(FRAME_BYTES_MAX) => {
                    let answer = answer?;
                    let to = answer.first_chunk().map_or(-1, |id| i32::from_be_bytes(*id));
                    // Its answers have no tagged fields in their headers, whatever the version.
                    let is_plain = pending.get(&to).is_some_and(|(key, ..)| *key == API_VERSIONS);
                    let body = if is_plain { answer.slice(4..) } else { open_answer(answer)?.1 };
                    if let Some((.., then)) = pending.remove(&to) {
                        then(Ok(body));
                    }
                    since = Instant::now();
                }
                () = sleep_until(deadline.min(check)), if is_waited_for && !has_early => {
                    if stream.last_read() > since {
                        since = stream.last_read();
                    } else if deadline <= check || stream.is_superseded() {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    checked = check;
                }
            }
        }
    }
}

/// What brokers call themselves where they ask others.
pub(crate) const CLIENT_ID: &str = crate::security::dialer::NODE_CLIENT_ID;

/// The header of a request to another broker, version 2: without tagged fields.
#[must_use]
pub(crate) fn request_header(key: i16, version: i16, correlation_id: i32) -> Bytes {
    header_of(CLIENT_ID, key, version, correlation_id)
}

/// As [`request_header`], of a client that calls itself so.
pub(crate) fn header_of(client_id: &str, key: i16, version: i16, correlation_id: i32) -> Bytes {
    let mut header = BytesMut::with_capacity(11 + client_id.len());
    header.put_i16(key);
    header.put_i16(version);
    header.put_i32(correlation_id);
    header.put_i16(i16::try_from(client_id.len()).unwrap_or(-1));
    header.put_slice(client_id.as_bytes());
    header.put_u8(0);
    header.freeze()
}

/// Splits an answer with a header of version 1 into correlation id and body.
///
/// # Errors
/// There is no such header.
pub(crate) fn open_answer(mut answer: Bytes) -> io::Result<(i32, Bytes)> {
    let invalid = |what: &str| io::Error::new(io::ErrorKind::InvalidData, what.to_owned());
    if answer.len() < 5 {
        return Err(invalid("response has no header"));
    }
    let correlation_id = answer.get_i32();
    if answer.get_u8() != 0 {
        return Err(invalid("unexpected tagged fields in response header"));
    }
    Ok((correlation_id, answer))
}

/// Size, header, body.
#[must_use]
pub(crate) fn frame(header: &[u8], body: &[u8]) -> Bytes {
    let size = header.len() + body.len();
    let mut out = BytesMut::with_capacity(4 + size);
    out.put_u32(u32::try_from(size).unwrap_or(u32::MAX));
    out.put_slice(header);
    out.put_slice(body);
    out.freeze()
}

/// The next frame, without its size.
///
/// # Errors
/// The connection ended, or the frame is too large.
pub(crate) async fn read_frame(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
    let size = usize::try_from(input.read_u32().await?).unwrap_or(usize::MAX);
    if size > FRAME_BYTES_MAX {
        return Err(io::Error::new(
            io::ErrorKind::InvalidData,
            format!("invalid frame size {size}"),
        ));
    }
    // Memory is taken as the bytes come, and not as they are announced.
    let mut bytes = BytesMut::new();
    let mut rest = input.take(u64::try_from(size).unwrap_or(0));
    while bytes.len() < size {
        if rest.read_buf(&mut bytes).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    Ok(bytes.freeze())
}

#[cfg(test)]
pub(crate) mod tests {
    use kafka_protocol::messages::ApiVersionsResponse;
    use kafka_protocol::messages::api_versions_response::ApiVersion;
    use protocol_compat::codec::txn_markers::{WriteTxnMarkersRequest, WriteTxnMarkersResponse};
    use tokio::io::AsyncWriteExt;
    use tokio::net::{TcpListener, TcpStream};
    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    /// Accepts a connection as a peer that supports each key from version 0 to the given one.
    pub(crate) async fn accept(listener: &TcpListener, newest: &[(i16, i16)]) -> TcpStream {
        let (mut stream, _) = listener.accept().await.expect("a connection");
        let request = read_frame(&mut stream).await.expect("a request");
        assert_eq!(request[..2], API_VERSIONS.to_be_bytes());
        let rows = newest
            .iter()
            .map(|(key, max)| ApiVersion::default().with_api_key(*key).with_max_version(*max));
        let response = ApiVersionsResponse::default().with_api_keys(rows.collect());
        let body = codec::encode_request(1, &response).expect("encoded");
        stream.write_all(&frame(&request[4..8], &body)).await.expect("sent");
        stream
    }

    fn plaintext(address: impl Fn() -> Option<String> + Send + 'static) -> Link {
        let locate = Box::new(move || Destination::parse(&address()?));
        Link::start(Arc::new(Dialer::plaintext()), locate, LIMIT)
    }

    async fn link_to_listener() -> (Link, Arc<Dialer>, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        let dialer = Arc::new(Dialer::plaintext());
        let address = Box::new(move || Destination::parse(&address));
        (Link::start(Arc::clone(&dialer), address, LIMIT), dialer, listener)
    }

    #[tokio::test]
    async fn each_connection_negotiates_anew() {
        let (link, _, listener) = link_to_listener().await;
        let request = WriteTxnMarkersRequest::default();
        for newest in [2, 1, 9] {
            let peer = async {
                let mut stream = accept(&listener, &[(27, newest)]).await;
                read_frame(&mut stream).await.expect("a request")
            };
            let ask = link.ask::<_, WriteTxnMarkersResponse>((27, 2), &request);
            let (sent, _) = tokio::join!(peer, ask);
            assert_eq!(sent[2..4], newest.min(2).to_be_bytes());
        }
    }

    #[tokio::test]
    async fn a_version_that_the_peer_lacks_is_counted_and_never_sent() {
        let (link, dialer, listener) = link_to_listener().await;
        for version in [2, 1] {
            link.send_encoded(27, version, Bytes::new(), Box::new(drop));
        }
        let mut stream = accept(&listener, &[(27, 1)]).await;
        assert_eq!(read_frame(&mut stream).await.expect("a request")[2..4], [0, 1]);
        assert_eq!(dialer.peers.request_failures(), (1, 1));
    }

    #[tokio::test]
    async fn a_call_reports_why_it_failed() {
        let (link, _, listener) = link_to_listener().await;
        let call = |version| link.call_encoded(27, version, Bytes::new());
        let (result, mut stream) = tokio::join!(call(2), accept(&listener, &[(27, 1)]));
        assert_eq!(result, Err(PeerError::UnsupportedVersion));
        let (result, _) = tokio::join!(call(1), async move { read_frame(&mut stream).await });
        assert!(matches!(result, Err(PeerError::Network(_))), "{result:?}");
        let address = listener.local_addr().expect("bound").to_string();
        let link = plaintext(move || Some(address.clone()));
        let silent = async {
            let mut stream = accept(&listener, &[(27, 1)]).await;
            read_frame(&mut stream).await.expect("a request");
            // Only the timeout is left to wait for, so the clock may skip to it.
            tokio::time::pause();
            stream
        };
        let (result, _silent) = tokio::join!(link.call_encoded(27, 1, Bytes::new()), silent);
        assert_eq!(result, Err(PeerError::TimedOut));
    }

    #[tokio::test]
    async fn only_a_large_produce_request_gets_time_for_its_transfer() {
        for (key, bytes, extra_seconds) in
            [(PRODUCE, 1 << 20, 32), (PRODUCE, 9, 0), (27, 1 << 20, 0)]
        {
            let (link, _, listener) = link_to_listener().await;
            let silent = async {
                let mut stream = accept(&listener, &[(key, 9)]).await;
                let before = Instant::now();
                read_frame(&mut stream).await.expect("a request");
                tokio::time::pause();
                (stream, before, Instant::now())
            };
            let call = link.call_encoded(key, 9, Bytes::from(vec![0; bytes]));
            let (result, (_stream, before, received)) = tokio::join!(call, silent);
            assert_eq!(result, Err(PeerError::TimedOut));
            let expected = LIMIT + Duration::from_secs(extra_seconds);
            assert!(before.elapsed() >= expected && received.elapsed() < expected + SILENCE_CHECK);
            tokio::time::resume();
        }
    }

    async fn moves() {
        let (mut places, mut listeners) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            places.push(listener.local_addr().expect("bound").to_string());
            listeners.push(listener);
        }
        let places = Mutex::new(places.into_iter());
        let place = move || places.lock().expect("not poisoned").next();
        let link = plaintext(place);
        for listener in listeners {
            let (sender, answer) = oneshot::channel();
            let then = Box::new(move |result: Result<_, _>| drop(sender.send(result.ok())));
            link.send_encoded(0, 0, Bytes::new(), then);
            drop(listener.accept().await.expect("a connection"));
            assert_eq!(answer.await, Ok(None));
        }
    }

    #[tokio::test]
    async fn a_node_that_is_gone_costs_all_who_wait_one_try() {
        let (tries, tried) = mpsc::unbounded_channel();
        // Nobody listens there.
        let place = move || tries.send(()).ok().map(|()| "127.0.0.1:1".to_owned());
        let link = plaintext(place);
        let (sender, mut answers) = mpsc::unbounded_channel();
        for _ in 0..3 {
            let sender = sender.clone();
            let then = Box::new(move |result: Result<_, _>| drop(sender.send(result.ok())));
            link.send_encoded(0, 0, Bytes::new(), then);
        }
        for _ in 0..3 {
            assert_eq!(answers.recv().await, Some(None));
        }
        assert_eq!(tried.len(), 1);
    }

    /// O106: it may have another address by then, under the name that it had.
    #[tokio::test]
    async fn each_connection_asks_anew_where_the_node_is() {
        timeout(LIMIT, moves()).await.expect("it is looked for at its second place");
    }
}
