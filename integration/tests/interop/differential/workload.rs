//! The mix of operations in a sequence.

use anyhow::Result;

use super::sequence::Sequence;
use super::{compaction, configs, fetch, groups, produce, quotas, topics, transactions};

const OPERATIONS_PER_SEQUENCE: usize = 80;

type Operation = fn(&mut Workload, &mut Sequence) -> Result<()>;

/// Each operation with its relative frequency.
const OPERATIONS: &[(usize, Operation)] = &[
    (12, |_, s| produce::plain(s)),
    (24, |_, s| transactions::step(s)),
    (8, |_, s| fetch::sessionless(s)),
    (8, |w, s| w.session.step(s)),
    (6, |_, s| fetch::list_offsets(s)),
    (1, |_, s| fetch::offset_for_leader_epoch(s)),
    (2, |_, s| topics::delete_records(s)),
    (4, |_, s| topics::change(s)),
    (3, |_, s| topics::describe(s)),
    (4, |_, s| configs::step(s)),
    (2, |_, s| compaction::compact(s)),
    (1, |_, s| quotas::step(s)),
    (6, |w, s| w.groups.classic(s)),
    (6, |w, s| w.groups.consumer(s)),
    (10, |w, s| w.groups.share(s)),
    (4, |w, s| w.groups.streams(s)),
    (6, |w, s| w.groups.offsets(s)),
    (3, |w, s| w.groups.admin(s)),
];

/// The client state that only one kind of operation uses.
#[derive(Default)]
pub(super) struct Workload {
    session: fetch::Session,
    groups: groups::Groups,
}

impl Workload {
    pub(super) fn run(&mut self, s: &mut Sequence) -> Result<()> {
        // Each seed omits some operations and favours others, which reaches deeper states than one
        // fixed mix does.
        let mut mix = vec![OPERATIONS[0].1];
        for (weight, operation) in OPERATIONS {
            mix.extend(std::iter::repeat_n(*operation, weight * s.pick(&[0, 1, 1, 3])));
        }
        topics::create_valid(s, &s.name("t0"))?;
        for _ in 0..OPERATIONS_PER_SEQUENCE {
            s.pick(&mix)(self, s)?;
        }
        fetch::everything(s)
    }

    /// Frees the sequence's resources on the brokers, also after a failure.
    pub(super) fn clean_up(&mut self, s: &mut Sequence) -> Result<()> {
        self.session.close(s)?;
        self.groups.clean_up(s)?;
        topics::clean_up(s)
    }
}
