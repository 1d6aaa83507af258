//! The rule of each API: which operations a request needs, and what a denied request gets.
//!
//! A rule removes the denied resources from a request before the handler sees it, and then adds
//! their errors to the handler's response. Error codes, messages and defaults are Kafka's.

mod cluster;
mod configs;
mod groups;
pub(crate) mod inter_broker;
mod metadata;
mod offsets;
pub(crate) mod partitions;
pub(crate) mod report;
mod security;
mod share;
pub(crate) mod streams;
mod topics;
mod transactions;

use controller::acl::AclOperation;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use serde_json::Value;

use super::Caller;

const TOPIC_DENIED: i16 = ErrorCode::TopicAuthorizationFailed as i16;
const GROUP_DENIED: i16 = ErrorCode::GroupAuthorizationFailed as i16;
const CLUSTER_DENIED: i16 = ErrorCode::ClusterAuthorizationFailed as i16;
const TRANSACTION_DENIED: i16 = ErrorCode::TransactionalIdAuthorizationFailed as i16;
const INVALID_REQUEST: i16 = ErrorCode::InvalidRequest as i16;

/// The authorization of one API. A request type without a rule cannot reach a handler.
pub(crate) trait Rule {
    type Response;

    /// Decides the request, and removes what is denied from it.
    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response>;

    /// What an administrative request changes, for the audit log.
    fn changes(&self) -> Vec<Value> {
        Vec::new()
    }
}

/// Completes or filters a handler's response. The caller has the ACLs of that later moment.
pub(crate) type Amendment<R> = Box<dyn FnOnce(&Caller<'_>, &mut R) + Send>;

/// What happens to a request.
pub(crate) enum Verdict<R> {
    /// The handler runs.
    Allow,
    /// The handler runs, and its response is amended.
    Amend(Amendment<R>),
    /// The handler does not run, and this is the response.
    Deny(R),
}

impl<R: 'static> Verdict<R> {
    fn allow_if(is_allowed: bool, denial: impl FnOnce() -> R) -> Self {
        if is_allowed { Self::Allow } else { Self::Deny(denial()) }
    }

    fn amend(amendment: impl FnOnce(&Caller<'_>, &mut R) + Send + 'static) -> Self {
        Self::Amend(Box::new(amendment))
    }

    /// Adds the results of denied resources to a list of the response. The handler runs only if
    /// some resource is left in the request.
    fn partly<Left, Row: Send + 'static>(
        left: &[Left],
        denied: impl IntoIterator<Item = Row>,
        list: fn(&mut R) -> &mut Vec<Row>,
    ) -> Self
    where
        R: Default,
    {
        let denied: Vec<_> = denied.into_iter().collect();
        if denied.is_empty() {
            Self::Allow
        } else if left.is_empty() {
            let mut response = R::default();
            *list(&mut response) = denied;
            Self::Deny(response)
        } else {
            Self::amend(move |_, response| list(response).extend(denied))
        }
    }
}

/// Kafka's default message for an authorization error.
fn message(code: i16) -> Option<StrBytes> {
    Some(StrBytes::from_static_str(match code {
        TOPIC_DENIED => "Topic authorization failed.",
        GROUP_DENIED => "Group authorization failed.",
        CLUSTER_DENIED => "Cluster authorization failed.",
        TRANSACTION_DENIED => "Transactional Id authorization failed.",
        _ => return None,
    }))
}

/// The message for a request that needs an operation on the cluster.
fn needs(caller: &Caller<'_>, operation: AclOperation) -> Option<StrBytes> {
    Some(format!("Request {} needs {operation} permission.", caller.origin.api()).into())
}

/// Declares rules that need one operation on the cluster:
/// `Request => Response, Operation, |request, caller, message| denial, changes |request| list;`.
macro_rules! cluster_rules {
    ($($request:ty => $response:ty, $operation:ident,
        |$r:pat_param, $caller:pat_param, $message:pat_param| $denial:expr
        $(, changes $changes:expr)?;)*) => {$(
        impl $crate::authorization::Rule for $request {
            type Response = $response;

            fn screen(
                &mut self,
                caller: &$crate::authorization::Caller<'_>,
            ) -> $crate::authorization::Verdict<$response> {
                let operation = controller::acl::AclOperation::$operation;
                $crate::authorization::Verdict::allow_if(caller.allows_cluster(operation), || {
                    let ($r, $caller, $message) = (&*self, caller, super::needs(caller, operation));
                    $denial
                })
            }

            $(fn changes(&self) -> Vec<serde_json::Value> {
                let changes: fn(&Self) -> Vec<serde_json::Value> = $changes;
                changes(self)
            })?
        }
    )*};
}
use cluster_rules;

/// Declares rules that need no ACL: `Request => Response, changes |request| list;`.
macro_rules! authenticated_rules {
    ($($request:ty => $response:ty $(, changes $changes:expr)?;)*) => {$(
        impl $crate::authorization::Rule for $request {
            type Response = $response;

            fn screen(
                &mut self,
                _: &$crate::authorization::Caller<'_>,
            ) -> $crate::authorization::Verdict<$response> {
                $crate::authorization::Verdict::Allow
            }

            $(fn changes(&self) -> Vec<serde_json::Value> {
                let changes: fn(&Self) -> Vec<serde_json::Value> = $changes;
                changes(self)
            })?
        }
    )*};
}
use authenticated_rules;
