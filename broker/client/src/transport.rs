//! Blocking connections, and the framing of requests and responses.

use std::io::{self, Read};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::{RequestHeader, ResponseHeader};
use kafka_protocol::protocol::{Decodable, Encodable, HeaderVersion, Request};
use protocol_compat::frame::other_protocol;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::client::text;

const RESPONSE_BYTES_MAX: usize = 256 << 20;

/// Raises the limit on open files, and so on connections, to the hard limit.
pub fn raise_file_limit() -> io::Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    Ok(setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?)
}

/// Connects to the first reachable socket address. `timeout` also applies to reads and writes.
pub fn connect(address: impl ToSocketAddrs, timeout: Duration) -> io::Result<TcpStream> {
    let mut failure = io::Error::new(io::ErrorKind::NotFound, "the host has no address");
    for address in address.to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(timeout))?;
                stream.set_write_timeout(Some(timeout))?;
                return Ok(stream);
            }
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

/// A request as it goes over the wire, its size in front.
///
/// # Errors
/// The request has fields that the version cannot carry.
pub fn frame<R: Request>(
    request: &R,
    version: i16,
    correlation_id: i32,
    client_id: &str,
) -> Result<BytesMut, Box<dyn std::error::Error + Send + Sync>> {
    let mut frame = BytesMut::new();
    frame.extend_from_slice(&[0; 4]);
    RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(text(client_id)))
        .encode(&mut frame, R::header_version(version))?;
    request.encode(&mut frame, version)?;
    let size = i32::try_from(frame.len() - 4)?;
    frame[..4].copy_from_slice(&size.to_be_bytes());
    Ok(frame)
}

/// Validates the size prefix of a response.
pub fn response_size(prefix: [u8; 4]) -> io::Result<usize> {
    match u32::from_be_bytes(prefix) as usize {
        size @ ..=RESPONSE_BYTES_MAX => Ok(size),
        _ if kelda_tls::looks_like_tls(&prefix) => Err(io::Error::new(
            io::ErrorKind::PermissionDenied,
            "the listener uses TLS; set security.protocol=SSL or SASL_SSL in the client properties",
        )),
        size => Err(invalid(match other_protocol(prefix) {
            Some(protocol) => format!("received {protocol}; expected a Kafka listener"),
            None => format!("response size {size} exceeds the limit"),
        })),
    }
}

/// Reads one response, without its size prefix.
pub fn read_frame(stream: &mut impl Read) -> io::Result<Bytes> {
    let mut prefix = [0; 4];
    stream.read_exact(&mut prefix)?;
    let mut frame = vec![0; response_size(prefix)?];
    stream.read_exact(&mut frame)?;
    Ok(frame.into())
}

/// Decodes the response to the request with correlation id `id`.
pub fn decode<R: Request>(mut frame: Bytes, version: i16, id: i32) -> io::Result<R::Response> {
    let header = ResponseHeader::decode(&mut frame, R::Response::header_version(version));
    if header.map_err(invalid)?.correlation_id != id {
        return Err(invalid("correlation id mismatch"));
    }
    R::Response::decode(&mut frame, version).map_err(invalid)
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
}
