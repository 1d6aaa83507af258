//! The schema registry, its stock clients, and the commands that use it.

mod access;
pub(crate) mod api;
mod avro;
mod clients;
mod commands;
mod karapace;
mod leader_kills;
mod misprints;
mod protobuf_references;
mod protoc;
mod recovery;
mod released;
mod validation;
