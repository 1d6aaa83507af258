//! A loopback HTTP proxy that injects the faults of an object store, and the server under it.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

/// An HTTP request with its whole body.
#[derive(Clone, Debug)]
pub struct Request {
    /// `METHOD TARGET`, without the version.
    pub line: String,
    /// The headers, with names in lower case.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
}

impl Request {
    /// The value of a header, by its name in lower case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|header| header.0 == name).map(|header| &*header.1)
    }

    fn read(stream: &TcpStream) -> io::Result<Self> {
        let mut reader = BufReader::new(stream);
        let lines = reader.by_ref().lines().map_while(Result::ok);
        let mut lines = lines.take_while(|line| !line.is_empty());
        let line = lines.next().ok_or(io::ErrorKind::UnexpectedEof)?.replace(" HTTP/1.1", "");
        let header = |line: String| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_ascii_lowercase(), value.trim().to_owned()))
        };
        let mut request = Self { line, headers: lines.filter_map(header).collect(), body: vec![] };
        let length = request.header("content-length").and_then(|it| it.parse().ok());
        request.body = vec![0; length.unwrap_or(0)];
        reader.read_exact(&mut request.body)?;
        Ok(request)
    }
}

/// The bytes of a response after which the connection closes. `headers` are whole lines.
#[must_use]
pub fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let length = format!("Content-Length: {}\r\n", body.len());
    let head = format!("HTTP/1.1 {status} -\r\nConnection: close\r\n{length}{headers}\r\n");
    [head.as_bytes(), body].concat()
}

/// A loopback server that handles one request on each connection, until it is dropped.
#[derive(Debug)]
pub struct HttpServer {
    address: String,
    is_stopped: Arc<AtomicBool>,
}

impl HttpServer {
    /// `handler` returns the bytes to send.
    ///
    /// # Panics
    /// No port is free.
    pub fn start(handler: impl Fn(Request) -> Vec<u8> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
        let address = listener.local_addr().expect("an address").to_string();
        let (handler, is_stopped) = (Arc::new(handler), Arc::new(AtomicBool::new(false)));
        let stop = is_stopped.clone();
        thread::spawn(move || {
            let streams = listener.incoming().take_while(|_| !stop.load(Ordering::Relaxed));
            for mut stream in streams.flatten() {
                let handler = handler.clone();
                thread::spawn(move || stream.write_all(&handler(Request::read(&stream)?)));
            }
        });
        Self { address, is_stopped }
    }

    /// HOST:PORT.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.address
    }
}

impl Drop for HttpServer {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
        TcpStream::connect(&self.address).ok();
    }
}

/// What the proxy does to a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fault {
    /// Responds with 503 SlowDown.
    SlowDown,
    /// Forwards the request after this time, or as soon as the fault is replaced.
    Delay(Duration),
    /// Closes the connection halfway through the request's body, or else the response's. A response
    /// without a body is lost.
    CutBody,
    /// Closes the connection without a response.
    Disconnect,
    /// Dates the request in the year 2001, as a client with a wrong clock would.
    OldDate,
    /// Flips a bit in the request's body.
    FlipBit,
}

impl Fault {
    /// Holds requests until the fault is replaced.
    pub const HOLD: Self = Self::Delay(Duration::from_secs(3600));
}

#[derive(Default, Debug)]
struct State {
    /// The fault, the text that a request line must contain, and how many more requests get it.
    rule: Option<(Fault, String, usize)>,
    generation: u64,
    faults: usize,
    requests: Vec<String>,
}

#[derive(Default, Debug)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

/// A proxy in front of an S3 server. It keeps the `Host` header, so signatures remain valid.
#[derive(Debug)]
pub struct S3Proxy {
    server: HttpServer,
    shared: Arc<Shared>,
}

impl S3Proxy {
    /// Starts without a fault, in front of the loopback address `upstream`.
    #[must_use]
    pub fn start(upstream: String) -> Self {
        let shared = Arc::<Shared>::default();
        let own = shared.clone();
        let handler = move |request| own.handle(&upstream, request).unwrap_or_default();
        Self { server: HttpServer::start(handler), shared }
    }

    /// HOST:PORT.
    #[must_use]
    pub fn address(&self) -> &str {
        self.server.address()
    }

    /// Applies a fault to every request from now on.
    pub fn fail(&self, fault: Fault) {
        self.fail_some(fault, "", usize::MAX);
    }

