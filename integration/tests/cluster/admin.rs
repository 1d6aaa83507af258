//! What administrators do with a cluster, by way of any of its nodes.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use integration::harness::{Cluster, http, wait_for};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{text, topic_name};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{
    AlterClientQuotasRequest, AlterReplicaLogDirsRequest, CreateTopicsRequest, DeleteTopicsRequest,
    DescribeConfigsRequest, DescribeLogDirsRequest,
};

const LIMIT: Duration = Duration::from_secs(60);

fn create(client: &mut Client, version: i16, name: &str) -> i16 {
    let topic = CreatableTopic::default()
        .with_name(topic_name(name))
        .with_num_partitions(1)
        .with_replication_factor(1);
    let request = CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(30_000);
    client.call(version, &request).topics[0].error_code
}

/// Old clients name topics where newer ones may name ids; the node that decides is asked in the newest version.
#[test]
fn old_clients_create_and_delete_topics_by_way_of_any_node() {
    let mut cluster = Cluster::start(&[]);
    for id in 1..=3 {
        let mut client = cluster.node(id).connect();
        let name = format!("by-way-of-{id}");
        assert_eq!(create(&mut client, 2, &name), 0);
        let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(&name)]);
        let answer = client.call(1, &request.with_timeout_ms(30_000));
        assert_eq!(answer.responses.iter().map(|it| it.error_code).collect::<Vec<_>>(), [0]);
    }
}

#[test]
fn a_quota_on_changes_holds_by_way_of_any_node() {
    let mut cluster = Cluster::start(&[]);
    let entity = EntityData::default()
        .with_entity_type(text("client-id"))
        .with_entity_name(Some(text("many")));
    let limit = OpData::default().with_key(text("controller_mutation_rate")).with_value(0.01);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![limit]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    assert_eq!(cluster.connect().call(1, &request).entries[0].error_code, 0);
    for id in 1..=3 {
        let mut client = cluster.node(id).connect().named("many");
        let mut names = (0..).map(|n| format!("many-{id}-{n}"));
        // It begins with what ten seconds bring.
        let refused = wait_for(LIMIT, || {
            let code = create(&mut client, 7, &names.next()?);
            (code != 0).then_some(code)
        });
        assert_eq!(refused, Some(89), "by way of {id}");
    }
}

/// `min.insync.replicas` (O27), and elections that lose records only where somebody wants them.
#[test]
fn records_are_taken_with_enough_replicas_and_given_up_when_told_to() {
    let (mut cluster, _controllers) = Cluster::start_apart(2, 1, &[]);
    let topic = cluster.create_topic("enough", 1, &[("min.insync.replicas", "2")]);
    let lossy = cluster.create_topic("lossy", 1, &[]);
    cluster.write(&topic, "on both");
    cluster.write(&lossy, "on both");
    cluster.node(2).stop();
    let alone = cluster.partition(&topic, 0, |it| it.isr_nodes.len() == 1);
    assert_eq!(alone.expect("the other is alone").leader_id.0, 1);
    let mut client = cluster.node(1).connect();
    let mut produce = |acks| {
        let batch = Batch::of(vec![Record::value("on one").at(now_ms())]).bytes();
        client.try_produce(9, &topic, 0, acks, batch).expect("an answer").error_code
    };
    assert_eq!((produce(-1), produce(1), produce(5)), (19, 0, 21));
    cluster.write(&lossy, "committed by one");
    cluster.node(1).kill();
    cluster.node(2).start_again();
    // What the first has taken alone was not committed (KIP-966).
    assert!(cluster.partition(&topic, 0, |it| it.leader_id.0 == 2).is_some());
    let topic = lossy;
    let leaderless = cluster.partition(&topic, 0, |it| it.leader_id.0 < 0);
    assert!(leaderless.is_some(), "the other lacks a record");
    let unclean = |cluster: &Cluster| {
        cluster.scrape(3).value("kafka_controller_controllerstats_uncleanleaderelections_total")
    };
    assert_eq!(unclean(&cluster), Some(0.0));
    cluster.alter(&topic, "unclean.leader.election.enable", "true");
    assert_eq!(cluster.leader(&topic, 0), 2);
    assert_eq!(unclean(&cluster), Some(1.0));
}

