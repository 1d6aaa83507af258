//! TLS and SASL on the listeners of real nodes, and between them.

mod admin;
mod audit;
mod cluster;
mod defaults;
mod http_ports;
pub(crate) mod node;
mod sasl;
mod secrets;
mod stored;
mod tls;
