//! `kafka-leader-election`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::{Parser, ValueEnum};
use kelda_client::admin::{Outcomes, Place, partition_name};
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;

use super::exceptions::Thrown;
use super::json_file::{self, PARTITION_FIELDS, bracketed, duplicates, list, place};
use super::{
    HASH_MAP_CAPACITY, KAFKA_VERSION, failed, in_hash_order, partition_hash, refused, target,
};
use crate::refusal::Refusal;
use crate::say;

/// Elect the preferred leaders of partitions, or unclean leaders for offline partitions.
#[derive(Debug, Parser)]
#[command(name = "kafka-leader-election", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct LeaderElection {
    /// Comma-separated bootstrap servers. Required.
    #[arg(long)]
    bootstrap_server: Option<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Deprecated name of --command-config.
    #[arg(long = "admin.config", conflicts_with = "command_config")]
    admin_config: Option<PathBuf>,
    /// The type of election. Required.
    #[arg(long, ignore_case = true)]
    election_type: Option<Election>,
    /// The topic of one partition.
    #[arg(long)]
    topic: Option<String>,
    /// The index of that partition.
    #[arg(long, allow_negative_numbers = true)]
    partition: Option<i32>,
    /// Select all partitions.
    #[arg(long)]
    all_topic_partitions: bool,
    /// A file such as {"partitions":[{"topic":"t","partition":0}]}.
    #[arg(long)]
    path_to_json_file: Option<PathBuf>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Election {
    Preferred,
    Unclean,
}

impl LeaderElection {
    pub(super) fn run(self) -> Result<(), CliError> {
        let missing =
            |names| Thrown::command(format!("Missing required option(s): {names}")).into();
        let (bootstrap, election) = match (&self.bootstrap_server, self.election_type) {
            (Some(bootstrap), Some(election)) => (bootstrap, election),
            (None, None) => return Err(missing("bootstrap-server, election-type")),
            (None, _) => return Err(missing("bootstrap-server")),
            (_, None) => return Err(missing("election-type")),
        };
        let places = self.places()?;
        if self.admin_config.is_some() {
            say!(
                "Option --admin.config has been deprecated and will be removed in a future version. Use --command-config instead."
            );
        }
        let config = self.admin_config.as_deref().or(self.command_config.as_deref());
        let mut cluster = target::connect(bootstrap, config, "adminclient-1")?;
        let is_unclean = election == Election::Unclean;
        let outcomes = cluster.elect(is_unclean, places.as_ref()).map_err(|error| match error {
            Refusal::Broker(code, _) if code == ErrorCode::ClusterAuthorizationFailed.code() => {
                let message = "Not authorized to perform leader election";
                say!("{message}");
                Thrown::command(message)
            }
            error => error.into(),
        })?;
        report(if is_unclean { "UNCLEAN" } else { "PREFERRED" }, &outcomes)
    }

    /// The selected partitions, or `None` for all.
    fn places(&self) -> Result<Option<BTreeSet<Place>>, Thrown> {
        let file = self.path_to_json_file.as_deref();
        let selectors = [self.topic.is_some(), self.all_topic_partitions, file.is_some()];
        if selectors.into_iter().filter(|is_given| *is_given).count() != 1 {
            return Err(Thrown::command(
                "One and only one of the following options is required: topic, all-topic-partitions, path-to-json-file",
            ));
        }
        match (&self.topic, self.partition) {
            (Some(topic), Some(index)) => Ok(Some(BTreeSet::from([(topic.clone(), index)]))),
            (Some(_), None) => Err(Thrown::command("Missing required option(s): partition")),
            (None, Some(_)) => {
                Err(Thrown::command("Option partition is only allowed if topic is used"))
            }
            (None, None) => file.map(read).transpose(),
        }
    }
}

fn read(path: &Path) -> Result<BTreeSet<Place>, Thrown> {
    let root = json_file::read(path, "partitions", &PARTITION_FIELDS)?;
    let missing = || Thrown::operation("Replica election data is missing \"partitions\" field");
    let places = list(root.get("partitions").ok_or_else(missing)?, place)?;
    let repeated = duplicates(&places);
    if !repeated.is_empty() {
        return Err(Thrown::operation(format!(
            "Replica election data contains duplicate partitions: {}",
            bracketed(repeated.into_iter().map(partition_name))
        )));
    }
    Ok(places.into_iter().collect())
}

fn report(election: &str, outcomes: &Outcomes) -> Result<(), CliError> {
    let not_needed = ErrorCode::ElectionNotNeeded.code();
    let select = |is_selected: &dyn Fn(i16) -> bool| {
        let mut selected: Vec<_> = outcomes.iter().filter(|(_, it)| is_selected(it.0)).collect();
        in_hash_order(&mut selected, HASH_MAP_CAPACITY, |(place, _)| partition_hash(place));
        selected
    };
    for (wanted, text) in [
        (0, &*format!("Successfully completed leader election ({election})")),
        (not_needed, "Valid replica already elected"),
    ] {
        let selected = select(&|code| code == wanted);
        let names: Vec<_> = selected.iter().map(|(place, _)| partition_name(place)).collect();
        if !names.is_empty() {
            say!("{text} for partitions {}", names.join(", "));
        }
    }
    let failures = select(&|code| code != 0 && code != not_needed);
    let mut text =
        Thrown::command(format!("{} replica(s) could not be elected", failures.len())).text();
    for (place, (code, reason)) in &failures {
        let (name, error) = (partition_name(place), refused(*code, reason.as_deref()));
        say!("Error completing leader election ({election}) for partition: {name}: {error}");
        text += &format!("\n\tSuppressed: {error}");
    }
    if failures.is_empty() { Ok(()) } else { Err(failed(text)) }
}
