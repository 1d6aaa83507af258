//! A relay in front of a source that counts how many batches a mirror has in flight.
//!
//! It holds the mirror's Produce requests until they have enough batches together, and then passes
//! them all on. That is one round trip.

use std::io;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Condvar, Mutex, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use bytes::Bytes;
use integration::wire::batch;
use kafka_protocol::messages::{ProduceRequest, RequestHeader};
use kafka_protocol::protocol::{Decodable, HeaderVersion, Request};

use super::managed::{read_frame, write_frame};

/// Ends a round trip that does not fill up, such as the last.
const PATIENCE: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Trips {
    /// The batches of each round trip that has ended.
    ended: Vec<usize>,
    held: usize,
}

pub(super) struct Relay {
    enough: usize,
    trips: Mutex<Trips>,
    has_ended: Condvar,
}

/// The batches in a request, if it is a Produce request of a mirror.
fn count_batches(frame: &[u8]) -> Result<Option<usize>> {
    let [key, version] = [0, 2].map(|at| i16::from_be_bytes([frame[at], frame[at + 1]]));
    if key != ProduceRequest::KEY {
        return Ok(None);
    }
    let mut bytes = Bytes::copy_from_slice(frame);
    let header = RequestHeader::decode(&mut bytes, ProduceRequest::header_version(version))?;
    let topics = ProduceRequest::decode(&mut bytes, version)?.topic_data;
    let records = topics.iter().flat_map(|it| &it.partition_data).flat_map(|it| &it.records);
    let count = records.map(|it| batch::read(it).0.len()).sum();
    Ok((header.client_id.as_deref() == Some("kelda-mirror")).then_some(count))
}

impl Relay {
    pub(super) fn start(listener: TcpListener, broker: String, enough: usize) -> Arc<Self> {
        let relay = Arc::new(Self { enough, trips: Mutex::default(), has_ended: Condvar::new() });
        let own = Arc::clone(&relay);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (relay, broker) = (Arc::clone(&own), broker.clone());
                thread::spawn(move || relay.serve(client, &broker));
            }
        });
        relay
    }

    /// The batches of each round trip so far.
    pub(super) fn round_trips(&self) -> Vec<usize> {
        self.trips.lock().expect("no panic").ended.clone()
    }

    fn serve(self: Arc<Self>, mut client: TcpStream, broker: &str) -> Result<()> {
        let mut broker = TcpStream::connect(broker)?;
        [&client, &broker].iter().try_for_each(|it| it.set_nodelay(true))?;
        let (mut responses, mut back) = (broker.try_clone()?, client.try_clone()?);
        thread::spawn(move || {
            io::copy(&mut responses, &mut back).ok();
            back.shutdown(Shutdown::Both)
        });
        // Requests behind a held one are in flight too, so reading goes on.
        let ((sender, queue), relay) = (mpsc::channel::<(Vec<u8>, Option<usize>)>(), self.clone());
        thread::spawn(move || -> Result<()> {
            for (frame, trip) in queue {
                trip.inspect(|it| relay.await_end(*it));
                write_frame(&mut broker, &frame)?;
            }
            Ok(broker.shutdown(Shutdown::Both)?)
        });
        loop {
            let frame = read_frame(&mut client)?;
            let trip = count_batches(&frame)?.map(|it| self.hold(it));
            sender.send((frame, trip))?;
        }
    }

    /// Returns the number of the round trip that has the batches.
    fn hold(&self, batches: usize) -> usize {
        let mut trips = self.trips.lock().expect("no panic");
        let number = trips.ended.len();
        trips.held += batches;
        if trips.held >= self.enough {
            self.end(&mut trips);
        }
        number
    }

    fn await_end(&self, number: usize) {
        let (trips, is_open) =
            (self.trips.lock().expect("no panic"), |it: &mut Trips| it.ended.len() == number);
        let waited = self.has_ended.wait_timeout_while(trips, PATIENCE, is_open);
        let (mut trips, wait) = waited.expect("no panic");
        if wait.timed_out() {
            self.end(&mut trips);
        }
    }

    fn end(&self, trips: &mut Trips) {
        trips.ended.push(std::mem::take(&mut trips.held));
        self.has_ended.notify_all();
    }
}
