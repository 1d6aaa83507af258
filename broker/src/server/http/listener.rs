//! An HTTP/1.1 listener on a thread of its own, with bounded connections.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::timeout;

use crate::server::http_security::Protection;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
/// For the last response of a connection that has reached its lifetime.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The backoff after `accept` fails, for example without file descriptors.
const RETRY: Duration = Duration::from_millis(100);
/// Schema parsers recurse.
const STACK_BYTES: usize = 8 << 20;

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The names of the listener's thread and of its blocking threads.
    pub(crate) threads: [&'static str; 2],
    /// Leaves the file descriptors to the logs. A new connection replaces the least recently used
    /// one, so silent clients cannot lock others out.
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
        routes: Router,
        protection: Protection,
        limits: Limits,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> io::Result<Self> {
        let ((stop, stopped), [name, blocking]) = (oneshot::channel(), limits.threads);
        let serve = async move {
            let listener = TcpListener::from_std(socket)?;
            tokio::spawn(task);
            tokio::select! {
                () = accept(listener, routes, protection, limits) => {}
                _ = stopped => {}
            }
            Ok(())
        };
        let thread = std::thread::Builder::new().name(name.to_owned()).spawn(move || {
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
        if self.thread.join().is_err() {
            tracing::error!("the thread of an HTTP listener panicked");
        }
    }
}

async fn accept(listener: TcpListener, routes: Router, protection: Protection, limits: Limits) {
    // Counts connections and requests. Each connection has the count of its last use.
    let clock = Arc::new(AtomicU64::new(0));
    let mut connections: Vec<(AbortHandle, Arc<AtomicU64>)> = Vec::new();
    loop {
        let (stream, address) = match listener.accept().await {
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
            && let Some(at) =
                (0..connections.len()).min_by_key(|at| connections[*at].1.load(Relaxed))
        {
            connections.swap_remove(at).0.abort();
        }
        let last_use = Arc::new(AtomicU64::new(clock.fetch_add(1, Relaxed)));
        let service = TowerToHyperService::new(protection.guard(routes.clone(), address));
        let (protection, clock, used) =
            (protection.clone(), Arc::clone(&clock), Arc::clone(&last_use));
        let task = tokio::spawn(async move {
            let opened = timeout(HANDSHAKE_TIMEOUT, protection.open(stream, address)).await;
            let Ok(Ok((stream, visitor))) = opened else { return };
            let service = service_fn(move |mut request: Request<Incoming>| {
                used.store(clock.fetch_add(1, Relaxed), Relaxed);
                request.extensions_mut().insert(visitor.clone());
                service.call(request)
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
        connections.push((task.abort_handle(), last_use));
    }
}
