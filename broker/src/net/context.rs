//! What a handler knows about a request besides its body.

use kafka_protocol::protocol::StrBytes;

use super::connection::Peer;

/// What the handlers of cold APIs know of a request besides its body.
#[derive(Clone, Debug)]
pub struct Context {
    /// Version of the request.
    pub version: i16,
    /// Who asks, by its own account; empty for null.
    pub client_id: StrBytes,
    /// The connection's other side.
    pub peer: Peer,
}

/// Key of Produce.
pub const PRODUCE: i16 = 0;

/// Key of Fetch.
pub const FETCH: i16 = 1;

/// Whether a frame is a Produce request: its first field is the API's key.
#[must_use]
pub fn is_produce(frame: &[u8]) -> bool {
    frame.starts_with(&PRODUCE.to_be_bytes())
}
