//! The identity of a client or node.

use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::wire;

use crate::runtime::budget::Owner;

const VERSION: i16 = 0;

/// A principal, such as `User:alice`.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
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

    pub(crate) fn new(kind: &str, name: &str) -> Self {
        let (kind, name) = (kind.to_owned().into(), name.to_owned().into());
        Self { kind, name, is_token_authenticated: false }
    }

    pub(crate) fn user(name: &str) -> Self {
        Self::new("User", name)
    }

    /// Marks a principal that logged in with a delegation token.
    pub(crate) fn with_token(self, is_token_authenticated: bool) -> Self {
        Self { is_token_authenticated, ..self }
    }

    /// Whose part of the broker's resources a connection of this principal uses.
    pub(crate) fn owner(&self, address: IpAddr) -> Owner {
        if self.name() == "ANONYMOUS" {
            Owner::address(address)
        } else {
            Owner::principal(self.name())
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn is_token_authenticated(&self) -> bool {
        self.is_token_authenticated
    }

    /// Kafka's `DefaultPrincipalData`, which an Envelope request carries.
    pub(crate) fn encode(&self) -> Bytes {
        wire::encode(VERSION, true, |out| {
            out.put(&VERSION)?;
            out.put(&self.kind)?;
            out.put(&self.name)?;
            out.put(&self.is_token_authenticated)?;
            out.tag_count(0);
            Ok(())
        })
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let mut reader =
            wire::Reader::new(bytes.strip_prefix(&VERSION.to_be_bytes())?, VERSION, true);
        Some(Self {
            kind: reader.get("type").ok()?,
            name: reader.get("name").ok()?,
            is_token_authenticated: reader.get("token_authenticated").ok()?,
        })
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
