//! What replicas are for beside the next failure: consumers read from the closest. How fast new ones are filled, what they know after a
//! restart, and what metrics tell of them.

use std::fs;
use std::process::Command;
use std::time::Duration;

use integration::harness::{Cluster, Kind, repository, run, wait_for};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, read};
use integration::wire::requests::{fetch_request, produce_request, text};
use kafka_protocol::messages::fetch_request::ReplicaState;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{BrokerId, FetchRequest, IncrementalAlterConfigsRequest};
use protocol_compat::ErrorCode;
use uuid::Uuid;

const LIMIT: Duration = Duration::from_secs(60);
/// Consumers are sent to replicas in their racks.
pub(super) const CLOSEST: (&str, &str) =
    ("replica.selector.class", "org.apache.kafka.common.replica.RackAwareReplicaSelector");

/// Bytes of a topic that a node has sent to consumers.
fn bytes_out(cluster: &Cluster, id: i32, topic: &str) -> f64 {
    let series = format!("kafka_server_brokertopicmetrics_bytesout_total{{topic=\"{topic}\"}}");
    cluster.scrape(id).value(&series).unwrap_or(0.0)
}

/// What a leader with five records answers to a consumer in a rack: the replica that it had better read, and bytes of records.
fn ask(client: &mut Client, topic: &str, rack: &str) -> (i32, usize) {
    let answer = client.call(12, &fetch_request(topic, 0, 0).with_rack_id(text(rack)));
    let partition = &answer.responses[0].partitions[0];
    assert_eq!((partition.error_code, partition.high_watermark), (0, 5), "{answer:?}");
    (partition.preferred_read_replica.0, partition.records.as_ref().map_or(0, |it| it.len()))
}

/// librdkafka asks the leader first, and goes where it is told.
#[test]
fn consumers_read_from_the_replica_in_their_rack() {
    let install = Command::new(repository().join("integration/compat/kcat/install"));
    run(&install, Duration::from_secs(300)).expect("kcat is there");
    let mut cluster = Cluster::start(&[CLOSEST]);
    let topic = cluster.create_topic("closest", 1, &[]);
    let values: Vec<_> = (0..5).map(|n| format!("value {n}")).collect();
    for value in &values {
        cluster.write(&topic, value);
    }
    cluster.await_in_sync(&topic);
    let leader = cluster.leader(&topic, 0);
    let near = leader % 3 + 1;
    let mut consume = |rack: &str| {
        let mut command = Command::new("kcat");
        command.args(["-b", &cluster.node(leader).address(), "-X", &format!("client.rack={rack}")]);
        command.args(["-C", "-q", "-t", &topic, "-p", "0", "-o", "beginning", "-c", "5"]);
        let said = run(&command, LIMIT).expect("kcat reads");
        assert_eq!(said.lines().collect::<Vec<_>>(), values, "{rack}");
    };
    consume(&format!("rack-{near}"));
    let sent = [leader, near].map(|id| bytes_out(&cluster, id, &topic) > 0.0);
    assert_eq!(sent, [false, true], "the follower has served it alone");
    let mut client = cluster.node(leader).connect();
    let mut consume = |rack: &str| ask(&mut client, &topic, rack);
    assert_eq!(consume(&format!("rack-{near}")), (near, 0));
    for rack in [&*format!("rack-{leader}"), "rack-9", ""] {
        let (preferred, size) = consume(rack);
        assert!(preferred == -1 && size > 0, "{rack:?} reads from the leader");
    }
    cluster.node(near).kill();
    let mut client = cluster.node(leader).connect();
    let read_here = wait_for(LIMIT, || {
        let (preferred, size) = ask(&mut client, &topic, &format!("rack-{near}"));
        (preferred == -1 && size > 0).then_some(())
    });
    assert!(read_here.is_some(), "O45: nobody is sent to a node that is gone");
}

