//! Earlier states of the backup, and the restore of one topic into a running cluster.

use anyhow::{Context, Result, ensure};
use integration::harness::s3::{self, S3Server};
use integration::harness::s3_proxy::S3Proxy;
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::text;
use integration::wire::router::success;
use integration::wire::transactions::{self, Generation, Transactional};
use integration::wire::{await_leaders, create_named};
use kafka_protocol::messages::{DeleteGroupsRequest, GroupId};
use kelda_objects::PutMode;

use super::{
    ACCEPT, COMPACTED, FREQUENT, Single, assert_has, await_backup, await_uploads, destroy, kelda,
    one_node, put, refusal, restore, restore_command, router, values,
};
use crate::tiered::tiers::{Bucket, EARLIEST, NO_STATES, TIERED, expect, fill, offset};
use crate::tools::monitoring::join_classic;

/// Longer than the default.
const RETENTION: (&str, &str) = ("kelda.backup.retention.ms", "900000000");

#[test]
fn a_deleted_topic_returns_with_its_offsets_and_transactions_while_others_are_served() -> Result<()>
{
    let bucket = Bucket::new();
    let mut cluster = Cluster::start(&bucket.settings(&FREQUENT));
    let (router, address) = (router(&cluster), cluster.node(1).address());
    for (topic, configs) in [("plain", &[][..]), ("tiered", &TIERED[..4]), ("other", &[])] {
        router.create(topic, &[&[1, 2, 3]], configs)?;
        cluster.await_metadata()?;
    }
    let mut leader = eventually(|| router.leader("plain", 0))?;
    let mut coordinator = eventually(|| router.coordinator(1, "pay"))?;
    let mut producer = Transactional::named(&mut coordinator, "pay", Generation::Second, 600_000);
    for number in 0..21 {
        for topic in ["plain", "tiered"] {
            let mut batch = producer.batch(topic, 0, "");
            batch.records = vec![Record::value(&format!("{number:0200}")).at(now_ms())];
            retry_write(|| {
                let response =
                    transactions::produce(&mut leader, 12, Some("pay"), topic, 0, &batch);
                success("Produce", response.error_code)
            })?;
        }
        // The last transaction is still open when the topics are deleted.
        if number < 20 {
            producer.end(&mut coordinator, number % 2 == 0);
        }
    }
    let committed = Vec::from_iter((0..20).step_by(2).map(|number| format!("{number:0200}")));
    assert_eq!(leader.delete_records("plain", 0, 4), (0, 4));
    retry_write(|| router.commit("readers", "plain", 12))?;
    await_uploads(&mut leader, "tiered", 20)?;
    let before = leader.try_read("plain", 0, true)?.1;
    await_backup(&cluster)?;
    router.delete("plain")?;
    router.delete("tiered")?;
    await_backup(&cluster)?;

    let node = cluster.node(1);
    let listed = restore(node, &["--list"])?;
    assert!(listed.contains("  plain") && listed.contains("  tiered"), "{listed}");
    assert_has(&restore(node, &["--topic", "plain"])?, "Open transactions to abort");
    assert!(router.partition("plain", 0).is_err());
    restore(node, &["--topic", "plain", "--apply", "-b", &address])?;
    put(&mut leader, "other", "k", Some("served"))?;
    let mut client = router.leader("plain", 0)?;
    let after = client.try_read("plain", 0, true)?.1;
    assert_eq!(format!("{after:?}"), format!("{before:?}"));
    assert_eq!(offset(&mut client, "plain", EARLIEST)?, 4);
    assert_eq!(eventually(|| router.committed("readers"))?, Some(12));
    put(&mut client, "plain", "k", Some("new"))?;
    assert_eq!(values(&router, "plain")?.last().context("no record")?, "new");
    // The backup may not have the new record yet.
    let again = ["--topic", "plain", "--apply", ACCEPT, "-b", &address];
    assert_has(&refusal(node, &again), "pass --as");
    assert_has(&refusal(node, &["--topic", "unknown"]), "--list");

    restore(node, &["--topic", "tiered", "--as", "copy", "--apply", "-b", &address])?;
    let copied = values(&router, "copy")?;
    assert!(copied.len() >= 5 && committed.starts_with(&copied), "{copied:?}");
    eventually(|| router.all_in_sync())
}

