//! SCRAM (RFC 5802): credentials and the keys derived from them. As in Kafka, passwords are UTF-8
//! without SASLprep, and there is no channel binding.

pub(crate) mod client;
mod decoy;
mod messages;
pub(crate) mod server;
#[cfg(test)]
mod tests;

use std::fmt;
use std::num::NonZeroU32;
use std::sync::Arc;

use aws_lc_rs::{digest, hmac, pbkdf2, rand};
use controller::scram::Keys;
use controller::token::TokenSecret;
use zeroize::Zeroizing;

pub use self::decoy::SaltForms;
use crate::Mechanism;

/// Kafka's minimum, and the count for delegation tokens.
const MIN_ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("not zero");

/// What a server stores about a password.
#[derive(Clone, PartialEq, Eq)]
pub struct ScramCredential {
    /// The salt of the key derivation.
    pub salt: Vec<u8>,
    /// Verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Signs the server's final message.
    pub server_key: Vec<u8>,
    /// The iteration count of the key derivation.
    pub iterations: u32,
}

impl ScramCredential {
    /// Derives the keys. Returns `None` if the mechanism is not SCRAM.
    pub fn from_salted_password(
        mechanism: Mechanism,
        salted: &[u8],
        salt: &[u8],
        iterations: u32,
    ) -> Option<Self> {
        Some(Hash::of(mechanism)?.credential(salted, salt, iterations))
    }
}

impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ScramCredential");
        fields.field("iterations", &self.iterations).finish_non_exhaustive()
    }
}

/// What a login needs to know about a delegation token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DelegationToken {
    /// The owner's name, without `User:`.
    pub owner: String,
    /// The expiry, in milliseconds since the epoch.
    pub expires_ms: i64,
}

/// What the challenge for an unknown user is made from.
pub struct Decoy {
    /// Derives the salt. It must be the same on every node, and unknown to clients.
    pub secret: Vec<u8>,
    /// An iteration count that real users have.
    pub iterations: u32,
}

/// The credentials in the cluster metadata. `()` has none.
pub trait Credentials {
    /// A user's SCRAM credential.
    fn scram(&self, mechanism: Mechanism, user: &str) -> Option<ScramCredential>;
    /// The delegation token with this id.
    fn delegation_token(&self, token_id: &str) -> Option<DelegationToken>;
    /// The cluster's decoy. Without one, each process gives unknown users salts of its own.
    fn decoy(&self, _: Mechanism) -> Option<Decoy> {
        None
    }
    /// The forms of the users' salts. Without them, unknown users get salts in Kafka's form.
    fn salt_forms(&self, _: Mechanism) -> Option<Arc<SaltForms>> {
        None
    }
}

impl Credentials for () {
    fn scram(&self, _: Mechanism, _: &str) -> Option<ScramCredential> {
        None
    }

    fn delegation_token(&self, _: &str) -> Option<DelegationToken> {
        None
    }
}

/// Runs PBKDF2. Returns `None` if the mechanism is not SCRAM or `iterations` is 0.
pub fn salted_password(
    mechanism: Mechanism,
    password: &str,
    salt: &[u8],
    iterations: u32,
) -> Option<Vec<u8>> {
    Some(Hash::of(mechanism)?.salted(password, salt, NonZeroU32::new(iterations)?).to_vec())
}

/// A new salt, in the form of Kafka's.
pub fn random_salt() -> Vec<u8> {
    random_text().into_bytes()
}

/// The HMAC of a delegation token. Its Base64 form is the token's SCRAM password.
pub fn token_hmac(secret_key: &str, token_id: &str) -> Vec<u8> {
    TokenSecret::new(secret_key).hmac(token_id).to_vec()
}

/// 130 random bits as text.
pub(crate) fn random_text() -> String {
    let mut bytes = [0; 17];
    rand::fill(&mut bytes).expect("AWS-LC aborts instead of failing to generate random bytes");
    base36(&bytes)
}

/// 130 bits of the first 17 bytes as a number in base 36. That is the form of Kafka's salts, so
/// the salt of an unknown user looks like that of a user whom Kafka's tools created.
fn base36(bytes: &[u8]) -> String {
    let mut number: Vec<u32> = bytes.iter().take(17).copied().map(u32::from).collect();
    if let Some(first) = number.first_mut() {
        *first &= 0b11;
    }
    let mut digits = Vec::new();
    while number.iter().any(|&byte| byte != 0) {
        let mut rest = 0;
        for byte in &mut number {
            let value = rest << 8 | *byte;
            (*byte, rest) = (value / 36, value % 36);
        }
        digits.extend(char::from_digit(rest, 36));
    }
    digits.into_iter().rev().collect()
}

/// The hash function of a SCRAM mechanism.
#[derive(Clone, Copy)]
pub(crate) enum Hash {
    Sha256,
    Sha512,
}

impl Hash {
    pub(crate) fn of(mechanism: Mechanism) -> Option<Self> {
        match mechanism {
            Mechanism::ScramSha256 => Some(Self::Sha256),
            Mechanism::ScramSha512 => Some(Self::Sha512),
            _ => None,
        }
    }

    fn mechanism(self) -> Mechanism {
        match self {
            Self::Sha256 => Mechanism::ScramSha256,
            Self::Sha512 => Mechanism::ScramSha512,
        }
    }

    fn algorithms(self) -> (hmac::Algorithm, pbkdf2::Algorithm) {
        match self {
            Self::Sha256 => (hmac::HMAC_SHA256, pbkdf2::PBKDF2_HMAC_SHA256),
            Self::Sha512 => (hmac::HMAC_SHA512, pbkdf2::PBKDF2_HMAC_SHA512),
        }
    }

    fn len(self) -> usize {
        self.algorithms().0.digest_algorithm().output_len()
    }

    fn digest(self, data: &[u8]) -> digest::Digest {
        digest::digest(self.algorithms().0.digest_algorithm(), data)
    }

    fn hmac(self, key: &[u8], data: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.algorithms().0, key), data)
    }

    fn salted(self, password: &str, salt: &[u8], iterations: NonZeroU32) -> Zeroizing<Vec<u8>> {
        let mut salted = Zeroizing::new(vec![0; self.len()]);
        pbkdf2::derive(self.algorithms().1, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    fn keys(self, salted: &[u8]) -> Keys {
        match self {
            Self::Sha256 => Keys::sha_256(salted),
            Self::Sha512 => Keys::sha_512(salted),
        }
    }

    fn credential(self, salted: &[u8], salt: &[u8], iterations: u32) -> ScramCredential {
        let Keys { stored_key, server_key, .. } = self.keys(salted);
        ScramCredential { salt: salt.to_vec(), stored_key, server_key, iterations }
    }
}

fn xor(left: &[u8], right: &[u8]) -> Zeroizing<Vec<u8>> {
    Zeroizing::new(left.iter().zip(right).map(|(left, right)| left ^ right).collect())
}
