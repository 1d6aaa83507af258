//! One sequence's connections to one broker.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::net::SocketAddr;

use anyhow::{Context, Result, ensure};
use bytes::Buf;
use integration::wire::Client;
use serde_json::Value;

use super::codec::Format;
use super::normalise::Normaliser;
use super::schema::Api;
use super::sequence::TIMEOUT;

/// Stands for the response when the broker closes the connection instead.
pub(super) const CLOSED: &str = "<connection closed>";

/// Where and how a request is sent.
#[derive(Clone)]
pub(super) struct Route {
    /// Names the connection, and is its client id.
    pub(super) connection: String,
    pub(super) name: &'static str,
    pub(super) api: &'static Api,
    pub(super) format: Format,
}

pub(super) struct Endpoint {
    address: SocketAddr,
    connections: BTreeMap<String, Client>,
    normaliser: Normaliser,
}

impl Endpoint {
    pub(super) fn new(address: SocketAddr, prefix: &str) -> Self {
        let normaliser = Normaliser::new(prefix, address.port());
        Self { address, connections: BTreeMap::new(), normaliser }
    }

    pub(super) fn call(&mut self, route: &Route, request: &Value) -> Result<Value> {
        let correlation_id = self.send(route, request)?;
        self.receive(route, correlation_id)
    }

    /// Returns the correlation id, or `None` if the broker has closed the connection.
    pub(super) fn send(&mut self, route: &Route, request: &Value) -> Result<Option<i32>> {
        let Route { connection, api, format, .. } = route;
        let (mut request, mut body) = (request.clone(), Vec::new());
        self.normaliser.resolve(&mut request);
        format.encode(&api.request, &request, &mut body).context(route.name)?;
        if !self.connections.contains_key(connection) {
            let client = Client::connect(&self.address.to_string())?.with_patience(TIMEOUT)?;
            self.connections.insert(connection.clone(), client.named(connection));
        }
        let client = self.connections.get_mut(connection).context("not connected")?;
        Ok(client.send_body(api.key, format.version, 1 + i16::from(format.flexible), &body).ok())
    }

    pub(super) fn receive(&mut self, route: &Route, correlation_id: Option<i32>) -> Result<Value> {
        let client = self.connections.get_mut(&route.connection).context("not connected")?;
        let frame = match client.read_frame() {
            Ok(frame) => frame,
            Err(error) => {
                self.disconnect(&route.connection);
                return match error.downcast_ref().map(std::io::Error::kind) {
                    Some(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => {
                        Ok(CLOSED.into())
                    }
                    _ => Err(error.context(route.name)),
                };
            }
        };
        let input = &mut &frame[..];
        ensure!(Some(input.try_get_i32()?) == correlation_id, "wrong correlation id");
        if route.name != "ApiVersions" {
            // The tagged fields of the header.
            route.format.decode(&[], input)?;
        }
        let mut response = route.format.decode(&route.api.response, input).context(route.name)?;
        ensure!(input.is_empty(), "{} response has trailing bytes", route.name);
        self.normaliser.normalise(route.name, &mut response);
        Ok(response)
    }

    pub(super) fn disconnect(&mut self, connection: &str) {
        self.connections.remove(connection);
    }
}
