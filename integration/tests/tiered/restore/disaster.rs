//! Three nodes with an S3 server lose all their disks under transactional load, twice.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicI64, Ordering};
use std::thread;

use anyhow::{Result, ensure};
use integration::harness::s3::{self, S3Server};
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::batch::{Record, now_ms};
use integration::wire::requests::{produce_request, text};
use integration::wire::router::{Router, success};
use integration::wire::transactions::{Generation, Transactional};
use protocol_compat::ErrorCode;

use super::{
    COMPACTED, FREQUENT, assert_has, await_backup, await_uploads, destroy, kelda, restore, router,
    values,
};

/// Two tiered topics and a compacted one. Each transaction writes to all of them.
const TOPICS: [&str; 3] = ["orders", "payments", "balances"];

fn is_committed(number: i64) -> bool {
    number % 3 != 1
}

fn producer(router: &Router) -> Result<Transactional> {
    let mut coordinator = eventually(|| router.coordinator(1, "load"))?;
    Ok(Transactional::named(&mut coordinator, "load", Generation::Second, 600_000))
}

/// Repeats a request while its error is retriable. Fails once the nodes are gone.
fn retry(mut send: impl FnMut() -> Result<i16>) -> Result<()> {
    let is_retriable = |code| ErrorCode::from_code(code).is_some_and(|it| it.is_retriable());
    let code = eventually(|| match send() {
        Ok(code) if is_retriable(code) => anyhow::bail!("error {code}"),
        result => Ok(result),
    })?;
    success("a transactional request", code?)
}

fn transact(router: &Router, producer: &mut Transactional, life: usize, number: i64) -> Result<()> {
    let value = format!("{life} {number}");
    for topic in TOPICS {
        let mut batch = producer.batch(topic, 0, &value);
        batch.records = vec![Record::keyed(&value, &value).at(now_ms())];
        let request = produce_request(topic, 0, -1, batch.bytes())
            .with_transactional_id(Some(text("load").into()));
        retry(|| {
            let response = router.leader(topic, 0)?.try_call(12, &request)?;
            Ok(response.responses[0].partition_responses[0].error_code)
        })?;
    }
    retry(|| {
        let request = producer.end_request(is_committed(number));
        let response = router.coordinator(1, "load")?.try_call(5, &request)?;
        if response.error_code == 0 {
            producer.become_instance(response.producer_id.0, response.producer_epoch);
        }
        Ok(response.error_code)
    })
}

