//! What a handler knows about a request besides its body.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::{Decodable, Encodable, StrBytes};
use kelda_config::SecurityProtocol;
use protocol_compat::api_table::{self, Api, ApiSpec, ListenerKind};
use protocol_compat::codec::{self, CodecError};
use protocol_compat::frame::RequestHeader;

use super::connection::{CloseReason, Peer};
use super::principal::Principal;

/// A request on either kind of listener: its API, its header and its sender.
#[derive(Debug)]
pub(crate) struct RequestContext<'a> {
    pub(crate) spec: &'static ApiSpec,
    pub(crate) header: RequestHeader,
    /// The sender's address, and the listener that received the request.
    pub(crate) peer: &'a Peer,
    /// In a forwarded request, the principal of the original client.
    pub(crate) principal: &'a Principal,
    /// The security protocol of the listener that received the request.
    pub(crate) protocol: SecurityProtocol,
    /// Whether the request arrived in an Envelope.
    pub(crate) is_forwarded: bool,
}

/// The table row of a request, if the listener serves its API and version.
pub(crate) fn spec_of(
    listener: ListenerKind,
    header: &RequestHeader,
) -> Result<&'static ApiSpec, CloseReason> {
    let RequestHeader { api_key: key, api_version: version, .. } = *header;
    // A client that sends an unsupported ApiVersions version is told the supported ones.
    api_table::served(listener, key)
        .filter(|spec| spec.wire.supports(version) || spec.api == Api::ApiVersions)
        .ok_or_else(|| {
            CloseReason::BadRequest(format!(
                "unsupported request: API key {key}, version {version}"
            ))
        })
}

impl RequestContext<'_> {
    pub(crate) fn version(&self) -> i16 {
        self.header.api_version
    }

    /// The part of the context that handlers can keep or send to another core.
    pub(crate) fn context(&self) -> Context {
        let client_id = self.header.client_id.clone().unwrap_or_default();
        Context { version: self.version(), client_id, peer: self.peer.clone() }
    }

    pub(crate) fn decode<T: Decodable>(&self, body: Bytes) -> Result<T, CloseReason> {
        codec::decode_request(self.header.api_key, self.version(), body)
            .map_err(|error| self.invalid(&error))
    }

    /// Encodes the frame of a response.
    pub(crate) fn encode(&self, response: &impl Encodable) -> Result<Bytes, CloseReason> {
        let RequestHeader { api_key, api_version, correlation_id, .. } = self.header;
        // Most responses fit without a reallocation.
        let mut out = BytesMut::with_capacity(128);
        match codec::encode_response(api_key, api_version, correlation_id, response, &mut out) {
            Ok(()) => Ok(out.freeze()),
            Err(error) => Err(self.encoding_failed(&error)),
        }
    }

    fn encoding_failed(&self, error: &CodecError) -> CloseReason {
        let RequestHeader { api_key, api_version, .. } = self.header;
        tracing::error!(api_key, api_version, %error, "failed to encode response");
        self.invalid(error)
    }

    pub(crate) fn invalid(&self, error: &CodecError) -> CloseReason {
        CloseReason::BadRequest(format!("{} v{}: {error}", self.spec.wire.name, self.version()))
    }
}

/// What the handlers of cold APIs know of a request besides its body.
#[derive(Clone, Debug)]
pub(crate) struct Context {
    /// Version of the request.
    pub version: i16,
    /// Who asks, by its own account; empty for null.
    pub client_id: StrBytes,
    /// The connection's other side.
    pub peer: Peer,
}

/// Key of Produce.
pub(crate) const PRODUCE: i16 = 0;

/// Key of Fetch.
pub(crate) const FETCH: i16 = 1;

/// Whether a frame is a Produce request: its first field is the API's key.
#[must_use]
pub(crate) fn is_produce(frame: &[u8]) -> bool {
    frame.starts_with(&PRODUCE.to_be_bytes())
}

/// Whether a frame is a Fetch or ShareFetch request, whose response may wait for new records.
#[must_use]
pub(crate) fn is_fetch(frame: &[u8]) -> bool {
    matches!(frame, [0, 1 | 78, ..])
}
