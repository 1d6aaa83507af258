//! The headers of requests and answers. Frames are cut by their length by whoever holds the socket.

use bytes::{Buf, Bytes};
use kafka_protocol::protocol::StrBytes;

use crate::api_table;
use crate::wire::{Reader, WireError};

/// The header of a request, in its versions 1 and 2.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RequestHeader {
    /// Which API.
    pub api_key: i16,
    /// In which version.
    pub api_version: i16,
    /// Comes back with the answer.
    pub correlation_id: i32,
    /// Who asks, by its own account.
    pub client_id: Option<StrBytes>,
}

/// Reads the header of a frame and gives it with the body.
///
/// The body of an API that is not served is what follows the client id.
///
/// # Errors
/// A frame that ends too soon, or a client id that is no text.
pub fn read_header(mut frame: Bytes) -> Result<(RequestHeader, Bytes), WireError> {
    let mut reader = Reader::shared(&frame, 0, false).untrusted();
    let api_key = reader.i16("api_key")?;
    let api_version = reader.i16("api_version")?;
    let correlation_id = reader.i32("correlation_id")?;
    // The client id has a 16-bit length in every version, and any negative length is null.
    let size = usize::try_from(reader.i16("client_id")?).ok();
    let client_id = size.map(|size| reader.take_string("client_id", size)).transpose()?;
    reader.flexible = api_table::find(api_key).is_some_and(|row| row.is_flexible(api_version));
    reader.no_tags("header tags")?;
    frame.advance(reader.position());
    Ok((RequestHeader { api_key, api_version, correlation_id, client_id }, frame))
}

/// Addresses an encoded answer, which begins with its size, to another request.
pub fn set_correlation_id(answer: &mut [u8], correlation_id: i32) {
    if let Some(place) = answer.get_mut(4..8) {
        place.copy_from_slice(&correlation_id.to_be_bytes());
    }
}

/// What a peer speaks whose first bytes, where the size of a frame should be, are of another protocol.
#[must_use]
pub fn other_protocol(first: [u8; 4]) -> Option<&'static str> {
    match &first {
        b"HTTP" | b"GET " | b"HEAD" | b"POST" | b"PUT " | b"PRI " => Some("HTTP"),
        // A handshake or an alert, of any version.
        [0x15 | 0x16, 3, ..] => Some("TLS"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_of_both_versions_are_read() {
        let old = Bytes::from_static(&[0, 3, 0, 1, 0, 0, 0, 7, 0, 1, b'a', 9]);
        let (header, body) = read_header(old).expect("reads");
        assert_eq!((header.api_key, header.api_version, header.correlation_id), (3, 1, 7));
        assert_eq!((header.client_id.as_deref(), &body[..]), (Some("a"), &[9][..]));
        let flexible = Bytes::from_static(&[0, 3, 0, 9, 0, 0, 0, 7, 255, 255, 1, 5, 2, 1, 1, 9]);
        let (header, body) = read_header(flexible).expect("reads");
        assert_eq!((header.client_id, &body[..]), (None, &[9][..]));
    }

    #[test]
    fn other_protocols_are_known_by_their_first_bytes() {
        assert_eq!(other_protocol(*b"GET "), Some("HTTP"));
        assert_eq!(other_protocol([0x16, 3, 1, 2]), Some("TLS"));
        assert_eq!(other_protocol([0, 0, 0, 0x16]), None);
    }

    #[test]
    fn every_cut_of_a_header_is_refused_or_is_shorter() {
        let bytes = [0, 3, 0, 9, 0, 0, 0, 7, 0, 2, b'a', b'b', 1, 5, 2, 1, 1];
        for cut in 0..bytes.len() {
            assert!(read_header(Bytes::copy_from_slice(&bytes[..cut])).is_err(), "{cut}");
        }
        let text = [0, 3, 0, 0, 0, 0, 0, 7, 0, 1, 0xff];
        let (header, _) = read_header(Bytes::copy_from_slice(&text)).unwrap();
        assert_eq!(header.client_id.as_deref(), Some("\u{fffd}"));
    }
}
