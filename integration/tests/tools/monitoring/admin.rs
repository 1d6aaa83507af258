//! Derives from the Admin API the exact set of series that each node must export, with values.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, ensure};
use integration::harness::Cluster;
use integration::scrape::Scrape;
use integration::wire::Client;
use integration::wire::batch::now_ms;
use integration::wire::requests::{list_offsets_request, topic_name};
use integration::wire::router::success;
use kafka_protocol::messages as m;
use protocol_compat::codec::share_offsets::{DescribeShareGroupOffsetsRequest, GroupRequest};

use super::workload::{TOPIC, timestamp};

/// The log start offset, last stable offset and high watermark of each online partition.
type Offsets = BTreeMap<(String, i32), [i64; 3]>;

/// Values by series. Lag in seconds is kept as the timestamp that it is measured from.
#[derive(Default)]
struct Expected(BTreeMap<String, i64>);

impl Expected {
    fn add(&mut self, name: &str, labels: &str, value: impl TryInto<i64>) {
        let series =
            if labels.is_empty() { name.to_owned() } else { format!("{name}{{{labels}}}") };
        *self.0.entry(series).or_default() += value.try_into().unwrap_or(i64::MAX);
    }
}

pub(super) fn family(series: &str) -> &str {
    series.split('{').next().unwrap_or_default()
}

/// Checks the running nodes. Returns their scrapes and the names of the checked families.
pub(super) fn check(cluster: &Cluster, ids: &[i32]) -> Result<(Vec<Scrape>, BTreeSet<String>)> {
    let connect = |id: i32| Client::connect(&cluster.nodes[usize::try_from(id - 1)?].address());
    let metadata = connect(1)?.try_call(12, &m::MetadataRequest::default().with_topics(None))?;
    ensure!(metadata.brokers.len() == ids.len(), "{:?}", metadata.brokers);
    let mut offsets = Offsets::new();
    for topic in &metadata.topics {
        let name = topic.name.as_ref().context("a name")?;
        for partition in topic.partitions.iter().filter(|it| it.leader_id.0 > 0) {
            let (mut leader, index) = (connect(partition.leader_id.0)?, partition.partition_index);
            let stable = list_offsets_request(name, index, -1).with_isolation_level(1);
            let stable = leader.try_call(7, &stable)?.topics[0].partitions[0].offset;
            let [start, end] = [-2, -1].map(|time| leader.try_offset(name, index, time));
            offsets.insert((name.to_string(), index), [start?, stable, end?]);
        }
    }
    let mut nodes = Vec::new();
    for id in ids {
        let (mut expected, mut client) = (Expected::default(), connect(*id)?);
        partitions(&mut expected, *id, &metadata, &offsets)?;
        groups(&mut expected, &mut client, &offsets)?;
        node(&mut expected, *id, &metadata, &mut client)?;
        nodes.push(expected.0);
    }
    let mut checked: BTreeSet<_> =
        nodes.iter().flatten().map(|it| family(it.0).to_owned()).collect();
    // These are absent while a partition is offline.
    checked.insert("kafka_consumergroup_lag_sum".to_owned());
    let (mut scrapes, mut errors) = (Vec::new(), Vec::new());
    for (id, mut expected) in ids.iter().zip(nodes) {
        let before = (now_ms(), quorum(&mut connect(*id)?)?.high_watermark);
        let scrape = cluster.scrape(*id);
        let after = (now_ms(), quorum(&mut connect(*id)?)?.high_watermark);
        for (series, value) in scrape.series.iter().filter(|it| checked.contains(family(it.0))) {
            let expected = expected.remove(series);
            let is_right = match expected {
                Some(time) if family(series).ends_with("lag_seconds") => {
                    (before.0 - 1..=after.0).contains(&(time + (value * 1e3) as i64))
                }
                Some(behind) if METADATA_OFFSETS.iter().any(|it| it.0 == series) => {
                    // A follower learns of a commit with its next fetch.
                    (before.1 - 1..=after.1).contains(&(*value as i64 + behind))
                }
                Some(expected) => *value == expected as f64,
                None => *value == 0.0 && family(series) == "kelda_transactional_ids",
            };
            if !is_right {
                errors.push(format!("node {id}: {series} is {value}, expected {expected:?}"));
            }
        }
        errors.extend(expected.keys().map(|series| format!("node {id}: {series} is missing")));
        scrapes.push(scrape);
    }
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok((scrapes, checked))
}

