//! Accepting connections: one task on the first core hands sockets to all cores in turn.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use kelda_config::{BrokerConfig, Listener};
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use super::addresses::is_inter_broker;
use super::connection::Connection;
use super::limits::{Admission, Admitted, room_for_connections};
use super::transport::{self, unmapped};
use crate::core::Core;
use crate::runtime::bind::SocketOptions;
use crate::runtime::clock::monotonic;
use crate::runtime::host::{self, BoundListener, TcpListener, TcpStream};
use crate::runtime::lock;
use crate::runtime::tasks::{self, Task};

/// Pause after `accept` failed, such as for want of descriptors.
const RETRY: Duration = Duration::from_millis(100);

/// How often a full inter-broker listener checks whether a second broker has registered.
const PEER_CHECK: Duration = Duration::from_secs(1);

/// The broker listeners that accept connections, on the first core.
#[derive(Debug, Default)]
pub(crate) struct OpenListeners {
    open: RefCell<BTreeMap<String, (Listener, JoinHandle<()>)>>,
    /// Held while listeners are opened and closed. Has those whose failure was logged.
    failed: Mutex<Vec<Listener>>,
}

pub(crate) fn socket_options(config: &BrokerConfig) -> SocketOptions {
    SocketOptions {
        backlog: config.socket_listen_backlog_size,
        send_buffer_bytes: config.socket_send_buffer_bytes,
        receive_buffer_bytes: config.socket_receive_buffer_bytes,
    }
}

/// Starts to accept on a bound socket.
pub(crate) fn open(core: &Rc<Core>, listener: Listener, socket: BoundListener) {
    let name: Arc<str> = listener.name.as_str().into();
    if is_inter_broker(core.config(), &name) {
        let has_others = core.config().advertised_listeners.len() > 1;
        let room = room_for_connections(core.shared.placement);
        core.shared.connections.protect(has_others.then_some(&name), room);
    }
    let task = tasks::spawn(Task::Step, accept(Rc::clone(core), socket, name));
    core.accepting.borrow_mut().retain(|task| !task.is_finished());
    core.accepting.borrow_mut().push(task.abort_handle());
    core.listeners.open.borrow_mut().insert(listener.name.clone(), (listener, task));
}

/// Opens and closes listeners to match the dynamic config `listeners`.
pub(crate) async fn reconcile(core: &Rc<Core>) {
    let mut failed = core.listeners.failed.lock().await;
    let wanted = core.shared.security.broker_listeners();
    let removed: Vec<_> = core
        .listeners
        .open
        .borrow_mut()
        .extract_if(.., |_, (it, _)| !wanted.contains(it))
        .collect();
    for (name, (_, task)) in removed {
        task.abort();
        // The port is free once the task has ended.
        let _ = task.await;
        tracing::info!(listener = %name, "closed listener");
        for mailbox in &core.shared.mailboxes {
            let name = name.clone();
            mailbox.answer(move |core| {
                let connections = core.connections.borrow();
                connections
                    .values()
                    .filter(|it| *it.peer.listener == *name)
                    .for_each(|it| it.abort());
            });
        }
    }
    for listener in wanted {
        if core.listeners.open.borrow().contains_key(&listener.name) {
            continue;
        }
        let (address, port) = (listener.host.clone(), listener.port);
        let options = socket_options(core.config());
        #[allow(unused_qualifications, reason = "the simulation replaces `host::bind`")]
        let bound = core.shared.pool.call(move || host::bind(&address, port, options)).await;
        match bound.unwrap_or_else(|error| Err(io::Error::other(error))) {
            _ if core.shared.is_stopping() => return,
            Ok(socket) => {
                tracing::info!(listener = %listener.name, port, "opened listener");
                failed.retain(|it| it.name != listener.name);
                open(core, listener, socket);
            }
            Err(_) if failed.contains(&listener) => {}
            Err(error) => {
                tracing::error!(listener = %listener.name, port, %error, "failed to open listener: retrying");
                failed.push(listener);
            }
        }
    }
    let open = core.listeners.open.borrow();
    core.shared.security.set_open_listeners(open.values().map(|(it, _)| it.clone()).collect());
}

