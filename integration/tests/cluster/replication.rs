//! Three nodes are one cluster: records are on all of them, and outlive each.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use integration::harness::{Cluster, eventually, wait_for};
use integration::load::{commit, committed};
use integration::wire::batch::{Batch, Record, now_ms, read};
use integration::wire::requests::{fetch_request, text, topic_name};
use integration::wire::router::create_request;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, unique};
use kafka_protocol::messages::DeleteRecordsRequest;
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    DescribeClusterRequest, FindCoordinatorRequest, IncrementalAlterConfigsRequest,
};
use protocol_compat::ErrorCode;
use rustix::process::{Pid, Signal, kill_process};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn records_outlive_each_leader_and_are_the_same_bytes_everywhere() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("outlive", 1, &[("min.insync.replicas", "2")]);
    let mut values = Vec::new();
    for round in 0..3 {
        for n in 0..5 {
            let value = format!("{round}-{n}");
            let offset = cluster.write(&topic, &value);
            assert_eq!(offset, i64::try_from(values.len()).expect("few"));
            values.push(value);
        }
        let leader = cluster.leader(&topic, 0);
        cluster.node(leader).kill();
        let next =
            cluster.partition(&topic, 0, |it| it.leader_id.0 > 0 && it.leader_id.0 != leader);
        let next = next.expect("another leads").leader_id.0;
        let value = format!("{round} without {leader}");
        cluster.write(&topic, &value);
        values.push(value);
        let mut client = cluster.node(next).connect();
        assert_eq!(client.read_committed(&topic, 0), values);
        cluster.node(leader).start_again();
        cluster.await_in_sync(&topic);
    }
    cluster.assert_same_bytes(&topic);
}

/// O54: the next leader has nothing of it, however soon it leads.
#[test]
fn deleted_records_do_not_come_back_with_another_leader() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("deleted", 1, &[]);
    for n in 0..10 {
        cluster.write(&topic, &n.to_string());
    }
    cluster.await_in_sync(&topic);
    let leader = cluster.leader(&topic, 0);
    let deleted = cluster.node(leader).connect().delete_records(&topic, 0, 4);
    assert_eq!(deleted, (0, 4));
    cluster.node(leader).kill();
    let next = cluster.partition(&topic, 0, |it| it.leader_id.0 > 0 && it.leader_id.0 != leader);
    let mut client = cluster.node(next.expect("another leads").leader_id.0).connect();
    let start = wait_for(LIMIT, || {
        let answer = client.list_offset(7, &topic, 0, -2);
        (answer.error_code == 0).then_some(answer.offset)
    });
    assert_eq!(start, Some(4));
}

/// Waiting for the followers' long poll of each partition in turn would exceed the timeout.
/// The records have expired, so the followers' retention moves their log start offsets first.
#[test]
fn records_of_many_partitions_are_deleted_together() {
    let mut cluster = Cluster::start(&[("replica.fetch.wait.max.ms", "3000")]);
    let mut client = cluster.node(1).connect();
    client.call(7, &create_request("many", &[&[1, 2][..]; 30], &[]));
    let partitions = (0..30).map(|index| {
        let mut produce = || client.produce("many", index, Batch::value("a").bytes()).error_code;
        wait_for(LIMIT, || (produce() == 0).then_some(())).expect("a leader");
        DeleteRecordsPartition::default().with_partition_index(index).with_offset(1)
    });
    let topic = DeleteRecordsTopic::default()
        .with_name(topic_name("many"))
        .with_partitions(partitions.collect());
    let request = DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(25_000);
    let response = client.call(2, &request);
    let results = response.topics[0].partitions.iter().map(|it| (it.error_code, it.low_watermark));
    assert_eq!(results.collect::<Vec<_>>(), [(0, 1); 30]);
}

