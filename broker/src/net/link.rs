//! A connection to another node of the cluster: it is there as soon as something is to be sent, and carries many requests at once.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable};
use protocol_compat::api_table::API_VERSIONS;
use protocol_compat::codec;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until};

use super::outbound::Outbound;
use crate::runtime::host::{self, Spawner};
use crate::security::dialer::Dialer;

/// Requests that wait for one node.
const WAITING_MAX: usize = 256;
/// The largest frame that is taken: a piece of a snapshot, or some batches of the log.
pub(crate) const FRAME_BYTES_MAX: usize = 72 << 20;

/// Hears the body of an answer, or that none will come: the connection is broken, was refused, or is silent.
pub type Then = Box<dyn FnOnce(Option<Bytes>) + Send>;

/// A request on its way, of a version with compact fields.
pub struct Call {
    /// Key of its API.
    pub key: i16,
    /// Its version.
    pub version: i16,
    /// Its body.
    pub body: Bytes,
    /// Who hears of it, in any case.
    pub then: Then,
}

impl std::fmt::Debug for Call {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Call").field("key", &self.key).finish_non_exhaustive()
    }
}

/// Where a node is reached, as far as that is known now.
pub type Address = Box<dyn Fn() -> Option<String> + Send>;

/// Sends to one node.
#[derive(Clone, Debug)]
pub struct Link {
    waiting: mpsc::Sender<Call>,
}

impl Link {
    /// A plaintext link whose connections live on the runtime that this is called on. `patience` is for a connection, and for the next
    /// answer while something is asked.
    #[must_use]
    pub fn start(address: Address, patience: Duration) -> Self {
        Self::start_with(Arc::new(Dialer::plaintext()), address, patience)
    }

    /// As [`Link::start`], with the security protocol and credentials of `dialer`.
    pub(crate) fn start_with(dialer: Arc<Dialer>, address: Address, patience: Duration) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        host::spawn(run(dialer, address, patience, waiting));
        Self { waiting: sender }
    }

    /// As [`Link::start_with`], on the event loop of another thread.
    pub(crate) fn start_on(
        spawner: &Spawner,
        dialer: Arc<Dialer>,
        address: Address,
        patience: Duration,
    ) -> Self {
        let (sender, waiting) = mpsc::channel(WAITING_MAX);
        spawner.spawn(run(dialer, address, patience, waiting));
        Self { waiting: sender }
    }

    /// Sends a request. Where too many wait it is lost, as in a network.
    pub fn send(&self, call: Call) {
        if let Err(error) = self.waiting.try_send(call) {
            (error.into_inner().then)(None);
        }
    }

    /// Asks, in a version with compact fields; `None` where no answer comes.
    pub async fn ask<Q: Encodable, R: Decodable>(
        &self,
        (key, version): (i16, i16),
        request: &Q,
    ) -> Option<R> {
        let body = codec::encode_request(version, request)
            .inspect_err(
                |error| tracing::error!(key, %error, "failed to encode inter-node request"),
            )
            .ok()?;
        let (sender, answer) = oneshot::channel();
        let then = Box::new(move |answer| drop(sender.send(answer)));
        self.send(Call { key, version, body, then });
        let answer = answer.await.ok().flatten()?;
        codec::decode_answer(key, version, answer)
            .inspect_err(
                |error| tracing::warn!(key, %error, "failed to decode inter-node response"),
            )
            .ok()
    }
}

/// What waits for its answer, by correlation id: with the key of its API.
type Pending = BTreeMap<i32, (i16, Then)>;

async fn run(
    dialer: Arc<Dialer>,
    address: Address,
    patience: Duration,
    mut waiting: mpsc::Receiver<Call>,
) {
    while let Some(first) = waiting.recv().await {
        let Some(address) = address() else {
            (first.then)(None);
            continue;
        };
        let ended = match Outbound::connect(&dialer, &address, patience).await {
            Ok(mut stream) => {
                let mut pending = Pending::new();
                let ended = talk(&mut stream, patience, first, &mut waiting, &mut pending).await;
                pending.into_values().for_each(|(_, then)| then(None));
                match ended {
                    Ok(()) => Ok(()),
                    Err(error) => Err(stream.ended(error).await),
                }
            }
            Err(error) => {
                (first.then)(None);
                // Each would wait as long for a machine that is gone.
                while let Ok(call) = waiting.try_recv() {
                    (call.then)(None);
                }
                Err(error)
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%address, %error, "connection to node failed");
        }
    }
}

