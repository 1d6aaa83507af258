//! The server side of SCRAM, for users and for delegation tokens.

use std::collections::HashMap;
use std::sync::{LazyLock, Mutex};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use super::messages::{ClientFinal, ClientFirst};
use super::{Credentials, Decoy, Hash, MIN_ITERATIONS, ScramCredential, base36, random_text, xor};
use crate::{AuthError, Identity, ServerStep, lock};

const MAX_CACHED_TOKENS: usize = 16_384;

/// Makes the salts of unknown users stable but unpredictable, unless the cluster has a decoy.
static DECOY_KEY: LazyLock<String> = LazyLock::new(random_text);

/// One SCRAM mechanism of a listener.
pub(crate) struct Server {
    hash: Hash,
    /// `delegation.token.secret.key`.
    token_secret: Option<Zeroizing<String>>,
    /// The keys of tokens, so that PBKDF2 runs once for each.
    token_keys: Mutex<HashMap<String, ScramCredential>>,
}

/// The state between the client's two messages.
pub(crate) struct Exchange {
    user: String,
    header: String,
    client_nonce: String,
    /// The client's nonce, then the server's.
    nonce: String,
    /// The first two parts of the AuthMessage.
    transcript: String,
    credential: ScramCredential,
    /// The user is the id of a delegation token.
    token: bool,
}

impl Server {
    pub(crate) fn new(hash: Hash, token_secret: Option<String>) -> Self {
        Self { hash, token_secret: token_secret.map(Zeroizing::new), token_keys: Mutex::default() }
    }

    /// Responds to the first message. An unknown user gets a challenge too, and fails only at the
    /// proof, as a wrong password does.
    pub(crate) fn first(
        &self,
        message: &[u8],
        server_nonce: &str,
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<(Exchange, Vec<u8>), AuthError> {
        let first = ClientFirst::parse(message).ok_or_else(|| {
            AuthError::invalid(self.hash.mechanism(), "malformed first SCRAM message")
        })?;
        if let Some(other) = first.header.authorization_id.filter(|id| *id != first.user) {
            return Err(AuthError::impersonation(&other).of_user(&first.user));
        }
        // Computed for every user, so that the response takes as long for a known one.
        let decoy = self.decoy(&first.user, first.token, credentials);
        let found = self.find(&first.user, first.token, credentials, now_ms);
        let credential = found.map_or(decoy, |(credential, _)| credential);
        let nonce = format!("{}{server_nonce}", first.nonce);
        let salt = BASE64_STANDARD.encode(&credential.salt);
        let challenge = format!("r={nonce},s={salt},i={}", credential.iterations);
        let exchange = Exchange {
            user: first.user,
            header: first.header.text.to_owned(),
            client_nonce: first.nonce.to_owned(),
            nonce,
            transcript: format!("{},{challenge}", first.bare),
            credential,
            token: first.token,
        };
        Ok((exchange, challenge.into_bytes()))
    }

    /// A credential for an unknown user or token, which no proof matches.
    fn decoy(&self, name: &str, token: bool, credentials: &dyn Credentials) -> ScramCredential {
        let with_secret =
            |secret: &str| Decoy { secret: secret.into(), iterations: MIN_ITERATIONS.get() };
        let decoy = match token {
            true => with_secret(""),
            false => {
                credentials.decoy(self.hash.mechanism()).unwrap_or_else(|| with_secret(&DECOY_KEY))
            }
        };
        let forms = if token { None } else { credentials.salt_forms(self.hash.mechanism()) };
        let seed = self.hash.hmac(&decoy.secret, name.as_bytes());
        let (salt, iterations) = forms
            .and_then(|forms| forms.imitate(seed.as_ref()))
            .unwrap_or_else(|| (self.derived_salt(&decoy.secret, name), decoy.iterations));
        let stored_key = vec![0; self.hash.len()];
        ScramCredential { salt, stored_key, server_key: Vec::new(), iterations }
    }

    fn derived_salt(&self, secret: &[u8], name: &str) -> Vec<u8> {
        base36(self.hash.hmac(secret, name.as_bytes()).as_ref()).into_bytes()
    }

    /// The current credential of a user or token, and who it authenticates.
    fn find(
        &self,
        name: &str,
        token: bool,
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<(ScramCredential, Identity), &'static str> {
        if token { self.token(name, credentials, now_ms) } else { self.user(name, credentials) }
    }

    fn user(
        &self,
        user: &str,
        credentials: &dyn Credentials,
    ) -> Result<(ScramCredential, Identity), &'static str> {
        let credential = credentials.scram(self.hash.mechanism(), user);
        let credential = credential.ok_or("the user has no credential for this mechanism")?;
        if credential.iterations < MIN_ITERATIONS.get() {
            return Err("the user's credential has fewer than 4096 iterations");
        }
        Ok((credential, Identity::user(user)))
    }

