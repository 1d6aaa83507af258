//! The in-memory network: ordered byte streams with latency, partitions and resets.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::task::{Poll, Waker};
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::ReadBuf;
use tokio::time::{Instant, sleep};

use super::process::Process;
use super::proxy;
use crate::sim::cluster::BROKER_PORT;
use crate::sim::{random, trace};

/// The address of a port on a machine. No real socket ever uses it.
pub(in crate::sim) fn address(machine: u8, port: u16) -> SocketAddr {
    SocketAddr::from(([127, 0, 1, machine], port))
}

pub(super) fn machine_of(address: SocketAddr) -> u8 {
    match address.ip() {
        IpAddr::V4(ip) => ip.octets()[3],
        IpAddr::V6(ip) => panic!("{ip} is not a simulated machine"),
    }
}

/// One end of a connection. The id of the other end differs in the lowest bit.
struct Socket {
    local: SocketAddr,
    peer: SocketAddr,
    /// Packets on their way here, with their arrival times. An empty packet ends the stream.
    in_flight: VecDeque<(Instant, Bytes)>,
    received: VecDeque<Bytes>,
    is_write_closed: bool,
    readers: Vec<Waker>,
}

#[derive(Default)]
struct Backlog {
    sockets: VecDeque<usize>,
    acceptor: Option<Waker>,
}

#[derive(Default)]
struct Network {
    sockets: Vec<Socket>,
    listeners: BTreeMap<SocketAddr, Backlog>,
    /// Pairs of machines that cannot reach each other, once for each [`Partition`].
    cuts: Vec<(u8, u8)>,
    /// The broker ports that no other node reaches, and the machines whose packets are late.
    blocked: BTreeSet<SocketAddr>,
    delays: BTreeMap<u8, Duration>,
    /// The bytes per second of each connection from a broker port to a machine.
    rates: BTreeMap<(SocketAddr, u8), u64>,
    connecting: Vec<Waker>,
    arrivals: BTreeSet<(Instant, usize)>,
    courier: Option<Waker>,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
    static SOURCE: Cell<Option<IpAddr>> = const { Cell::new(None) };
}

impl Network {
    fn is_cut(&self, from: SocketAddr, to: SocketAddr) -> bool {
        let is_blocked = |port, node: SocketAddr| {
            self.blocked.contains(&port)
                && (1..=3).contains(&machine_of(node))
                && node.ip() != port.ip()
        };
        let machines = (machine_of(from), machine_of(to));
        self.cuts.contains(&machines)
            || self.cuts.contains(&(machines.1, machines.0))
            || is_blocked(from, to)
            || is_blocked(to, from)
    }

    /// Delivers what a fault has held back.
    fn resume(&mut self) {
        let now = Instant::now();
        (0..self.sockets.len()).for_each(|id| self.deliver(id, now));
        self.connecting.drain(..).for_each(Waker::wake);
    }

    fn send(&mut self, from: usize, packet: Bytes, latency: Duration) {
        if self.sockets[from].is_write_closed {
            return;
        }
        self.sockets[from].is_write_closed = packet.is_empty();
        let (to, due) = (from ^ 1, Instant::now() + latency);
        self.sockets[to].in_flight.push_back((due, packet));
        if latency.is_zero() {
            return self.deliver(to, due);
        }
        if self.arrivals.first().is_none_or(|(first, _)| due < *first) {
            self.courier.iter().for_each(Waker::wake_by_ref);
        }
        self.arrivals.insert((due, to));
    }

    fn deliver(&mut self, to: usize, now: Instant) {
        if self.is_cut(self.sockets[to].peer, self.sockets[to].local) {
            return;
        }
        let socket = &mut self.sockets[to];
        while let Some((_, packet)) = socket.in_flight.pop_front_if(|(due, _)| *due <= now) {
            socket.received.push_back(packet);
            socket.readers.drain(..).for_each(Waker::wake);
        }
    }

    fn close(&mut self, id: usize) {
        self.send(id, Bytes::new(), Duration::from_millis(1));
        let socket = &mut self.sockets[id];
        if !socket.received.back().is_some_and(Bytes::is_empty) {
            socket.received.push_back(Bytes::new());
        }
        socket.readers.drain(..).for_each(Waker::wake);
    }
}

/// Delivers delayed packets for the whole run.
pub(super) async fn deliver_packets() {
    let mut timer = std::pin::pin!(sleep(Duration::ZERO));
    poll_fn(|context| {
        NETWORK.with_borrow_mut(|network| {
            network.courier.get_or_insert_with(|| context.waker().clone());
            let now = Instant::now();
            while let Some(&(due, to)) = network.arrivals.first() {
                if due > now {
                    timer.as_mut().reset(due);
                    return timer.as_mut().poll(context);
                }
                network.arrivals.pop_first();
                network.deliver(to, now);
            }
            Poll::Pending
        })
    })
    .await;
    unreachable!("a timer in the future is never ready");
}