/// Offsets in the metadata log, and their distance from its high watermark, which always moves.
const METADATA_OFFSETS: [(&str, i64); 4] = [
    ("kafka_server_raft_metrics_high_watermark", 0),
    ("kafka_server_raft_metrics_log_end_offset", 0),
    ("kafka_controller_kafkacontroller_lastappliedrecordoffset", 1),
    ("kafka_server_broker_metadata_metrics_last_applied_record_offset", 1),
];

fn quorum(client: &mut Client) -> Result<m::describe_quorum_response::PartitionData> {
    let topic = m::describe_quorum_request::TopicData::default()
        .with_topic_name(topic_name("__cluster_metadata"))
        .with_partitions(vec![m::describe_quorum_request::PartitionData::default()]);
    let mut response =
        client.try_call(2, &m::DescribeQuorumRequest::default().with_topics(vec![topic]))?;
    response.topics.pop().and_then(|mut it| it.partitions.pop()).context("no active controller")
}

fn node(
    it: &mut Expected,
    id: i32,
    metadata: &m::MetadataResponse,
    client: &mut Client,
) -> Result<()> {
    let quorum = quorum(client)?;
    let (leader, brokers) = (quorum.leader_id.0, metadata.brokers.len());
    let state = if leader == id { r#"state="leader""# } else { r#"state="follower""# };
    it.add("kafka_server_raft_metrics_current_state", state, 1);
    it.add("kafka_server_raft_metrics_current_leader", "", leader);
    it.add("kafka_server_raft_metrics_current_vote", "", leader);
    it.add("kafka_server_raft_metrics_current_epoch", "", quorum.leader_epoch);
    METADATA_OFFSETS.iter().for_each(|(name, behind)| it.add(name, "", *behind));
    it.add("kafka_controller_kafkacontroller_activecontrollercount", "", leader == id);
    it.add("kafka_controller_kafkacontroller_activebrokercount", "", brokers);
    it.add("kafka_controller_kafkacontroller_fencedbrokercount", "", 3 - brokers);
    it.add("kafka_brokers", "", brokers);
    let own = metadata.brokers.iter().find(|it| it.node_id.0 == id).context("fenced")?;
    it.add("kafka_broker_info", &format!(r#"address="{}:{}",id="{id}""#, own.host, own.port), 1);
    let (cluster, version) =
        (metadata.cluster_id.as_ref().context("an id")?, env!("CARGO_PKG_VERSION"));
    let labels = format!(r#"cluster_id="{cluster}",node_id="{id}",version="{version}""#);
    it.add("kelda_build_info", &labels, 1);
    for listed in client.try_call(0, &m::ListTransactionsRequest::default())?.transaction_states {
        it.add("kelda_transactional_ids", &format!(r#"state="{}""#, listed.transaction_state), 1);
    }
    for dir in client.try_call(4, &m::DescribeLogDirsRequest::default().with_topics(None))?.results
    {
        let labels = format!(r#"logDirectory="{}""#, dir.log_dir);
        it.add("kafka_log_logmanager_logdirectoryoffline", &labels, dir.error_code != 0);
        it.add("kafka_log_logmanager_offlinelogdirectorycount", "", dir.error_code != 0);
        for topic in dir.topics {
            for log in topic.partitions {
                let labels =
                    format!(r#"partition="{}",topic="{}""#, log.partition_index, *topic.name);
                it.add("kafka_log_log_size", &labels, log.partition_size);
            }
        }
    }
    Ok(())
}

fn partitions(
    it: &mut Expected,
    id: i32,
    metadata: &m::MetadataResponse,
    offsets: &Offsets,
) -> Result<()> {
    for topic in &metadata.topics {
        let name = topic.name.as_ref().context("a name")?.as_str();
        it.add("kafka_controller_kafkacontroller_globaltopiccount", "", 1);
        for partition in &topic.partitions {
            let (index, leads) = (partition.partition_index, partition.leader_id.0 == id);
            let (replicas, isr) = (partition.replica_nodes.len(), partition.isr_nodes.len());
            let is_preferred = partition.leader_id == partition.replica_nodes[0];
            let controller = |name| format!("kafka_controller_kafkacontroller_{name}");
            it.add(&controller("globalpartitioncount"), "", 1);
            it.add(&controller("offlinepartitionscount"), "", partition.leader_id.0 < 0);
            it.add(&controller("preferredreplicaimbalancecount"), "", !is_preferred);
            if !partition.replica_nodes.contains(&id.into()) {
                continue;
            }
            let labels = &format!(r#"partition="{index}",topic="{name}""#);
            let [start, stable, end] =
                *offsets.get(&(name.to_owned(), index)).context("offline")?;
            it.add("kafka_log_log_logstartoffset", labels, start);
            it.add("kafka_log_log_logendoffset", labels, end);
            it.add("kafka_cluster_partition_laststableoffsetlag", labels, end - stable);
            it.add("kafka_cluster_partition_replicascount", labels, replicas * usize::from(leads));
            it.add("kafka_cluster_partition_insyncreplicascount", labels, isr * usize::from(leads));
            it.add("kafka_server_replicamanager_partitioncount", "", 1);
            it.add("kafka_server_replicamanager_leadercount", "", leads);
            for (name, total, holds) in [
                ("underreplicated", "partitions", isr < replicas),
                ("underminisr", "partitioncount", isr < replicas.min(2)),
                ("atminisr", "partitioncount", isr == replicas.min(2)),
            ] {
                it.add(&format!("kafka_cluster_partition_{name}"), labels, leads && holds);
                it.add(&format!("kafka_server_replicamanager_{name}{total}"), "", leads && holds);
            }
            if leads {
                it.add("kafka_topic_partition_current_offset", labels, end);
                it.add("kafka_topic_partition_oldest_offset", labels, start);
                it.add("kafka_topic_partition_leader", labels, id);
                it.add("kafka_topic_partition_leader_is_preferred", labels, is_preferred);
                it.add("kafka_topic_partition_replicas", labels, replicas);
                it.add("kafka_topic_partition_in_sync_replica", labels, isr);
                it.add("kafka_topic_partition_under_replicated_partition", labels, isr < replicas);
            }
            if leads && index == 0 {
                it.add(
                    "kafka_topic_partitions",
                    &format!(r#"topic="{name}""#),
                    topic.partitions.len(),
                );
            }
        }
    }
    Ok(())
}

fn groups(it: &mut Expected, client: &mut Client, offsets: &Offsets) -> Result<()> {
    let manager = |name: &str| format!("kafka_coordinator_group_groupmetadatamanager_num{name}");
    let log = |index| offsets.get(&(TOPIC.to_owned(), index));
    let listed = client.try_call(5, &m::ListGroupsRequest::default())?;
    success("ListGroups", listed.error_code)?;
    for group in listed.groups {
        it.add(&manager("groups"), "", 1);
        for state in ["empty", "stable", "dead", "preparingrebalance", "completingrebalance"] {
            it.add(
                &manager(&format!("groups{state}")),
                "",
                group.group_state.eq_ignore_ascii_case(state),
            );
        }
        let id = group.group_id.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        // No group has more than one member.
        it.add(
            "kafka_consumergroup_members",
            &format!(r#"consumergroup="{id}""#),
            &*group.group_state != "Empty",
        );
        let lags: Vec<_> = if &*group.group_type == "share" {
            let groups = vec![GroupRequest { group_id: group.group_id.0, topics: None }];
            let response = client.try_call(1, &DescribeShareGroupOffsetsRequest { groups })?;
            let all = response.groups[0].topics.iter().flat_map(|topic| &topic.partitions);
            all.map(|it| (it.partition_index, it.start_offset, it.lag)).collect()
        } else {
            let request =
                m::OffsetFetchRequest::default().with_group_id(group.group_id).with_topics(None);
            let response = client.try_call(7, &request)?;
            let all = response.topics.iter().flat_map(|topic| &topic.partitions);
            it.add(&manager("offsets"), "", all.clone().count());
            all.map(|it| (it.partition_index, it.committed_offset))
                .filter(|(_, offset)| *offset >= 0)
                .map(|(index, offset)| (index, offset, log(index).map_or(-1, |it| it[2] - offset)))
                .collect()
        };
        let (topic, mut oldest) = (format!(r#"consumergroup="{id}",topic="{TOPIC}""#), i64::MAX);
        for &(index, offset, lag) in &lags {
            let labels = format!(r#"group="{id}",partition="{index}",topic="{TOPIC}""#);
            it.add("kafka_consumergroup_current_offset", &format!("consumer{labels}"), offset);
            it.add("kafka_consumergroup_current_offset_sum", &topic, offset);
            it.add("kelda_group_lag_unknown_partitions", "", lag < 0);
            let Some([start, ..]) = log(index) else { continue };
            let time = timestamp(index, offset.max(*start));
            oldest = oldest.min(time);
            it.add("kafka_consumergroup_lag", &format!("consumer{labels}"), lag);
            it.add("kafka_consumergroup_group_lag_seconds", &labels, time);
            if lags.iter().all(|it| it.2 >= 0) {
                it.add("kafka_consumergroup_lag_sum", &topic, lag);
            }
        }
        it.add("kafka_consumergroup_group_max_lag_seconds", &format!(r#"group="{id}""#), oldest);
    }
    Ok(())
}
