//! `kelda group lag`, `timeline` and `list`.

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, eventually};
use integration::load::commit;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_named;
use integration::wire::requests::text;
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{FindCoordinatorRequest, GroupId, JoinGroupRequest};

use super::{kelda, misadvertised};

const HOUR_MS: i64 = 3_600_000;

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
fn the_timeline_is_found_through_every_broker() -> Result<()> {
    let mut cluster = Cluster::start(&[("group.initial.rebalance.delay.ms", "0")]);
    let join = JoinGroupRequest::default()
        .with_group_id(GroupId(text("g")))
        .with_session_timeout_ms(60_000)
        .with_rebalance_timeout_ms(60_000)
        .with_protocol_type(text("other"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("p"))]);
    let member = eventually(|| {
        let find = FindCoordinatorRequest::default().with_key(text("g"));
        let found = cluster.connect().call(3, &find);
        ensure!(found.error_code == 0, "{found:?}");
        let joined = cluster.node(found.node_id.0).connect().call(3, &join);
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
