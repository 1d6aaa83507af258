//! Why a page, or a part of it, cannot be shown.

use axum::http::StatusCode;
use kelda_client::client::{name_of, refusal};
use kelda_client::refusal::Refusal;
use kelda_client::{CliError, ClientError, registry};
use protocol_compat::ErrorCode;
use protocol_compat::system_topics::SCHEMAS;

/// How the names of authorization errors end.
pub(crate) const DENIED: &str = "_AUTHORIZATION_FAILED";

#[derive(Clone, Debug)]
pub(crate) struct Problem {
    pub(crate) status: StatusCode,
    pub(crate) title: &'static str,
    pub(crate) detail: String,
}

impl Problem {
    pub(crate) fn new(status: StatusCode, title: &'static str, detail: impl Into<String>) -> Self {
        Self { status, title, detail: detail.into() }
    }

    pub(crate) fn not_found(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::NOT_FOUND, "Not found", detail)
    }

    pub(crate) fn invalid(detail: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "Invalid request", detail)
    }

    /// Fails unless the error code of a response about `what` is NONE.
    pub(crate) fn check(code: i16, what: &str) -> Result<(), Self> {
        match code {
            0 => Ok(()),
            _ if ["UNKNOWN_TOPIC", "INVALID_TOPIC"]
                .iter()
                .any(|it| name_of(code).starts_with(it)) =>
            {
                Err(Self::not_found(format!("{what} does not exist.")))
            }
            _ => Err(CliError::Failed(format!("{what}: {}", refusal(code, None))).into()),
        }
    }
}

impl From<CliError> for Problem {
    fn from(error: CliError) -> Self {
        let detail = error.to_string();
        match error {
            CliError::NotFound(_) => Self::not_found(detail),
            CliError::Usage(_) => Self::invalid(detail),
            _ if detail.contains(DENIED) => Self::new(StatusCode::FORBIDDEN, "Not allowed", detail),
            _ => Self::new(StatusCode::SERVICE_UNAVAILABLE, "The request failed", detail),
        }
    }
}

impl From<Refusal> for Problem {
    fn from(error: Refusal) -> Self {
        let code =
            if let Refusal::Broker(code, _) = error { ErrorCode::from_code(code) } else { None };
        let problem = Self::from(CliError::from(error));
        match code {
            Some(ErrorCode::UnknownTopicOrPartition) => Self::not_found(problem.detail),
            Some(code) if !code.is_retriable() && problem.status != StatusCode::FORBIDDEN => {
                Self::new(
                    StatusCode::BAD_REQUEST,
                    "The broker rejected the request",
                    problem.detail,
                )
            }
            _ => problem,
        }
    }
}

impl From<registry::Error> for Problem {
    fn from(error: registry::Error) -> Self {
        let detail = error.to_string();
        match error.status() {
            Some(403) => Self::new(StatusCode::FORBIDDEN, "Not allowed", detail),
            Some(404) if error.is_about_data() => Self::not_found(detail),
            Some(400 | 409 | 413 | 414 | 422) => Self::invalid(detail),
            _ => Self::new(
                StatusCode::SERVICE_UNAVAILABLE,
                "The schema registry is unavailable",
                format!(
                    "The request failed: {}. The built-in registry needs a leader for the topic \
                     `{}`. For an external one, check `kelda.console.schema.registry.url` \
                     and `kelda.console.schema.registry.config`.",
                    detail.trim_end_matches('.'),
                    SCHEMAS.name
                ),
            ),
        }
    }
}

impl From<ClientError> for Problem {
    fn from(error: ClientError) -> Self {
        CliError::from(error).into()
    }
}