/// A client that asks the wrong node, and does not look at leader epochs, gets there.
#[test]
fn a_leader_that_others_have_replaced_sends_producers_on() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("replaced", 1, &[]);
    let write = |cluster: &mut Cluster, leader, sequence| {
        let record = Record::value("a").at(now_ms());
        let batch = Batch::of(vec![record]).from_producer(7, 0, sequence).bytes();
        cluster.node(leader).connect().produce(&topic, 0, batch).error_code
    };
    let first = cluster.leader(&topic, 0);
    // It may be named a moment before it leads.
    assert!(wait_for(LIMIT, || (write(&mut cluster, first, 0) == 0).then_some(())).is_some());
    cluster.node(first).freeze();
    let others = [1, 2, 3].map(|id| if id == first { 0 } else { id });
    let others = others.into_iter().filter(|id| *id > 0);
    let second = wait_for(LIMIT, || {
        others.clone().find(|other| {
            let answer = cluster.node(*other).connect().try_metadata(9, &[&topic]);
            answer.is_ok_and(|answer| answer.topics[0].partitions[0].leader_id.0 == *other)
        })
    });
    let second = second.expect("another leads");
    for sequence in 1..4 {
        let written =
            wait_for(LIMIT, || (write(&mut cluster, second, sequence) == 0).then_some(()));
        assert!(written.is_some());
    }
    others.for_each(|other| cluster.node(other).kill());
    cluster.node(first).thaw();
    let code = write(&mut cluster, first, 4);
    assert_eq!(code, ErrorCode::NotLeaderOrFollower.code(), "not that the sequence is wrong");
    let code = wait_for(LIMIT, || {
        let mut client = Client::connect(&cluster.node(first).address()).ok()?;
        let response = client.try_call(12, &fetch_request(&topic, 0, 4)).ok()?;
        let code = response.responses[0].partitions[0].error_code;
        (code == ErrorCode::NotLeaderOrFollower.code()).then_some(code)
    });
    assert!(code.is_some(), "a consumer of the other leader's records would lose its position");
    // O112: it is out of service, and there is no controller that could let it go.
    cluster.node(first).stop();
    assert!(cluster.node(first).data().join(".kafka_cleanshutdown").exists());
}

/// Its producers have nothing to send again, for which they would pause.
#[test]
fn a_leader_that_stops_brings_its_records_to_the_next() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("handed-over", 1, &[("min.insync.replicas", "2")]);
    cluster.write(&topic, "first");
    let mut written = vec!["first".to_owned()];
    // A machine that is busy may take the time that there is for it.
    let brought = (0..10).any(|round| {
        let leader = cluster.leader(&topic, 0);
        let other = leader % 3 + 1;
        let (mut client, mut witness) =
            (cluster.node(leader).connect(), cluster.node(other).connect());
        assert!(client.metadata_has_brokers());
        let pid = cluster.node(leader).pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
        kill_process(pid.expect("it runs"), Signal::TERM).expect("it is told");
        let mut has_moved = false;
        let brought = (0..).find_map(|sequence| {
            let value = format!("{round}-{sequence}");
            let record = Record::value(&value).at(now_ms());
            let batch = Batch::of(vec![record]).from_producer(round, 0, sequence).bytes();
            // The leader does not wait for a producer that pauses.
            let Ok(answer) = client.try_produce(12, &topic, 0, -1, batch) else {
                return Some(false);
            };
            if answer.error_code != 0 {
                assert_eq!(answer.error_code, ErrorCode::NotLeaderOrFollower.code(), "{value}");
                assert_ne!(answer.current_leader.leader_id.0, leader);
                return Some(false);
            }
            assert_eq!(answer.base_offset, i64::try_from(written.len()).expect("few"));
            written.push(value);
            let had_moved = has_moved;
            let seen = witness.metadata(9, &[&topic], false);
            has_moved = seen.topics[0].partitions[0].leader_id.0 != leader;
            had_moved.then_some(true)
        });
        drop(client);
        assert!(cluster.node(leader).wait().success());
        let expected: Vec<_> = written.iter().map(String::as_str).collect();
        crate::cluster::recovery::await_values(&cluster, &topic, &expected).expect("all records");
        cluster.node(leader).start_again();
        cluster.await_in_sync(&topic);
        brought == Some(true)
    });
    assert!(brought, "{written:?}");
}

