//! Implements the kafka-protocol crate's traits for messages declared with `structures!`.

use bytes::{Bytes, BytesMut};
use kafka_protocol::protocol::VersionRange;
use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};

use super::newer::Outcome;
use crate::api_table;
use crate::wire::{Field, Reader, Writer};

pub(super) fn is_flexible(key: i16, version: i16) -> bool {
    api_table::lookup(key).is_some_and(|row| row.is_flexible(version))
}

/// The versions in which an API is served.
pub(super) const fn versions(key: i16) -> VersionRange {
    match api_table::lookup(key) {
        Some(row) => VersionRange { min: row.min, max: row.max },
        None => panic!("an API that is not served"),
    }
}

pub(super) fn decode<T: Field>(
    body: &mut impl ByteBuf,
    version: i16,
    flexible: bool,
) -> Outcome<T> {
    let mut bytes = body.peek_bytes(0..body.remaining());
    // The crate's `peek_bytes` ignores the position of a `Cursor`.
    if !bytes.starts_with(body.chunk()) {
        bytes = Bytes::copy_from_slice(body.chunk());
    }
    let mut reader = Reader::shared(&bytes, version, flexible);
    let message = reader.get("message")?;
    body.advance(reader.position());
    Ok(message)
}

pub(super) fn encode(
    value: &impl Field,
    out: &mut impl ByteBufMut,
    version: i16,
    flexible: bool,
) -> Outcome<()> {
    let mut bytes = BytesMut::with_capacity(256);
    Writer { out: &mut bytes, version, flexible }.put(value)?;
    out.put_slice(&bytes);
    Ok(())
}

/// `messages! { KEY Request Response, }`: in the versions of the table of APIs.
macro_rules! messages {
    ($($key:literal $request:ident $response:ident,)*) => {
        $(
            messages!(@ $key $request 1);
            messages!(@ $key $response 0);

            impl kafka_protocol::protocol::Request for $request {
                const KEY: i16 = $key;
                type Response = $response;
            }
        )*
    };
    (@ $key:literal $name:ident $header:literal) => {
        const _: () = {
            use kafka_protocol::protocol::{HeaderVersion, Message, VersionRange};
            use $crate::codec::fields;

            fields::body!($key $name);

            impl Message for $name {
                const VERSIONS: VersionRange = fields::versions($key);
                const DEPRECATED_VERSIONS: Option<VersionRange> = None;
            }

            impl HeaderVersion for $name {
                fn header_version(version: i16) -> i16 {
                    $header + i16::from(fields::is_flexible($key, version))
                }
            }
        };
    };
}

/// `body!(KEY Name)`: a structure that can stand alone, written as the messages of this API are.
macro_rules! body {
    ($key:literal $name:ident) => {
        const _: () = {
            use kafka_protocol::protocol::buf::{ByteBuf, ByteBufMut};
            use kafka_protocol::protocol::{Decodable, Encodable};
            use $crate::codec::fields::{decode, encode, is_flexible};
            use $crate::codec::newer::{Outcome, size_of};

            impl Decodable for $name {
                fn decode<B: ByteBuf>(body: &mut B, version: i16) -> Outcome<Self> {
                    decode(body, version, is_flexible($key, version))
                }
            }

            impl Encodable for $name {
                fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> Outcome<()> {
                    encode(self, out, version, is_flexible($key, version))
                }

                fn compute_size(&self, version: i16) -> Outcome<usize> {
                    size_of(self, version)
                }
            }
        };
    };
}

pub(super) use {body, messages};
