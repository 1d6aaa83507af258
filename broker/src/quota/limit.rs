//! Reports the requests that a limit on the coordinators' state rejects. A client learns only the
//! error code, which does not tell an operator what to change.

use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;

use crate::core::Core;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Limit {
    TransactionalIds,
    Groups,
    Members,
    ShareSessions,
}

impl Limit {
    pub(crate) const COUNT: usize = Self::ShareSessions as usize + 1;

    /// The limit that causes an error of an API, if only one can. Where POLICY_VIOLATION has several
    /// causes, as in the requests that add to a transaction, the code that asks the coordinator reports it.
    pub(crate) fn of(api: Api, code: ErrorCode) -> Option<Self> {
        match (code, api) {
            (ErrorCode::GroupMaxSizeReached, _) => Some(Self::Members),
            (ErrorCode::ShareSessionLimitReached, _) => Some(Self::ShareSessions),
            (ErrorCode::PolicyViolation, Api::InitProducerId) => Some(Self::TransactionalIds),
            (
                ErrorCode::PolicyViolation,
                Api::JoinGroup
                | Api::OffsetCommit
                | Api::ConsumerGroupHeartbeat
                | Api::ShareGroupHeartbeat
                | Api::StreamsGroupHeartbeat
                | Api::AlterShareGroupOffsets,
            ) => Some(Self::Groups),
            _ => None,
        }
    }

    pub(crate) fn report(self, core: &Core, client: Option<&str>) {
        let (label, problem) = match self {
            Self::TransactionalIds => (
                "transactional_ids",
                "kelda.transactional.ids.max is reached: raise it, or lower transactional.id.expiration.ms",
            ),
            Self::Groups => {
                ("groups", "kelda.group.groups.max is reached: raise it, or delete unused groups")
            }
            Self::Members => {
                ("members", "the group has its maximum size, or kelda.group.members.max is reached")
            }
            Self::ShareSessions => (
                "share_sessions",
                "group.share.max.share.sessions is reached, or share sessions have filled their part of the memory budget",
            ),
        };
        core.shared.metrics.limit_rejections.with_label_values(&[label]).inc();
        if let Some(held_back) = core.limit_lines[self as usize].line(core.now()) {
            tracing::warn!(client, held_back, "rejected a request: {problem}");
        }
    }
}