/// Closes the sockets of a machine whose process has ended.
pub(super) fn close_all(machine: u8) {
    NETWORK.with_borrow_mut(|network| {
        network.listeners.retain(|address, _| machine_of(*address) != machine);
        for id in 0..network.sockets.len() {
            if machine_of(network.sockets[id].local) == machine {
                network.close(id);
            }
        }
    });
}

/// Holds back all traffic between one machine and some others until it is dropped.
#[must_use]
pub(in crate::sim) struct Partition(Vec<(u8, u8)>);

impl Partition {
    pub(in crate::sim) fn new(machine: u8, others: impl IntoIterator<Item = u8>) -> Self {
        let others = others.into_iter().filter(|other| *other != machine);
        let cuts: Vec<_> = others.map(|other| (machine, other)).collect();
        NETWORK.with_borrow_mut(|network| network.cuts.extend(&cuts));
        Self(cuts)
    }
}

impl Drop for Partition {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| {
            for cut in &self.0 {
                let index = network.cuts.iter().position(|other| other == cut);
                network.cuts.remove(index.expect("added by this partition"));
            }
            network.resume();
        });
    }
}

/// Keeps the other nodes, but no client, from a node's broker port until it is dropped.
#[must_use]
pub(in crate::sim) struct Firewall(SocketAddr);

impl Firewall {
    pub(in crate::sim) fn new(machine: u8) -> Self {
        Self::of_port(machine, BROKER_PORT)
    }

    pub(in crate::sim) fn of_port(machine: u8, port: u16) -> Self {
        let port = address(machine, port);
        NETWORK.with_borrow_mut(|network| network.blocked.insert(port));
        Self(port)
    }
}

impl Drop for Firewall {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| {
            network.blocked.remove(&self.0);
            network.resume();
        });
    }
}

/// Delays all that a machine sends to others until it is dropped.
#[must_use]
pub(in crate::sim) struct Delay(u8);

impl Delay {
    pub(in crate::sim) fn new(machine: u8, delay: Duration) -> Self {
        NETWORK.with_borrow_mut(|network| network.delays.insert(machine, delay));
        Self(machine)
    }
}

impl Drop for Delay {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| network.delays.remove(&self.0));
    }
}

/// Limits each connection from one machine's broker port to another machine until it is dropped.
#[must_use]
pub(in crate::sim) struct SlowLink(SocketAddr, u8);

impl SlowLink {
    pub(in crate::sim) fn new(from: u8, to: u8, bytes_per_second: u64) -> Self {
        let link = Self(address(from, BROKER_PORT), to);
        NETWORK.with_borrow_mut(|network| network.rates.insert((link.0, to), bytes_per_second));
        link
    }
}

impl Drop for SlowLink {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| network.rates.remove(&(self.0, self.1)));
    }
}

/// Makes a connection come from another address of its machine. The last byte names the machine.
pub(in crate::sim) async fn use_source<T>(source: IpAddr, connect: impl Future<Output = T>) -> T {
    let mut connect = std::pin::pin!(connect);
    poll_fn(|context| {
        SOURCE.set(Some(source));
        let polled = connect.as_mut().poll(context);
        SOURCE.set(None);
        polled
    })
    .await
}

fn take_descriptor() -> io::Result<()> {
    if Process::current().machine.conditions.no_descriptors.is_held() {
        return Err(io::Error::from_raw_os_error(libc::EMFILE));
    }
    Ok(())
}

/// A listening socket.
#[derive(Debug)]
pub(super) struct Listener(pub(super) SocketAddr);

impl Listener {
    pub(super) fn bind(port: u16) -> Self {
        let address = address(Process::current().machine.id, port);
        NETWORK.with_borrow_mut(|network| network.listeners.insert(address, Backlog::default()));
        Self(address)
    }

    pub(super) fn poll_accept(&self, waker: &Waker) -> Poll<io::Result<(Stream, SocketAddr)>> {
        take_descriptor()?;
        NETWORK.with_borrow_mut(|network| {
            let Some(backlog) = network.listeners.get_mut(&self.0) else { return Poll::Pending };
            let Some(id) = backlog.sockets.pop_front() else {
                backlog.acceptor = Some(waker.clone());
                return Poll::Pending;
            };
            Poll::Ready(Ok((Stream(id), network.sockets[id].peer)))
        })
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        NETWORK.with_borrow_mut(|network| {
            let backlog = network.listeners.remove(&self.0).unwrap_or_default();
            backlog.sockets.into_iter().for_each(|id| network.close(id));
        });
    }
}

