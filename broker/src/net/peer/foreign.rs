//! A client's connection to a broker of another cluster, which may be old, slow or hostile.

use std::io::{self, ErrorKind};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::Request;
use protocol_compat::{api_table, codec, guard};
use tokio::time::{Instant, timeout, timeout_at};

use crate::net::dial::{self, Destination};
use crate::net::link::{frame, header_of, open_answer, transfer_time};
use crate::net::outbound::Outbound;
use crate::net::versions::Versions;
use crate::runtime::budget::{Account, Kind, LocalCharge, Owner};
use crate::runtime::lock;
use crate::security::dialer::Dialer;

/// How long the broker may be silent, unless its cluster has been slow lately.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// A service may throttle by delaying its responses.
const THROTTLED_SILENCE_MAX: Duration = Duration::from_secs(120);
const SLOW_TIME: Duration = Duration::from_secs(600);
/// The memory of one decoded element of an array.
const ELEMENT_BYTES: usize = 160;
/// Kafka's default limit of a request, and so of a batch, with room for the rest of a response.
const RESPONSE_BYTES_MAX: usize = 104 << 20;
/// A smaller response does not wait for memory, so that records delay no metadata.
const SMALL_BYTES: usize = 64 << 10;

/// How long the brokers of one cluster may take to begin a response. Each open connection holds a
/// reference.
#[derive(Default)]
pub(crate) struct Patience(Mutex<Option<(Duration, Instant)>>);

impl Patience {
    fn limit(&self) -> Duration {
        lock(&self.0).filter(|(_, at)| at.elapsed() < SLOW_TIME).map_or(SILENCE_MAX, |it| it.0)
    }

    /// Takes the time that a response, or a timeout, has taken.
    fn note(&self, waited: Duration) {
        let (limit, wanted) = (self.limit(), (waited * 2).min(THROTTLED_SILENCE_MAX));
        if wanted > SILENCE_MAX {
            *lock(&self.0) = Some((limit.max(wanted), Instant::now()));
        }
    }
}

/// A request without its header.
pub(crate) struct Encoded {
    key: i16,
    version: i16,
    body: Bytes,
}

impl Encoded {
    pub(crate) fn of<Q: Request>(version: i16, request: &Q) -> io::Result<Self> {
        let body = codec::encode_request(version, request).map_err(io::Error::other)?;
        Ok(Self { key: Q::KEY, version, body })
    }

    /// With room for the header.
    pub(crate) fn size(&self) -> usize {
        self.body.len() + 32
    }
}

/// A request whose response is still to be read.
pub(crate) struct Sent {
    correlation_id: i32,
    is_flexible: bool,
    limit: Duration,
}

fn invalid(what: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, what)
}

fn too_large(bytes: usize) -> io::Error {
    invalid(format!("a response needs {bytes} bytes, over a fifth of kelda.memory.bytes"))
}

/// Adds the decoded form to the response's charge. Its limit is that of a client's request.
pub(crate) fn decode<Q: Request>(
    memory: &Account,
    version: i16,
    (body, mut charge): (Bytes, LocalCharge),
) -> io::Result<(Q::Response, LocalCharge)> {
    let decoded = guard::response_elements(Q::KEY, version, &body) * ELEMENT_BYTES;
    if decoded > memory.budget().decoded_bytes_max() {
        return Err(too_large(decoded));
    }
    charge.resize(body.len() + decoded);
    let response = codec::decode_answer(Q::KEY, version, body);
    Ok((response.map_err(|error| invalid(format!("invalid response: {error}")))?, charge))
}

/// After an error it must be dropped.
pub(crate) struct ForeignConnection {
    stream: Outbound,
    memory: Rc<Account>,
    owner: Owner,
    patience: Arc<Patience>,
    correlation_id: i32,
}

impl ForeignConnection {
    pub(crate) async fn open(
        dialer: &Arc<Dialer>,
        (host, port): (&str, u16),
        (memory, owner): (&Rc<Account>, Owner),
        patience: Arc<Patience>,
    ) -> io::Result<Self> {
        let (start, mut to) = (Instant::now(), Destination::bootstrap(host, port));
        to.login_timeout = patience.limit();
        let stream = Box::pin(dial::connect(dialer, &to, SILENCE_MAX)).await;
        if stream.is_ok() || start.elapsed() >= to.login_timeout {
            patience.note(start.elapsed());
        }
        Ok(Self { stream: stream?, memory: Rc::clone(memory), owner, patience, correlation_id: 0 })
    }

    pub(crate) fn versions(&self) -> &Versions {
        self.stream.versions()
    }

    /// The newest version up to `newest` that both sides know.
    pub(crate) fn version<Q: Request>(&self, newest: i16) -> io::Result<i16> {
        self.stream.versions().negotiate(Q::KEY, Q::VERSIONS.min..=newest)
    }

    /// Returns the response with its share of the memory budget.
    pub(crate) async fn call<Q: Request>(
        &mut self,
        version: i16,
        request: &Q,
    ) -> io::Result<(Q::Response, LocalCharge)> {
        let sent = self.send(&Encoded::of(version, request)?).await?;
        let response = self.receive(sent).await?;
        decode::<Q>(&self.memory, version, response)
    }

    pub(crate) async fn send(
        &mut self,
        Encoded { key, version, body }: &Encoded,
    ) -> io::Result<Sent> {
        let is_flexible = api_table::find(*key).is_some_and(|row| row.is_flexible(*version));
        self.correlation_id = self.correlation_id.wrapping_add(1) & i32::MAX;
        let header = header_of(self.stream.client_id(), *key, *version, self.correlation_id);
        let request = frame(&header[..header.len() - usize::from(!is_flexible)], body);
        let limit = self.patience.limit() + transfer_time(request.len());
        timeout(limit, self.stream.write(&request, RESPONSE_BYTES_MAX)).await??;
        Ok(Sent { correlation_id: self.correlation_id, is_flexible, limit })
    }

    /// Reads the body of the next response. Responses come in the order of their requests.
    pub(crate) async fn receive(&mut self, sent: Sent) -> io::Result<(Bytes, LocalCharge)> {
        let Sent { correlation_id, is_flexible, limit } = sent;
        let (start, size) = (Instant::now(), timeout(limit, self.stream.frame_size()).await);
        if !matches!(size, Ok(Err(_))) {
            self.patience.note(start.elapsed());
        }
        let size = size??;
        if !(4..=RESPONSE_BYTES_MAX).contains(&size) {
            let hint = "is this a Kafka listener, with this security.protocol?";
            return Err(invalid(format!("a response declares {size} bytes: {hint}")));
        }
        if size > self.memory.budget().request_bytes_max() {
            return Err(too_large(size));
        }
        let charge = match size <= SMALL_BYTES {
            true => self.memory.force(Kind::Mirror, size),
            false => self.memory.charge(Kind::Mirror, size, self.owner).await,
        };
        self.stream.allocate_frame();
        let mut since = Instant::now();
        let mut response = loop {
            match timeout_at(since + SILENCE_MAX, self.stream.frame(RESPONSE_BYTES_MAX)).await {
                Ok(response) => break response?,
                Err(_) if self.stream.last_read() > since => since = self.stream.last_read(),
                Err(elapsed) => return Err(elapsed.into()),
            }
        };
        let (id, body) =
            if is_flexible { open_answer(response)? } else { (response.get_i32(), response) };
        if id != correlation_id {
            return Err(invalid(format!("a response has the correlation id {id}")));
        }
        Ok((body, charge))
    }
}
