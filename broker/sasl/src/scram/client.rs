//! The client side of SCRAM.

use std::collections::VecDeque;
use std::num::NonZeroU32;
use std::sync::Mutex;

use aws_lc_rs::hmac::Tag;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::messages::{ServerFirst, server_final};
use super::{Hash, MIN_ITERATIONS, xor};
use crate::error::quoted;
use crate::{ClientError, gs2, lock};

/// Bounds the work that a server can demand. Kafka stores at most 16,384.
const MAX_ITERATIONS: u32 = 1 << 18;
/// Each Apache Kafka broker salts a delegation token differently.
const MAX_CACHED_SALTS: usize = 64;

struct Salted {
    salt: Vec<u8>,
    iterations: NonZeroU32,
    password: Zeroizing<Vec<u8>>,
}

/// A user's login, shared by all connections.
pub(crate) struct Client {
    hash: Hash,
    user: String,
    password: Zeroizing<String>,
    token: bool,
    cache: Mutex<VecDeque<Salted>>,
}

impl Client {
    pub(crate) fn new(hash: Hash, user: &str, password: &str, token: bool) -> Self {
        let password = Zeroizing::new(password.to_owned());
        Self { hash, user: user.to_owned(), password, token, cache: Mutex::default() }
    }

    pub(crate) fn user_info(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{}:{}", self.user, *self.password))
    }

    fn bare(&self, nonce: &str) -> String {
        let extension = if self.token { ",tokenauth=true" } else { "" };
        format!("n={},r={nonce}{extension}", gs2::escape(&self.user))
    }

    pub(crate) fn first(&self, nonce: &str) -> Vec<u8> {
        format!("n,,{}", self.bare(nonce)).into_bytes()
    }

    /// Returns the final message, and the signature that the server must respond with.
    pub(crate) fn prove(
        &self,
        nonce: &str,
        challenge: &[u8],
    ) -> Result<(Vec<u8>, Tag), ClientError> {
        let first = ServerFirst::parse(challenge)
            .ok_or_else(|| ClientError::fatal("the server's first SCRAM message is malformed"))?;
        if first.nonce.strip_prefix(nonce).is_none_or(str::is_empty) {
            return Err(ClientError::fatal(
                "the server's SCRAM nonce does not extend the client's",
            ));
        }
        let allowed =
            |count: &NonZeroU32| *count >= MIN_ITERATIONS && count.get() <= MAX_ITERATIONS;
        let iterations = NonZeroU32::new(first.iterations).filter(allowed).ok_or_else(|| {
            ClientError::fatal(format!(
                "the server asks for {} SCRAM iterations, outside {MIN_ITERATIONS} to \
                 {MAX_ITERATIONS}",
                first.iterations
            ))
        })?;
        let salted = self.salted(&first.salt, iterations);
        let keys = self.hash.keys(&salted);
        let without_proof = format!("c=biws,r={}", first.nonce);
        let signed = format!("{},{},{without_proof}", self.bare(nonce), first.text);
        let signature = self.hash.hmac(&keys.stored_key, signed.as_bytes());
        let proof = xor(&Zeroizing::new(keys.client_key), signature.as_ref());
        let message = format!("{without_proof},p={}", BASE64_STANDARD.encode(&*proof));
        Ok((message.into_bytes(), self.hash.hmac(&keys.server_key, signed.as_bytes())))
    }

    fn salted(&self, salt: &[u8], iterations: NonZeroU32) -> Zeroizing<Vec<u8>> {
        let same = |it: &&Salted| it.salt == salt && it.iterations == iterations;
        if let Some(found) = lock(&self.cache).iter().find(same) {
            return found.password.clone();
        }
        let password = self.hash.salted(&self.password, salt, iterations);
        let mut cache = lock(&self.cache);
        cache.push_front(Salted { salt: salt.to_vec(), iterations, password: password.clone() });
        cache.truncate(MAX_CACHED_SALTS);
        password
    }
}

/// Checks that the server knows the credential too.
pub(crate) fn verify(expected: &Tag, message: &[u8]) -> Result<(), ClientError> {
    match server_final(message) {
        Some(Ok(signature)) if bool::from(signature.ct_eq(expected.as_ref())) => Ok(()),
        Some(Err(error)) => {
            Err(ClientError::fatal(format!("the server rejected the login: {}", quoted(error))))
        }
        _ => Err(ClientError::fatal("the server's SCRAM signature is invalid")),
    }
}
