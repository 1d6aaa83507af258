//! Reads the cluster for the planner, and retries through broker and controller failures.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use controller::facts::{self, Facts};
use controller::maintenance::MAINTENANCE;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kelda_balance::{Broker, Cluster, Disk, ELECTIONS_MAX, Partition, Place, RATES, State};
use kelda_client::admin::{self, LogDir};
use kelda_client::client::{bootstrap_servers, text};
use kelda_client::connect::{self, Connect, ConnectArgs, Failure};
use kelda_client::membership;
use kelda_client::refusal::{Refusal, check};
use kelda_client::{CliError, escape};
use kelda_config::cordon::{CORDONED_LOG_DIRS, covers};
use kelda_config::valid::boolean;
use protocol_compat::ErrorCode;
use protocol_compat::ids::Uuid;

use super::throttle;
use crate::consent::Consent;

/// The `resource_type` of a broker.
const BROKER: i8 = 4;
/// How often an operation that timed out starts again with another bootstrap server.
const FAILOVERS_MAX: usize = 2;

/// The connections of one command.
pub(super) struct Session {
    pub(super) admin: admin::Cluster,
    /// How long a request is retried.
    pub(super) patience: Duration,
    connect: Connect,
}

/// The cluster at one moment.
pub(super) struct Snapshot {
    pub(super) cluster: Cluster,
    /// The partitions that are throttled for a planned move.
    pub(super) planned: BTreeSet<Place>,
    /// The bytes of tiered partitions in remote storage. No move copies them.
    pub(super) remote: BTreeMap<Place, u64>,
}

/// The id that each topic had when it was first observed.
pub(super) type TopicIds = BTreeMap<String, Uuid>;

impl Session {
    /// Connects, and adds all brokers to the bootstrap servers, because the given ones may stop.
    pub(super) fn open(arguments: &ConnectArgs) -> Result<Self, CliError> {
        let connect = arguments.load()?;
        let brokers = admin::Cluster::connect(&connect)?.brokers()?;
        let others = brokers.iter().filter(|it| !it.is_fenced).map(|it| it.address.as_str());
        let mut servers: Vec<_> = bootstrap_servers(&connect.bootstrap_server).collect();
        for address in others {
            if !servers.iter().any(|known| known == address) {
                servers.push(address.to_owned());
            }
        }
        let connect = Connect { bootstrap_server: servers.join(","), ..connect };
        Ok(Self {
            admin: admin::Cluster::connect(&connect)?,
            patience: connect.patience(),
            connect,
        })
    }

    /// Retries `attempt` until the timeout, and then with other bootstrap servers. One request to
    /// a broker that hangs takes the whole timeout, and that broker still accepts connections.
    pub(super) fn persist<T>(
        &mut self,
        mut attempt: impl FnMut(&mut admin::Cluster) -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        for _ in 0..FAILOVERS_MAX {
            match self.admin.persist(&mut attempt) {
                Err(CliError::TimedOut(reason)) => match self.fail_over() {
                    Some(server) => errln!("kelda: {}; trying {server}", escape::line(&reason)),
                    None => return Err(CliError::TimedOut(reason)),
                },
                outcome => return outcome,
            }
        }
        self.admin.persist(attempt)
    }

    /// Connects to the next bootstrap server that responds, and returns its address.
    fn fail_over(&mut self) -> Option<String> {
        let mut servers: Vec<_> = bootstrap_servers(&self.connect.bootstrap_server).collect();
        servers.rotate_left(1);
        self.connect.bootstrap_server = servers.join(",");
        self.admin = admin::Cluster::connect(&self.connect).ok()?;
        Some(self.admin.bootstrap().ok()?.address().to_owned())
    }

    /// The active controller's table. It is empty under a Kafka controller.
    pub(super) fn facts(&mut self) -> Result<Facts, CliError> {
        let request = membership::describe().with_unknown_tagged_field(facts::TAG, <_>::default());
        self.persist(|admin| Ok(Facts::read(&admin.call_any(&request)?.unknown_tagged_fields)))
    }

    pub(super) fn snapshot(&mut self) -> Result<Snapshot, CliError> {
        self.persist(|admin| {
            let mut cluster = Cluster { partitions: partitions(admin)?, brokers: BTreeMap::new() };
            let moving = cluster.partitions.iter().filter(|(_, it)| it.is_reassigning());
            let moving = moving.map(|((topic, _), _)| topic.as_str()).collect();
            let planned = throttle::of_topics(admin, moving)?.planned();
            let (mut unlisted, mut remote) = (BTreeSet::new(), BTreeMap::new());
            for broker in admin.brokers()? {
                let described = if broker.is_fenced {
                    Broker { rack: broker.rack, state: State::Down, disk: None }
                } else {
                    let configs = configs(admin, &broker)?;
                    let (log_dirs, sizes) = admin.log_dirs_and_sizes(&broker)?;
                    let leads = |place: &Place| {
                        cluster.partitions.get(place).is_some_and(|it| it.leader == Some(broker.id))
                    };
                    let tiered =
                        sizes.into_iter().filter_map(|(place, it)| Some((place, it.remote?)));
                    remote.extend(tiered.filter(|(place, _)| leads(place)));
                    for replica in log_dirs.iter().flat_map(|directory| &directory.replicas) {
                        cluster.note_size(&replica.place, replica.size);
                        if !cluster.partitions.contains_key(&replica.place) {
                            unlisted.insert(replica.place.0.clone());
                        }
                    }
                    live_broker(broker.rack, &configs, &log_dirs)
                };
                cluster.brokers.insert(broker.id, described);
            }
            // These topics are new or deleted, or else the caller may not describe them.
            if !unlisted.is_empty() {
                metadata(admin, &Vec::from_iter(unlisted), &mut TopicIds::new())?;
            }
            Ok(Snapshot { cluster, planned, remote })
        })
    }

