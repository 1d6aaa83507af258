//! Fences OffsetCommit and OffsetFetch by member epoch (KIP-848, KIP-1251).

use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use super::{MemberStatus, ModernGroup, Protocol};
use crate::group::api::{CommitTopic, OffsetCommit, OffsetFetch, RequestContext};

impl MemberStatus<'_> {
    fn stale_epoch(&self) -> ErrorCode {
        self.classic_session.map_or(ErrorCode::StaleMemberEpoch, |_| ErrorCode::IllegalGeneration)
    }
}

impl<P: Protocol> ModernGroup<P> {
    /// Accepts the member's epoch, or an older one in which the member already owned each
    /// partition. `assigned_in` returns the epoch in which a partition was assigned.
    pub(crate) fn check_commit_epoch(
        &self,
        context: &RequestContext,
        request: &OffsetCommit,
        assigned_in: impl Fn(&P::Assignment, &CommitTopic, PartitionIndex) -> Option<i32>,
    ) -> Result<(), ErrorCode> {
        let epoch = request.generation_id;
        // The request is from an administrator, or from a consumer with a manual assignment.
        if (epoch < 0 && self.slots.is_empty()) || request.is_of_unnamed_producer() {
            return Ok(());
        }
        let member = self.member(&request.member_id).ok_or(ErrorCode::UnknownMemberId)?;
        let status = P::status(member);
        let has_epochs = context.api_version >= 9 || request.transaction.is_some();
        if !has_epochs && status.classic_session.is_none() {
            return Err(ErrorCode::UnsupportedVersion);
        }
        let was_owned = |topic: &CommitTopic| {
            topic.partitions.iter().all(|it| {
                assigned_in(&member.assignment, topic, it.partition).is_some_and(|at| at <= epoch)
            })
        };
        if epoch == status.epoch || (epoch < status.epoch && request.topics.iter().all(was_owned)) {
            return Ok(());
        }
        Err(status.stale_epoch())
    }

    /// Checks the member epoch of an OffsetFetch request.
    ///
    /// # Errors
    /// The error code for the whole group.
    pub fn check_fetch(&self, request: &OffsetFetch) -> Result<(), ErrorCode> {
        if request.member_id.is_none() && request.member_epoch < 0 {
            return Ok(());
        }
        let member = request.member_id.as_deref().and_then(|id| self.member(id));
        let status = P::status(member.ok_or(ErrorCode::UnknownMemberId)?);
        if request.member_epoch == status.epoch { Ok(()) } else { Err(status.stale_epoch()) }
    }
}
