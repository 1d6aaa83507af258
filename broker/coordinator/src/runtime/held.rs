//! Holds the requests that [wait for a load](Shard::waits_for_load), for a short time.
//!
//! They are decided in their order, and before any request that arrives after the load.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;

use super::{Action, Out};
use crate::shard::{Shard, Token};

/// Far below the request timeouts of clients.
pub(super) const HOLD_TIME: Duration = Duration::from_secs(2);
pub(super) const REQUESTS_MAX: usize = 1_024;

pub(super) struct Request<S: Shard> {
    partition: PartitionIndex,
    deadline: Instant,
    pub(super) token: Token,
    pub(super) body: S::Request,
}

impl<S: Shard> Request<S> {
    pub(super) fn refuse(self, code: ErrorCode, out: &mut Out<S>) {
        out.push(Action::Reply { token: self.token, response: S::refuse(self.body, code) });
    }
}

/// Oldest first.
pub(super) struct Held<S: Shard>(VecDeque<Request<S>>);

impl<S: Shard> Held<S> {
    pub(super) fn new() -> Self {
        Self(VecDeque::new())
    }

    pub(super) fn takes(&self, body: &S::Request) -> bool {
        S::waits_for_load(body) && self.0.len() < REQUESTS_MAX
    }

    pub(super) fn push(
        &mut self,
        now: Instant,
        partition: PartitionIndex,
        token: Token,
        body: S::Request,
    ) {
        self.0.push_back(Request { partition, deadline: now + HOLD_TIME, token, body });
    }

    pub(super) fn take(&mut self, partition: PartitionIndex) -> VecDeque<Request<S>> {
        let (taken, others) = self.0.drain(..).partition(|it| it.partition == partition);
        self.0 = others;
        taken
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.0.front().map(|it| it.deadline)
    }

    pub(super) fn expire(&mut self, now: Instant, out: &mut Out<S>) {
        while let Some(request) = self.0.pop_front_if(|it| it.deadline <= now) {
            request.refuse(ErrorCode::CoordinatorLoadInProgress, out);
        }
    }
}
