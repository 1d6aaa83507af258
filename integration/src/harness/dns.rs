//! Two name servers on the loopback interface of each namespace of a [`Network`], and a mount
//! namespace whose resolver configuration names only them.

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsFd;
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use tempfile::TempDir;

use super::broker::temporary;
use super::{Network, spawn_bound};

const SERVERS: [&str; 2] = ["127.0.0.53", "127.0.0.54"];
/// The resolver's timeout and the delay of a slow answer both exceed a node's connect timeout.
const OPTIONS: &str = "options timeout:3 attempts:2";
const SLOW: Duration = Duration::from_millis(2_500);
const POLL: Duration = Duration::from_millis(50);
const HEADER_BYTES: usize = 12;
const TYPE_A: [u8; 2] = [0, 1];
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

/// Releases the loop disks of other tests, mounts the configuration, and keeps the namespace alive.
const HOLDER: &str = "findmnt -rno SOURCE,TARGET | grep '^/dev/loop.*/kelda-test' | cut -d' ' -f2 \
    | xargs -r umount -l; for file in resolv.conf nsswitch.conf; do \
    mount --bind $file /etc/$file || exit; done; echo ready; exec sleep infinity";

/// How the name servers respond.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum Service {
    #[default]
    Normal,
    Slow,
    FirstSilent,
    Silent,
    ServerFailure,
}

/// The A records of each name. Any other name does not exist.
pub(crate) type Records = BTreeMap<String, Vec<Ipv4Addr>>;

#[derive(Debug, Default)]
struct Zone {
    records: Records,
    service: Service,
}

/// The servers. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct NameServers {
    zone: Arc<Mutex<Zone>>,
    holder: Child,
    _files: TempDir,
}

impl NameServers {
    pub(crate) fn start(network: &Network) -> Result<Self> {
        let zone = Arc::default();
        for home in &network.homes {
            for server in SERVERS {
                let (socket, zone) = (bind(&home.namespace, server)?, Arc::downgrade(&zone));
                std::thread::spawn(move || serve(&socket, server == SERVERS[0], &zone));
            }
        }
        let files = temporary();
        let servers = SERVERS.map(|server| format!("nameserver {server}\n")).concat();
        fs::write(files.path().join("resolv.conf"), format!("{servers}{OPTIONS}\n"))?;
        fs::write(files.path().join("nsswitch.conf"), "hosts: files dns\n")?;
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", HOLDER]).current_dir(files.path());
        let mut this = Self { zone, holder: spawn_bound(&command)?, _files: files };
        let mut line = String::new();
        BufReader::new(this.holder.stdout.take().context("no output")?).read_line(&mut line)?;
        ensure!(line == "ready\n", "cannot mount the resolver configuration");
        Ok(this)
    }

    /// The process in whose mount namespace these servers resolve all names.
    pub(crate) fn mount_namespace(&self) -> u32 {
        self.holder.id()
    }

    pub(crate) fn set(&self, records: Records, service: Service) {
        *lock(&self.zone) = Zone { records, service };
    }
}

impl Drop for NameServers {
    fn drop(&mut self) {
        self.holder.kill().ok();
        self.holder.wait().ok();
    }
}

fn lock(zone: &Mutex<Zone>) -> MutexGuard<'_, Zone> {
    zone.lock().unwrap_or_else(PoisonError::into_inner)
}

/// A socket stays in the namespace of the thread that created it.
fn bind(namespace: &str, address: &'static str) -> Result<UdpSocket> {
    let namespace = fs::File::open(format!("/run/netns/{namespace}"))?;
    let inside = std::thread::spawn(move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        let socket = UdpSocket::bind((address, 53))?;
        socket.set_read_timeout(Some(POLL))?;
        Ok(socket)
    });
    inside.join().map_err(|_| anyhow!("the thread panicked"))?
}

fn serve(socket: &UdpSocket, is_first: bool, zone: &Weak<Mutex<Zone>>) {
    let (mut query, mut delayed) = ([0; 512], VecDeque::new());
    while let Some(zone) = zone.upgrade() {
        if let Ok((size, client)) = socket.recv_from(&mut query) {
            let zone = lock(&zone);
            match (zone.service, respond(&query[..size], &zone)) {
                (Service::Silent, _) | (_, None) => {}
                (Service::FirstSilent, _) if is_first => {}
                (Service::Slow, Some(response)) => {
                    delayed.push_back((Instant::now() + SLOW, response, client));
                }
                (_, Some(response)) => drop(socket.send_to(&response, client)),
            }
        }
        while let Some((_, response, client)) = delayed.pop_front_if(|it| it.0 <= Instant::now()) {
            socket.send_to(&response, client).ok();
        }
    }
}

/// The response to a query with one question (RFC 1035, section 4.1).
fn respond(query: &[u8], zone: &Zone) -> Option<Vec<u8>> {
    let (mut labels, mut at) = (Vec::new(), HEADER_BYTES);
    while let length @ 1.. = usize::from(*query.get(at)?) {
        labels.push(str::from_utf8(query.get(at + 1..=at + length)?).ok()?);
        at += 1 + length;
    }
    let question = query.get(HEADER_BYTES..at + 5)?;
    let (code, addresses) = match zone.records.get(&labels.join(".")) {
        _ if zone.service == Service::ServerFailure => (SERVFAIL, &[][..]),
        None => (NXDOMAIN, &[][..]),
        Some(addresses) if query[at + 1..at + 3] == TYPE_A => (0, &addresses[..]),
        Some(_) => (0, &[][..]),
    };
    let count = u8::try_from(addresses.len()).ok()?;
    let mut response = vec![query[0], query[1], 0x85, 0x80 | code, 0, 1, 0, count, 0, 0, 0, 0];
    response.extend(question);
    for address in addresses {
        // A pointer to the question's name, type A, class IN, a TTL of 30 s, and 4 bytes of data.
        response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4]);
        response.extend(address.octets());
    }
    Some(response)
}