    fn token(
        &self,
        id: &str,
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<(ScramCredential, Identity), &'static str> {
        let secret = self.token_secret.as_ref().ok_or("delegation.token.secret.key is not set")?;
        let token = credentials.delegation_token(id).ok_or("unknown delegation token")?;
        if token.expires_ms <= now_ms {
            return Err("the delegation token has expired");
        }
        let cached = lock(&self.token_keys).get(id).cloned();
        let credential = cached.unwrap_or_else(|| {
            let hmac = Zeroizing::new(super::token_hmac(secret, id));
            let password = Zeroizing::new(BASE64_STANDARD.encode(&*hmac));
            // A token's password is too long to guess, so its salt is public and equal on every
            // broker, and a client derives its keys once.
            let salt = self.derived_salt(b"", id);
            let salted = self.hash.salted(&password, &salt, MIN_ITERATIONS);
            let credential = self.hash.credential(&salted, &salt, MIN_ITERATIONS.get());
            let mut keys = lock(&self.token_keys);
            if keys.len() >= MAX_CACHED_TOKENS {
                keys.clear();
            }
            keys.insert(id.to_owned(), credential.clone());
            credential
        });
        let expires_ms = Some(token.expires_ms);
        Ok((credential, Identity { name: token.owner, token_id: Some(id.to_owned()), expires_ms }))
    }

    /// Verifies the client's proof, and that the credential has not changed since the challenge.
    pub(crate) fn last(
        &self,
        exchange: Exchange,
        message: &[u8],
        credentials: &dyn Credentials,
        now_ms: i64,
    ) -> Result<ServerStep, AuthError> {
        let Exchange { user, header, client_nonce, nonce, transcript, credential, token } =
            exchange;
        let invalid = |cause: &str| AuthError::invalid(self.hash.mechanism(), cause).of_user(&user);
        let last =
            ClientFinal::parse(message).ok_or_else(|| invalid("malformed final SCRAM message"))?;
        // librdkafka before 2.6.1 repeats its own nonce in front.
        if last.nonce != nonce && last.nonce.strip_prefix(&client_nonce) != Some(&nonce) {
            return Err(invalid("the final SCRAM message has a different nonce"));
        }
        // Some clients leave the authorization id out. It can only equal the user name.
        if last.channel_binding != header.as_bytes() && last.channel_binding != b"n,," {
            return Err(invalid("the final SCRAM message has a different channel binding"));
        }
        let signed = format!("{transcript},{}", last.without_proof);
        let signature = self.hash.hmac(&credential.stored_key, signed.as_bytes());
        let stored_key = self.hash.digest(&xor(&last.proof, signature.as_ref()));
        let matches = bool::from(stored_key.as_ref().ct_eq(&credential.stored_key));
        let (current, identity) = self.find(&user, token, credentials, now_ms).map_err(invalid)?;
        if current != credential {
            return Err(invalid("the credential changed during the login"));
        }
        if !matches || last.proof.len() != self.hash.len() {
            return Err(invalid("wrong password"));
        }
        let signature = self.hash.hmac(&credential.server_key, signed.as_bytes());
        let response = format!("v={}", BASE64_STANDARD.encode(signature)).into_bytes();
        Ok(ServerStep::Done { response, identity })
    }
}
