//! Parses the four SCRAM messages. A parser returns `None` for a malformed message.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;

use crate::gs2;

/// A session keeps its first messages, so their size is bounded.
const MAX_BYTES: usize = 64 * 1024;

fn text(message: &[u8]) -> Option<&str> {
    str::from_utf8(message).ok().filter(|text| text.len() <= MAX_BYTES && !text.contains('\0'))
}

fn nonce(attribute: &str) -> Option<&str> {
    let printable = |nonce: &&str| !nonce.is_empty() && nonce.bytes().all(|b| b.is_ascii_graphic());
    attribute.strip_prefix("r=").filter(printable)
}

fn binary(attribute: &str, prefix: &str) -> Option<Vec<u8>> {
    BASE64_STANDARD.decode(attribute.strip_prefix(prefix)?).ok()
}

fn extension(attribute: &str) -> Option<(&str, &str)> {
    attribute.split_once('=').filter(|(key, value)| gs2::is_key(key) && !value.is_empty())
}

pub(super) struct ClientFirst<'a> {
    pub(super) header: gs2::Header<'a>,
    /// The message after the header.
    pub(super) bare: &'a str,
    pub(super) user: String,
    pub(super) nonce: &'a str,
    /// The user is the id of a delegation token.
    pub(super) token: bool,
}

impl<'a> ClientFirst<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Option<Self> {
        let (header, bare) = gs2::Header::parse(text(message)?)?;
        let mut attributes = bare.split(',');
        let user = gs2::unescape(attributes.next()?.strip_prefix("n=")?)?;
        let nonce = nonce(attributes.next()?)?;
        let mut token = false;
        for attribute in attributes {
            if let ("tokenauth", value) = extension(attribute)? {
                token = value.eq_ignore_ascii_case("true");
            }
        }
        Some(Self { header, bare, user, nonce, token })
    }
}

pub(super) struct ServerFirst<'a> {
    pub(super) text: &'a str,
    pub(super) nonce: &'a str,
    pub(super) salt: Vec<u8>,
    pub(super) iterations: u32,
}

impl<'a> ServerFirst<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Option<Self> {
        let text = text(message)?;
        let mut attributes = text.split(',');
        let nonce = nonce(attributes.next()?)?;
        let salt = binary(attributes.next()?, "s=")?;
        let iterations = attributes.next()?.strip_prefix("i=")?.parse().ok()?;
        attributes.all(|it| extension(it).is_some()).then_some(Self {
            text,
            nonce,
            salt,
            iterations,
        })
    }
}

pub(super) struct ClientFinal<'a> {
    pub(super) without_proof: &'a str,
    pub(super) channel_binding: Vec<u8>,
    pub(super) nonce: &'a str,
    pub(super) proof: Vec<u8>,
}

impl<'a> ClientFinal<'a> {
    pub(super) fn parse(message: &'a [u8]) -> Option<Self> {
        let (without_proof, proof) = text(message)?.rsplit_once(',')?;
        let proof = binary(proof, "p=")?;
        let mut attributes = without_proof.split(',');
        let channel_binding = binary(attributes.next()?, "c=")?;
        let nonce = nonce(attributes.next()?)?;
        let parsed = Self { without_proof, channel_binding, nonce, proof };
        attributes.all(|it| extension(it).is_some()).then_some(parsed)
    }
}

/// Parses the server's final message: its signature or its error.
pub(super) fn server_final(message: &[u8]) -> Option<Result<Vec<u8>, &str>> {
    let first = text(message)?.split(',').next()?;
    first.strip_prefix("e=").map(Err).or_else(|| binary(first, "v=").map(Ok))
}
