//! Sockets: accepting, cutting frames, answering in order, sending with zero copies.

pub mod addresses;
pub(crate) mod authenticator;
pub mod connection;
pub(crate) mod context;
pub(crate) mod coordinator_use;
pub(crate) mod cost;
pub(crate) mod dial;
pub(crate) mod error_table;
pub(crate) mod grants;
mod handshakes;
pub(crate) mod identity;
pub(crate) mod leaders;
pub mod limits;
pub mod link;
pub mod listener;
pub(crate) mod memory;
pub mod nodes;
pub(crate) mod outbound;
pub(crate) mod peer;
pub(crate) mod pending_produce;
pub(crate) mod principal;
pub(crate) mod probe;
pub mod replies;
mod scratch;
mod sockets;
pub mod software;
mod tls;
pub(crate) mod transport;
pub(crate) mod versions;
mod window;

pub use connection::{CloseReason, Connection};
pub use sockets::OpenSockets;
