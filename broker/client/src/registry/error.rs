//! Why a call of the registry client failed.

use serde_json::Value;

use crate::error::CliError;
use crate::escape;

/// The most characters that are kept of a registry's message.
const MESSAGE_CHARS_MAX: usize = 8_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    Unavailable,
    /// The client's settings do not fit the server.
    Unusable,
    Response {
        status: u16,
        code: Option<i64>,
    },
    /// A schema or a record is invalid.
    Invalid,
}

/// A failed request, or a schema or record that cannot be used. The text is untrusted.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    kind: Kind,
    message: String,
}

impl Error {
    /// The registry did not respond.
    pub fn unavailable(message: impl ToString) -> Self {
        Self { kind: Kind::Unavailable, message: message.to_string() }
    }

    pub(super) fn unusable(message: impl ToString) -> Self {
        Self { kind: Kind::Unusable, message: message.to_string() }
    }

    pub(super) fn invalid(message: impl ToString) -> Self {
        Self { kind: Kind::Invalid, message: message.to_string() }
    }

    pub(super) fn of_response(status: u16, body: &[u8]) -> Self {
        let body: Value = serde_json::from_slice(body).unwrap_or_default();
        let message = match body["message"].as_str() {
            Some(message) => message.chars().take(MESSAGE_CHARS_MAX).collect(),
            None => format!("the schema registry's URL returned HTTP status {status}"),
        };
        Self { kind: Kind::Response { status, code: body["error_code"].as_i64() }, message }
    }

    pub(super) fn with_message(self, message: String) -> Self {
        Self { message, ..self }
    }

    /// The HTTP status, if the registry responded.
    pub fn status(&self) -> Option<u16> {
        if let Kind::Response { status, .. } = self.kind { Some(status) } else { None }
    }

    /// The registry's `error_code`, such as 40401.
    pub fn code(&self) -> Option<i64> {
        if let Kind::Response { code, .. } = self.kind { code } else { None }
    }

    /// Whether the same call may succeed later.
    pub fn is_retriable(&self) -> bool {
        self.kind == Kind::Unavailable || matches!(self.status(), Some(408 | 429 | 500..))
    }

    /// Whether the error concerns only one record or its schema, so that others can be decoded.
    pub fn is_about_data(&self) -> bool {
        self.kind == Kind::Invalid || matches!(self.code(), Some(40300..40500 | 42200..42300))
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let message = escape::line(&error.message).into_owned();
        match error.kind {
            Kind::Unavailable => Self::TimedOut(message),
            Kind::Response { code: Some(40400..40500), .. } => Self::NotFound(message),
            _ => Self::Failed(message),
        }
    }
}
