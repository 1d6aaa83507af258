//! The commands and the console across both tiers.

use anyhow::{Context, Result, ensure};
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::create_named;
use integration::wire::router::Router;
use kafka_protocol::messages::DescribeLogDirsRequest;
use serde_json::Value;

use super::{Node, TOPIC, items, kelda};
use crate::tiered::tiers::{
    Bucket, TIERED, await_local_start, expect, fill, local_segments, value,
};

/// The size of ten records of [`fill`].
const SEGMENT_BYTES: u64 = 875;

fn node() -> Node {
    Node::configured(&[("remote.log.storage.system.enable", "true")])
}

#[test]
fn descriptions_and_pages_have_both_sizes() -> Result<()> {
    let mut node = node();
    let mut client = node.start_filled()?;
    create_named(&mut client, "local", 1, &[]);
    let topics = node.kelda("topic describe local tiered --json")?.json()?;
    let sizes = |at: usize| {
        ["local_bytes", "remote_bytes"].map(|it| topics[at]["partitions"][0][it].as_u64())
    };
    assert_eq!([sizes(0), sizes(1)], [[None; 2], [2, 9].map(|it| Some(it * SEGMENT_BYTES))]);
    let run = node.kelda("topic describe tiered")?;
    assert!(run.out.ends_with("isr 1  local 1.71 KiB  remote 7.69 KiB\n"), "{run:?}");
    for path in ["/console/topics?sort=size", "/console/topics/tiered"] {
        let page = node.page(path)?;
        for part in ["Local size", "1.71 KiB", "Remote size", "7.69 KiB"] {
            assert!(page.contains(part), "{part}: {page}");
        }
    }
    assert!(!node.page("/console/topics/local")?.contains("Remote"));

    let response = client.call(4, &DescribeLogDirsRequest::default().with_topics(None));
    let topic = response.results[0].topics.iter().find(|it| it.name.as_str() == TOPIC);
    let tags = &topic.context("no topic")?.partitions[0].unknown_tagged_fields;
    assert!(tags.is_empty(), "other clients get Kafka's response");
    Ok(())
}

#[test]
fn the_record_browser_pages_through_both_tiers() -> Result<()> {
    let mut node = node();
    node.start_filled()?;
    let browse = |query: &str| {
        let mut next = Some(format!("/console/topics/tiered/records?format=json&{query}"));
        let mut offsets = Vec::new();
        while let Some(path) = next {
            let page: Value = serde_json::from_str(&node.page(&path)?)?;
            offsets.extend(items(&page["records"]).filter_map(|it| it["offset"].as_i64()));
            next = page["next"].as_str().map(str::to_owned);
        }
        anyhow::Ok(offsets)
    };
    assert_eq!(browse("")?, Vec::from_iter((0..100).rev()));
    assert_eq!(browse("from=oldest&committed=1")?, Vec::from_iter(0..100));
    assert_eq!(browse("from=time&at=1325")?, Vec::from_iter(33..100));
    assert_eq!(browse("q=0017")?, [17]);
    Ok(())
}

#[test]
fn consume_reset_and_lag_reach_remote_offsets() -> Result<()> {
    let mut node = node();
    node.start_filled()?;
    let run =
        node.kelda("group reset shop -t tiered --to-datetime 1970-01-01T00:00:01.250Z --execute")?;
    assert_eq!(run.code, 0, "{run:?}");
    eventually(|| {
        let group = &node.kelda("group lag --json")?.json()?[0];
        // The records date from 1970.
        ensure!(group["lag"] == 75 && group["lost"] == 0, "{group}");
        ensure!(group["lag_seconds"].as_f64() > Some(1e9), "{group}");
        let (scrape, labels) = (node.scrape()?, r#"group="shop",partition="0",topic="tiered""#);
        ensure!(
            scrape.value(&format!("kafka_consumergroup_lag{{consumer{labels}}}")) == Some(75.0)
        );
        let seconds = scrape.value(&format!("kafka_consumergroup_group_lag_seconds{{{labels}}}"));
        ensure!(seconds > Some(1e9), "{seconds:?}");
        Ok(())
    })?;
    assert!(node.page("/console/groups")?.contains(">75<"));
    for (start, first) in [("beginning", 0), ("13", 13), ("-55", 45), ("s@1565", 57)] {
        let run = node.kelda(&format!("consume tiered -e -o {start}"))?;
        assert!(run.out.lines().eq((first..100).map(value)), "{start}: {run:?}");
    }
    Ok(())
}

#[test]
fn rebalancing_and_decommissioning_copy_only_the_local_bytes() -> Result<()> {
    let bucket = Bucket::new();
    let replicas = [("rlmm.config.remote.log.metadata.topic.replication.factor", "2")];
    let mut cluster = Cluster::start(&bucket.settings(&replicas));
    let router = Router::new(cluster.nodes.iter().map(|node| node.address()).collect());
    let (mut client, topics) = (cluster.node(1).connect(), ["a", "b", "c"]);
    for topic in topics {
        retry_write(|| router.create(topic, &[&[1]], &TIERED))?;
        fill(&mut client, topic, 100)?;
    }
    topics.iter().try_for_each(|it| await_local_start(&mut client, it, 80).map(drop))?;
    let address = cluster.node(2).address();
    let run = |line: &str| kelda(&format!("{line} --max-disk-percent 100 -b {address}"));
    for command in ["cluster rebalance", "broker decommission 1"] {
        eventually(|| {
            let plan = &run(&format!("{command} --json"))?.json()?["plan"];
            let is_tiered = |it: &&Value| topics.iter().any(|topic| it["topic"] == *topic);
            let moves = Vec::from_iter(items(&plan["moves"]).filter(is_tiered));
            let (local, remote) = (2 * SEGMENT_BYTES, 9 * SEGMENT_BYTES);
            ensure!(
                moves.iter().all(|it| it["bytes"] == local && it["remote_bytes"] == remote),
                "{plan}"
            );
            ensure!(
                !moves.is_empty() && plan["remote_bytes"] == remote * moves.len() as u64,
                "{plan}"
            );
            Ok(())
        })?;
    }
    let done = run("broker decommission 1 --execute")?;
    assert!(done.code == 0 && done.out.contains("23.07 KiB in remote storage"), "{done:?}");
    for topic in topics {
        let moved = cluster.partition(topic, 0, |it| it.leader_id.0 > 1).context("no leader")?;
        let node = cluster.node(moved.leader_id.0);
        node.await_logged("local_log_start=80");
        assert!(local_segments(&node.data(), topic)[0] >= 80);
        expect(&mut node.connect(), topic, 0..100)?;
    }
    Ok(())
}
