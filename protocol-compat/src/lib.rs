//! Pure bytes of the Kafka protocol: no IO, no runtime, no file names.

pub mod access;
pub mod api_table;
pub mod batch;
pub mod codec;
pub mod compression;
pub mod error_code;
pub mod frame;
pub mod guard;
pub mod hashing;
pub mod hot;
pub mod ids;
pub mod mentions;
pub mod private_tags;
mod schema;
pub mod system_topics;
#[cfg(test)]
mod testdata;
pub mod threads;
pub mod wire;

pub use error_code::ErrorCode;
