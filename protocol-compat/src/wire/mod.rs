//! Kafka's field encoding, shared by requests, responses and stored records.
//!
//! [`Reader`] and [`Writer`] handle single fields; the Produce and Fetch codecs call them directly.
//! Other messages and records are declared with [`structures!`], which implements [`Field`].

mod declare;
mod field;
mod reader;
#[cfg(test)]
mod tests;
mod writer;

pub use crate::hot::{EncodeError, WireError};
pub use crate::{layout, structures};
pub use field::{Field, null_as_default, present};
pub use reader::Reader;
pub(crate) use writer::length_prefixed;
pub use writer::{Writer, encode};

/// The result of reading a field.
pub type Decoded<T> = Result<T, WireError>;
/// The result of writing a field.
pub type Encoded = Result<(), EncodeError>;

/// The longest string that a request or a non-flexible version can hold, in bytes.
const STRING_BYTES_MAX: usize = 0x7fff;
