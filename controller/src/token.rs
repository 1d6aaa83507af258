//! The HMACs of delegation tokens, and the requests whose result depends on their sender.
//!
//! The metadata log stores no HMAC. Every node derives it from the token id and
//! `delegation.token.secret.key`, as Kafka does, so tokens issued by Kafka remain valid.

use std::sync::Arc;

use hmac::{Hmac, KeyInit, Mac};
use kafka_protocol::protocol::Encodable;
use kafka_protocol::protocol::buf::ByteBufMut;
use sha2::Sha512;

/// The key from which token HMACs are derived.
#[derive(Clone)]
pub struct TokenSecret(Arc<Hmac<Sha512>>);

impl TokenSecret {
    /// Takes the value of `delegation.token.secret.key`.
    #[must_use]
    pub fn new(secret_key: &str) -> Self {
        let keyed = Hmac::new_from_slice(secret_key.as_bytes());
        Self(Arc::new(keyed.expect("HMAC accepts keys of any length")))
    }

    /// The HMAC of a token. In Base64, it is the token's SCRAM password.
    #[must_use]
    pub fn hmac(&self, token_id: &str) -> [u8; 64] {
        Hmac::clone(&self.0).chain_update(token_id).finalize().into_bytes().into()
    }
}

impl std::fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenSecret").finish_non_exhaustive()
    }
}

/// A token request with the principal that sent it. Only the request is encoded: between nodes,
/// the Envelope carries the principal.
#[derive(Clone)]
pub struct TokenRequest<Q> {
    /// The request, which may contain an HMAC.
    pub request: Q,
    /// As in `User:alice`.
    pub requester: String,
}

impl<Q> std::fmt::Debug for TokenRequest<Q> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TokenRequest").field("requester", &self.requester).finish_non_exhaustive()
    }
}

impl<Q: Encodable> Encodable for TokenRequest<Q> {
    fn encode<B: ByteBufMut>(&self, out: &mut B, version: i16) -> anyhow::Result<()> {
        self.request.encode(out, version)
    }

    fn compute_size(&self, version: i16) -> anyhow::Result<usize> {
        self.request.compute_size(version)
    }
}
