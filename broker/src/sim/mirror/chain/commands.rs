//! Drives the rules of the `kelda mirror` commands over the simulated network.

use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{Change, Phase, Risk, Risks, SettingsChange};
use kelda_client::mirror::{Failure, Filter, MirrorStatus, Operation, Step};
use tokio::time::{Instant, sleep};

use super::topics::{self, Names, Topic};
use crate::sim::checks::eventually;
use crate::sim::client::ensure;
use crate::sim::mirror::site::Site;

const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Longer than a mirror waits for a stalled topic, or for a source that seems to be shorter.
const PATIENCE: Duration = Duration::from_secs(40);
const COMMAND_TIME_MAX: Duration = Duration::from_secs(150);
const QUIET_TIME: Duration = Duration::from_millis(500);
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(10);

/// A mirror, as its operator knows it.
#[derive(Clone)]
pub(super) struct Link {
    pub name: &'static str,
    pub source: Rc<Site>,
    pub copy: Rc<Site>,
    /// The topics of all waves.
    pub planned: Names,
    pub selected: Names,
}

/// `None` stands for a command without `--topics`.
#[derive(Clone, Debug)]
pub(super) enum Command {
    Wait,
    Verify,
    Promote(Option<Names>),
    Failover,
    Resync(Option<Names>),
    Return { topics: Option<Names>, is_final: bool, translates: bool },
    Cancel(Option<Names>),
}

/// Why a command has not exited with 0.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Failed(Failure),
    #[error("the status has problems: {0:?}")]
    Problems(Vec<String>),
    #[error("a change fails: {0}")]
    NotSubmitted(String),
    #[error("the operator has pressed Ctrl-C")]
    Interrupted,
}

/// The end of a command, with all that it prints.
pub(super) struct Exit {
    pub result: Result<(), Error>,
    pub operation: Operation,
    pub status: MirrorStatus,
}

impl Command {
    fn topics(&self) -> Option<&Names> {
        match self {
            Self::Promote(topics)
            | Self::Resync(topics)
            | Self::Cancel(topics)
            | Self::Return { topics, .. } => topics.as_ref(),
            Self::Wait | Self::Verify | Self::Failover => None,
        }
    }

    pub(super) fn covers(&self, topic: Topic) -> bool {
        self.topics().is_none_or(|it| it.contains(topic))
    }

    fn operation(&self) -> Operation {
        let filter: Filter =
            self.topics().cloned().map(|all| Box::new(move |name: &str| all.contains(name)) as _);
        match *self {
            Self::Wait => Operation::wait(),
            Self::Verify => Operation::verify(),
            Self::Promote(_) => Operation::promote(filter, QUIET_TIME, PROMOTION_TIMEOUT),
            Self::Failover => Operation::fail_over(),
            Self::Resync(_) => Operation::resync(filter),
            Self::Return { is_final, translates, .. } => {
                Operation::go_back(filter, is_final, translates)
            }
            Self::Cancel(_) => Operation::cancel_return(filter),
        }
    }
}

impl Link {
    /// The selected topics in some phases.
    pub(super) fn topics_in(&self, is_meant: impl Fn(Phase) -> bool) -> Names {
        let selected = self.selected.iter().copied();
        selected.filter(|it| topics::phase(&self.copy, it).is_some_and(&is_meant)).collect()
    }

    pub(super) fn selection(&self) -> SettingsChange {
        SettingsChange {
            topics: Some(Vec::from_iter(self.selected.iter().copied()).join("|")),
            ..SettingsChange::default()
        }
    }

    pub(super) async fn alter(&self, settings: SettingsChange) {
        let change = Change::Alter { settings };
        eventually("alter fails", async || self.copy.change_link(self.name, &change).await).await;
    }

    pub(super) async fn set_paused(&self, is_paused: bool) {
        let settings = SettingsChange { paused: Some(is_paused), ..SettingsChange::default() };
        self.alter(settings).await;
    }

    pub(super) async fn delete(&self) {
        eventually("a mirror is not deleted", async || {
            let deleted = self.copy.change_link(self.name, &Change::Delete).await;
            let image = self.copy.cluster.metadata.image();
            ensure!(controller::mirror::link(&image, self.name).is_none(), "{deleted:?}");
            Ok(())
        })
        .await;
    }

    /// Runs a command to its end, or until the operator interrupts it. The operator repeats it with
    /// the risks that it names, except for overdue records.
    pub(super) async fn run(&self, command: &Command, interruption: Option<Duration>) -> Exit {
        let mut accepted = Risks::from([Risk::ExpiredRecords]);
        loop {
            let exit = self.run_once(command, &accepted, interruption).await;
            match &exit.result {
                Err(Error::Failed(Failure::Unaccepted(it)))
                    if !it.risks.contains(&Risk::OverdueRecords) =>
                {
                    accepted.extend(&it.risks)
                }
                _ => return exit,
            }
        }
    }

    async fn run_once(
        &self,
        command: &Command,
        accepted: &Risks,
        interruption: Option<Duration>,
    ) -> Exit {
        tracing::info!(link = self.name, ?command, ?accepted, "SIM command");
        let mut operation = command.operation().with_patience(PATIENCE).accepting(accepted.clone());
        let (start, mut status) = (Instant::now(), MirrorStatus::default());
        let result = loop {
            let now = start.elapsed();
            assert!(now < COMMAND_TIME_MAX, "{command:?} runs without end: {status:?}");
            if interruption.is_some_and(|it| now >= it) {
                break Err(Error::Interrupted);
            }
            if let Ok(current) = self.copy.ask(&operation.query(self.name)).await {
                status = current;
                match operation.step(&status, now) {
                    Ok(Step::Done) => break Ok(()),
                    Ok(Step::Submit(change)) => {
                        match self.copy.change_link(self.name, &change).await {
                            Ok(()) => continue,
                            Err(error) => break Err(Error::NotSubmitted(error.to_string())),
                        }
                    }
                    Ok(step) => tracing::debug!(?step, ?status, "SIM step"),
                    Err(failure) => break Err(Error::Failed(failure)),
                }
            }
            sleep(POLL_INTERVAL).await;
        };
        let result = result.and_then(|()| match (command, status.problems()) {
            (Command::Wait, problems) if !problems.is_empty() => Err(Error::Problems(problems)),
            _ => Ok(()),
        });
        tracing::info!(link = self.name, ?result, notes = ?status.notes(), "SIM command ends");
        Exit { result, operation, status }
    }
}
