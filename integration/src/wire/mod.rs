//! A client that speaks the protocol request by request, in any version, right or wrong as a test wants it.

pub mod batch;
mod client;
pub mod requests;
pub mod router;
mod topics;
pub mod transactions;

pub use client::{Client, frame};
pub use topics::{
    await_leaders, create_named, create_topic, create_topic_with, set_topic_config,
    try_set_topic_config, unique,
};
