//! Reads the cluster for the planner, and retries through broker and controller failures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use controller::decide::maintenance::MAINTENANCE;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kelda_balance::{Broker, Cluster, Disk, ELECTIONS_MAX, Partition, Place, RATES, State};
use kelda_client::CliError;
use kelda_client::admin::{self, LogDir};
use kelda_client::client::text;
use kelda_client::connect::{Connect, ConnectArgs, Failure};
use kelda_client::refusal::{Refusal, check};
use kelda_config::cordon::{CORDONED_LOG_DIRS, covers};
use kelda_config::valid::boolean;
use protocol_compat::ErrorCode;

use super::throttle;

/// The `resource_type` of a broker.
const BROKER: i8 = 4;

/// The connections of one command.
pub(super) struct Session {
    pub(super) admin: admin::Cluster,
    /// How long a request is retried.
    pub(super) patience: Duration,
}

/// The cluster at one moment.
pub(super) struct Snapshot {
    pub(super) cluster: Cluster,
    /// The partitions that are throttled for a planned move.
    pub(super) planned: BTreeSet<Place>,
}

impl Session {
    /// Connects, and adds all brokers to the bootstrap servers, because the given ones may stop.
    pub(super) fn open(arguments: &ConnectArgs) -> Result<Self, CliError> {
        let connect = arguments.load()?;
        let brokers = admin::Cluster::connect(&connect)?.brokers()?;
        let others = brokers.iter().filter(|it| !it.is_fenced).map(|it| it.address.as_str());
        let servers: Vec<_> =
            [connect.bootstrap_server.as_str()].into_iter().chain(others).collect();
        let connect = Connect { bootstrap_server: servers.join(","), ..connect.clone() };
        Ok(Self { admin: admin::Cluster::connect(&connect)?, patience: connect.patience() })
    }

    pub(super) fn snapshot(&mut self) -> Result<Snapshot, CliError> {
        self.admin.persist(|admin| {
            let mut cluster = Cluster { partitions: partitions(admin)?, brokers: BTreeMap::new() };
            let moving = cluster.partitions.iter().filter(|(_, it)| it.is_reassigning());
            let moving = moving.map(|((topic, _), _)| topic.as_str()).collect();
            let planned = throttle::of_topics(admin, moving)?.planned();
            for broker in admin.brokers()? {
                let described = if broker.is_fenced {
                    Broker { rack: broker.rack, state: State::Down, disk: None }
                } else {
                    let (configs, log_dirs) = (configs(admin, &broker)?, admin.log_dirs(&broker)?);
                    for replica in log_dirs.iter().flat_map(|directory| &directory.replicas) {
                        cluster.note_size(&replica.place, replica.size);
                    }
                    live_broker(broker.rack, &configs, &log_dirs)
                };
                cluster.brokers.insert(broker.id, described);
            }
            Ok(Snapshot { cluster, planned })
        })
    }

    /// The replicas and leaders of some topics. Sizes and reassignments are not filled in.
    pub(super) fn observe(
        &mut self,
        topics: BTreeSet<&str>,
    ) -> Result<BTreeMap<Place, Partition>, CliError> {
        let names: Vec<_> = topics.into_iter().map(str::to_owned).collect();
        self.admin.persist(|admin| Ok(metadata(admin, &names)?))
    }

    /// Requests preferred leader elections. The controller skips those that are not possible.
    pub(super) fn elect(&mut self, places: &[Place]) -> Result<(), CliError> {
        for chunk in places.chunks(ELECTIONS_MAX) {
            let places = chunk.iter().cloned().collect();
            self.admin.persist(|admin| {
                let outcomes = admin.elect(false, Some(&places))?;
                let failures = [ErrorCode::NotController, ErrorCode::ClusterAuthorizationFailed];
                for (code, message) in outcomes.values() {
                    if failures.iter().any(|failure| failure.code() == *code) {
                        check(*code, message.as_deref())?;
                    }
                }
                Ok(())
            })?;
        }
        Ok(())
    }