    /// Applies a fault to the next `count` requests whose `METHOD TARGET` contains `text`.
    pub fn fail_some(&self, fault: Fault, text: &str, count: usize) {
        self.set(Some((fault, text.to_owned(), count)));
    }

    /// Ends the fault, and releases delayed requests.
    pub fn heal(&self) {
        self.set(None);
    }

    /// How many requests have met the current fault.
    #[must_use]
    pub fn faults(&self) -> usize {
        self.shared.lock().faults
    }

    /// `METHOD TARGET` of every request so far.
    #[must_use]
    pub fn requests(&self) -> Vec<String> {
        self.shared.lock().requests.clone()
    }

    fn set(&self, rule: Option<(Fault, String, usize)>) {
        let mut state = self.shared.lock();
        (state.rule, state.faults) = (rule, 0);
        state.generation += 1;
        self.shared.changed.notify_all();
    }
}

impl Drop for S3Proxy {
    fn drop(&mut self) {
        self.heal();
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a request, waits out its delay, and returns its fault.
    fn admit(&self, line: &str) -> Option<Fault> {
        let mut state = self.lock();
        state.requests.push(line.to_owned());
        let rule = state.rule.as_mut().filter(|(_, text, count)| *count > 0 && line.contains(text));
        let (fault, _, count) = rule?;
        *count -= 1;
        let (fault, generation) = (*fault, state.generation);
        state.faults += 1;
        if let Fault::Delay(delay) = fault {
            drop(self.changed.wait_timeout_while(state, delay, |it| it.generation == generation));
        }
        Some(fault)
    }

    fn handle(&self, upstream: &str, mut request: Request) -> io::Result<Vec<u8>> {
        let fault = self.admit(&request.line);
        if let (Some(Fault::FlipBit), Some(byte)) = (fault, request.body.last_mut()) {
            *byte ^= 1;
        }
        let mut head = format!("{} HTTP/1.1\r\nconnection: close\r\n", request.line);
        for (name, value) in request.headers.iter().filter(|header| header.0 != "connection") {
            let is_old = fault == Some(Fault::OldDate) && name == "x-amz-date";
            head += &format!("{name}: {}\r\n", if is_old { "20010101T000000Z" } else { value });
        }
        let send = |body: &[u8]| {
            let mut stream = TcpStream::connect(upstream)?;
            stream.write_all(format!("{head}\r\n").as_bytes())?;
            // A server that rejects a request may not read its body.
            stream.write_all(body).ok();
            io::Result::Ok(stream)
        };
        match fault {
            Some(Fault::SlowDown) => Ok(response(503, "", b"<Error><Code>SlowDown</Code></Error>")),
            Some(Fault::Disconnect) => Ok(Vec::new()),
            Some(Fault::CutBody) if !request.body.is_empty() => {
                send(&request.body[..request.body.len() / 2]).map(|_| Vec::new())
            }
            _ => {
                let (stream, mut bytes) = (send(&request.body)?, Vec::new());
                read_response(stream, request.line.starts_with("HEAD "), &mut bytes).ok();
                if fault == Some(Fault::CutBody) {
                    let body = bytes.windows(4).position(|it| it == b"\r\n\r\n").map(|at| at + 4);
                    let body = body.filter(|body| *body < bytes.len());
                    bytes.truncate(body.map_or(0, |body| body.midpoint(bytes.len())));
                }
                Ok(bytes)
            }
        }
    }
}

/// Reads one response. A server may keep the connection open despite `connection: close`.
fn read_response(stream: TcpStream, is_head: bool, bytes: &mut Vec<u8>) -> io::Result<()> {
    let mut reader = BufReader::new(stream);
    let mut read_through = |end: &[u8], bytes: &mut Vec<u8>| {
        while !bytes.ends_with(end) && reader.read_until(b'\n', bytes)? > 0 {}
        Ok(())
    };
    read_through(b"\r\n\r\n", bytes)?;
    let head = String::from_utf8_lossy(bytes).to_lowercase();
    if is_head || head.starts_with("http/1.1 204") {
        return Ok(());
    }
    if head.contains("transfer-encoding: chunked") {
        return read_through(b"\r\n0\r\n\r\n", bytes);
    }
    let length = head.lines().find_map(|it| it.strip_prefix("content-length: ")?.parse().ok());
    reader.take(length.unwrap_or(u64::MAX)).read_to_end(bytes).map(drop)
}
