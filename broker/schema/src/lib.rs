//! The rules of the schema registry, without I/O.
//!
//! ```text
//! records of `_schemas` > record.rs > State
//! HTTP request > Request::decide(State) > api/ > Response, with the records to commit first
//! another registry's responses > copy/ > the records that this one lacks
//! ```
//!
//! Only [`State::apply`] changes the state. The caller must append a response's records directly
//! after the last record that the state has seen, or decide again.

mod api;
mod content;
pub mod copy;
mod error;
mod ids;
pub mod listing;
mod misprint;
mod record;
#[cfg(test)]
mod recorded;
mod request;
mod resolve;
mod state;
mod subject;
#[cfg(test)]
mod tests;
mod turns;

pub use api::{Environment, Operation, Response};
pub use request::{BODY_BYTES_MAX, Request};
pub use state::State;
pub use subject::acl_resource;
pub use turns::{Condition, Turns};

/// The topic that holds the state.
pub const TOPIC: &str = "_schemas";
/// The group in which other registries elect their writer.
pub const WRITERS_GROUP: &str = "schema-registry";
/// The protocol type with which they join it.
pub const WRITERS_PROTOCOL_TYPE: &str = "sr";