#[test]
fn brokers_serve_on_while_there_is_no_controller() {
    let session = Duration::from_millis(1500);
    let (mut cluster, mut controllers) = Cluster::start_apart(
        2,
        1,
        &[
            ("broker.session.timeout.ms", "1500"),
            ("broker.heartbeat.interval.ms", "50"),
            ("replica.fetch.wait.max.ms", "100"),
        ],
    );
    let topic = cluster.create_topic("alone", 1, &[("min.insync.replicas", "2")]);
    assert_eq!(cluster.write(&topic, "before"), 0);
    controllers[0].kill();
    let (killed, mut offset) = (Instant::now(), 0);
    while killed.elapsed() < 4 * session {
        offset += 1;
        let leader = cluster.leader(&topic, 0);
        let batch = Batch::of(vec![Record::value("after").at(now_ms())]).bytes();
        let answer = cluster.node(leader).connect().produce(&topic, 0, batch);
        assert_eq!((answer.error_code, answer.base_offset), (0, offset));
    }
}

/// O109.
#[test]
fn a_topic_that_was_made_anew_while_a_node_was_away_has_nothing_of_the_old() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("anew", 1, &[]);
    (0..5).for_each(|_| assert!(cluster.write(&topic, "old") >= 0));
    cluster.await_in_sync(&topic);
    cluster.node(3).stop();
    cluster.delete(&topic);
    cluster.create(&topic, 1, &[]);
    assert_eq!(cluster.write(&topic, "new"), 0);
    cluster.node(3).start_again();
    cluster.await_in_sync(&topic);
    cluster.assert_same_bytes(&topic);
}

/// O112.
#[test]
fn a_second_broker_with_an_id_that_is_there_is_turned_away() {
    let (mut cluster, controllers) = Cluster::start_apart(2, 1, &[]);
    let voters = format!("3@{}", controllers[0].controller());
    let patience = ("initial.broker.registration.timeout.ms", "1000");
    let mut twin = cluster.twin("2", &[("controller.quorum.voters", &voters), patience]);
    assert!(!twin.wait().success());
    assert!(twin.has_logged("each node needs a unique node.id"), "{}", twin.log_tail());
    let topic = cluster.create_topic("twin", 1, &[("min.insync.replicas", "2")]);
    assert_eq!(cluster.write(&topic, "by both that were there"), 0);
    // It need not be turned away to stop.
    let patience = ("initial.broker.registration.timeout.ms", "600000");
    let mut twin = cluster.twin("1", &[("controller.quorum.voters", &voters), patience]);
    twin.await_logged("duplicate broker registration for node.id 1");
    twin.stop();
}

#[test]
fn a_broker_whose_id_was_taken_over_is_not_ready_until_it_has_the_id_back() {
    let (mut cluster, controllers) = Cluster::start_apart(1, 1, &[]);
    let (voters, admin) =
        (format!("2@{}", controllers[0].controller()), cluster.pages(1).to_owned());
    let awaits = |status, part: &str| {
        let response = || integration::harness::http::get(&admin, "/readyz").ok();
        let matches = || response().filter(|it| it.status == status && it.body.contains(part));
        assert!(wait_for(LIMIT, matches).is_some(), "{:?}", response());
    };
    awaits(200, "ready");
    // The second process can register once the session of the first has expired.
    cluster.node(1).freeze();
    let mut twin = cluster.twin("1", &[("controller.quorum.voters", &voters)]);
    twin.wait_until_served();
    cluster.node(1).thaw();
    awaits(503, &format!("another process has taken over node.id 1, at {}", twin.address()));
    twin.stop();
    awaits(200, "ready");
}

