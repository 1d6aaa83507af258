//! An HTTP/1.1 listener on a thread of its own, with bounded connections.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use axum::http::Request;
use axum::response::Response;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use kelda_console::Visitor;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::runtime::tasks::{self, Task};
use crate::server::http_security::Protection;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// For the last response of a connection that has reached its lifetime.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after `accept` fails, for example without file descriptors.
const RETRY: Duration = Duration::from_millis(100);
/// Schema parsers recurse.
const STACK_BYTES: usize = 8 << 20;

/// Responds to one request of a client.
pub(crate) type Handler =
    Arc<dyn Fn(Request<Incoming>, Visitor) -> BoxFuture<'static, Response> + Send + Sync>;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The names of the listener's thread and of its blocking threads.
    pub(crate) threads: [&'static str; 2],
    /// Leaves the file descriptors to the logs. A new connection replaces one of the address that
    /// has the most, so silent clients cannot lock others out.
    pub(crate) connections: usize,
    pub(crate) header_bytes: usize,
    /// The timeout for the next request's header.
    pub(crate) idle: Duration,
    /// How long a connection accepts requests.
    pub(crate) lifetime: Duration,
}

#[derive(Debug)]
pub(crate) struct HttpListener {
    thread: JoinHandle<()>,
    stop: oneshot::Sender<()>,
}

impl HttpListener {
    /// Serves a non-blocking socket, and runs `task` on the same thread.
    pub(crate) fn start(
        socket: std::net::TcpListener,
        handler: Handler,
        protection: Protection,
        limits: Limits,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Self> {
        let ((stop, stopped), [name, blocking]) = (oneshot::channel(), limits.threads);
        let serve = async move {
            let listener = TcpListener::from_std(socket)?;
            tasks::spawn_send(Task::Step, task);
            let accept = || accept(&listener, &handler, &protection, limits);
            tokio::select! {
                () = tasks::supervise(Task::HttpListener, accept) => {}
                _ = stopped => {}
            }
            Ok(())
        };
        let thread = protocol_compat::threads::spawn(name, None, move || {
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            runtime.enable_all().thread_name(blocking).thread_stack_size(STACK_BYTES);
            if let Err(error) = runtime.build().and_then(|runtime| runtime.block_on(serve)) {
                tracing::error!(%error, "{name} listener failed");
            }
        })?;
        Ok(Self { thread, stop })
    }

    /// Closes all connections, and ends the thread.
    pub(crate) fn stop(self) {
        let _ = self.stop.send(());
        let _ = self.thread.join();
    }
}

/// How a connection is used.
struct Usage {
    address: IpAddr,
    last_use: AtomicU64,
    /// A request has arrived, and its response has not begun.
    is_busy: AtomicBool,
}

/// The connection to close for a new one: of the address with the most connections, an idle one
/// before a busy one, and then the least recently used.
fn least_useful<T>(connections: &[(T, Arc<Usage>)]) -> Option<usize> {
    let mut counts = HashMap::<IpAddr, usize>::new();
    connections.iter().for_each(|(_, usage)| *counts.entry(usage.address).or_default() += 1);
    (0..connections.len()).min_by_key(|at| {
        let Usage { address, last_use, is_busy } = &*connections[*at].1;
        (Reverse(counts[address]), is_busy.load(Relaxed), last_use.load(Relaxed))
    })
}

async fn accept(
    listener: &TcpListener,
    handler: &Handler,
    protection: &Protection,
    limits: Limits,
) {
    // Counts connections and requests. Each connection has the count of its last use.
    let clock = Arc::new(AtomicU64::new(0));
    let mut connections: Vec<(AbortHandle, Arc<Usage>)> = Vec::new();
    loop {
        let (stream, address) = match tasks::idle(listener.accept()).await {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::debug!(%error, "{} listener failed to accept connection", limits.threads[0]);
                tokio::time::sleep(RETRY).await;
                continue;
            }
        };
        let _ = stream.set_nodelay(true);
        connections.retain(|(task, _)| !task.is_finished());
        if connections.len() == limits.connections
            && let Some(at) = least_useful(&connections)
        {
            connections.swap_remove(at).0.abort();
        }
        let last_use = AtomicU64::new(clock.fetch_add(1, Relaxed));
        let usage =
            Arc::new(Usage { address: address.ip(), last_use, is_busy: AtomicBool::new(false) });
        let (handler, protection, clock, used) =
            (Arc::clone(handler), protection.clone(), Arc::clone(&clock), Arc::clone(&usage));
        let task = tasks::spawn_send(Task::Request, async move {
            let opened = timeout(HANDSHAKE_TIMEOUT, protection.open(stream, address)).await;
            let Ok(Ok((stream, visitor))) = opened else { return };
            let service = service_fn(move |request: Request<Incoming>| {
                used.last_use.store(clock.fetch_add(1, Relaxed), Relaxed);
                used.is_busy.store(true, Relaxed);
                let (response, used) = (handler(request, visitor.clone()), Arc::clone(&used));
                async move {
                    let response = response.await;
                    used.is_busy.store(false, Relaxed);
                    Ok::<_, Infallible>(response)
                }
            });
            let served = http1::Builder::new()
                .timer(TokioTimer::new())
                .header_read_timeout(limits.idle)
                .max_buf_size(limits.header_bytes)
                .serve_connection(TokioIo::new(stream), service);
            let mut served = std::pin::pin!(served);
            if timeout(limits.lifetime, served.as_mut()).await.is_err() {
                served.as_mut().graceful_shutdown();
                let _ = timeout(CLOSE_TIMEOUT, served).await;
            }
        });
        connections.push((task.abort_handle(), usage));
    }
}
