//! The identity of a client or node.

use std::fmt;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;

/// A principal, such as `User:alice`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Principal {
    kind: StrBytes,
    name: StrBytes,
    is_token_authenticated: bool,
}

impl Principal {
    /// The principal of every connection to a PLAINTEXT listener.
    pub(crate) fn anonymous() -> Self {
        Self { kind: "User".into(), name: "ANONYMOUS".into(), is_token_authenticated: false }
    }

    /// Kafka's `DefaultPrincipalData`, which an Envelope request carries.
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = vec![0, 0];
        for text in [&self.kind, &self.name] {
            let mut length = text.len() + 1;
            while length >= 0x80 {
                out.push(length as u8 | 0x80);
                length >>= 7;
            }
            out.push(length as u8);
            out.extend(text.as_bytes());
        }
        out.extend([u8::from(self.is_token_authenticated), 0]);
        out.into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut rest = bytes.strip_prefix(&[0, 0])?;
        let mut text = || {
            let varint = rest.split_off(..=rest.iter().take(3).position(|byte| *byte < 0x80)?)?;
            let length = varint.iter().rfold(0, |sum, byte| sum << 7 | usize::from(byte & 0x7f));
            StrBytes::from_utf8(rest.split_off(..length.checked_sub(1)?)?.to_vec().into()).ok()
        };
        Some(Self { kind: text()?, name: text()?, is_token_authenticated: *rest.first()? != 0 })
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.kind, self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_is_that_of_kafka() {
        let bytes = b"\0\0\x05User\x0aANONYMOUS\0\0";
        assert_eq!(Principal::anonymous().encode(), &bytes[..]);
        assert!((0..bytes.len() - 1).all(|end| Principal::decode(&bytes[..end]).is_none()));
        let long = Principal { name: "n".repeat(300).into(), ..Principal::anonymous() };
        assert_eq!(Principal::decode(&long.encode()), Some(long));
    }
}
