//! Errors of configuration and authentication. None contains a secret.

use crate::Mechanism;

/// The most characters of a peer's text that an error repeats.
const MAX_TEXT: usize = 256;
const GENERIC: &str = "Authentication failed during authentication ";

/// A setting that cannot be honoured.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {reason}")]
pub struct ConfigError {
    /// The name of the setting, with the prefix that the user wrote.
    pub setting: String,
    /// What is wrong.
    pub reason: String,
}

impl ConfigError {
    pub(crate) fn new(setting: impl Into<String>, reason: impl Into<String>) -> Self {
        Self { setting: setting.into(), reason: reason.into() }
    }
}

/// A login that the server rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{cause}")]
pub struct AuthError {
    /// Kafka's message for the client.
    pub message: String,
    /// The cause, for the log only. The client's text is escaped and bounded.
    pub cause: String,
    /// The name that the client claimed, bounded but not escaped.
    pub user: Option<String>,
}

impl AuthError {
    /// A failure whose cause the client is not told.
    pub(crate) fn invalid(mechanism: Mechanism, cause: impl Into<String>) -> Self {
        let message =
            format!("{GENERIC}due to invalid credentials with SASL mechanism {mechanism}");
        Self { message, cause: cause.into(), user: None }
    }

    /// A failure with a message of its own.
    pub(crate) fn new(message: impl Into<String>, cause: impl Into<String>) -> Self {
        Self { message: message.into(), cause: cause.into(), user: None }
    }

    /// The client asked to act as another user.
    pub(crate) fn impersonation(authorization_id: &str) -> Self {
        Self::new(
            "Authentication failed: Client requested an authorization id that is different from \
             username",
            format!("the authorization id {} is not the user name", quoted(authorization_id)),
        )
    }

    pub(crate) fn of_user(self, user: &str) -> Self {
        Self { user: Some(bounded(user)), ..self }
    }

    /// Rewords the message as Kafka does when the connection was already authenticated.
    #[must_use]
    pub fn during_reauthentication(mut self) -> Self {
        if let Some(rest) = self.message.strip_prefix(GENERIC) {
            self.message = format!("Authentication failed during re-authentication {rest}");
        }
        self
    }
}

/// A login that failed on the client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ClientError {
    /// What failed.
    pub message: String,
    /// The token endpoint or the KDC was unavailable, so a retry may succeed.
    pub retriable: bool,
}

impl ClientError {
    pub(crate) fn fatal(message: impl Into<String>) -> Self {
        Self { message: message.into(), retriable: false }
    }
}

pub(crate) fn bounded(text: &str) -> String {
    text.chars().take(MAX_TEXT).collect()
}

/// The name of a Java class for an error. Other text could be a secret.
pub(crate) fn class_name(text: &str) -> String {
    let is_package = |it: &str| {
        it.starts_with(|c: char| c.is_ascii_lowercase())
            && it.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
    };
    let is_class = |(package, class): (&str, &str)| {
        package.contains('.')
            && package.split('.').all(is_package)
            && class.starts_with(|c: char| c.is_ascii_uppercase())
            && class.chars().all(|c| c.is_ascii_alphanumeric() || c == '$')
    };
    if text.rsplit_once('.').is_some_and(is_class) { quoted(text) } else { "[hidden]".to_owned() }
}

/// A peer's text, made safe for a log line.
pub(crate) fn quoted(text: &str) -> String {
    format!("{:?}", bounded(text))
}
