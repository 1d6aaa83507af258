//! Kelda and Apache Kafka in one cluster: each is the controller of the other, follows it, and leads it. And each alone: their replicas
//! answer consumers alike.

use std::time::Duration;

use integration::harness::{Cluster, Kind, wait_for};
use integration::wire::Client;
use integration::wire::batch::read;
use integration::wire::requests::{fetch_request, list_offsets_request, text, topic_name};
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::{BrokerId, FindCoordinatorRequest, OffsetForLeaderEpochRequest};

/// The second node follows, is away for a while, leads, and leaves the lead when it stops.
fn share_a_cluster(mut cluster: Cluster) {
    let topic = cluster.create_topic("shared", 1, &[("min.insync.replicas", "1")]);
    let mut values = Vec::new();
    let mut write = |cluster: &mut Cluster, leader: i32, when: &str| {
        assert_eq!(cluster.leader(&topic, 0), leader, "{when}");
        for n in 0..5 {
            let value = format!("{when} {n}");
            let offset = cluster.write(&topic, &value);
            assert_eq!(offset, i64::try_from(values.len()).expect("few"), "{value}");
            values.push(value);
        }
    };
    cluster.reassign(&topic, &[1, 2]);
    cluster.elect_preferred(&topic);
    cluster.await_in_sync(&topic);
    write(&mut cluster, 1, "both");
    cluster.node(2).stop();
    write(&mut cluster, 1, "the first alone");
    cluster.node(2).start_again();
    cluster.await_in_sync(&topic);
    cluster.reassign(&topic, &[2, 1]);
    cluster.elect_preferred(&topic);
    write(&mut cluster, 2, "the second leads");
    let cut = cluster.create_topic("cut", 1, &[("min.insync.replicas", "1")]);
    cluster.reassign(&cut, &[2, 1]);
    cluster.elect_preferred(&cut);
    cluster.write(&cut, "a");
    cluster.node(2).stop();
    write(&mut cluster, 1, "the first leads again");
    // O105: the second comes back with records of an epoch that the first no longer has.
    cluster.write(&cut, "b");
    assert_eq!(cluster.node(1).connect().delete_records(&cut, 0, 2), (0, 2));
    cluster.node(2).start_again();
    cluster.await_in_sync(&topic);
    cluster.await_in_sync(&cut);
    cluster.elect_preferred(&topic);
    write(&mut cluster, 2, "the second leads again");
    assert_eq!(cluster.node(2).connect().read_committed(&topic, 0), values);
    cluster.await_in_sync(&topic);
    cluster.assert_same_bytes(&topic);
}

#[test]
fn a_kafka_broker_joins_a_kelda_controller() {
    share_a_cluster(Cluster::start_mixed(Kind::Kelda, Kind::Kafka));
}

#[test]
fn a_kelda_broker_joins_a_kafka_controller() {
    share_a_cluster(Cluster::start_mixed(Kind::Kafka, Kind::Kelda));
}

/// The first release without ZooKeeper: its nodes take older versions of what a quorum says.
const OLDEST: &str = "4.0.0";

#[test]
fn a_broker_of_kafka_4_0_joins_a_kelda_controller() {
    share_a_cluster(Cluster::start_mixed_with(OLDEST, Kind::Kelda, Kind::Kafka));
}

#[test]
fn a_kelda_broker_joins_a_controller_of_kafka_4_0() {
    share_a_cluster(Cluster::start_mixed_with(OLDEST, Kind::Kafka, Kind::Kelda));
}

/// How a consumer asks for a partition.
#[derive(Clone, Copy)]
struct Asks {
    version: i16,
    rack: &'static str,
    offset: i64,
    epoch: i32,
    committed: bool,
}

const PLAIN: Asks = Asks { version: 12, rack: "", offset: 0, epoch: -1, committed: false };

fn answer(client: &mut Client, topic: &str, asks: Asks) -> String {
    // Whoever is sent elsewhere hears it at once, also where there is nothing to read yet (O45).
    let max_wait_ms = if asks.rack == "rack-2" { i32::MAX } else { 0 };
    let mut request = fetch_request(topic, 0, asks.offset)
        .with_max_wait_ms(max_wait_ms)
        .with_rack_id(text(asks.rack))
        .with_isolation_level(i8::from(asks.committed));
    request.topics[0].partitions[0].current_leader_epoch = asks.epoch;
    let answer = client.call(asks.version, &request);
    let it = &answer.responses[0].partitions[0];
    let records = it.records.clone().unwrap_or_default();
    format!(
        "{} high watermark {}, stable {}, start {}, prefers {}, {} records, {:?} aborted",
        it.error_code,
        it.high_watermark,
        it.last_stable_offset,
        it.log_start_offset,
        it.preferred_read_replica.0,
        read(&records).1.len(),
        it.aborted_transactions.as_ref().map(Vec::len),
    )
}

/// How a replica answers who believes in a leader epoch: the codes of a consumer's fetch, of that of a broker that has no replica, of
/// ListOffsets and of OffsetForLeaderEpoch (O46).
fn codes(client: &mut Client, topic: &str, epoch: i32) -> [i16; 4] {
    let fetched = [-1, 9].map(|replica| {
        let mut fetch = fetch_request(topic, 0, 0).with_replica_id(BrokerId(replica));
        fetch.topics[0].partitions[0].current_leader_epoch = epoch;
        client.call(12, &fetch).responses[0].partitions[0].error_code
    });
    let mut list = list_offsets_request(topic, 0, -1);
    list.topics[0].partitions[0].current_leader_epoch = epoch;
    let listed = client.call(5, &list).topics[0].partitions[0].error_code;
    [fetched[0], fetched[1], listed, end_of_epoch(client, topic, epoch, 0).0]
}

