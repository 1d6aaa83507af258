//! The schema registry, its stock clients, and the commands that use it.

mod access;
mod api;
mod avro;
mod recovery;
mod validation;