/// A connected socket. Its send buffer is never full.
#[derive(Debug)]
pub(super) struct Stream(usize);

impl Stream {
    pub(super) async fn connect(to: SocketAddr) -> io::Result<Self> {
        take_descriptor()?;
        random::pause(1..3).await;
        poll_fn(|context| {
            NETWORK.with_borrow_mut(|network| {
                let id = network.sockets.len();
                let mut from = address(Process::current().machine.id, 0x8000 | (id / 2) as u16);
                from.set_ip(SOURCE.get().unwrap_or_else(|| from.ip()));
                if network.is_cut(from, to) {
                    network.connecting.push(context.waker().clone());
                    return Poll::Pending;
                }
                let backlog = network.listeners.get_mut(&to);
                let backlog = backlog.ok_or(io::ErrorKind::ConnectionRefused)?;
                backlog.sockets.push_back(id + 1);
                backlog.acceptor.iter().for_each(Waker::wake_by_ref);
                network.sockets.extend([(from, to), (to, from)].map(|(local, peer)| Socket {
                    local,
                    peer,
                    in_flight: VecDeque::new(),
                    received: VecDeque::new(),
                    is_write_closed: false,
                    readers: Vec::new(),
                }));
                Poll::Ready(Ok(Self(id)))
            })
        })
        .await
    }

    pub(super) fn local_addr(&self) -> SocketAddr {
        NETWORK.with_borrow(|network| network.sockets[self.0].local)
    }

    /// Copies received bytes into `out`; they stay in the socket unless `consume` is set.
    pub(super) fn poll_read(
        &self,
        waker: &Waker,
        out: &mut ReadBuf<'_>,
        consume: bool,
    ) -> Poll<()> {
        NETWORK.with_borrow_mut(|network| {
            let socket = &mut network.sockets[self.0];
            let Some(packet) = socket.received.front_mut() else {
                socket.readers.push(waker.clone());
                return Poll::Pending;
            };
            let count = packet.len().min(out.remaining());
            out.put_slice(&packet[..count]);
            if consume && count > 0 {
                packet.advance(count);
                socket.received.pop_front_if(|packet| packet.is_empty());
            }
            Poll::Ready(())
        })
    }

    pub(super) fn write(&self, bytes: Bytes) -> io::Result<()> {
        let ends = NETWORK.with_borrow(|it| (it.sockets[self.0].local, it.sockets[self.0].peer));
        let mut parts = proxy::pass(self.0 / 2, ends, bytes).into_iter();
        parts.try_for_each(|(bytes, pause)| self.send(bytes, pause))
    }

    fn send(&self, mut bytes: Bytes, pause: Duration) -> io::Result<()> {
        let process = Process::current();
        let is_flaky = process.machine.conditions.flaky_network.is_held();
        trace::record(&bytes);
        NETWORK.with_borrow_mut(|network| {
            while !bytes.is_empty() {
                if !process.is_alive() || is_flaky && random::one_in(20) {
                    network.close(self.0);
                }
                if network.sockets[self.0].is_write_closed {
                    return Err(io::ErrorKind::BrokenPipe.into());
                }
                let whole = bytes.len() as u64;
                let size = if random::one_in(16) { random::within(1..whole + 1) } else { whole };
                let latency = random::millis(0..if is_flaky { 100 } else { 2 });
                let Socket { local, peer, .. } = network.sockets[self.0];
                let delay =
                    network.delays.get(&machine_of(local)).filter(|_| local.ip() != peer.ip());
                let latency = latency + pause + delay.copied().unwrap_or_default();
                let (size, latency) = match network.rates.get(&(local, machine_of(peer))) {
                    None => (size, latency),
                    Some(rate) => {
                        let size = size.min(rate / 2);
                        let last = network.sockets[self.0 ^ 1].in_flight.back();
                        let queued = last.map_or(Duration::ZERO, |it| it.0 - Instant::now());
                        (size, queued + Duration::from_millis(size * 1_000 / rate))
                    }
                };
                network.send(self.0, bytes.split_to(size as usize), latency);
            }
            Ok(())
        })
    }

    pub(super) fn close_write(&self) {
        NETWORK.with_borrow_mut(|network| network.send(self.0, Bytes::new(), Duration::ZERO));
    }

    pub(super) fn close(&self) {
        NETWORK.with_borrow_mut(|network| network.close(self.0));
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.close();
    }
}
