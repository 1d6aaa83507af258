//! Every stock client reads topics that restarts, elections, compaction, trims and tiering have aged.
#![allow(clippy::unwrap_used, reason = "the helpers of tests fail as the tests do")]

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};
use integration::compat::clients;
use integration::harness::{Cluster, eventually, repository, run};
use integration::wire::Client;
use integration::wire::batch::{self, Batch, Record, now_ms};
use integration::wire::requests::{produce_request, text};
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::{InitProducerIdRequest, TransactionalId};

const COMPACTED: &[(&str, &str)] =
    &[("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
const TIERED: &[(&str, &str)] =
    &[("remote.storage.enable", "true"), ("segment.ms", "1"), ("local.retention.ms", "1")];

/// A batch with only this key comes from a new idempotent producer, so it stays as an empty one.
const ONCE: &str = "a";

struct Topic {
    name: String,
    has_transactions: bool,
    /// The key and the value that a consumer must get at each offset.
    expected: BTreeMap<i64, (String, String)>,
}

impl Topic {
    /// Writes one batch, in a transaction if `commits` is given.
    fn write(&mut self, router: &Router, keys: &[&str], commits: Option<bool>) {
        let mut leader = eventually(|| {
            let mut leader = router.leader(&self.name, 0)?;
            leader.try_offset(&self.name, 0, -1).map(|_| leader)
        })
        .unwrap();
        let value = integration::wire::unique("value");
        let mut batch =
            Batch::of(keys.iter().map(|key| Record::keyed(key, &value).at(now_ms())).collect());
        let mut transaction = commits.map(|commits| {
            let mut coordinator = eventually(|| router.coordinator(1, &value)).unwrap();
            let producer =
                Transactional::named(&mut coordinator, &value, Generation::First, 60_000);
            assert_eq!(producer.add(&mut coordinator, 3, &[(&self.name, &[0])]), [0]);
            (producer, coordinator, commits)
        });
        if let Some((producer, ..)) = &transaction {
            batch = Batch { records: batch.records, ..producer.batch(&self.name, 0, "") };
        }
        if keys == [ONCE] {
            let producer =
                leader.call(1, &InitProducerIdRequest::default().with_transactional_id(None));
            batch = batch.from_producer(producer.producer_id.0, 0, 0);
        }
        let id = commits.map(|_| TransactionalId(text(&value)));
        let request = produce_request(&self.name, 0, -1, batch.bytes()).with_transactional_id(id);
        let response = leader.call(9, &request).responses.remove(0).partition_responses.remove(0);
        assert_eq!(response.error_code, 0, "{}", self.name);
        if let Some((producer, coordinator, commits)) = &mut transaction {
            producer.end(coordinator, *commits);
        }
        for (offset, key) in (response.base_offset..).zip(keys).filter(|_| commits != Some(false)) {
            self.expected.retain(|_, it| it.0 != *key || !self.name.starts_with("compacted"));
            self.expected.insert(offset, (key.to_string(), value.clone()));
        }
    }

    fn is_compacted(&self, leader: &mut Client) -> anyhow::Result<()> {
        let offsets = leader
            .read_all(&self.name, 0, 0)
            .1
            .into_iter()
            .filter(|it| it.value.as_ref().is_some_and(|it| it.starts_with(b"value")));
        ensure!(
            offsets.map(|it| it.offset).eq(self.expected.keys().copied()),
            "{} is not compacted",
            self.name
        );

        Ok(())
    }
}

fn age(cluster: &mut Cluster, router: &Router) -> Vec<Topic> {
    let mut topics = Vec::new();
    for (kind, configs) in [
        ("compacted", COMPACTED),
        ("compacted-then-tiered", COMPACTED),
        ("trimmed", &[]),
        ("tiered", TIERED),
    ] {
        for has_transactions in [false, true] {
            let name = format!("{kind}{}", if has_transactions { "-transactions" } else { "" });
            cluster.create(&name, 1, configs);
            topics.push(Topic { name, has_transactions, expected: BTreeMap::new() });
        }
    }
    for (round, replicas) in [[1, 2, 3], [2, 3, 1], [3, 1, 2], [1, 2, 3]].iter().enumerate() {
        if round == 2 {
            cluster.node(2).kill();
            cluster.node(2).start_again();
        } else if round == 3 {
            cluster.node(3).stop();
            cluster.node(3).start_again();
        }
        eventually(|| router.all_in_sync()).unwrap();
        for topic in &mut topics {
            cluster.reassign(&topic.name, replicas);
            cluster.elect_preferred(&topic.name);
            topic.write(
                router,
                if round == 0 { &["constant", "stable", "a", "b"] } else { &["a", "b"] },
                None,
            );
            topic.write(router, &[ONCE], None);
            for commits in [true, false] {
                topic.write(router, &["b", "c"], topic.has_transactions.then_some(commits));
            }
        }
    }
    for topic in &mut topics {
        ["last-compacted", "end"].into_iter().for_each(|key| topic.write(router, &[key], None));
        let mut leader = router.leader(&topic.name, 0).unwrap();
        if !topic.name.starts_with("compacted") {
            assert_eq!(leader.delete_records(&topic.name, 0, 4), (0, 4));
            topic.expected.retain(|offset, _| *offset >= 4);
        }
        if topic.name.starts_with("compacted") {
            eventually(|| topic.is_compacted(&mut leader)).unwrap();
        }
        if topic.name.contains("tiered") {
            cluster.alter(&topic.name, "cleanup.policy", "delete");
            TIERED.iter().for_each(|(name, value)| cluster.alter(&topic.name, name, value));
            eventually(|| {
                ensure!(
                    leader.list_offset(8, &topic.name, 0, -4).offset > 25,
                    "{} is local",
                    topic.name
                );
                Ok(())
            })
            .unwrap();
        }
        for offset in 4..*topic.expected.keys().next_back().unwrap() {
            let response = eventually(|| {
                leader
                    .fetch(&topic.name, 0, offset)
                    .records
                    .filter(|it| !it.is_empty())
                    .context("still loading")
            });
            let batches = batch::read(&response.unwrap()).0;
            assert!(batches[0].records_count > 0, "{} at {offset}: {batches:?}", topic.name);
        }
    }
    topics
}

#[test]
fn every_client_reads_aged_topics_exactly() {
    let store = tempfile::tempdir().unwrap();
    let url = format!("file://{}", store.path().display());
    let mut cluster = Cluster::start(&[
        ("kelda.remote.storage.url", &url),
        ("log.cleaner.backoff.ms", "100"),
        ("remote.log.manager.task.interval.ms", "500"),
    ]);
    let router = Router::new((1..=3).map(|id| cluster.node(id).address()).collect());
    let topics = age(&mut cluster, &router);
    let mut failures = Vec::new();
    for client in clients().unwrap() {
        // kafka-go's Reader cannot leave out aborted records, on any broker.
        let topics = topics.iter().filter(|it| !it.has_transactions || client.name != "segmentio");
        let mut command = Command::new(repository().join("integration/compat/compat.sh"));
        command.args([&cluster.node(1).address(), &client.name, "--read"]);
        command.args(topics.clone().map(|it| format!("{}:{}", it.name, it.expected.len())));
        let lines = topics
            .flat_map(|it| &it.expected)
            .map(|(offset, (key, value))| format!("{offset}\t{key}\t{value}\n"));
        let (expected, read) = (String::from_iter(lines), run(&command, Duration::from_secs(240)));
        if read.as_ref().ok() != Some(&expected) {
            failures.push(format!("{} read {read:?}, not {expected:?}", client.name));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