#[test]
fn a_producer_that_outlives_the_restore_of_a_topic_loses_no_record() -> Result<()> {
    let mut it = Single::start(&[NO_STATES]);
    let mut client = it.create("orders", &[])?;
    let mut send = |topic: &str, value: &str| {
        let batch = Batch::of(vec![Record::value(value).at(now_ms())]);
        let batch = Batch { producer_id: 7, producer_epoch: 0, base_sequence: 0, ..batch };
        retry_write(|| {
            success("Produce", client.try_produce(9, topic, 0, -1, batch.bytes())?.error_code)
        })
    };
    let before = now_ms().to_string();
    send("orders", "old")?;
    await_backup(&it.cluster)?;
    let address = it.node().address();
    let flags = ["--topic", "orders", "--as", "copy", "--apply", "-b", &address];
    assert_has(&refusal(it.node(), &[&flags[..], &["--at", &before]].concat()), "no state");
    restore(it.node(), &flags)?;
    it.cluster.await_metadata()?;
    assert!(!kelda(it.node(), "topic describe copy")?.contains("kelda.restore.plan"));
    // Only a topic with that config counts as an interrupted restore.
    kelda(it.node(), "topic create other --config kelda.restore.plan=unknown")?;
    it.cluster.await_metadata()?;
    let other = flags.map(|it| if it == "copy" { "other" } else { it });
    assert_has(&refusal(it.node(), &other), "is being restored from another topic or time");
    send("copy", "new")?;
    assert_eq!(values(&it.router, "copy")?, ["old", "new"]);
    Ok(())
}

#[test]
fn damage_that_is_found_while_writing_ends_the_restore() -> Result<()> {
    let server = S3Server::start();
    let store = s3::settings(&server.address());
    let settings = Vec::from_iter(store.iter().map(|(name, value)| (*name, &**value)));
    let mut cluster = one_node(&settings);
    cluster.start_all();
    let mut client = cluster.connect();
    create_named(&mut client, "plain", 1, &[]);
    await_leaders(&mut client, "plain", 1);
    fill(&mut client, "plain", 10)?;
    await_backup(&cluster)?;
    let time = now_ms().to_string();
    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
        let store = server.store();
        let objects = store.list(store.prefix()).await?;
        let chunk = objects.iter().find(|it| it.key.ends_with(".chunk")).context("no chunk")?;
        let mut bytes = store.get(&chunk.key, None).await?.to_vec();
        bytes[chunk.size as usize / 2] ^= 1;
        anyhow::Ok(store.put(&chunk.key, bytes::Bytes::from(bytes), PutMode::Overwrite).await?)
    })?;
    let address = cluster.node(1).address();
    let flags = ["--topic", "plain", "--as", "copy", "--at", &time, "--apply", "-b", &address];
    assert_has(&refusal(cluster.node(1), &flags), "delete topic copy and pass --accept-damage");

    // The newest state is intact, but not the one that was asked for.
    assert_eq!(client.delete_records("plain", 0, 10), (0, 10));
    await_backup(&cluster)?;
    destroy(&mut cluster);
    cluster.node(1).set("kelda.remote.storage.read.only", "true");
    let refused = refusal(cluster.node(1), &["--at", &time, "--apply"]);
    assert_has(&refused, &format!("--accept-damage --at {time}"));
    Ok(())
}

#[test]
fn a_topic_that_becomes_tiered_keeps_its_copy_until_its_segments_are_uploaded() -> Result<()> {
    let mut it = Single::start(&[("remote.log.manager.copy.max.bytes.per.second", "1")]);
    fill(&mut it.create("events", &[TIERED[1], TIERED[4]])?, "events", 104)?;
    await_backup(&it.cluster)?;
    kelda(it.node(), "topic alter events --config remote.storage.enable=true")?;
    await_backup(&it.cluster)?;
    it.back_up_and_destroy()?;
    it.restore(&[])?;
    expect(&mut it.node().connect(), "events", 0..104)
}