#[test]
fn groups_go_on_with_another_coordinator() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("groups", 1, &[]);
    let other = cluster.create_topic("others", 1, &[]);
    let find = FindCoordinatorRequest::default().with_key(text("readers"));
    let mut coordinator = || {
        wait_for(LIMIT, || {
            let answer = cluster.connect().try_call(3, &find).ok()?;
            (answer.error_code == 0).then_some(answer.node_id.0)
        })
        .expect("a coordinator")
    };
    let first = coordinator();
    commit(&mut cluster.node(first).connect(), "readers", &topic, 7);
    cluster.node(first).kill();
    let mut coordinator = || {
        wait_for(LIMIT, || {
            let answer = cluster.connect().try_call(3, &find).ok()?;
            (answer.error_code == 0 && answer.node_id.0 != first).then_some(answer.node_id.0)
        })
        .expect("another coordinator")
    };
    let second = coordinator();
    let mut client = cluster.node(second).connect();
    commit(&mut client, "readers", &other, 1);
    assert_eq!(committed(&mut client, "readers", &topic), 7);
}

#[test]
fn a_partition_moves_to_other_nodes_and_leaves_nothing_behind() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("moves", 1, &[]);
    cluster.write(&topic, "a");
    let leader = cluster.leader(&topic, 0);
    let target = if leader == 1 { 2 } else { 1 };
    cluster.reassign(&topic, &[target]);
    assert_eq!(cluster.leader(&topic, 0), target);
    assert_eq!(cluster.write(&topic, "b"), 1);
    let left = wait_for(LIMIT, || {
        let files = cluster.segments(&topic);
        let there = files.iter().filter(|path| path.exists()).count();
        (there == 1).then_some(())
    });
    assert!(left.is_some(), "the others have removed their replicas");
    let read = cluster.node(target).connect().read_committed(&topic, 0);
    assert_eq!(read, ["a", "b"]);
}

#[test]
fn each_node_tells_of_the_cluster_and_a_record_is_read_from_any() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("any", 1, &[]);
    cluster.write(&topic, "a");
    for id in 1..=3 {
        let mut client = cluster.node(id).connect();
        let answer = client.call(1, &DescribeClusterRequest::default().with_endpoint_type(1));
        assert_eq!(answer.brokers.len(), 3, "{answer:?}");
        // O09: a topic that is made by asking.
        let fresh = unique("fresh");
        assert_eq!(client.metadata(9, &[&fresh], true).topics[0].error_code, 3);
        let made = wait_for(LIMIT, || {
            Some(client.metadata(9, &[&fresh], false)).filter(|it| it.topics[0].error_code != 3)
        });
        let made = made.expect("the topic is created");
        let partition = &made.topics[0].partitions[0];
        assert!(partition.error_code == 0 && partition.leader_id.0 > 0, "{made:?}");
        // A follower hears with the next records, or after half a second, that they are committed.
        let read = wait_for(LIMIT, || {
            let request = fetch_request(&topic, 0, 0);
            let answer = client.call(12, &request);
            let partition = &answer.responses[0].partitions[0];
            assert_eq!(partition.error_code, 0, "{answer:?}");
            let records = partition.records.clone().unwrap_or_default();
            (!records.is_empty()).then(|| read(&records).1)
        });
        let read: Vec<Record> = read.expect("it is there");
        assert_eq!(read.len(), 1);
    }
    // O12: who is away is named to those alone who ask for it.
    cluster.node(1).kill();
    let mut client = cluster.node(2).connect();
    let mut told = |all: bool| {
        let request = DescribeClusterRequest::default().with_endpoint_type(1);
        let answer = client.call(2, &request.with_include_fenced_brokers(all));
        let brokers = answer.brokers.iter().map(|it| (it.broker_id.0, it.is_fenced));
        (answer.controller_id.0, brokers.collect::<BTreeMap<_, _>>())
    };
    let others = wait_for(LIMIT, || Some(told(false)).filter(|(_, brokers)| brokers.len() < 3));
    assert_eq!(others, Some((2, BTreeMap::from([(2, false), (3, false)]))));
    assert_eq!(told(true), (2, BTreeMap::from([(1, true), (2, false), (3, false)])));
}

