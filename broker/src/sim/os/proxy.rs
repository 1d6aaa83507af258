//! A proxy on the simulated network, which may change and delay Kafka responses.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use protocol_compat::api_table::{self, API_VERSIONS};

use super::network::machine_of;
use crate::net::link::frame;
use crate::sim::cluster::BROKER_PORT;

/// The key and the version of an API.
pub(in crate::sim) type Api = (i16, i16);

pub(in crate::sim) trait Rewrite {
    /// The body that the client gets, and its delay.
    fn response(&self, api: Api, body: Bytes) -> (Bytes, Duration);
}

#[derive(Default)]
struct Connection {
    /// The incomplete frame of each direction.
    request: BytesMut,
    response: BytesMut,
    /// By correlation id.
    awaited: BTreeMap<i32, Api>,
}

struct Proxy {
    clients: RangeInclusive<u8>,
    brokers: RangeInclusive<u8>,
    rules: Rc<dyn Rewrite>,
    connections: BTreeMap<usize, Connection>,
}

thread_local! {
    static PROXY: RefCell<Option<Proxy>> = const { RefCell::new(None) };
}

/// Puts the proxy between two sets of machines, which must have no connection yet.
pub(in crate::sim) fn install(
    clients: RangeInclusive<u8>,
    brokers: RangeInclusive<u8>,
    rules: Rc<dyn Rewrite>,
) {
    PROXY.set(Some(Proxy { clients, brokers, rules, connections: BTreeMap::new() }));
}

fn take_frame(buffer: &mut BytesMut) -> Option<Bytes> {
    let size = u32::from_be_bytes(*buffer.first_chunk()?) as usize;
    (buffer.len() >= 4 + size).then(|| buffer.split_to(4 + size).freeze().slice(4..))
}

/// What a connection sends in place of `bytes`, each part with its delay.
pub(super) fn pass(
    connection: usize,
    (from, to): (SocketAddr, SocketAddr),
    bytes: Bytes,
) -> Vec<(Bytes, Duration)> {
    PROXY.with_borrow_mut(|proxy| {
        let Some(Proxy { clients, brokers, rules, connections }) = proxy else {
            return vec![(bytes, Duration::ZERO)];
        };
        let is_between = |client, broker: SocketAddr| {
            broker.port() == BROKER_PORT
                && brokers.contains(&machine_of(broker))
                && clients.contains(&machine_of(client))
        };
        if is_between(to, from) {
            let connection = connections.entry(connection).or_default();
            connection.response.extend_from_slice(&bytes);
            let rewrite = |mut body: Bytes| {
                let id = body.clone().get_i32();
                let (key, version) = connection.awaited.remove(&id).expect("a request");
                let has_tags = key != API_VERSIONS
                    && api_table::find(key).is_some_and(|it| it.is_flexible(version));
                let header = body.split_to(4 + usize::from(has_tags));
                let (body, delay) = rules.response((key, version), body);
                (frame(&header, &body), delay)
            };
            let frames = std::iter::from_fn(|| take_frame(&mut connection.response));
            return frames.map(rewrite).collect();
        }
        if is_between(from, to) {
            let connection = connections.entry(connection).or_default();
            connection.request.extend_from_slice(&bytes);
            while let Some(mut request) = take_frame(&mut connection.request) {
                let api = (request.get_i16(), request.get_i16());
                connection.awaited.insert(request.get_i32(), api);
            }
        }
        vec![(bytes, Duration::ZERO)]
    })
}
