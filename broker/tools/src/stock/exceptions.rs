//! Errors in the form in which Java reports them. Scripts search the output for these names.

use kelda_client::client::{ClientError, name_of};
use kelda_client::error::CliError;
use kelda_client::escape;
use protocol_compat::ErrorCode;

use super::failed;
use crate::refusal::Refusal;

/// The exception that ends a tool.
#[derive(Debug)]
pub(super) struct Thrown {
    /// `None` for errors that Kafka's tools print without a stack trace.
    pub(super) class: Option<&'static str>,
    pub(super) message: String,
}

impl Thrown {
    pub(super) fn terse(message: impl Into<String>) -> Self {
        Self { class: None, message: message.into() }
    }

    pub(super) fn command(message: impl Into<String>) -> Self {
        Self::of("org.apache.kafka.tools.AdminCommandFailedException", message)
    }

    pub(super) fn operation(message: impl Into<String>) -> Self {
        Self::of("org.apache.kafka.tools.AdminOperationException", message)
    }

    pub(super) fn of(class: &'static str, message: impl Into<String>) -> Self {
        Self { class: Some(class), message: message.into() }
    }

    /// The message, and the first line of the stack trace.
    pub(super) fn text(&self) -> String {
        let message = &self.message;
        self.class.map_or_else(|| message.clone(), |class| format!("{message}\n{class}: {message}"))
    }
}

impl From<Refusal> for Thrown {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Connection(error) => error.into(),
            Refusal::Broker(code, reason) => Self::of(
                "java.util.concurrent.ExecutionException",
                refused(code, reason.as_deref()),
            ),
        }
    }
}

impl From<ClientError> for Thrown {
    fn from(error: ClientError) -> Self {
        Self::terse(error.to_string())
    }
}

impl From<CliError> for Thrown {
    fn from(error: CliError) -> Self {
        Self::terse(error.to_string())
    }
}

impl From<Thrown> for CliError {
    fn from(thrown: Thrown) -> Self {
        failed(thrown.text())
    }
}

/// The class of an error code without its `Exception` suffix, and its default message.
fn class(code: i16) -> Option<(&'static str, &'static str)> {
    Some(match ErrorCode::from_code(code)? {
        ErrorCode::GroupIdNotFound => ("GroupIdNotFound", "The group id does not exist."),
        ErrorCode::NonEmptyGroup => ("GroupNotEmpty", "The group is not empty."),
        ErrorCode::GroupSubscribedToTopic => (
            "GroupSubscribedToTopic",
            "Deleting offsets of a topic is forbidden while the consumer group is actively subscribed to it.",
        ),
        ErrorCode::UnknownTopicOrPartition => {
            ("UnknownTopicOrPartition", "This server does not host this topic-partition.")
        }
        ErrorCode::ClusterAuthorizationFailed => {
            ("ClusterAuthorization", "Cluster authorization failed.")
        }
        ErrorCode::TopicAuthorizationFailed => {
            ("TopicAuthorization", "Topic authorization failed.")
        }
        ErrorCode::GroupAuthorizationFailed => {
            ("GroupAuthorization", "Group authorization failed.")
        }
        ErrorCode::SecurityDisabled => ("SecurityDisabled", "Security features are disabled."),
        ErrorCode::DuplicateResource => ("DuplicateResource", ""),
        ErrorCode::ResourceNotFound => ("ResourceNotFound", ""),
        ErrorCode::UnacceptableCredential => ("UnacceptableCredential", ""),
        ErrorCode::InvalidConfig => ("InvalidConfiguration", ""),
        ErrorCode::InvalidRequest => ("InvalidRequest", ""),
        ErrorCode::BrokerIdNotRegistered => ("BrokerIdNotRegistered", ""),
        ErrorCode::OffsetOutOfRange => (
            "OffsetOutOfRange",
            "The requested offset is not within the range of offsets maintained by the server.",
        ),
        ErrorCode::PolicyViolation => {
            ("PolicyViolation", "Request parameters do not satisfy the configured policy.")
        }
        ErrorCode::KafkaStorageError => {
            ("KafkaStorage", "Disk error when trying to access log file on the disk.")
        }
        ErrorCode::InvalidTopicException => {
            ("InvalidTopic", "The request attempted to perform an operation on an invalid topic.")
        }
        ErrorCode::PreferredLeaderNotAvailable => {
            ("PreferredLeaderNotAvailable", "The preferred leader was not available.")
        }
        ErrorCode::EligibleLeadersNotAvailable => {
            ("EligibleLeadersNotAvailable", "Eligible topic partition leaders are not available.")
        }
        _ => return None,
    })
}

/// The class name of an error code, or the name of the code if the class is not listed here.
pub(super) fn class_name(code: i16) -> String {
    let name = |(class, _)| format!("org.apache.kafka.common.errors.{class}Exception");
    class(code).map_or_else(|| name_of(code), name)
}

/// The message of the exception for an error code.
pub(super) fn message(code: i16, reason: Option<&str>) -> String {
    let default = || class(code).map_or_else(|| name_of(code), |(_, text)| text.to_owned());
    reason.map_or_else(default, |reason| escape::line(reason).into_owned())
}

/// An error code as Java's client prints it: the class of its exception, and the broker's reason.
pub(super) fn refused(code: i16, reason: Option<&str>) -> String {
    if class(code).is_none() && reason.is_none() {
        return name_of(code);
    }
    format!("{}: {}", class_name(code), message(code, reason))
}

/// A failed request as Java's client reports it.
pub(super) fn exception(refusal: Refusal) -> CliError {
    match refusal {
        Refusal::Connection(error) => error.into(),
        Refusal::Broker(code, reason) => failed(refused(code, reason.as_deref())),
    }
}