#[test]
fn a_controller_that_is_no_broker_tells_of_itself() {
    let (mut cluster, controllers) = Cluster::start_apart(1, 1, &[]);
    let topic = cluster.create_topic("known", 1, &[("retention.ms", "77")]);
    let page = http::get(cluster.pages(2), "/readyz").expect("a page");
    assert_eq!((page.status, &*page.body), (200, "ready\n"));
    let scrape = cluster.scrape(2);
    for (name, due) in [
        ("kafka_controller_kafkacontroller_activecontrollercount", 1.0),
        ("kafka_controller_kafkacontroller_activebrokercount", 1.0),
        ("kafka_server_raft_metrics_current_leader", 2.0),
    ] {
        assert_eq!(scrape.value(name), Some(due), "{name}");
    }
    let followed = wait_for(LIMIT, || {
        let end = |id| cluster.scrape(id).value("kafka_server_raft_metrics_high_watermark");
        (end(1) >= scrape.value("kafka_server_raft_metrics_high_watermark")).then_some(())
    });
    assert!(followed.is_some(), "brokers tell how far they have followed");
    // As kafka-configs --bootstrap-controller asks.
    let mut client = Client::connect(&controllers[0].controller()).expect("it listens");
    let resource = DescribeConfigsResource::default()
        .with_resource_type(2)
        .with_resource_name(text(&topic))
        .with_configuration_keys(Some(vec![text("retention.ms")]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let answer = client.call(4, &request);
    assert_eq!(answer.results[0].configs[0].value, Some(text("77")));
}

/// The log directories of a node that have partition 0 of a topic.
fn directories(client: &mut Client, topic: &str) -> BTreeSet<String> {
    let answer = client.call(4, &DescribeLogDirsRequest::default().with_topics(None));
    let has = |topics: &[kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsTopic]| {
        topics.iter().any(|found| found.name == topic_name(topic))
    };
    let having = answer.results.iter().filter(|directory| has(&directory.topics));
    having.map(|directory| directory.log_dir.to_string()).collect()
}

/// KIP-113: `kafka-reassign-partitions` with `log_dirs` asks each replica.
#[test]
fn replicas_move_between_the_directories_of_leader_and_follower() {
    let mut cluster = Cluster::start(&[("log.dirs", "data,data2")]);
    let topic = cluster.create_topic("moves", 1, &[("min.insync.replicas", "2")]);
    cluster.write(&topic, "before");
    cluster.await_in_sync(&topic);
    for id in 1..=3 {
        let mut client = cluster.node(id).connect();
        let from = directories(&mut client, &topic).pop_first().expect("it is somewhere");
        let other = if Path::new(&from).ends_with("data") { "data2" } else { "data" };
        let to = Path::new(&from).with_file_name(other).display().to_string();
        let asked = AlterReplicaLogDirTopic::default()
            .with_name(topic_name(&topic))
            .with_partitions(vec![0]);
        let directory = AlterReplicaLogDir::default().with_path(text(&to)).with_topics(vec![asked]);
        let request = AlterReplicaLogDirsRequest::default().with_dirs(vec![directory]);
        let answer = client.call(2, &request);
        assert_eq!(answer.results[0].partitions[0].error_code, 0, "node {id}");
        cluster.write(&topic, &format!("meanwhile on {id}"));
        let moved = wait_for(LIMIT, || {
            (directories(&mut client, &topic) == BTreeSet::from([to.clone()])).then_some(())
        });
        assert!(moved.is_some(), "node {id}");
        cluster.await_in_sync(&topic);
    }
    let leader = cluster.leader(&topic, 0);
    let mut read = cluster.node(leader).connect().read_committed(&topic, 0);
    // A leader that moves is away for a moment, and a producer without idempotence writes again.
    read.dedup();
    assert_eq!(read, ["before", "meanwhile on 1", "meanwhile on 2", "meanwhile on 3"]);
}

/// A node that comes late finds no log any more that begins at the beginning: it gets a snapshot.
#[test]
fn a_node_that_comes_late_gets_a_snapshot() {
    let mut cluster = Cluster::start(&[
        ("metadata.log.max.record.bytes.between.snapshots", "2000"),
        ("metadata.log.segment.ms", "1000"),
        ("metadata.max.retention.bytes", "1"),
    ]);
    cluster.node(3).kill();
    cluster.node(3).lose_disk();
    let metadata = cluster.node(1).data().join("__cluster_metadata-0");
    let begins_later = wait_for(LIMIT, || {
        cluster.create_topic("early", 5, &[]);
        let first = metadata.join("00000000000000000000.log");
        (!first.exists()).then_some(())
    });
    assert!(begins_later.is_some(), "the metadata log is cut behind its snapshots");
    let topic = cluster.create_topic("late", 1, &[]);
    cluster.node(3).start_again();
    cluster.await_in_sync(&topic);
}

#[test]
fn groups_are_listed_without_waiting_for_a_fenced_broker() -> anyhow::Result<()> {
    use kafka_protocol::messages::DescribeClusterRequest;

    let mut cluster = Cluster::start(&[]);
    cluster.node(3).kill();
    integration::harness::eventually(|| {
        let response = cluster.node(1).connect().call(0, &DescribeClusterRequest::default());
        anyhow::ensure!(response.brokers.len() == 2, "{response:?}");
        Ok(())
    })?;
    let output = std::process::Command::new(integration::harness::build_kelda())
        .args(["group", "list", "-b", &cluster.node(1).address()])
        .output()?;
    let dead = cluster.node(3).address();
    assert!(output.status.success(), "{output:?}");
    assert!(!String::from_utf8_lossy(&output.stderr).contains(&dead), "{output:?}");
    Ok(())
}
