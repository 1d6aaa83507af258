//! Ports for brokers: below the range that the kernel gives to outgoing connections, so that none is taken by chance.

use std::collections::VecDeque;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Mutex, PoisonError};

use rustix::net::{AddressFamily, SocketFlags, SocketType, bind, socket_with, sockopt};

const FIRST: u16 = 26_000;
const PAIRS: u16 = 1_500;
/// A process keeps its most recent pairs reserved, at the cost of one descriptor each.
const RESERVED_MAX: usize = 300;

/// A port P such that P and P + 1 are free on loopback. The pair is reserved, so that no other
/// test process takes it while its broker is down.
///
/// # Panics
/// When all are taken.
#[must_use]
pub fn free_port_pair() -> u16 {
    static RESERVED: Mutex<VecDeque<(u16, UnixDatagram)>> = Mutex::new(VecDeque::new());
    let mut reserved = RESERVED.lock().unwrap_or_else(PoisonError::into_inner);
    let offset = u16::try_from(std::process::id() % u32::from(PAIRS)).unwrap_or(0);
    let next = reserved.back().map_or(offset, |(pair, _)| pair + 1);
    for pair in (next..next + PAIRS).map(|pair| pair % PAIRS) {
        let port = FIRST + pair * 2;
        if let Some(reservation) = reserve(port).filter(|_| is_free(port) && is_free(port + 1)) {
            if reserved.len() == RESERVED_MAX {
                reserved.pop_front();
            }
            reserved.push_back((pair, reservation));
            return port;
        }
    }
    panic!("no two neighbouring ports are free from {FIRST} on");
}

/// An abstract socket name is a lock across processes and users that leaves no file behind.
fn reserve(port: u16) -> Option<UnixDatagram> {
    let name = SocketAddr::from_abstract_name(format!("kelda-test-port-{port}")).ok()?;
    UnixDatagram::bind_addr(&name).ok()
}

fn is_free(port: u16) -> bool {
    probe(port).is_ok()
}

/// Binds without listening. A child that another thread is starting holds a copy of the socket until
/// its `exec`, and a listening copy would keep the caller from binding the port.
fn probe(port: u16) -> rustix::io::Result<OwnedFd> {
    let socket = socket_with(AddressFamily::INET, SocketType::STREAM, SocketFlags::CLOEXEC, None)?;
    sockopt::set_socket_reuseaddr(&socket, true)?;
    bind(&socket, &SocketAddrV4::new(Ipv4Addr::LOCALHOST, port))?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::{free_port_pair, is_free, probe};

    #[test]
    fn a_lingering_probe_leaves_its_port_to_a_listener() -> anyhow::Result<()> {
        let port = free_port_pair();
        let _inherited = probe(port)?;
        let _listener = TcpListener::bind(("127.0.0.1", port))?;
        assert!(!is_free(port));
        Ok(())
    }
}
