//! Bounds what the connections of one listener can hold before they have authenticated.

use std::collections::{BTreeMap, HashMap};
use std::net::IpAddr;
use std::sync::{Arc, Mutex};

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::lock;
use super::steps::Steps;

/// A login frame above this size needs a permit. Tokens and tickets are usually much smaller.
pub(crate) const SMALL_FRAME_BYTES: usize = 32 << 10;
const LARGE_FRAMES_MAX: usize = 32;

/// Closes a connection from any thread.
type Close = Box<dyn FnOnce() + Send>;

#[derive(Default)]
struct Connections {
    by_address: HashMap<IpAddr, BTreeMap<u64, Close>>,
    count: usize,
    next: u64,
}

impl Connections {
    fn remove(&mut self, address: IpAddr, number: u64) -> Option<Close> {
        let own = self.by_address.get_mut(&address)?;
        let close = own.remove(&number)?;
        if own.is_empty() {
            self.by_address.remove(&address);
        }
        self.count -= 1;
        Some(close)
    }

    /// Removes the oldest connection of the address that has the most.
    fn evict(&mut self) -> Option<Close> {
        let oldest = |(address, own): (&IpAddr, &BTreeMap<u64, Close>)| {
            Some((std::cmp::Reverse(own.len()), *own.keys().next()?, *address))
        };
        let (_, number, address) = self.by_address.iter().filter_map(oldest).min()?;
        self.remove(address, number)
    }
}

/// The unauthenticated connections of a listener.
pub(crate) struct Pending {
    connections: Mutex<Connections>,
    large_frames: Arc<Semaphore>,
    pub(crate) steps: Steps,
}

impl Default for Pending {
    fn default() -> Self {
        let large_frames = Arc::new(Semaphore::new(LARGE_FRAMES_MAX));
        Self { connections: Mutex::default(), large_frames, steps: Steps::default() }
    }
}

/// Counts a connection until it is dropped.
pub(crate) struct Ticket {
    pending: Arc<Pending>,
    address: IpAddr,
    number: u64,
    large_frame: Option<OwnedSemaphorePermit>,
}

impl Pending {
    /// Counts a new connection. Above `max`, it closes an older one, so that silent connections
    /// cannot keep a client out, and one address cannot displace the others.
    pub(crate) fn admit(self: &Arc<Self>, address: IpAddr, max: usize, close: Close) -> Ticket {
        let mut connections = lock(&self.connections);
        let number = connections.next;
        connections.next += 1;
        connections.count += 1;
        connections.by_address.entry(address).or_default().insert(number, close);
        let evicted = if connections.count > max { connections.evict() } else { None };
        drop(connections);
        if let Some(close) = evicted {
            close();
        }
        Ticket { pending: Arc::clone(self), address, number, large_frame: None }
    }
}

impl Ticket {
    /// Whether the connection may buffer a frame of this size.
    pub(crate) fn allows(&mut self, frame_bytes: usize) -> bool {
        if frame_bytes > SMALL_FRAME_BYTES && self.large_frame.is_none() {
            self.large_frame = Arc::clone(&self.pending.large_frames).try_acquire_owned().ok();
        }
        frame_bytes <= SMALL_FRAME_BYTES || self.large_frame.is_some()
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        let _close = lock(&self.pending.connections).remove(self.address, self.number);
    }
}