    /// The replicas and leaders of some topics, or of all visible ones if none is named. Sizes and reassignments are not filled in. A topic
    /// whose id differs from that in `ids` was deleted and created again, and is omitted.
    pub(super) fn observe(
        &mut self,
        topics: BTreeSet<&str>,
        ids: &mut TopicIds,
    ) -> Result<BTreeMap<Place, Partition>, CliError> {
        let names: Vec<_> = topics.into_iter().map(str::to_owned).collect();
        self.persist(|admin| Ok(metadata(admin, &names, ids)?))
    }

    /// Requests preferred leader elections. The controller skips those that are not possible.
    pub(super) fn elect(&mut self, places: &[Place]) -> Result<(), CliError> {
        for chunk in places.chunks(ELECTIONS_MAX) {
            let places = chunk.iter().cloned().collect();
            self.persist(|admin| {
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

    /// Sets or deletes a dynamic config of a broker, which may be fenced. A dry run only validates
    /// the change. The inner error is a rejection.
    pub(super) fn configure(
        &mut self,
        id: i32,
        name: &str,
        value: Option<&str>,
        consent: Consent,
    ) -> Result<Result<(), Refusal>, CliError> {
        let request =
            admin::alter_configs_request([(admin::Resource::Broker(id), [(name, value)])])
                .with_validate_only(consent.is_dry_run());
        self.persist(|admin| {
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
    ids: &mut TopicIds,
) -> Result<BTreeMap<Place, Partition>, Refusal> {
    let mut found = connect::topics(admin.bootstrap()?, topics)?;
    for topic in &found {
        check_access(topic.error_code, connect::name(topic), "DESCRIBE")?;
    }
    found.retain(|topic| {
        let (name, id) = (connect::name(topic).to_owned(), topic.topic_id);
        id.is_nil() || *ids.entry(name).or_insert(id) == id
    });
    let partitions = admin::partitions_of(&found).into_iter().map(|(place, partition)| {
        let admin::Partition { leader, replicas, isr, .. } = partition;
        (place, Partition { replicas, leader, isr, ..Partition::default() })
    });
    Ok(partitions.collect())
}

/// Fails if access to a topic was denied: a decision that ignores the topic is not safe.
fn check_access(code: i16, topic: &str, operation: &str) -> Result<(), Refusal> {
    if code != ErrorCode::TopicAuthorizationFailed.code() {
        return Ok(());
    }
    let message = format!("the command needs {operation} on every topic, including {topic}");
    check(code, Some(&message))
}

/// Some configs, by topic and name. Deleted topics are omitted.
pub(super) fn topic_configs(
    admin: &mut admin::Cluster,
    topics: BTreeSet<&str>,
    keys: &[&str],
) -> Result<BTreeMap<String, admin::Configs>, Refusal> {
    let mut all = BTreeMap::new();
    for (topic, described) in admin.describe_topics(topics, keys)? {
        match described {
            Ok(configs) => {
                all.insert(topic, configs);
            }
            Err(Refusal::Broker(code, _)) if code == ErrorCode::UnknownTopicOrPartition.code() => {}
            Err(Refusal::Broker(code, message)) => {
                check_access(code, &topic, "DESCRIBE_CONFIGS")?;
                return Err(Refusal::Broker(code, message));
            }
            Err(error) => return Err(error),
        }
    }
    Ok(all)
}

/// All partitions. The reassignments are listed before and after the metadata, so that a partition
/// whose move starts or ends in between does not seem to have a higher replication factor.
fn partitions(admin: &mut admin::Cluster) -> Result<BTreeMap<Place, Partition>, Refusal> {
    let earlier = admin.reassignments()?;
    let mut partitions = metadata(admin, &[], &mut TopicIds::new())?;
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
    let is_in_maintenance = configs.get(MAINTENANCE).and_then(|it| boolean(it)) == Some(true);
    let state = State::running(is_in_maintenance, open.next().is_none());
    Broker { rack, state, disk: Disk::sum(disks.map(|(total, usable)| Disk { total, usable })) }
}