async fn talk(
    stream: &mut Outbound,
    patience: Duration,
    first: Call,
    waiting: &mut mpsc::Receiver<Call>,
    pending: &mut Pending,
) -> io::Result<()> {
    let (mut next, mut correlation_id) = (Some(first), 0_i32);
    // Since when an answer is waited for: what is asked meanwhile buys no time.
    let mut since = Instant::now();
    loop {
        if let Some(Call { key, version, body, then }) = next.take() {
            let was_idle = pending.is_empty();
            correlation_id = correlation_id.wrapping_add(1) & i32::MAX;
            pending.insert(correlation_id, (key, then));
            let header = request_header(key, version, correlation_id);
            stream.write(&frame(&header, &body), FRAME_BYTES_MAX).await?;
            if was_idle {
                since = Instant::now();
            }
        }
        let (is_waited_for, has_early) = (!pending.is_empty(), stream.has_early_response());
        tokio::select! {
            call = waiting.recv() => match call {
                Some(call) => next = Some(call),
                None => return Ok(()),
            },
            answer = stream.frame(FRAME_BYTES_MAX) => {
                let answer = answer?;
                let to = answer.first_chunk().map_or(-1, |id| i32::from_be_bytes(*id));
                // Its answers have no tagged fields in their headers, whatever the version.
                let is_plain = pending.get(&to).is_some_and(|(key, _)| *key == API_VERSIONS);
                let body = if is_plain { answer.slice(4..) } else { open_answer(answer)?.1 };
                if let Some((_, then)) = pending.remove(&to) {
                    then(Some(body));
                }
                since = Instant::now();
            }
            () = sleep_until(since + patience), if is_waited_for && !has_early => {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
}

/// What brokers call themselves where they ask others.
pub const CLIENT_ID: &str = "kelda-broker";

/// The header of a request to another broker, version 2: without tagged fields.
#[must_use]
pub fn request_header(key: i16, version: i16, correlation_id: i32) -> Bytes {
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
pub fn open_answer(mut answer: Bytes) -> io::Result<(i32, Bytes)> {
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
pub fn frame(header: &[u8], body: &[u8]) -> Bytes {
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
pub async fn read_frame(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Bytes> {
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
mod tests {
    use std::sync::Mutex;

    use tokio::net::TcpListener;
    use tokio::time::timeout;

    use super::*;

    const LIMIT: Duration = Duration::from_secs(60);

    async fn moves() {
        let (mut places, mut listeners) = (Vec::new(), Vec::new());
        for _ in 0..2 {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
            places.push(listener.local_addr().expect("bound").to_string());
            listeners.push(listener);
        }
        let places = Mutex::new(places.into_iter());
        let place = move || places.lock().expect("not poisoned").next();
        let link = Link::start(Box::new(place), LIMIT);
        for listener in listeners {
            let (sender, answer) = oneshot::channel();
            let then = Box::new(move |answer| drop(sender.send(answer)));
            link.send(Call { key: 0, version: 0, body: Bytes::new(), then });
            drop(listener.accept().await.expect("a connection"));
            assert_eq!(answer.await, Ok(None));
        }
    }

    #[tokio::test]
    async fn a_node_that_is_gone_costs_all_who_wait_one_try() {
        let (tries, tried) = mpsc::unbounded_channel();
        // Nobody listens there.
        let place = move || tries.send(()).ok().map(|()| "127.0.0.1:1".to_owned());
        let link = Link::start(Box::new(place), LIMIT);
        let (sender, mut answers) = mpsc::unbounded_channel();
        for _ in 0..3 {
            let sender = sender.clone();
            let then = Box::new(move |answer| drop(sender.send(answer)));
            link.send(Call { key: 0, version: 0, body: Bytes::new(), then });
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
