//! `kelda broker move-replica`: moves a replica to another log directory of its broker.

use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::{AlterReplicaLogDirsRequest, TopicName};
use kelda_client::CliError;
use kelda_client::admin::{Broker, LogDir, Place, Replica, partition_name};
use kelda_client::client::text;
use kelda_client::refusal::check;

use super::progress::Bars;
use super::session::Session;
use crate::consent::Plans;
use crate::say;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Args)]
pub(super) struct MoveReplica {
    /// The node id of the broker.
    id: i32,
    /// The partition, such as orders-0.
    #[arg(value_name = "TOPIC-PARTITION", value_parser = place)]
    partition: Place,
    /// An entry of the broker's log.dirs. The replica's current one cancels a move.
    directory: String,
    #[command(flatten)]
    plans: Plans,
}

fn place(text: &str) -> Result<Place, &'static str> {
    let place =
        text.rsplit_once('-').and_then(|(topic, it)| Some((topic.to_owned(), it.parse().ok()?)));
    place.ok_or("expected a topic and a partition, such as orders-0")
}

impl MoveReplica {
    /// The path and the state of the current replica, or of the one that is being copied.
    fn find<'a>(
        &self,
        directories: &'a [LogDir],
        is_future: bool,
    ) -> Option<(&'a str, &'a Replica)> {
        let mut all =
            directories.iter().flat_map(|dir| dir.replicas.iter().map(|it| (&*dir.path, it)));
        all.find(|(_, it)| it.place == self.partition && it.is_future == is_future)
    }

    pub(super) fn run(&self, session: &mut Session) -> Result<(), CliError> {
        let (id, name) = (self.id, partition_name(&self.partition));
        let brokers = session.persist(|admin| Ok(admin.brokers()?))?;
        let broker = brokers.into_iter().find(|it| it.id == id && !it.is_fenced);
        let broker =
            broker.ok_or_else(|| CliError::NotFound(format!("broker {id} is not running")))?;
        let directories = session.persist(|admin| Ok(admin.log_dirs(&broker)?))?;
        let wanted = self.directory.trim_end_matches('/');
        let target = directories.iter().find(|it| it.path == wanted).ok_or_else(|| {
            let paths = Vec::from_iter(directories.iter().map(|it| &*it.path)).join(", ");
            CliError::NotFound(format!("broker {id} has no log directory {wanted}; it has {paths}"))
        })?;
        let (source, replica) = self.find(&directories, false).ok_or_else(|| {
            CliError::NotFound(format!("broker {id} has no online replica of {name}"))
        })?;
        let size = HumanBytes(replica.size);
        if source == wanted && self.find(&directories, true).is_none() {
            say!("{name} is already in {wanted}.");
        } else if source != wanted && target.usable_bytes.is_some_and(|free| free < replica.size) {
            return Err(CliError::Failed(format!("{wanted} has no space for {size}")));
        } else if !self.plans.consent().is_dry_run() {
            self.start(session, &broker, wanted)?;
            self.wait(session, &broker, wanted, replica.size)?;
            say!("{name} is in {wanted} now.");
        } else {
            say!("Plan: move {name} ({size}) from {source} to {wanted}.");
            say!("Add --execute to carry out this plan.");
        }
        Ok(())
    }

    fn start(&self, session: &mut Session, broker: &Broker, path: &str) -> Result<(), CliError> {
        let topic = AlterReplicaLogDirTopic::default()
            .with_name(TopicName(text(&self.partition.0)))
            .with_partitions(vec![self.partition.1]);
        let directory =
            AlterReplicaLogDir::default().with_path(text(path)).with_topics(vec![topic]);
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![directory]);
        session.persist(|admin| {
            let topics = admin.call(&broker.address, &request)?.results;
            let mut results = topics.iter().flat_map(|topic| &topic.partitions);
            Ok(results.try_for_each(|it| check(it.error_code, None))?)
        })
    }

    fn wait(
        &self,
        session: &mut Session,
        broker: &Broker,
        path: &str,
        size: u64,
    ) -> Result<(), CliError> {
        // A replica is briefly absent during the switch, and a copy appears only after its start.
        const ABSENT_POLLS_MAX: u32 = 80;
        let (mut bars, mut absent) = (Bars::new("Moved", 1, size), 0);
        while absent < ABSENT_POLLS_MAX {
            let directories = session.persist(|admin| Ok(admin.log_dirs(broker)?))?;
            match (self.find(&directories, false), self.find(&directories, true)) {
                (Some((current, _)), None) if current == path => return Ok(()),
                (_, Some((future, copy))) if future == path => {
                    bars.advance(0, copy.size);
                    absent = 0;
                }
                _ => absent += 1,
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        Err(CliError::Failed(format!("the move has stopped; see the log of {broker}")))
    }
}