/// Followers ask for records for so long here that one that was not told would still not know when the consumer gives up.
#[test]
fn a_follower_hears_at_once_what_is_committed() {
    let mut cluster = Cluster::start(&[
        CLOSEST,
        ("replica.fetch.wait.max.ms", "25000"),
        ("replica.lag.time.max.ms", "600000"),
        ("broker.session.timeout.ms", "600000"),
    ]);
    let topic = cluster.create_topic("told", 1, &[]);
    cluster.write(&topic, "a");
    let follower = cluster.leader(&topic, 0) % 3 + 1;
    let mut client = cluster.node(follower).connect();
    for offset in 0..3 {
        let request = fetch_request(&topic, 0, offset).with_max_wait_ms(15_000);
        let answer = client.call(12, &request);
        let records = answer.responses[0].partitions[0].records.clone().unwrap_or_default();
        assert_eq!(read(&records).1.len(), 1, "{answer:?}");
        cluster.write(&topic, "next");
    }
    what_one_in_sync_lacks_is_not_committed(&mut cluster, &topic);
}

/// A follower's Fetch request for partition 0.
fn follower_fetch(topic_id: Uuid, (id, broker_epoch): (i32, i64), offset: i64) -> FetchRequest {
    let state = ReplicaState::default().with_replica_id(BrokerId(id));
    let mut request =
        fetch_request("", 0, offset).with_replica_state(state.with_replica_epoch(broker_epoch));
    request.topics[0].topic_id = topic_id;
    request
}

/// The lowest broker epoch for which the leader accepts a Fetch of this follower.
fn broker_epoch(leader: &mut Client, topic_id: Uuid, id: i32, offset: i64) -> i64 {
    let is_accepted = |epoch: &i64| {
        let response = leader.call(15, &follower_fetch(topic_id, (id, *epoch), offset));
        response.responses[0].partitions[0].error_code == 0
    };
    (0..10_000).find(is_accepted).expect("the follower is registered")
}

/// The topic has four records, and nobody is taken for out of sync.
fn what_one_in_sync_lacks_is_not_committed(cluster: &mut Cluster, topic: &str) {
    let leader = cluster.leader(topic, 0);
    let (follower, silent) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let mut client = cluster.node(leader).connect();
    let known = &client.metadata(12, &[topic], false).topics[0];
    let (topic_id, epoch) = (known.topic_id, known.partitions[0].leader_epoch);
    cluster.node(silent).freeze();
    let batch = Batch::of(vec![Record::value("a"), Record::value("b")]).from_producer(7, 0, 0);
    let produce = |client: &mut Client| {
        let request = produce_request(topic, 0, -1, batch.bytes()).with_timeout_ms(50);
        let answer = client.call(9, &request).responses.remove(0).partition_responses.remove(0);
        (answer.error_code, answer.base_offset)
    };
    let timed_out = (ErrorCode::RequestTimedOut.code(), -1);
    assert_eq!(produce(&mut client), timed_out);
    assert_eq!(produce(&mut client), timed_out, "O30: what is sent again waits for the first");
    // O45: the follower has both, and cannot tell that they are committed.
    let mut reader = cluster.node(follower).connect();
    let waits = wait_for(LIMIT, || (reader.fetch(topic, 0, 6).error_code == 0).then_some(()));
    assert!(waits.is_some(), "what is not committed yet is not out of range");
    assert_eq!(reader.fetch(topic, 0, 5).records.map_or(0, |records| records.len()), 0);
    let registered = broker_epoch(&mut client, topic_id, silent, 4);
    let mut fetch = |broker_epoch: i64, offset: i64| {
        let mut request = follower_fetch(topic_id, (silent, broker_epoch), offset);
        request.topics[0].partitions[0].last_fetched_epoch = epoch;
        let answer = client.call(15, &request).responses.remove(0).partitions.remove(0);
        let parted = answer.diverging_epoch.end_offset;
        (answer.error_code, parted, client.fetch(topic, 0, 0).high_watermark)
    };
    // A copy of the cluster has the same broker ids, but other broker epochs.
    for other in [registered + 1, i64::MAX] {
        assert_eq!(fetch(other, 6), (ErrorCode::NotLeaderOrFollower.code(), -1, 4));
    }
    assert_eq!(fetch(registered, 7), (0, 6, 4), "O105: who has others has none of them");
    // The other replicas may still be syncing.
    let committed = wait_for(LIMIT, || Some(fetch(registered, 6)).filter(|it| *it != (0, -1, 4)));
    assert_eq!(committed, Some((0, -1, 6)));
    assert_eq!(produce(&mut client), (0, 4));
}

