//! Sockets: accepting, cutting frames, answering in order, sending with zero copies.

pub(crate) mod addresses;
pub(crate) mod authenticator;
pub(crate) mod connection;
pub(crate) mod context;
pub(crate) mod coordinator_use;
pub(crate) mod cost;
pub(crate) mod dial;
pub(crate) mod error_table;
pub(crate) mod grants;
mod handshakes;
pub(crate) mod identity;
pub(crate) mod leaders;
pub(crate) mod limits;
pub(crate) mod link;
pub(crate) mod listener;
pub(crate) mod memory;
pub(crate) mod nodes;
pub(crate) mod outbound;
pub(crate) mod peer;
pub(crate) mod pending_produce;
pub(crate) mod principal;
pub(crate) mod probe;
pub(crate) mod replies;
mod scratch;
mod sockets;
pub(crate) mod software;
mod tls;
pub(crate) mod transport;
pub(crate) mod versions;
mod window;

pub(crate) use connection::{CloseReason, Connection};
pub(crate) use sockets::OpenSockets;
