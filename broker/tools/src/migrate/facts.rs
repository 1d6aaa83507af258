//! Reads what `kelda migrate check` judges: a running cluster, and one node's files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{ApiVersionsRequest, DescribeConfigsRequest, MetadataRequest};
use kelda_client::admin::{Cluster, Listed, Partition, Place, Resource};
use kelda_client::client::text;
use kelda_client::error::CliError;
use kelda_client::refusal::check;
use kelda_config::{BrokerConfig, ConfigError};
use protocol_compat::ErrorCode;
use storage::format::meta_properties::MetaProperties;
use storage::format::names::{LOG_SUFFIX, META_PROPERTIES};

use crate::releases::METADATA_VERSION;

const TOPIC: i8 = 2;
/// Kafka's `ConfigSource` values.
const TOPIC_OVERRIDE: i8 = 1;
const DYNAMIC: [i8; 2] = [2, 3];
const DEFAULT: i8 = 5;
/// Kafka 4.0 lowered the default of this setting from unlimited to an hour.
pub(super) const FUTURE_TIMESTAMPS: &str = "log.message.timestamp.after.max.ms";
/// A voter that has not fetched for this long is down.
const SILENT_MS: i64 = 10_000;
const TOPICS_PER_REQUEST: usize = 500;
/// The position of the magic byte, in every message format.
const MAGIC_AT: usize = 16;

pub(super) type Configs = BTreeMap<String, String>;

#[derive(Clone, Debug, Default)]
pub(super) struct BrokerFacts {
    pub(super) is_kelda: bool,
    /// The newest `metadata.version` that the broker supports; 0 if it names none.
    pub(super) newest_level: i16,
    pub(super) min_isr: Option<usize>,
    /// The broker's value of [`FUTURE_TIMESTAMPS`], if that is its release's default.
    pub(super) future_timestamps: Option<String>,
    pub(super) dynamic_configs: Configs,
}

#[derive(Debug, Default)]
pub(super) struct ClusterFacts {
    pub(super) id: String,
    /// The finalized feature levels.
    pub(super) features: BTreeMap<String, i16>,
    /// Each broker, or why it could not be queried.
    pub(super) brokers: BTreeMap<i32, Result<BrokerFacts, String>>,
    /// The voters; empty under ZooKeeper.
    pub(super) voters: BTreeSet<i32>,
    pub(super) silent_voters: Vec<i32>,
    pub(super) active_controller: i32,
    pub(super) partitions: BTreeMap<Place, Partition>,
    /// The config overrides of each topic.
    pub(super) topics: BTreeMap<String, Configs>,
    pub(super) groups: Vec<Listed>,
}

impl ClusterFacts {
    pub(super) fn read(cluster: &mut Cluster) -> Result<Self, CliError> {
        let metadata =
            cluster.call_any(&MetadataRequest::default().with_topics(Some(Vec::new())))?;
        let finalized = cluster.call_any(&api_versions())?.finalized_features;
        let mut facts = Self {
            id: metadata.cluster_id.as_deref().unwrap_or_default().to_owned(),
            features: finalized
                .iter()
                .map(|it| (it.name.to_string(), it.max_version_level))
                .collect(),
            partitions: cluster.partitions(&[])?,
            ..Self::default()
        };
        for broker in cluster.brokers()? {
            let read = if broker.is_fenced {
                Err("the broker is fenced".to_owned())
            } else {
                read_broker(cluster, broker.id, &broker.address).map_err(|it| it.to_string())
            };
            facts.brokers.insert(broker.id, read);
        }
        if facts.features.contains_key(METADATA_VERSION) {
            let quorum = cluster.quorum()?;
            facts.voters = quorum.voters.iter().map(|voter| voter.id).collect();
            let silent = quorum.voters.iter().filter(|voter| {
                voter.id != quorum.leader && voter.last_fetch_ms_ago.is_none_or(|ms| ms > SILENT_MS)
            });
            facts.silent_voters = silent.map(|voter| voter.id).collect();
            facts.active_controller = quorum.leader;
        }
        let names: BTreeSet<&str> = facts.partitions.keys().map(|(topic, _)| &**topic).collect();
        for names in Vec::from_iter(names).chunks(TOPICS_PER_REQUEST) {
            facts.topics.extend(read_overrides(cluster, names)?);
        }
        // Listing groups needs every live broker.
        if facts.brokers.values().all(Result::is_ok) {
            facts.groups = cluster.list()?;
        }
        Ok(facts)
    }

    pub(super) fn level(&self, feature: &str) -> i16 {
        self.features.get(feature).copied().unwrap_or(0)
    }
}

fn api_versions() -> ApiVersionsRequest {
    ApiVersionsRequest::default()
        .with_client_software_name(text("kelda"))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")))
}

