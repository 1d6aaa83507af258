//! A blocking HTTP client that uses Kafka's `ssl.*` settings: ureq over `kelda_tls`.

use std::io::{self, ErrorKind, Read, Write};
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use kelda_tls::rustls::{ClientConnection, StreamOwned};
use ureq::config::{Config, ConfigBuilder};
use ureq::http::{Request, Response};
use ureq::typestate::AgentScope;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::unversioned::transport::{
    Buffers, ConnectionDetails, Connector, Either, LazyBuffers, NextTimeout, TcpConnector,
    Transport, TransportAdapter,
};
use ureq::{Agent, Body};

const RESPONSE_BYTES_MAX: u64 = 16 << 20;

/// The response to [`Client::get`].
#[derive(Debug)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The body, or its start.
    pub body: Vec<u8>,
    /// The header `Retry-After`, if it has a number of seconds.
    pub retry_after: Option<Duration>,
}

/// Uses no proxy and follows no redirect, so credentials reach only the host in the URL.
pub struct Client {
    agent: Agent,
    timeout: Duration,
}

impl Client {
    /// A client for `https:` URLs if `tls` is given, or else for `http:` URLs. `timeout` bounds a
    /// whole request, and each request has a new connection.
    pub fn new(tls: Option<kelda_tls::Client>, timeout: Duration) -> Self {
        Self::pooled(tls, timeout, 0)
    }

    /// A client that keeps up to `idle` connections for later requests. Its caller must repeat a
    /// request that fails, because the server may have closed such a connection just then.
    pub fn pooled(tls: Option<kelda_tls::Client>, timeout: Duration, idle: usize) -> Self {
        // ureq adds the timeout to an `Instant`, which must not overflow.
        let timeout = timeout.min(Duration::from_secs(u32::MAX.into()));
        let config = config(tls.is_some()).max_redirects(0).timeout_global(Some(timeout));
        let config = config.max_idle_connections(idle).max_idle_connections_per_host(idle);
        Self { agent: agent(config.build(), tls), timeout }
    }

    /// Returns the status and the body, of at most 16 MiB.
    ///
    /// # Errors
    /// `TimedOut` after the timeout, and `InvalidData` if TLS fails or the response is not HTTP.
    pub fn send(
        &self,
        method: &str,
        url: &str,
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
    ) -> io::Result<(u16, Vec<u8>)> {
        self.exchange((method, url), headers, body, |mut response| {
            let body = response.body_mut().with_config().limit(RESPONSE_BYTES_MAX).read_to_vec()?;
            Ok((response.status().as_u16(), body))
        })
    }

    /// Sends a GET request, and reads no more than `bytes_max` of the body.
    ///
    /// # Errors
    /// As for [`Self::send`].
    pub fn get(&self, url: &str, headers: &[(&str, &str)], bytes_max: usize) -> io::Result<Reply> {
        self.exchange(("GET", url), headers, None, |mut response| {
            let seconds = response.headers().get("retry-after");
            let seconds = seconds.and_then(|it| it.to_str().ok()?.trim().parse().ok());
            let (status, mut body) = (response.status().as_u16(), Vec::new());
            response.body_mut().as_reader().take(bytes_max as u64).read_to_end(&mut body)?;
            Ok(Reply { status, body, retry_after: seconds.map(Duration::from_secs) })
        })
    }

    fn exchange<T>(
        &self,
        (method, url): (&str, &str),
        headers: &[(&str, &str)],
        body: Option<&[u8]>,
        read: impl FnOnce(Response<Body>) -> Result<T, ureq::Error>,
    ) -> io::Result<T> {
        let mut request = Request::builder().method(method).uri(url);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let result = unlogged(|| {
            read(match body {
                Some(body) => self.agent.run(request.body(body)?)?,
                None => self.agent.run(request.body(())?)?,
            })
        });
        result.map_err(|error| match error {
            ureq::Error::Timeout(_) => {
                io::Error::new(ErrorKind::TimedOut, format!("timed out after {:?}", self.timeout))
            }
            ureq::Error::Protocol(_) => {
                io::Error::new(ErrorKind::InvalidData, "the response is not HTTP")
            }
            other => other.into_io(),
        })
    }
}

/// The `Authorization` value for `USER:PASSWORD`.
pub fn basic(user_info: &str) -> String {
    format!("Basic {}", BASE64_STANDARD.encode(user_info))
}

pub(crate) fn config(https: bool) -> ConfigBuilder<AgentScope> {
    Agent::config_builder()
        .proxy(None)
        .https_only(https)
        .http_status_as_error(false)
        .max_idle_connections(0)
        .user_agent("kelda")
}

pub(crate) fn agent(config: Config, tls: Option<kelda_tls::Client>) -> Agent {
    let connector = TcpConnector::default().chain(TlsConnector(tls));
    Agent::with_parts(config, connector, DefaultResolver::default())
}

/// At level TRACE, ureq would log the bytes on the wire, with secrets and tokens.
pub(crate) fn unlogged<T>(exchange: impl FnOnce() -> T) -> T {
    tracing::dispatcher::with_default(&tracing::Dispatch::none(), exchange)
}

struct TlsConnector(Option<kelda_tls::Client>);

impl std::fmt::Debug for TlsConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsConnector")
    }
}

impl<In: Transport> Connector<In> for TlsConnector {
    type Out = Either<In, TlsTransport>;

    fn connect(
        &self,
        details: &ConnectionDetails,
        chained: Option<In>,
    ) -> Result<Option<Self::Out>, ureq::Error> {
        let (Some(client), true) = (&self.0, details.needs_tls()) else {
            return Ok(chained.map(Either::A));
        };
        let transport = chained.ok_or(ureq::Error::ConnectionFailed)?;
        let host = details.uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut connection = client.connect(host).map_err(io::Error::other)?;
        let mut socket = TransportAdapter::new(transport.boxed(), details.current_time.clone());
        socket.set_timeout(details.timeout);
        connection.complete_io(&mut socket)?;
        let config = details.config;
        let buffers = LazyBuffers::new(config.input_buffer_size(), config.output_buffer_size());
        Ok(Some(Either::B(TlsTransport { buffers, stream: StreamOwned::new(connection, socket) })))
    }
}

struct TlsTransport {
    buffers: LazyBuffers,
    stream: StreamOwned<ClientConnection, TransportAdapter>,
}

impl std::fmt::Debug for TlsTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("TlsTransport")
    }
}

impl Transport for TlsTransport {
    fn buffers(&mut self) -> &mut dyn Buffers {
        &mut self.buffers
    }

    fn transmit_output(&mut self, amount: usize, timeout: NextTimeout) -> Result<(), ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        self.stream.write_all(&self.buffers.output()[..amount])?;
        Ok(self.stream.flush()?)
    }

    fn await_input(&mut self, timeout: NextTimeout) -> Result<bool, ureq::Error> {
        self.stream.sock.set_timeout(timeout);
        let amount = self.stream.read(self.buffers.input_append_buf())?;
        self.buffers.input_appended(amount);
        Ok(amount > 0)
    }

    fn is_open(&mut self) -> bool {
        self.stream.sock.get_mut().is_open()
    }

    fn is_tls(&self) -> bool {
        true
    }
}
