//! PLAIN (RFC 4616), with the users of the JAAS options `user_NAME="password"`.

use std::collections::HashMap;

use aws_lc_rs::digest::{Digest, SHA256, digest};
use subtle::ConstantTimeEq;
use zeroize::Zeroizing;

use crate::login::Login;
use crate::{AuthError, ConfigError, Identity, Mechanism};

/// The users by each spelling of their names.
pub(crate) struct Users(HashMap<String, User>);

#[derive(Clone)]
struct User {
    name: String,
    /// Digests of the password's spellings, so that a comparison does not depend on its length.
    passwords: [Digest; 2],
}

/// The text that Java gets from a properties file in UTF-8, which it reads as ISO-8859-1. Kafka's
/// broker and a Java client both misread such a file, so they agree.
fn as_java_reads(text: &str) -> String {
    text.bytes().map(char::from).collect()
}

impl Users {
    pub(crate) fn new(login: &Login, warnings: &mut Vec<String>) -> Result<Self, ConfigError> {
        login.entry(Mechanism::Plain)?;
        let mut users = HashMap::new();
        for (user, password) in login.entries(Mechanism::Plain).flat_map(|it| it.prefixed("user_"))
        {
            let misread = Zeroizing::new(as_java_reads(password));
            let passwords = [password, &misread].map(|it| digest(&SHA256, it.as_bytes()));
            users
                .entry(user.to_owned())
                .or_insert_with(|| User { name: user.to_owned(), passwords });
        }
        for user in Vec::from_iter(users.values().cloned()) {
            users.entry(as_java_reads(&user.name)).or_insert(user);
        }
        if users.is_empty() {
            let reason = "PLAIN rejects every login, because no user_NAME=\"password\" is set";
            warnings.push(login.error(reason).to_string());
        }
        Ok(Self(users))
    }

    pub(crate) fn authenticate(&self, message: &[u8]) -> Result<Identity, AuthError> {
        let parts: Vec<_> = message.split(|&byte| byte == 0).take(4).collect();
        let [authorization_id, user, password] = parts[..] else {
            let message =
                format!("Invalid SASL/PLAIN response: expected 3 tokens, got {}", parts.len());
            return Err(AuthError::new(message, "malformed PLAIN message"));
        };
        let name = String::from_utf8_lossy(user);
        let failed = |message: &str, cause: &str| {
            Err(AuthError::new(format!("Authentication failed: {message}"), cause).of_user(&name))
        };
        if user.is_empty() {
            return failed("username not specified", "the user name is empty");
        }
        if password.is_empty() {
            return failed("password not specified", "the password is empty");
        }
        let given = digest(&SHA256, password);
        let Some(expected) = self.0.get(&*name) else {
            return failed("Invalid username or password", "the JAAS entry has no such user");
        };
        let [exact, misread] = expected.passwords.map(|it| it.as_ref().ct_eq(given.as_ref()));
        if !bool::from(exact | misread) {
            return failed("Invalid username or password", "wrong password");
        }
        if !authorization_id.is_empty() && authorization_id != user {
            let other = String::from_utf8_lossy(authorization_id);
            return Err(AuthError::impersonation(&other).of_user(&name));
        }
        Ok(Identity::user(&expected.name))
    }
}

/// The client's only message.
pub(crate) fn message(user: &str, password: &str) -> Vec<u8> {
    ["", user, password].join("\0").into_bytes()
}
