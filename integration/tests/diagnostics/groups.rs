//! `kelda group lag`, `timeline` and `list`.

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, eventually, http, retry_write};
use integration::load::commit;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_named;
use integration::wire::requests::{text, topic_name};
use integration::wire::router::{Router, success};
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    ConsumerGroupHeartbeatRequest, FindCoordinatorRequest, GroupId, JoinGroupRequest,
};
use serde_json::json;

use super::{kelda, misadvertised};
use crate::faults::support::produce;

const HOUR_MS: i64 = 3_600_000;

fn join(group: &str, protocol_type: &str) -> JoinGroupRequest {
    JoinGroupRequest::default()
        .with_group_id(GroupId(text(group)))
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text(protocol_type))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("p"))])
}

#[test]
fn lag_in_seconds_is_the_age_of_the_first_unconsumed_record() -> Result<()> {
    let broker = Broker::start(&[]);
    let mut client = broker.connect();
    let begin = now_ms();
    // Each batch exceeds the limit of the first Fetch request.
    let record = |hours: i64| Record::value(&"x".repeat(30_000)).at(begin - hours * HOUR_MS);
    for (topic, committed) in [("a", 0), ("b", 1), ("c", 2)] {
        create_named(&mut client, topic, 1, &[]);
        let batch = Batch::of(vec![record(2), record(1)]).bytes();
        assert_eq!(client.produce(topic, 0, batch).error_code, 0);
        commit(&mut client, "g", topic, committed);
    }
    create_named(&mut client, "marker", 1, &[]);
    let mut producer = Transactional::named(&mut client, "p", Generation::First, 600_000);
    producer.write(&mut client, "marker", 0, "v");
    producer.end(&mut client, true);
    commit(&mut client, "g", "marker", 1);

    let lag = format!("group lag g -b {}", broker.address());
    let group = eventually(|| {
        let group = kelda(&format!("{lag} --json"))?.json()?[0].take();
        ensure!(group["lag"] == 4, "{group}");
        Ok(group)
    })?;
    let elapsed = (now_ms() - begin) as f64 / 1e3 + 0.01;
    for (index, age) in [(0, 7200.0), (1, 3600.0)] {
        let seconds = group["partitions"][index]["lag_seconds"].as_f64().context("seconds")?;
        assert!((age..=age + elapsed).contains(&seconds), "{group}");
    }
    assert_eq!(group["partitions"][2]["lag_seconds"], 0.0, "caught up");
    assert_eq!(group["partitions"][3]["lag_seconds"], 0.0, "only a transaction marker is left");
    assert_eq!(group["lag_seconds"], group["partitions"][0]["lag_seconds"]);
    assert!(kelda(&lag)?.out.lines().next().is_some_and(|head| head.ends_with("LOST  SECONDS")));
    Ok(())
}