/// Returns the number of transactions that had aged into the bucket, and the group's offset.
fn destroy_under_load(
    cluster: &mut Cluster,
    producer: &mut Transactional,
    life: usize,
) -> Result<(i64, i64)> {
    let (router, done) = (router(cluster), AtomicI64::new(0));
    let await_count = |count| {
        eventually(|| {
            ensure!(done.load(Ordering::SeqCst) >= count, "the load has stalled");
            Ok(())
        })
    };
    thread::scope(|scope| {
        scope.spawn(|| {
            let result = (0..).try_for_each(|number| {
                done.store(number, Ordering::SeqCst);
                transact(&router, producer, life, number)
            });
            println!("the load ended: {result:?}");
        });
        let age = || {
            await_count(20)?;
            await_backup(cluster)?;
            // The next leaders continue the copies and the uploads.
            for topic in TOPICS {
                let mut replicas =
                    Vec::from_iter(router.partition(topic, 0)?.replica_nodes.iter().map(|id| id.0));
                replicas.rotate_left(1);
                router.reassign(topic, 0, &replicas)?;
                cluster.elect_preferred(topic);
            }
            await_count(done.load(Ordering::SeqCst) + 20)?;
            // The markers of the latest transaction may not be written yet.
            let (aged, mut end) = (done.load(Ordering::SeqCst) - 1, 0);
            for topic in ["payments", "orders"] {
                let mut leader = router.leader(topic, 0)?;
                end = eventually(|| leader.try_offset(topic, 0, -1))?;
                await_uploads(&mut leader, topic, end)?;
            }
            retry_write(|| router.commit("readers", "orders", end))?;
            await_backup(cluster)?;
            await_count(done.load(Ordering::SeqCst) + 2)?;
            Ok((aged, end))
        };
        let aged = std::panic::catch_unwind(std::panic::AssertUnwindSafe(age));
        // This also ends the load after a failure.
        destroy(cluster);
        aged.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

#[test]
fn a_cluster_that_is_destroyed_under_load_is_restored_twice() -> Result<()> {
    let server = S3Server::start();
    let store = s3::settings(&server.address());
    let mut settings = Vec::from_iter(store.iter().map(|(name, value)| (*name, &**value)));
    settings.extend(FREQUENT);
    settings.extend([
        ("kelda.remote.upload.max.age.ms", "500"),
        ("kelda.cores", "2"),
        ("auto.leader.rebalance.enable", "false"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
    ]);
    let mut cluster = Cluster::start(&settings);
    let router = router(&cluster);
    // The segments are too large to fill, so only their age causes uploads.
    let tiered = [("remote.storage.enable", "true"), ("max.message.bytes", "765432")];
    retry_write(|| router.create("orders", &[&[1, 2, 3]], &tiered))?;
    router.create("payments", &[&[2, 3, 1]], &tiered)?;
    router.create("balances", &[&[3, 1, 2]], &COMPACTED)?;
    cluster.await_in_sync("balances");
    let identity = || {
        let metadata = router.any()?.try_metadata(12, &TOPICS)?;
        metadata.topics.iter().try_for_each(|it| success("Metadata", it.error_code))?;
        anyhow::Ok((
            metadata.cluster_id,
            BTreeSet::from_iter(metadata.topics.iter().map(|it| it.topic_id)),
        ))
    };
    let (mut current, mut served) = (producer(&router)?, TOPICS.map(|_| Vec::new()));
    let original = eventually(identity)?;

    for life in 0..2 {
        let epoch = router.partition("orders", 0)?.leader_epoch;
        let (aged, committed) = destroy_under_load(&mut cluster, &mut current, life)?;

        assert_has(&restore(cluster.node(1), &[])?, "Nothing was changed");
        assert!(!cluster.node(1).data().exists());
        // The second time, all nodes compete to make the plan.
        for nodes in cluster.nodes.chunks(if life == 0 { 1 } else { 3 }) {
            thread::scope(|scope| {
                let runs = Vec::from_iter(
                    nodes.iter().map(|it| scope.spawn(|| restore(it, &["--apply"]))),
                );
                runs.into_iter().try_for_each(|it| {
                    it.join().expect("no panic").map(|report| println!("{report}"))
                })
            })?;
        }
        cluster.start_all();
        eventually(|| router.all_in_sync())?;
        assert_has(&eventually(|| kelda(cluster.node(1), "cluster status"))?, "healthy");

        assert_eq!(eventually(identity)?, original);
        assert_has(&kelda(cluster.node(2), "topic describe orders")?, "765432");
        assert!(router.partition("orders", 0)?.leader_epoch > epoch + 64);
        assert_eq!(eventually(|| router.committed("readers"))?, Some(committed));
        for (topic, served) in TOPICS.iter().zip(&mut served) {
            let found = values(&router, topic)?;
            let least = served.len() + (0..aged).filter(|it| is_committed(*it)).count();
            let later = (0..).filter(|it| is_committed(*it)).map(|it| format!("{life} {it}"));
            served.extend(later.take(found.len().max(least) - served.len()));
            assert_eq!(found, *served, "{topic}");
        }
        let next = producer(&router)?;
        assert!(next.producer_id > current.producer_id);
        let (code, ..) = current.end_at(&mut router.coordinator(1, "load")?, 5, true);
        assert_eq!(code, ErrorCode::ProducerFenced.code());
        current = next;
    }

    (0..3).try_for_each(|number| transact(&router, &mut current, 2, number))?;
    current.wait_for_state(&mut router.coordinator(1, "load")?, "CompleteCommit");
    for (topic, served) in TOPICS.iter().zip(&mut served) {
        served.extend(["2 0".to_owned(), "2 2".to_owned()]);
        assert_eq!(values(&router, topic)?, *served, "{topic}");
    }
    Ok(())
}