/// Sets a config of all brokers.
pub(super) fn set_config(cluster: &mut Cluster, name: &str, value: &str) {
    let change = AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = AlterConfigsResource::default().with_resource_type(4).with_configs(vec![change]);
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = cluster.connect().call(1, &request);
    assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
}

/// As `kafka-reassign-partitions --throttle` does it, but by the leader alone, and by the follower alone.
#[test]
fn a_new_replica_is_filled_no_faster_than_it_may_be_and_nobody_waits_for_it() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("filled", 1, &[]);
    for _ in 0..4 {
        cluster.write(&topic, &"x".repeat(900_000));
    }
    let end = format!("kafka_log_log_logendoffset{{partition=\"0\",topic=\"{topic}\"}}");
    for side in ["leader", "follower"] {
        cluster.reassign(&topic, &[1, 2]);
        let rate = format!("{side}.replication.throttled.rate");
        set_config(&mut cluster, &rate, "1000");
        let throttled = format!("{side}.replication.throttled.replicas");
        cluster.alter(&topic, &throttled, "*");
        cluster.reassign(&topic, &[1, 2, 3]);
        let begun = wait_for(LIMIT, || (cluster.scrape(3).value(&end) == Some(1.0)).then_some(()));
        assert!(begun.is_some(), "the {side} lets the first batch pass");
        for _ in 0..3 {
            cluster.write(&topic, "more");
        }
        assert_eq!(cluster.scrape(3).value(&end), Some(1.0), "the {side} holds the others back");
        set_config(&mut cluster, &rate, "1000000000");
        cluster.await_in_sync(&topic);
    }
}

#[test]
fn a_throttled_follower_learns_that_its_offset_is_out_of_range() {
    let mut cluster = Cluster::start(&[]);
    let throttled = [("leader.replication.throttled.replicas", "*")];
    let topic = cluster.create_topic("trimmed", 1, &throttled);
    let leader = cluster.leader(&topic, 0);
    let absent = leader % 3 + 1;
    cluster.node(absent).stop();
    let mut client = cluster.node(leader).connect();
    let topic_id = client.metadata(12, &[&topic], false).topics[0].topic_id;
    let follower = (absent, broker_epoch(&mut client, topic_id, absent, 0));
    set_config(&mut cluster, "leader.replication.throttled.rate", "1000");
    for _ in 0..3 {
        cluster.write(&topic, &"x".repeat(900_000));
    }
    assert_eq!(client.delete_records(&topic, 0, 1), (0, 1));
    let mut fetch = |offset| {
        let request = follower_fetch(topic_id, follower, offset);
        let response = client.call(15, &request).responses.remove(0).partitions.remove(0);
        (response.error_code, response.records.is_none_or(|records| records.is_empty()))
    };
    assert!(wait_for(LIMIT, || (fetch(1) == (0, true)).then_some(())).is_some(), "throttled");
    assert_eq!(fetch(0), (ErrorCode::OffsetOutOfRange.code(), true));
}

