//! Tracks whether the transactional producer on a connection takes this broker for a coordinator.
//!
//! A producer learns that its coordinator has moved from NOT_COORDINATOR, or from a refused
//! connection. After the latter, kafka-python 3 drops the request and its application hangs. Kafka
//! keeps serving for 2 to 4 seconds after a controlled shutdown has moved its coordinators, so a
//! busy producer never meets a closed port. A stopping Kelda broker waits for such producers too.

use std::cell::Cell;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::api_table::Api;

/// A producer that has been silent for this long is not expected back soon.
pub(crate) const BUSY_WITHIN: Duration = Duration::from_secs(5);

/// When the producer last used each coordinator here, unless it has been redirected since.
#[derive(Debug, Default)]
pub(crate) struct CoordinatorUse {
    transaction: Cell<Option<Instant>>,
    group: Cell<Option<Instant>>,
}

impl CoordinatorUse {
    /// Notes a code of a response.
    pub(crate) fn note(&self, api: Api, code: ErrorCode, now: Instant) {
        let used = match api {
            Api::AddPartitionsToTxn | Api::AddOffsetsToTxn | Api::EndTxn => &self.transaction,
            Api::TxnOffsetCommit => &self.group,
            _ => return,
        };
        let is_redirected =
            matches!(code, ErrorCode::NotCoordinator | ErrorCode::CoordinatorNotAvailable);
        used.set((!is_redirected).then_some(now));
    }

    /// Whether the producer will probably send another request to a coordinator here.
    pub(crate) fn is_expected(&self, now: Instant) -> bool {
        let last = self.transaction.get().max(self.group.get());
        last.is_some_and(|last| now < last + BUSY_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_producer_is_expected_until_both_coordinators_redirect_it_or_it_falls_silent() {
        let (used, now) = (CoordinatorUse::default(), Instant::now());
        used.note(Api::OffsetCommit, ErrorCode::None, now);
        assert!(!used.is_expected(now));
        used.note(Api::EndTxn, ErrorCode::None, now);
        used.note(Api::TxnOffsetCommit, ErrorCode::CoordinatorLoadInProgress, now);
        used.note(Api::AddPartitionsToTxn, ErrorCode::NotCoordinator, now);
        assert!(used.is_expected(now));
        assert!(!used.is_expected(now + BUSY_WITHIN));
        used.note(Api::TxnOffsetCommit, ErrorCode::NotCoordinator, now);
        assert!(!used.is_expected(now));
    }
}
