//! A proxy with two addresses in front of one broker. A test gives it a service's habit.

use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use anyhow::Result;
use bytes::Bytes;
use kafka_protocol::messages::{ApiKey, MetadataResponse};
use kafka_protocol::protocol::{Decodable, Encodable};

use super::Site;
use super::managed::{read_frame, write_frame};

/// The id of the broker at the proxy's second address.
pub(super) const TWIN: i32 = 1_000;

type Habit = Box<dyn FnMut(&mut Response) + Send>;

pub(super) struct Response {
    api: ApiKey,
    version: i16,
    frame: Vec<u8>,
}

impl Response {
    /// Changes the response if it belongs to `api`.
    pub(super) fn change<R: Decodable + Encodable>(
        &mut self,
        api: ApiKey,
        change: impl FnOnce(&mut R),
    ) {
        if api == self.api {
            let header = 4 + usize::from(api.response_header_version(self.version) > 0);
            let mut body = Bytes::from(self.frame.split_off(header));
            let mut response = R::decode(&mut body, self.version).expect("a valid response");
            change(&mut response);
            response.encode(&mut self.frame, self.version).expect("a valid response");
        }
    }
}

pub(super) struct Service(Arc<Mutex<Habit>>);

impl Service {
    /// Points the mirror at the proxy. Only the metadata names it, so coordinators are outside.
    pub(super) fn between(source: &Site, mirror: &Site) -> Self {
        let listeners = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").expect("a port"));
        let ports = listeners.each_ref().map(|it| it.local_addr().expect("bound").port());
        let habit = Arc::new(Mutex::new(Box::new(|_: &mut Response| {}) as Habit));
        for listener in listeners {
            let (broker, habit) = (source.address(), Arc::clone(&habit));
            thread::spawn(move || {
                for client in listener.incoming().flatten() {
                    let (broker, habit) = (broker.clone(), Arc::clone(&habit));
                    thread::spawn(move || serve(client, &broker, ports, &habit));
                }
            });
        }
        mirror.point_at(&format!("127.0.0.1:{}", ports[0]), "");
        Self(habit)
    }

    pub(super) fn adopt(&self, habit: impl FnMut(&mut Response) + Send + 'static) {
        *self.0.lock().expect("no panic") = Box::new(habit);
    }
}

fn serve(mut client: TcpStream, broker: &str, ports: [u16; 2], habit: &Mutex<Habit>) -> Result<()> {
    let mut broker = TcpStream::connect(broker)?;
    loop {
        let request = read_frame(&mut client)?;
        let [key, version] = [0, 2].map(|at| i16::from_be_bytes([request[at], request[at + 1]]));
        write_frame(&mut broker, &request)?;
        let api = ApiKey::try_from(key).expect("an API");
        let mut response = Response { api, version, frame: read_frame(&mut broker)? };
        response.change(ApiKey::Metadata, |it: &mut MetadataResponse| {
            it.brokers[0].port = ports[0].into();
            it.brokers
                .push(it.brokers[0].clone().with_node_id(TWIN.into()).with_port(ports[1].into()));
        });
        habit.lock().expect("no panic")(&mut response);
        write_frame(&mut client, &response.frame)?;
    }
}