fn read_broker(cluster: &mut Cluster, id: i32, address: &str) -> Result<BrokerFacts, CliError> {
    let supported = cluster.call(address, &api_versions())?.supported_features;
    let metadata = supported.iter().find(|feature| &*feature.name == METADATA_VERSION);
    let configs = cluster.configs(Resource::Broker(id))?;
    let value = |name: &str| configs.get(name)?.value.as_deref();
    let dynamic = configs.iter().filter(|(_, config)| DYNAMIC.contains(&config.source));
    let dynamic = dynamic.filter_map(|(name, config)| Some((name.clone(), config.value.clone()?)));
    Ok(BrokerFacts {
        // Kafka also lists the settings of its file that it does not know, but hides their values.
        is_kelda: value("kelda.durability").is_some(),
        newest_level: metadata.map_or(0, |feature| feature.max_version),
        min_isr: value("min.insync.replicas").and_then(|value| value.trim().parse().ok()),
        future_timestamps: configs
            .get(FUTURE_TIMESTAMPS)
            .filter(|config| config.source == DEFAULT)
            .and_then(|config| config.value.clone()),
        dynamic_configs: dynamic.collect(),
    })
}

fn read_overrides(
    cluster: &mut Cluster,
    topics: &[&str],
) -> Result<Vec<(String, Configs)>, CliError> {
    let resources = topics.iter().map(|name| {
        DescribeConfigsResource::default()
            .with_resource_type(TOPIC)
            .with_resource_name(text(name))
            .with_configuration_keys(None)
    });
    let request = DescribeConfigsRequest::default().with_resources(resources.collect());
    let mut results = cluster.call_any(&request)?.results;
    // A topic may be deleted during the check.
    results.retain(|result| result.error_code != ErrorCode::UnknownTopicOrPartition.code());
    let results = results.into_iter().map(|result| {
        check(result.error_code, result.error_message.as_deref())?;
        let overrides = result.configs.iter().filter(|it| it.config_source == TOPIC_OVERRIDE);
        let overrides = overrides
            .map(|it| (it.name.to_string(), it.value.as_deref().unwrap_or_default().to_owned()));
        Ok((result.resource_name.to_string(), overrides.collect()))
    });
    results.collect()
}

#[derive(Debug)]
pub(super) struct DirectoryFacts {
    pub(super) path: PathBuf,
    /// The identity, or why the directory could not be read.
    pub(super) identity: Result<MetaProperties, String>,
    /// The partitions with a segment that starts in message format v0 or v1.
    pub(super) old_format: Vec<String>,
}

#[derive(Debug)]
pub(super) struct NodeFacts {
    /// The node's configuration, or what Kelda rejects in it.
    pub(super) config: Result<BrokerConfig, Vec<String>>,
    pub(super) directories: Vec<DirectoryFacts>,
}

impl NodeFacts {
    pub(super) fn read(file: &Path) -> Result<Self, CliError> {
        let config = match BrokerConfig::load(Some(file), &[]) {
            Ok(config) => Ok(config),
            Err(ConfigError::Invalid(problems)) => {
                Err(problems.iter().map(ToString::to_string).collect())
            }
            Err(error) => return Err(CliError::NotFound(error.to_string())),
        };
        let paths = config.iter().flat_map(|it| it.log_dirs.iter().chain(&it.metadata_log_dir));
        let paths: BTreeSet<&PathBuf> = paths.collect();
        let directories = paths.into_iter().map(|path| read_directory(path)).collect();
        Ok(Self { config, directories })
    }
}

fn read_directory(path: &Path) -> DirectoryFacts {
    let mut old_format = Vec::new();
    let mut read = || {
        let bytes = fs::read(path.join(META_PROPERTIES))?;
        let identity = MetaProperties::parse(&bytes).map_err(io::Error::other)?;
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if has_old_format(&entry.path()) {
                old_format.push(entry.file_name().to_string_lossy().into_owned());
            }
        }
        io::Result::Ok(identity)
    };
    let identity = read().map_err(|error| error.to_string());
    old_format.sort();
    DirectoryFacts { path: path.to_owned(), identity, old_format }
}

/// Kafka is running, so files may disappear or be empty. A preallocated segment starts with zeros.
fn has_old_format(partition: &Path) -> bool {
    let files = fs::read_dir(partition).into_iter().flatten().flatten();
    files.filter(|file| file.file_name().to_string_lossy().ends_with(LOG_SUFFIX)).any(|segment| {
        let mut start = [0; MAGIC_AT + 1];
        let read = File::open(segment.path()).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && start[MAGIC_AT] < 2 && start.iter().any(|byte| *byte != 0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_in_old_message_formats_are_reported() {
        let directory = tempfile::tempdir().expect("a directory");
        let identity = "version=1\ncluster.id=5L6g3nShT-eMCtK--X86sw\nnode.id=1\n";
        fs::write(directory.path().join(META_PROPERTIES), identity).expect("written");
        let segment = |size: u8, magic: u8| [&[0; 11][..], &[size, 0, 0, 0, 0, magic]].concat();
        for (partition, bytes) in [
            ("v0-0", segment(14, 0)),
            ("v1-0", segment(22, 1)),
            ("v2-0", segment(49, 2)),
            ("preallocated-0", segment(0, 0)),
            ("empty-0", Vec::new()),
        ] {
            let partition = directory.path().join(partition);
            fs::create_dir(&partition).expect("created");
            fs::write(partition.join("00000000000000000000.log"), bytes).expect("written");
        }
        let facts = read_directory(directory.path());
        assert_eq!(facts.identity.map(|it| it.node_id.0), Ok(1));
        assert_eq!(facts.old_format, ["v0-0", "v1-0"]);
    }
}
