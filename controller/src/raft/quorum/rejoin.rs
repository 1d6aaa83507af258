//! Keeps a voter that lost durable state out of every majority until it has caught up.
//!
//! Such a voter has forgotten its votes and the records that it acknowledged. It rejoins in two
//! steps, using only requests that Kafka voters understand:
//!
//! 1. It surveys the other voters for their epochs. It does not fetch meanwhile, because a fetch
//!    could help a deposed leader commit.
//! 2. It replicates up to a high watermark of the current epoch. Only then does it vote or stand.
//!
//! A freshly formatted voter cannot tell a new cluster from a replaced disk. It takes part in an
//! election among empty logs, and it starts to recover at any sign of an earlier leader.

use std::collections::BTreeSet;

use protocol_compat::ids::BrokerId;
use serde::{Deserialize, Serialize};

use super::messages::{Answer, LogEnd, Request, RequestId, Vote};
use super::{Action, Out, Quorum, Role};
use crate::peers::Heard;

/// Whether a node's durable state can be trusted in an election.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Status {
    /// The node is freshly formatted and has seen no sign of an existing cluster.
    New,
    /// The node may have lost votes or records.
    Recovering,
    /// The node has everything that it ever acknowledged.
    Voting,
}

/// Collects epochs with pre-votes for an empty log, which every intact voter rejects.
#[derive(Debug)]
pub(super) struct Survey {
    pub(super) next_round_at: u64,
    /// By this time, every election that holds a forgotten vote has been won or has timed out.
    settled_at: u64,
    first_settled_round: Option<RequestId>,
    responded: BTreeSet<BrokerId>,
    responded_since_settled: BTreeSet<BrokerId>,
}

impl Quorum {
    pub(crate) fn status(&self) -> Status {
        self.status
    }

    pub(super) fn begin_recovery(&mut self, now: u64) {
        self.status = Status::Recovering;
        self.role = Role::Unattached { until: now };
        self.survey = self.former_voters.contains(&self.me.id).then(|| Survey {
            next_round_at: now,
            settled_at: now + 2 * self.timeouts.election_ms,
            first_settled_round: None,
            responded: BTreeSet::new(),
            responded_since_settled: BTreeSet::new(),
        });
    }

    /// Starts the recovery of a new node if a message shows that the cluster has had a leader.
    pub(super) fn detect_existing_cluster(&mut self, now: u64, heard: &Heard, out: &mut Out) {
        let exists = match heard {
            Heard::Asked { request: Request::Vote(vote), .. } => vote.last.offset.0 > 0,
            Heard::Asked { request, .. } => {
                matches!(request, Request::BeginEpoch { .. } | Request::EndEpoch { .. })
            }
            Heard::Answered { standing, answer, .. } => {
                standing.leader.is_some() || matches!(answer, Answer::Vote { is_granted: false })
            }
            Heard::Unreachable { .. } => false,
        };
        if exists && self.status == Status::New {
            self.begin_recovery(now);
            self.store(out);
        }
    }

    pub(super) fn tick_survey(&mut self, now: u64, out: &mut Out) {
        let Some(mut survey) = self.survey.take_if(|it| now >= it.next_round_at) else { return };
        let id = self.new_id();
        survey.next_round_at = now + self.timeouts.retry_ms.max(1) * 5;
        if now > survey.settled_at {
            survey.first_settled_round.get_or_insert(id);
        }
        let (candidate, epoch, last) = (self.me, self.epoch, LogEnd::default());
        let vote = Vote { candidate, epoch, last, voter: None, is_pre_vote: true };
        let others = self.former_voters.iter().filter(|to| **to != candidate.id);
        out.extend(others.map(|to| Action::Send { id, to: *to, request: Request::Vote(vote) }));
        self.survey = Some(survey);
    }

    /// Counts an intact voter whose epoch this node has just learned.
    pub(super) fn count_survey(&mut self, now: u64, id: RequestId, from: BrokerId, out: &mut Out) {
        let Some(survey) = &mut self.survey else { return };
        survey.responded.insert(from);
        if survey.first_settled_round.is_some_and(|first| id >= first) {
            survey.responded_since_settled.insert(from);
        }
        let voters = self.former_voters.len();
        // Half of the voters intersect every majority that this node was part of.
        if survey.responded.len() + 1 < voters
            && survey.responded_since_settled.len() < voters.div_ceil(2)
        {
            return;
        }
        self.survey = None;
        match self.standing().leader {
            Some(leader) => self.follow(now, leader, out),
            None => self.look_for_leader(now, out),
        }
    }

    /// Whether this node must reject a vote request whatever the candidate's log is.
    pub(super) fn abstains(&self, vote: &Vote) -> bool {
        // Each of two voters has every committed record, and neither can be elected alone.
        let is_only_peer = self.former_voters.len() == 2
            && self.former_voters.contains(&vote.candidate.id)
            && vote.last.offset.0 > 0;
        self.status == Status::Recovering && !is_only_peer
    }

    /// A recovering node stands only in a quorum of two. The other voter, which the survey found
    /// intact, then grants its vote only to a log that has every committed record.
    pub(super) fn may_stand(&self) -> bool {
        let is_pair = || self.voters.len() == 2 && self.voters.keys().eq(&self.former_voters);
        self.may_vote && (self.status != Status::Recovering || is_pair())
    }

    pub(super) fn finish_recovery(&mut self, out: &mut Out) {
        if self.status == Status::Recovering
            && self.is_current()
            && self.flushed >= self.high_watermark
        {
            self.status = Status::Voting;
            self.store(out);
        }
    }
}
