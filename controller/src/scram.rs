//! Derives the SCRAM keys (RFC 5802) from a salted password, for the controller and for logins.

use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256, Sha512};

/// The keys of one password.
pub struct Keys {
    /// Makes the client's proof. A server never stores it.
    pub client_key: Vec<u8>,
    /// Verifies the client's proof.
    pub stored_key: Vec<u8>,
    /// Signs the server's final message.
    pub server_key: Vec<u8>,
}

impl Keys {
    /// The keys for SCRAM-SHA-256.
    #[must_use]
    pub fn sha_256(salted_password: &[u8]) -> Self {
        Self::derive::<Hmac<Sha256>, Sha256>(salted_password)
    }

    /// The keys for SCRAM-SHA-512.
    #[must_use]
    pub fn sha_512(salted_password: &[u8]) -> Self {
        Self::derive::<Hmac<Sha512>, Sha512>(salted_password)
    }

    fn derive<M: Mac + KeyInit + Clone, D: Digest>(salted_password: &[u8]) -> Self {
        let mac = M::new_from_slice(salted_password).expect("HMAC accepts keys of any length");
        let key = |name: &str| mac.clone().chain_update(name).finalize().into_bytes().to_vec();
        let client_key = key("Client Key");
        let stored_key = D::digest(&client_key).to_vec();
        Self { client_key, stored_key, server_key: key("Server Key") }
    }
}