    /// Sets or deletes a dynamic config of a broker, which may be fenced. The inner error is a
    /// rejection.
    pub(super) fn configure(
        &mut self,
        id: i32,
        name: &str,
        value: Option<&str>,
    ) -> Result<Result<(), Refusal>, CliError> {
        let request =
            admin::alter_configs_request([(admin::Resource::Broker(id), [(name, value)])]);
        self.admin.persist(|admin| {
            let response = match admin.brokers()?.iter().find(|it| it.id == id && !it.is_fenced) {
                Some(broker) => admin.call(&broker.address, &request)?,
                None => admin.call_any(&request)?,
            };
            let mut results = response.responses.iter();
            match results.try_for_each(|it| check(it.error_code, it.error_message.as_deref())) {
                Err(Refusal::Broker(code, message))
                    if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) =>
                {
                    Err(Failure::from(Refusal::Broker(code, message)))
                }
                outcome => Ok(outcome),
            }
        })
    }
}

pub(super) fn topics(cluster: &Cluster) -> BTreeSet<&str> {
    cluster.partitions.keys().map(|(topic, _)| topic.as_str()).collect()
}

pub(super) fn unknown_broker(id: i32) -> CliError {
    CliError::NotFound(format!("broker {id} is not registered; see `kelda cluster status`"))
}

fn metadata(
    admin: &mut admin::Cluster,
    topics: &[String],
) -> Result<BTreeMap<Place, Partition>, Refusal> {
    let convert = |(place, admin::Partition { replicas, leader, isr, .. })| {
        (place, Partition { replicas, leader, isr, ..Partition::default() })
    };
    Ok(admin.partitions(topics)?.into_iter().map(convert).collect())
}

/// All partitions. The reassignments are listed before and after the metadata, so that a partition
/// whose move starts or ends in between does not seem to have a higher replication factor.
fn partitions(admin: &mut admin::Cluster) -> Result<BTreeMap<Place, Partition>, Refusal> {
    let earlier = admin.reassignments()?;
    let mut partitions = metadata(admin, &[])?;
    for (place, ongoing) in earlier.into_iter().chain(admin.reassignments()?) {
        if let Some(partition) = partitions.get_mut(&place) {
            partition.replicas = ongoing.replicas;
            partition.adding = ongoing.adding;
            partition.removing = ongoing.removing;
        }
    }
    Ok(partitions)
}

/// The configs of a broker that matter here. Only synonyms have a value's text as it was set.
pub(super) fn configs(
    admin: &mut admin::Cluster,
    broker: &admin::Broker,
) -> Result<BTreeMap<String, String>, Refusal> {
    let keys = RATES.into_iter().chain([CORDONED_LOG_DIRS, MAINTENANCE]);
    let resource = DescribeConfigsResource::default()
        .with_resource_type(BROKER)
        .with_resource_name(text(&broker.id.to_string()))
        .with_configuration_keys(Some(keys.map(text).collect()));
    let request = DescribeConfigsRequest::default()
        .with_resources(vec![resource])
        .with_include_synonyms(true);
    let mut configs = BTreeMap::new();
    for result in admin.call(&broker.address, &request)?.results {
        check(result.error_code, result.error_message.as_deref())?;
        for config in &result.configs {
            let value = config.synonyms.first().and_then(|synonym| synonym.value.as_ref());
            configs.extend(value.map(|value| (config.name.to_string(), value.to_string())));
        }
    }
    Ok(configs)
}

fn live_broker(
    rack: Option<String>,
    configs: &BTreeMap<String, String>,
    log_dirs: &[LogDir],
) -> Broker {
    let cordoned = configs.get(CORDONED_LOG_DIRS).map_or("", String::as_str);
    let mut open =
        log_dirs.iter().filter(|it| it.error_code == 0 && !covers(cordoned, Path::new(&it.path)));
    let disks = open.clone().filter_map(|it| it.total_bytes.zip(it.usable_bytes));
    let state = if open.next().is_none() {
        State::Cordoned
    } else if configs.get(MAINTENANCE).and_then(|value| boolean(value)) == Some(true) {
        State::Maintenance
    } else {
        State::Active
    };
    Broker { rack, state, disk: Disk::sum(disks.map(|(total, usable)| Disk { total, usable })) }
}