#[test]
fn lag_counts_partitions_without_a_commit_or_says_that_it_is_partial() -> Result<()> {
    let mut cluster = Cluster::start(&[
        ("group.consumer.max.session.timeout.ms", "600000"),
        ("group.consumer.session.timeout.ms", "600000"),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "3"),
    ]);
    let router = Router::new(cluster.nodes.iter().map(|it| it.address()).collect());
    router.create("t", &[&[1], &[2], &[3]], &[])?;
    for index in 0..3 {
        let records = vec![Record::value("v").at(now_ms() - HOUR_MS); 10];
        produce(&router, "t", index, &Batch::of(records).bytes())?;
    }
    let addresses = [1, 2, 3].map(|id| cluster.node(id).address());
    let run = |node: usize, line: &str| kelda(&format!("{line} -b {}", addresses[node - 1]));
    assert_eq!(run(1, "topic trim t --before-offset 2 --execute")?.code, 0);
    let heartbeat = ConsumerGroupHeartbeatRequest::default()
        .with_group_id(GroupId(text("stuck")))
        .with_member_id(text("m"))
        .with_rebalance_timeout_ms(60_000)
        .with_subscribed_topic_names(Some(vec![topic_name("t")]))
        .with_topic_partitions(Some(Vec::new()));
    eventually(|| {
        let response = router.coordinator(0, "stuck")?.try_call(1, &heartbeat)?;
        success("ConsumerGroupHeartbeat", response.error_code)
    })?;
    retry_write(|| router.commit("manual", "t", 3))?;

    let all = run(1, "group lag --json")?;
    let totals = |at: usize| all.json().map(|it| json!([it[at]["lag"], it[at]["is_complete"]]));
    assert_eq!((all.code, totals(0)?, totals(1)?), (0, json!([7, true]), json!([24, true])));
    assert_eq!([&all.json()?[0]["lag_min"], &all.json()?[1]["lag_min"]], [7, 0]);
    let rows = run(1, "group lag --no-seconds")?.out;
    assert_eq!((rows.matches("<=").count(), rows.matches(" <=8 ").count()), (3, 3), "{rows}");
    let described = run(1, "topic describe t --long")?.out;
    assert!(described.contains("manual  lag 7\n") && described.contains("stuck  lag 0 to 24\n"));
    for (path, part) in [("/groups", ">0 to 24<"), ("/groups/detail?id=stuck", "≤ 8")] {
        eventually(|| {
            let body = http::get(cluster.pages(1), &format!("/console{path}"))?.body;
            ensure!(body.contains(part), "{body}");
            Ok(())
        })?;
    }
    let current = run(1, "group reset manual -t t --to-current --json")?.json()?;
    let only = json!([{"topic": "t", "partition": 0, "committed": 3, "new": 3}]);
    assert_eq!(current["partitions"], only, "no partition gets its first commit");
    assert_eq!(run(1, "group list --state Stabel")?.code, 2);
    let trim = run(1, "topic trim t --all")?;
    assert!(trim.error.contains("stuck has not consumed 24 records"), "{trim:?}");
    let coordinator = eventually(|| {
        let series = r#"kafka_consumergroup_lag_sum{consumergroup="stuck",topic="t"}"#;
        let id = (1..=3).find(|id| cluster.scrape(*id).value(series) == Some(24.0));
        id.context("no broker counts the lag")
    })?;
    let seconds = r#"kafka_consumergroup_group_max_lag_seconds{group="stuck"}"#;
    assert!(cluster.scrape(coordinator).value(seconds) >= Some(3_600.0));
    let bound = r#"kelda_group_lag_uncommitted_records{consumergroup="stuck",topic="t"}"#;
    assert_eq!(cluster.scrape(coordinator).value(bound), Some(24.0));

    // A classic group shows no assignment until its leader has sent SyncGroup.
    let mut subscriber = join("joining", "consumer");
    subscriber.protocols[0].metadata = b"\0\0\0\0\0\x01\0\x01t\xff\xff\xff\xff"[..].into();
    retry_write(|| {
        success("JoinGroup", router.coordinator(0, "joining")?.try_call(3, &subscriber)?.error_code)
    })?;
    let described = run(1, "topic describe t --long")?;
    assert!(described.code == 0 && described.out.contains("joining  lag 0 to 24"), "{described:?}");
    // These members' subscriptions cannot be read.
    retry_write(|| {
        let joined = router.coordinator(0, "manual")?.try_call(3, &join("manual", "consumer"))?;
        success("JoinGroup", joined.error_code)
    })?;
    let rebalancing = run(1, "group lag manual")?;
    assert!(rebalancing.code == 4 && rebalancing.error.contains("rebalance"), "{rebalancing:?}");

    cluster.node(coordinator % 3 + 1).stop();
    let node = usize::try_from(coordinator)?;
    eventually(|| {
        let (lag, list) = (run(node, "group lag stuck --json")?, run(node, "group list")?);
        ensure!(lag.code == 4 && lag.json()?[0]["is_complete"] == false, "{lag:?}");
        ensure!(list.code == 4 && list.out.contains("stuck"), "{list:?}");
        Ok(())
    })
}

#[test]
fn the_timeline_is_found_through_every_broker() -> Result<()> {
    let mut cluster = Cluster::start(&[("group.initial.rebalance.delay.ms", "0")]);
    let member = eventually(|| {
        let find = FindCoordinatorRequest::default().with_key(text("g"));
        let found = cluster.connect().call(3, &find);
        ensure!(found.error_code == 0, "{found:?}");
        let joined = cluster.node(found.node_id.0).connect().call(3, &join("g", "other"));
        ensure!(joined.error_code == 0, "{joined:?}");
        Ok(joined.member_id)
    })?;
    for node in &cluster.nodes {
        let run = kelda(&format!("group timeline g -b {}", node.address()))?;
        assert!(run.code == 0 && run.out.contains(member.as_str()), "{run:?}");
    }
    let run = kelda(&format!("group timeline gg -b {}", cluster.node(1).address()))?;
    assert!(run.code == 3 && run.error.contains("group gg not found"), "{run:?}");
    Ok(())
}

#[test]
fn a_failed_listing_names_the_broker() -> Result<()> {
    let (_broker, real, wrong) = misadvertised();
    let run = kelda(&format!("group list --timeout 1 -b {real}"))?;
    assert!(run.code == 5 && run.error.contains(&format!("on broker 1 ({wrong})")), "{run:?}");
    Ok(())
}