#[test]
fn metrics_tell_which_replicas_are_in_sync() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("metrics", 1, &[("min.insync.replicas", "2")]);
    cluster.write(&topic, "a");
    cluster.await_in_sync(&topic);
    let leader = cluster.leader(&topic, 0);
    let follower = leader % 3 + 1;
    let tells = |cluster: &Cluster, id: i32, due: [f64; 4]| {
        let told = wait_for(LIMIT, || {
            let scrape = cluster.scrape(id);
            let value = |name: &str| {
                let labels = format!("partition=\"0\",topic=\"{topic}\"");
                scrape.value(&format!("kafka_cluster_partition_{name}{{{labels}}}"))
            };
            let names = ["replicascount", "insyncreplicascount", "underreplicated", "atminisr"];
            (names.map(value) == due.map(Some)).then_some(())
        });
        assert!(told.is_some(), "node {id} tells {due:?}");
    };
    tells(&cluster, leader, [3.0, 3.0, 0.0, 0.0]);
    tells(&cluster, follower, [0.0; 4]);
    cluster.node(follower).stop();
    tells(&cluster, leader, [3.0, 2.0, 1.0, 1.0]);
    cluster.write(&topic, "b");
    cluster.node(follower).start_again();
    cluster.await_in_sync(&topic);
    tells(&cluster, leader, [3.0, 3.0, 0.0, 0.0]);
    let value = |id: i32, name: &str| {
        cluster.scrape(id).value(&format!("kafka_server_{name}")).expect("it is told")
    };
    // The AlterPartition response can arrive after the metadata.
    let has_expanded = || value(leader, "replicamanager_isrexpands_total") >= 1.0;
    assert!(wait_for(LIMIT, || has_expanded().then_some(())).is_some());
    assert!(value(leader, "brokertopicmetrics_replicationbytesout_total") > 0.0);
    assert!(value(follower, "brokertopicmetrics_replicationbytesin_total") > 0.0);
    assert!(value(follower, "replicafetchermanager_maxlag{clientId=\"Replica\"}") < 1.0);
}

/// Its follower is away, and might have less for all that the leader can tell by itself.
#[test]
fn a_leader_serves_after_a_crash_what_was_committed_before() {
    let interval = ("replica.high.watermark.checkpoint.interval.ms", "1000");
    let mut cluster = Cluster::start_pair(Kind::Kelda, Kind::Kelda, &[interval]);
    let topic = cluster.create_topic("known", 1, &[]);
    cluster.reassign(&topic, &[1, 2]);
    cluster.elect_preferred(&topic);
    for value in ["a", "b", "c"] {
        cluster.write(&topic, value);
    }
    let line = format!("{topic} 0 3");
    let files = [1, 2].map(|id| cluster.node(id).data().join("replication-offset-checkpoint"));
    for file in &files {
        let written = wait_for(LIMIT, || {
            let text = fs::read_to_string(file).ok()?;
            text.lines().any(|it| it == line).then_some(())
        });
        assert!(written.is_some(), "{} has {line:?}", file.display());
    }
    cluster.node(2).kill();
    cluster.node(1).kill();
    cluster.node(1).start_again();
    let mut client = cluster.node(1).connect();
    let answer = wait_for(LIMIT, || {
        let answer = client.call(12, &fetch_request(&topic, 0, 0));
        (answer.responses[0].partitions[0].error_code == 0).then_some(answer)
    });
    let answer = answer.expect("it leads again");
    let partition = &answer.responses[0].partitions[0];
    assert_eq!(partition.high_watermark, 3, "{answer:?}");
    fs::remove_file(&files[1]).expect("removed");
    cluster.node(2).start_again();
    assert!(cluster.node(2).has_logged("high watermark checkpoint is missing"));
    cluster.await_in_sync(&topic);
    cluster.node(2).kill();
    fs::write(&files[1], "0\nbroken\n").expect("written");
    cluster.node(2).start_again();
    assert!(cluster.node(2).has_logged("unreadable checkpoint"));
    cluster.await_in_sync(&topic);
}