/// How a replica answers OffsetForLeaderEpoch: the code, and where which epoch ends.
fn end_of_epoch(client: &mut Client, topic: &str, current: i32, epoch: i32) -> (i16, i32, i64) {
    let partition = OffsetForLeaderPartition::default()
        .with_current_leader_epoch(current)
        .with_leader_epoch(epoch);
    let asked = OffsetForLeaderTopic::default()
        .with_topic(topic_name(topic))
        .with_partitions(vec![partition]);
    let request = OffsetForLeaderEpochRequest::default()
        .with_replica_id(BrokerId(-1))
        .with_topics(vec![asked]);
    let answer = client.call(4, &request);
    let answer = &answer.topics[0].partitions[0];
    (answer.error_code, answer.leader_epoch, answer.end_offset)
}

/// What a leader and its follower say to consumers near and far, with old and new epochs, and while a transaction is open.
fn what_replicas_say(kind: Kind) -> Vec<String> {
    let selector = "org.apache.kafka.common.replica.RackAwareReplicaSelector";
    let mut cluster = Cluster::start_pair(kind, kind, &[("replica.selector.class", selector)]);
    let topic = cluster.create_topic("readers", 1, &[]);
    // So that there are older epochs.
    let epochs = [([2, 1], "a"), ([1, 2], "b")].map(|(replicas, value)| {
        cluster.reassign(&topic, &replicas);
        cluster.elect_preferred(&topic);
        cluster.write(&topic, value);
        let answer = cluster.connect().metadata(9, &[&topic], false);
        answer.topics[0].partitions[0].leader_epoch
    });
    cluster.await_in_sync(&topic);
    cluster.write(&topic, "c");
    let (mut leader, mut follower) = (cluster.node(1).connect(), cluster.node(2).connect());
    let mut await_at_follower = |offset: i64| {
        let told = wait_for(Duration::from_secs(60), || {
            let answer = follower.call(12, &fetch_request(&topic, 0, 0));
            (answer.responses[0].partitions[0].high_watermark == offset).then_some(())
        });
        told.expect("the follower knows what is committed");
    };
    await_at_follower(3);
    let mut said = Vec::new();
    let mut ask = |client: &mut Client, what: &str, asks: Asks| {
        said.push(format!("{what}: {}", answer(client, &topic, asks)));
    };
    for rack in ["rack-1", "rack-2", "rack-3", ""] {
        ask(&mut leader, rack, Asks { rack, ..PLAIN });
    }
    for offset in [1, 3, 4] {
        ask(&mut leader, "from the second rack", Asks { rack: "rack-2", offset, ..PLAIN });
    }
    ask(&mut leader, "an old epoch", Asks { rack: "rack-2", epoch: 0, ..PLAIN });
    for offset in [0, 2, 3, 4] {
        let mut follower = cluster.node(2).connect();
        ask(&mut follower, "the follower", Asks { offset, ..PLAIN });
    }
    let mut follower = cluster.node(2).connect();
    for epoch in [0, 1000] {
        ask(&mut follower, "the follower in another epoch", Asks { epoch, ..PLAIN });
    }
    ask(&mut follower, "the follower, of an old consumer", Asks { version: 10, ..PLAIN });
    ask(&mut follower, "the follower", Asks { committed: true, rack: "rack-1", ..PLAIN });
    let find = FindCoordinatorRequest::default().with_key(text(&topic)).with_key_type(1);
    let coordinator = wait_for(Duration::from_secs(60), || {
        let answer = leader.call(3, &find);
        (answer.error_code == 0).then_some(answer.node_id.0)
    });
    let mut coordinator = cluster.node(coordinator.expect("a coordinator")).connect();
    let mut producer = Transactional::named(&mut coordinator, &topic, Generation::First, 60_000);
    assert_eq!(producer.add(&mut coordinator, 3, &[(&topic, &[0])]), [0]);
    assert_eq!(producer.produce(&mut leader, 11, &topic, 0, "open").error_code, 0);
    let committed = Asks { committed: true, ..PLAIN };
    await_at_follower(4);
    ask(&mut follower, "while a transaction is open", committed);
    producer.end(&mut coordinator, false);
    await_at_follower(5);
    ask(&mut follower, "once it is aborted", committed);
    for (who, client) in [("leader", &mut leader), ("follower", &mut follower)] {
        let [old, now] = epochs;
        for (epoch, when) in [(-1, "any"), (old, "an old"), (now, "its"), (now + 1, "a new")] {
            said.push(format!("the {who} in {when} epoch: {:?}", codes(client, &topic, epoch)));
        }
    }
    for (epoch, offset) in [(epochs[0], 1), (epochs[1], 5)] {
        let end = end_of_epoch(&mut leader, &topic, -1, epoch);
        assert_eq!(end, (0, epoch, offset), "O48: {epochs:?}");
    }
    said
}

#[test]
fn replicas_answer_consumers_as_those_of_kafka() {
    let due = what_replicas_say(Kind::Kafka);
    assert_eq!(what_replicas_say(Kind::Kelda), due);
}