/// Accepts on a listener until it is told to end.
pub(crate) async fn accept(core: Rc<Core>, listener: BoundListener, name: Arc<str>) {
    let listener = match TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => {
            tracing::error!(%error, listener = %name, "failed to poll listener socket");
            tasks::propagate();
        }
    };
    tasks::supervise(Task::ClientListener, || accept_all(&core, &listener, &name)).await;
}

async fn accept_all(core: &Rc<Core>, listener: &TcpListener, name: &Arc<str>) {
    let mut number = 0;
    let mut is_failing = false;
    loop {
        match tasks::idle(listener.accept()).await {
            Ok((stream, address)) => {
                is_failing = false;
                let address = unmapped(address);
                let Some(mut admitted) = admit(core, address, name).await else {
                    core.shared.metrics.refused.inc();
                    if let Some(held_back) = core.closed_lines.line(monotonic()) {
                        tracing::info!(peer = %address, held_back, "connection rejected: max.connections.per.ip reached, or too many connections wait at a limit");
                    }
                    continue;
                };
                if let Some(held) = core.shared.quotas.connection(address.ip(), monotonic()) {
                    core.shared.metrics.throttled_connections.inc();
                    let kept = if expects_brokers(core, name) {
                        admitted.throttled()
                    } else {
                        Err(admitted)
                    };
                    match kept {
                        Ok(kept) => admitted = kept,
                        Err(admitted) => {
                            // Closed at once, it would only come again the sooner.
                            tasks::spawn(Task::Step, async move {
                                tokio::time::sleep(held).await;
                                drop((stream, admitted));
                            });
                            continue;
                        }
                    }
                }
                core.shared.metrics.accepted.with_label_values(&[&**name]).inc();
                if let Err(error) = hand_over(core, stream, address, admitted, number) {
                    tracing::debug!(peer = %address, %error, "connection lost during accept");
                }
                number += 1;
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, listener = %name, "failed to accept connection: retrying");
                }
                tokio::time::sleep(RETRY).await;
            }
        }
    }
}

/// Whether a connection to this listener may come from another broker.
fn expects_brokers(core: &Core, listener: &str) -> bool {
    is_inter_broker(core.config(), listener) && core.image().brokers().nth(1).is_some()
}

/// Waits until a connection may be let in; `None` when it is to be closed. Those behind it wait in the kernel meanwhile.
async fn admit(core: &Rc<Core>, address: SocketAddr, listener: &Arc<str>) -> Option<Admitted> {
    let limits = &core.shared.connections;
    let mut is_waiting = false;
    loop {
        let changed = limits.changed();
        let admission = limits.admit(monotonic(), listener, address.ip());
        if matches!(admission, Admission::Full | Admission::At(_)) && !is_waiting {
            is_waiting = true;
            core.shared.metrics.delayed.with_label_values(&[&**listener]).inc();
            tracing::debug!(%listener, peer = %address, "connection delayed: max.connections or max.connection.creation.rate reached");
        }
        if admission == Admission::Admitted {
            return Some(Admitted::new(limits, listener, address.ip()));
        }
        if expects_brokers(core, listener) {
            // A wait here would make brokers time out behind the clients in the kernel's queue.
            return Admitted::provisional(limits, listener, address.ip());
        }
        let began = monotonic();
        let check_at = began + PEER_CHECK;
        let retry_at = match admission {
            Admission::TooManyOfAddress => return None,
            Admission::At(at) => at.min(check_at),
            Admission::Admitted | Admission::Full => check_at,
        };
        let _ = tokio::time::timeout_at(retry_at.into(), changed).await;
        let (mut waits, now) = (lock(&core.shared.queues.acceptor_waits), monotonic());
        waits.entry(Arc::clone(listener)).or_default().record(now, (now - began).as_secs_f64());
    }
}

fn hand_over(
    core: &Rc<Core>,
    stream: TcpStream,
    address: SocketAddr,
    admitted: Admitted,
    number: u64,
) -> io::Result<()> {
    let peer = transport::accepted(&stream, address, Arc::clone(admitted.listener()))?;
    let target = core.shared.placement.of_connection(number);
    if target == core.id {
        Connection::start(core, stream, peer, admitted);
        return Ok(());
    }
    let stream = stream.into_std()?;
    core.shared.mailbox(target).answer(move |core| match TcpStream::from_std(stream) {
        Ok(stream) => Connection::start(core, stream, peer, admitted),
        Err(error) => tracing::warn!(%error, "failed to poll connection socket"),
    });
    Ok(())
}
