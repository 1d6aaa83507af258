//! Commits of offsets, as consumers send them: what each costs the broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestGroup;
use kafka_protocol::messages::{
    DeleteGroupsRequest, FindCoordinatorRequest, GroupId, OffsetFetchRequest,
};
use kelda_client::client::{name_of, text};
use kelda_client::error::CliError;

use super::cluster::Endpoint;
use super::{Common, TopicArgs, cluster, frames, report, run};

/// How long the groups may take to have a coordinator that has loaded them.
const COORDINATORS_WITHIN: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Args)]
pub(super) struct Commits {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    /// Number of groups.
    #[arg(long, short, default_value_t = 100)]
    groups: usize,
    /// Partitions per commit.
    #[arg(long, short, default_value_t = 1)]
    partitions: i32,
    /// Number of connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// In-flight requests per connection.
    #[arg(long, short = 'i', default_value_t = 5)]
    in_flight: usize,
    /// Commit once per group and keep the offsets, without measuring.
    #[arg(long)]
    once: bool,
}

impl Commits {
    pub(super) fn run(self) -> Result<(), CliError> {
        let bootstrap = self.common.endpoint()?;
        let topic = cluster::Topic::open(&bootstrap, &self.topic, self.partitions)?;
        let groups: Vec<String> =
            (0..self.groups.max(1)).map(|number| format!("{}-{number}", topic.name)).collect();
        let coordinators = coordinators(&bootstrap, &groups)?;
        let sets = coordinators.iter().map(|(address, groups)| {
            let set = frames::commits(&topic.name, self.partitions, groups, self.in_flight)?;
            Ok((bootstrap.at(address), Arc::new(set)))
        });
        let mut plan = run::Plan {
            name: "commits".to_owned(),
            connections: self.connections.max(1),
            in_flight: self.in_flight.max(1),
            interval: None,
            limit: None,
            sets: sets.collect::<Result<_, CliError>>()?,
        };
        if self.once {
            plan.connections = plan.sets.len();
            plan.limit = plan.sets.iter().map(|(_, set)| set.count() as u64).max();
            run::run_to_limit(&plan)?;
            result!("{} groups have committed {} partitions each", self.groups, self.partitions);
            return Ok(());
        }
        let measured = run::run(&plan, &self.common)?;
        report::print(&plan.name, &measured, &self.common);
        topic.close()?;
        for (address, groups) in coordinators {
            delete(&bootstrap.at(&address), &groups)?;
        }
        Ok(())
    }
}

/// Waits until all of these groups are served.
///
/// # Errors
/// They are not in time, or the broker cannot be reached.
pub fn wait_until_loaded(bootstrap: &str, groups: &[String]) -> Result<(), CliError> {
    coordinators(&Endpoint::plaintext(bootstrap), groups).map(drop)
}

/// Which broker coordinates which of these groups, once all of them answer.
pub(super) fn coordinators(
    bootstrap: &Endpoint,
    groups: &[String],
) -> Result<BTreeMap<String, Vec<String>>, CliError> {
    let mut client = bootstrap.client()?;
    let keys = groups.iter().map(|group| text(group)).collect();
    let request = FindCoordinatorRequest::default().with_coordinator_keys(keys);
    let deadline = Instant::now() + COORDINATORS_WITHIN;
    loop {
        let answer = client.call(&request)?;
        let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
        let mut failure = None;
        for coordinator in &answer.coordinators {
            if coordinator.error_code == 0 {
                let address = format!("{}:{}", coordinator.host.as_str(), coordinator.port);
                found.entry(address).or_default().push(coordinator.key.to_string());
            } else {
                failure = Some(coordinator.error_code);
            }
        }
        if failure.is_none() {
            for (address, groups) in &found {
                failure = failure.or(loading(&bootstrap.at(address), groups)?);
            }
        }
        match failure {
            None => return Ok(found),
            Some(code) if Instant::now() > deadline => {
                let code = name_of(code);
                return Err(CliError::TimedOut(format!("groups have no coordinator: {code}")));
            }
            Some(_) => std::thread::sleep(RETRY),
        }
    }
}

/// Why a broker does not answer for one of its groups yet.
fn loading(coordinator: &Endpoint, groups: &[String]) -> Result<Option<i16>, CliError> {
    let mut client = coordinator.client()?;
    let groups = groups.iter().map(|group| {
        OffsetFetchRequestGroup::default()
            .with_group_id(GroupId(text(group)))
            .with_topics(Some(Vec::new()))
    });
    let request = OffsetFetchRequest::default().with_groups(groups.collect());
    let answer = client.call_up_to(&request, 8)?;
    Ok(answer.groups.iter().map(|group| group.error_code).find(|code| *code != 0))
}

fn delete(coordinator: &Endpoint, groups: &[String]) -> Result<(), CliError> {
    let mut client = coordinator.client()?;
    let names = groups.iter().map(|group| GroupId(text(group))).collect();
    client.call(&DeleteGroupsRequest::default().with_groups_names(names))?;
    Ok(())
}