#[test]
fn a_node_that_a_restore_left_out_gets_its_only_replicas_from_the_bucket() -> Result<()> {
    let bucket = Bucket::new();
    let mut cluster = Cluster::start(&bucket.settings(&FREQUENT));
    let router = router(&cluster);
    router.create("sole", &[&[3]], &[("min.insync.replicas", "1"), ("retention.ms", "-1")])?;
    cluster.await_metadata()?;
    fill(&mut cluster.node(3).connect(), "sole", 10)?;
    await_backup(&cluster)?;
    destroy(&mut cluster);
    (1..=2).try_for_each(|id| restore(cluster.node(id), &["--apply"]).map(drop))?;
    cluster.start_all();
    expect(&mut cluster.node(3).connect(), "sole", 0..10)
}

#[test]
fn a_node_goes_back_to_the_time_before_a_mistake() -> Result<()> {
    let mut it = Single::start(&[]);
    let mut client = it.create("events", &TIERED)?;
    fill(&mut client, "events", 104)?;
    fill(&mut it.create("plain", &[("retention.ms", "-1")])?, "plain", 10)?;
    put(&mut it.create("table", &COMPACTED)?, "table", "k", Some("right"))?;
    await_uploads(&mut client, "events", 100)?;
    let time = it.state_time()?;
    put(&mut client, "table", "k", Some("wrong"))?;
    fill(&mut client, "events", 204)?;
    await_uploads(&mut client, "events", 200)?;
    assert_eq!(client.delete_records("events", 0, 150), (0, 150));
    it.router.delete("plain")?;
    put(&mut it.create("later", &COMPACTED)?, "later", "k", Some("abandoned"))?;
    it.back_up_and_destroy()?;

    assert_has(&refusal(it.node(), &["--at", "2020-01-01"]), "no state of that time");
    assert_has(&restore(it.node(), &["--at", &time])?, "topic later is newer");
    it.restore(&["--at", &time])?;
    for _ in 0..2 {
        let mut client = it.node().connect();
        expect(&mut client, "events", 0..104)?;
        expect(&mut client, "plain", 0..10)?;
        assert_eq!(values(&it.router, "table")?, ["right"]);
        // A second restore follows the new timeline.
        it.back_up_and_destroy()?;
        it.restore(&[])?;
    }
    assert_has(&restore(it.node(), &["--list"])?, "  later");
    let address = it.node().address();
    restore(it.node(), &["--topic", "later", "--apply", "-b", &address])?;
    assert_eq!(values(&it.router, "later")?, ["abandoned"]);
    Ok(())
}

#[test]
fn records_that_an_earlier_state_brings_back_stay_in_the_backup() -> Result<()> {
    let mut it = Single::start(&[]);
    fill(&mut it.create("plain", &[("retention.ms", "-1")])?, "plain", 10)?;
    let time = it.state_time()?;
    assert_eq!(it.node().connect().delete_records("plain", 0, 10), (0, 10));
    it.back_up_and_destroy()?;
    // The deletion is now older than the retention.
    it.node().set("kelda.backup.retention.ms", "0");
    it.restore(&["--at", &time])?;
    fill(&mut it.node().connect(), "plain", 16)?;
    it.back_up_and_destroy()?;
    it.restore(&[])?;
    expect(&mut it.node().connect(), "plain", 0..16)
}

