//! `kelda topic replication-factor`.

use clap::{Args, value_parser};
use kelda_balance::{Plan, resize};
use kelda_client::CliError;
use kelda_client::connect::{ConnectArgs, not_found};

use super::mover::Mover;
use super::print::Report;
use super::session::{self, Session, Snapshot, TopicIds};
use super::{Limits, Mode};

const MIN_ISR: &str = "min.insync.replicas";

#[derive(Debug, Args)]
pub(crate) struct ReplicationFactor {
    /// The topic.
    pub(super) topic: String,
    /// The new number of replicas of each partition.
    #[arg(required_unless_present = "cancel", value_parser = value_parser!(u16).range(1..))]
    factor: Option<u16>,
    #[command(flatten)]
    mode: Mode,
    #[command(flatten)]
    limits: Limits,
}

impl ReplicationFactor {
    pub(crate) fn run(self, connect: &ConnectArgs) -> Result<(), CliError> {
        let mut session = Session::open(connect)?;
        Report::of(self.mode.json, |report| {
            if session.observe([&*self.topic].into(), &mut TopicIds::new())?.is_empty() {
                return Err(not_found(session.admin.bootstrap()?, &self.topic));
            }
            let mut mover = Mover::new(&mut session, &self.limits, &[]).resizing(&self);
            if self.mode.cancel {
                return mover.cancel(report);
            }
            let proposal = mover.propose()?;
            report.moves(&proposal);
            if !proposal.inherited.is_empty() {
                report.note("Those partitions are planned again when their moves have completed.");
            }
            if self.mode.execute {
                mover.execute(proposal, report)?;
            } else if !proposal.is_empty() {
                report.note("Add --execute to carry out this plan.");
            }
            Ok(())
        })
    }

    pub(super) fn plan(
        &self,
        session: &mut Session,
        snapshot: &Snapshot,
    ) -> Result<Plan, CliError> {
        let (topic, factor) = (&*self.topic, usize::from(self.factor.unwrap_or_default()));
        let refused = |reason: &str| {
            CliError::Failed(format!(
                "cannot set the replication factor of {topic} to {factor}: {reason}"
            ))
        };
        let mut own = snapshot.cluster.partitions.iter().filter(|(place, _)| place.0 == topic);
        if own.any(|(place, it)| it.is_reassigning() && !snapshot.planned.contains(place)) {
            return Err(refused("a reassignment is in progress; see `kelda cluster status`"));
        }
        let configs = session
            .persist(|admin| Ok(session::topic_configs(admin, [topic].into(), &[MIN_ISR])?))?;
        let min_isr = configs.get(topic).and_then(|it| it.get(MIN_ISR)?.parse().ok());
        let min_isr = min_isr.ok_or_else(|| refused("the topic was deleted"))?;
        resize(&snapshot.cluster, topic, factor, min_isr, self.limits.max_disk_percent)
            .map_err(|error| refused(&error.to_string()))
    }
}