/// As kafka-reassign-partitions does with its throttle: each broker's by one connection.
#[test]
fn configs_of_each_broker_are_changed_by_way_of_any() {
    let mut cluster = Cluster::start(&[]);
    for (id, due) in [("1", 0), ("2", 0), ("3", 0), ("4", 42)] {
        let config = AlterableConfig::default()
            .with_name(text("leader.replication.throttled.rate"))
            .with_value(Some(text("10000000")));
        let resource = AlterConfigsResource::default()
            .with_resource_type(4)
            .with_resource_name(text(id))
            .with_configs(vec![config]);
        let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
        let answer = cluster.node(1).connect().call(1, &request);
        assert_eq!(answer.responses[0].error_code, due, "{answer:?}");
    }
}

#[test]
fn a_transaction_spans_all_nodes() {
    let settings =
        [("transaction.state.log.replication.factor", "3"), ("transaction.state.log.min.isr", "2")];
    let mut cluster = Cluster::start(&settings);
    let topic = cluster.create_topic("spans", 3, &[]);
    let leaders: Vec<_> = (0..3).map(|index| cluster.leader(&topic, index)).collect();
    let mut leaders: Vec<_> = leaders.into_iter().map(|id| cluster.node(id).connect()).collect();
    for (index, leader) in (0..).zip(&mut leaders) {
        eventually(|| leader.try_offset(&topic, index, -1)).expect("the leader serves");
    }
    let mut due = vec![Vec::new(); 3];
    for (generation, commits) in [
        (Generation::First, true),
        (Generation::First, false),
        (Generation::Second, true),
        (Generation::Second, false),
    ] {
        let id = unique("spans");
        let find = FindCoordinatorRequest::default().with_key(text(&id)).with_key_type(1);
        let coordinator = wait_for(LIMIT, || {
            let answer = cluster.connect().try_call(3, &find).ok()?;
            (answer.error_code == 0).then_some(answer.node_id.0)
        });
        let mut coordinator = cluster.node(coordinator.expect("a coordinator")).connect();
        let mut producer = Transactional::named(&mut coordinator, &id, generation, 60_000);
        for (index, leader) in (0..).zip(&mut leaders) {
            let version = match generation {
                Generation::First => {
                    assert_eq!(producer.add(&mut coordinator, 3, &[(&topic, &[index])]), [0]);
                    11
                }
                Generation::Second => 12,
            };
            let answer = producer.produce(leader, version, &topic, index, &id);
            assert_eq!(answer.error_code, 0, "{answer:?}");
        }
        producer.end(&mut coordinator, commits);
        if commits {
            due.iter_mut().for_each(|values| values.push(id.clone()));
        }
        for (index, (leader, due)) in (0..).zip(leaders.iter_mut().zip(&due)) {
            assert_eq!(leader.read_committed(&topic, index), *due, "{generation:?} {commits}");
        }
    }
}

#[test]
fn nodes_that_stop_together_stop_cleanly() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("stops", 60, &[]);
    for round in 0..5 {
        cluster.write(&topic, "a");
        // Each hears that the other is gone when it has closed its logs.
        for id in [2, 3] {
            let pid = cluster.node(id).pid().and_then(|pid| Pid::from_raw(pid.cast_signed()));
            kill_process(pid.expect("it runs"), Signal::TERM).expect("it is told");
        }
        for id in [2, 3] {
            assert!(cluster.node(id).wait().success());
        }
        for id in [2, 3] {
            cluster.node(id).start_again();
            let node = cluster.node(id);
            assert!(!node.has_logged("unclean shutdown detected"), "{id} in round {round}");
        }
        cluster.await_in_sync(&topic);
    }
}