#[test]
fn a_deleted_topic_gets_its_offsets_although_their_tombstones_were_backed_up_first() -> Result<()> {
    let mut it = Single::start(&[]);
    // The first state has no topic.
    await_backup(&it.cluster)?;
    fill(&mut it.create("plain", &[("retention.ms", "-1")])?, "plain", 10)?;
    retry_write(|| it.router.commit("group", "plain", 7))?;
    let groups = vec![GroupId(text("group"))];
    let response = it
        .node()
        .connect()
        .try_call(2, &DeleteGroupsRequest::default().with_groups_names(groups))?;
    success("DeleteGroups", response.results[0].error_code)?;
    await_backup(&it.cluster)?;
    it.router.delete("plain")?;
    await_backup(&it.cluster)?;
    let (address, list) = (it.node().address(), restore(it.node(), &["--list"])?);
    let time = list.lines().find_map(|it| it.strip_suffix("plain")).context(list.clone())?;
    assert_has(&restore(it.node(), &["--topic", "plain", "--at", time.trim()])?, "groups 1");
    restore(it.node(), &["--topic", "plain", "--apply", "-b", &address])?;
    assert_eq!(eventually(|| it.router.committed("group"))?, Some(7));

    let first = list.split_once(" from ").and_then(|it| it.1.split_once(" to "));
    assert_has(&restore(it.node(), &["--at", first.context(list.clone())?.0])?, "Contents");

    join_classic(&mut it.node().connect(), "group")?;
    let flags =
        ["--topic", "plain", "--at", time.trim(), "--as", "copy", "--apply", "-b", &address];
    let output = restore_command(it.node(), &flags).output()?;
    assert_has(&String::from_utf8_lossy(&output.stderr), "group group did not get its offsets");
    assert_eq!(output.status.code(), Some(4));
    Ok(())
}

#[test]
fn a_clean_stop_saves_the_last_records_and_offsets() -> Result<()> {
    let mut it = Single::unstarted(&[]);
    it.node().set("kelda.backup.interval.ms", "3600000");
    it.cluster.start_all();
    eventually(|| it.backup_objects("positions").pop().context("no backup yet"))?;
    fill(&mut it.create("plain", &[("retention.ms", "-1")])?, "plain", 10)?;
    retry_write(|| it.router.commit("group", "plain", 7))?;
    it.node().stop();
    it.node().lose_disk();
    // Otherwise the restore would wait a minute for the lease to end.
    it.node().set("kelda.remote.storage.read.only", "true");
    it.restore(&[])?;
    assert_eq!(eventually(|| it.router.committed("group"))?, Some(7));
    expect(&mut it.node().connect(), "plain", 0..10)
}

#[test]
fn the_objects_of_a_deleted_topic_go_once_the_retention_has_passed() -> Result<()> {
    let mut it = Single::start(&[("kelda.backup.retention.ms", "1500")]);
    let mut client = it.create("events", &TIERED)?;
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    put(&mut it.create("table", &COMPACTED)?, "table", "k", Some("v"))?;
    await_backup(&it.cluster)?;
    assert!(!it.copies(".chunk").is_empty());
    it.router.delete("events")?;
    it.router.delete("table")?;
    eventually(|| {
        let left = [it.copies(""), it.bucket.objects("events", "")].concat();
        ensure!(left.is_empty(), "{left:?}");
        ensure!(it.backup_objects("metadata").len() <= 2, "old metadata");
        Ok(())
    })
}

#[test]
fn the_only_replica_comes_back_from_the_bucket_after_its_disk_is_replaced() -> Result<()> {
    let bucket = Bucket::new();
    let mut cluster = Cluster::start(&bucket.settings(&FREQUENT));
    let router = router(&cluster);
    let alone = [("min.insync.replicas", "1")];
    router.create("events", &[&[3]], &[&TIERED[..], &alone].concat())?;
    router.create("table", &[&[3]], &[&COMPACTED[..], &alone].concat())?;
    cluster.await_metadata()?;
    let mut client = cluster.node(3).connect();
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    put(&mut client, "table", "old", Some("old"))?;
    await_backup(&cluster)?;

    let node = cluster.node(3);
    node.kill();
    node.lose_disk();
    node.start_again();
    node.stop();
    for partition in ["events-0", "table-0"] {
        std::fs::create_dir(node.data().join(partition))?;
    }
    node.start_again();
    let mut client = node.connect();
    retry_write(|| put(&mut client, "table", "new", Some("new")))?;
    assert_eq!(values(&router, "table")?, ["old", "new"]);
    expect(&mut client, "events", 0..104)?;
    fill(&mut client, "events", 204)?;
    await_uploads(&mut client, "events", 194)?;
    expect(&mut client, "events", 0..204)
}

