//! Sockets: accepting, cutting frames, answering in order, sending with zero copies.

pub mod connection;
pub mod limits;
pub mod link;
pub mod listener;
pub mod out_queue;
pub mod partial;
pub mod quiet;
pub mod replies;
mod sockets;
pub mod software;

pub use connection::{CloseReason, Connection};
pub use sockets::OpenSockets;