#[test]
fn the_requests_of_an_idle_broker_do_not_grow_with_its_partitions() -> Result<()> {
    let server = S3Server::start();
    let proxy = S3Proxy::start(server.address());
    let store = s3::settings(proxy.address());
    let settings = Vec::from_iter(store.iter().map(|(name, value)| (*name, &**value)));
    let mut cluster = one_node(&settings);
    cluster.start_all();
    let mut client = cluster.connect();
    for (topic, partitions) in [("few", 1), ("many", 100)] {
        for (topic, configs) in [(topic.to_owned(), &[][..]), (format!("{topic}-t"), &TIERED[..1])]
        {
            create_named(&mut client, &topic, partitions, configs);
            await_leaders(&mut client, &topic, partitions);
            for index in 0..partitions {
                let batch = Batch::of(vec![Record::value("v").at(now_ms())]).bytes();
                success("Produce", client.produce(&topic, index, batch).error_code)?;
            }
        }
        // Once the partitions are saved, only the broker's own objects remain, however many there are.
        eventually(|| {
            let before = proxy.requests().len();
            (0..5).try_for_each(|_| await_backup(&cluster))?;
            let requests = proxy.requests().split_off(before);
            let is_own = |it: &&String| {
                ["leases", "owners", "policies", "metadata", "positions", "states"]
                    .iter()
                    .any(|name| it.contains(name))
                    && it.contains("kelda-backup")
            };
            ensure!(requests.iter().all(|it| is_own(&it)), "{requests:?}");
            println!("{topic}: {} requests in five backups", requests.len());
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_node_without_the_retention_keeps_earlier_states_until_it_is_set_to_0() -> Result<()> {
    let mut it = Single::start(&[RETENTION]);
    let mut client = it.create("events", &TIERED)?;
    put(&mut it.create("table", &COMPACTED)?, "table", "early", Some("early"))?;
    let early = it.state_time()?;
    put(&mut client, "table", "late", Some("late"))?;
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    let late = it.state_time()?;
    it.back_up_and_destroy()?;

    it.node().unset(RETENTION.0);
    it.restore(&["--at", &early])?;
    assert_eq!(values(&it.router, "table")?, ["early"]);
    it.router.delete("events")?;
    it.router.delete("table")?;
    await_backup(&it.cluster)?;
    it.back_up_and_destroy()?;
    it.restore(&["--at", &late])?;
    assert_eq!(values(&it.router, "table")?, ["early", "late"]);
    expect(&mut it.node().connect(), "events", 0..104)?;
    assert!(it.node().has_logged("this broker keeps them for 900000000 ms"), "{}", it.node().log());

    it.node().stop();
    it.node().set(RETENTION.0, "0");
    it.cluster.start_all();
    eventually(|| it.backup_objects("states").is_empty().then_some(()).context("states remain"))
}

#[test]
fn a_broker_with_a_retention_of_0_spares_the_states_that_the_others_begin_later() -> Result<()> {
    let bucket = Bucket::new();
    let mut cluster = Cluster::start(&bucket.settings(&[&FREQUENT[..], &[NO_STATES]].concat()));
    await_backup(&cluster)?;
    for id in [1, 2] {
        cluster.node(id).stop();
        cluster.node(id).unset(RETENTION.0);
        cluster.node(id).start_again();
    }
    cluster.await_healthy()?;
    await_backup(&cluster)?;
    let router = router(&cluster);
    router.create("gone", &[&[3, 1, 2]], &[("retention.ms", "-1")])?;
    cluster.await_metadata()?;
    fill(&mut cluster.node(3).connect(), "gone", 10)?;
    await_backup(&cluster)?;
    router.delete("gone")?;
    cluster.await_metadata()?;
    // A round deletes objects after it has reported the backup as complete.
    (0..2).try_for_each(|_| await_backup(&cluster))?;
    let address = cluster.node(1).address();
    restore(cluster.node(1), &["--topic", "gone", "--apply", "-b", &address])?;
    expect(&mut eventually(|| router.leader("gone", 0))?, "gone", 0..10)
}
