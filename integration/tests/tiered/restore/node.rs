//! What a backup holds, and what a restore brings back or leaves out.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::{Cluster, Kind, eventually, retry_write};
use integration::wire::batch::Record;
use integration::wire::requests::{text, topic_name};
use integration::wire::router::{Router, success};
use integration::wire::transactions::{self, Generation, Transactional};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::{AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest};

use super::{
    ACCEPT, COMPACTED, FREQUENT, PARTIAL, Single, assert_has, await_backup, await_uploads, destroy,
    put, refusal, restore, router, values,
};
use crate::tiered::tiers::{
    Bucket, EARLIEST, LATEST_TIERED, NO_STATES, TIERED, expect, fill, offset,
};

fn set_share_start(router: &Router, offset: i64) -> Result<()> {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default().with_topic_name(topic_name("events"));
    let request = AlterShareGroupOffsetsRequest::default()
        .with_group_id(text("queue").into())
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    let response = router.coordinator(0, "queue")?.try_call(0, &request)?;
    success("AlterShareGroupOffsets", response.error_code)?;
    success("AlterShareGroupOffsets", response.responses[0].partitions[0].error_code)?;
    ensure!(eventually(|| share_start(router))? == offset, "{response:?}");
    Ok(())
}

fn share_start(router: &Router) -> Result<i64> {
    let group =
        DescribeShareGroupOffsetsRequestGroup::default().with_group_id(text("queue").into());
    let request =
        DescribeShareGroupOffsetsRequest::default().with_groups(vec![group.with_topics(None)]);
    let response = router.coordinator(0, "queue")?.try_call(0, &request)?;
    let partition = &response.groups[0].topics.first().context("no topic")?.partitions[0];
    success("DescribeShareGroupOffsets", partition.error_code).map(|()| partition.start_offset)
}

#[test]
fn a_restore_keeps_deletions_and_retention_and_reports_what_is_missing() -> Result<()> {
    let mut it = Single::start(&[
        ("log.retention.ms", "-1"),
        ("kelda.backup.include.all.topics", "false"),
        NO_STATES,
    ]);
    fill(&mut it.create("events", &TIERED)?, "events", 300)?;
    put(&mut it.create("gone", &COMPACTED)?, "gone", "k", Some("v"))?;
    await_backup(&it.cluster)?;
    assert_eq!(it.copies(".chunk").len(), 1);
    it.router.delete("events")?;
    it.router.delete("gone")?;
    await_backup(&it.cluster)?;
    assert_eq!(it.copies("").len(), 0);

    // Only the node's file keeps these records, which are from 1970.
    let mut client = it.create("events", &TIERED[..4])?;
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    assert_eq!(offset(&mut client, "events", LATEST_TIERED)?, 99);
    assert_eq!(client.delete_records("events", 0, 24), (0, 24));
    fill(&mut it.create("local", &[])?, "local", 10)?;
    it.create("table", &[("cleanup.policy", "compact,delete")])?;
    ["a", "b", "c"].iter().try_for_each(|key| put(&mut client, "table", key, Some(key)))?;
    await_backup(&it.cluster)?;
    assert_eq!(client.delete_records("table", 0, 1), (0, 1));
    retry_write(|| it.router.commit("ahead", "events", 104))?;
    retry_write(|| it.router.commit("behind", "local", 4))?;
    retry_write(|| set_share_start(&it.router, 103))?;
    let open = Transactional::named(&mut client, "open", Generation::Second, 600_000);
    let mut batch = open.batch("table", 0, "");
    batch.records = vec![Record::keyed("b", "undecided")];
    assert_eq!(
        transactions::produce(&mut client, 12, Some("open"), "table", 0, &batch).error_code,
        0
    );
    it.back_up_and_destroy()?;

    it.node().set("log.retention.ms", "604800000");
    assert_has(&refusal(it.node(), &["--apply"]), "pass --accept-missing");
    assert!(!it.node().data().exists());
    let report = it.restore(&[ACCEPT])?;
    for line in [
        "events-0: offsets 100 to 103 (not uploaded)",
        "local-0: offsets 0 to 9 (not tiered)",
        &format!("table-0: producer {}, from offset 3", open.producer_id),
        "group \"ahead\", events-0: from 104 to 100",
        "retention.ms=-1",
    ] {
        assert_has(&report, line);
    }
    assert!(it.router.partition("gone", 0).is_err());
    assert_eq!(eventually(|| it.router.committed("ahead"))?, Some(100));
    assert_eq!(eventually(|| it.router.committed("behind"))?, Some(10));
    assert_eq!(eventually(|| share_start(&it.router))?, 100);
    let mut client = it.node().connect();
    retry_write(|| put(&mut client, "table", "d", Some("d")))?;
    assert_eq!(values(&it.router, "table")?, ["b", "c", "d"]);
    assert_eq!(offset(&mut client, "local", EARLIEST)?, 10);
    fill(&mut client, "events", 204)?;
    await_uploads(&mut client, "events", 200)?;
    it.node().kill();
    it.node().start_again();
    let mut client = it.node().connect();
    expect(&mut client, "events", 24..204)?;

    // The restored cluster owns the old segments too.
    client.delete_records("events", 0, 150);
    it.bucket.await_objects("events", |bases| bases.iter().all(|base| *base >= 150))?;
    await_backup(&it.cluster)?;
    let counts =
        ["plans", "owners", "leases", "metadata"].map(|name| it.backup_objects(name).len());
    assert_eq!(counts, [0, 2, 1, 2], "the owners are one generation and its terms");
    Ok(())
}

#[test]
fn a_restored_cluster_finishes_an_interrupted_deletion_and_keeps_an_only_copy() -> Result<()> {
    let mut it = Single::start(&PARTIAL);
    let mut client = it.create("events", &TIERED)?;
    fill(&mut client, "events", 54)?;
    await_uploads(&mut client, "events", 50)?;
    let logs = it.bucket.objects("events", ".log");
    let read = |at: usize| fs::read(&logs[at]);
    let (deleted, replaced) = (read(1)?, read(3)?);
    let local = it.node().data().join(format!("events-0/{:020}.log", 50));
    let longer = [read(3)?, read(4)?, fs::read(local)?].concat();
    assert_eq!(client.delete_records("events", 0, 24), (0, 24));
    it.bucket.await_objects("events", |bases| bases.iter().all(|base| *base >= 20))?;
    it.back_up_and_destroy()?;

    // The base offset, the end of the name, the contents, and whether the object must stay.
    let leftovers = [
        (0, "A.indexes", &b"indexes"[..], false),
        (10, "A.log", &deleted, false),
        (10, "Q.log", &deleted[..deleted.len() - 1], true),
        (30, "A.log", &replaced, false),
        (30, "Q.log", &longer, true),
    ];
    let path = |base, end| logs[0].with_file_name(format!("{base:020}-{base:A<21}{end}"));
    leftovers.iter().try_for_each(|(base, end, bytes, _)| fs::write(path(*base, *end), bytes))?;
    assert_has(&it.restore(&[ACCEPT])?, "events-0: offsets 50 to 53 (not uploaded)");
    it.bucket.await_objects("events", |bases| bases.len() <= 3 * 3 + 2)?;
    await_backup(&it.cluster)?;
    for (base, end, _, stays) in leftovers {
        assert_eq!(path(base, end).exists(), stays, "{base} {end}");
    }
    expect(&mut it.node().connect(), "events", 24..50)
}

#[test]
fn a_copy_grows_by_new_records_and_starts_again_after_a_missed_tombstone() -> Result<()> {
    let mut it = Single::start(&[("log.cleaner.backoff.ms", "50"), NO_STATES]);
    let configs = [
        ("cleanup.policy", "compact"),
        ("internal.segment.bytes", "1024"),
        ("delete.retention.ms", "0"),
        ("min.cleanable.dirty.ratio", "0"),
    ];
    let mut client = it.create("table", &configs)?;
    put(&mut client, "table", "secret", Some("secret"))?;
    await_backup(&it.cluster)?;
    let first = it.copies(".chunk");
    it.node().kill();
    it.node().start_again();
    retry_write(|| put(&mut it.node().connect(), "table", "public", Some("public")))?;
    await_backup(&it.cluster)?;
    let uploaded = it.cluster.scrape(1).value("kelda_backup_uploaded_bytes_total");
    assert_eq!(uploaded, Some(fs::metadata(&first[0])?.len() as f64), "one batch");
    let objects = (it.copies(""), it.backup_objects("metadata"));
    await_backup(&it.cluster)?;
    assert_eq!((it.copies(""), it.backup_objects("metadata")), objects, "an idle cluster");

    let restart = |it: &mut Single, interval| {
        it.node().stop();
        it.node().set("kelda.backup.interval.ms", interval);
        it.node().start_again();
        it.node().connect()
    };
    let mut client = restart(&mut it, "0");
    retry_write(|| put(&mut client, "table", "secret", None))?;
    eventually(|| {
        retry_write(|| put(&mut client, "table", "filler", Some(&"x".repeat(600))))?;
        let (_, records) = client.try_read("table", 0, false)?;
        ensure!(records.iter().all(|it| it.key.as_deref() != Some(b"secret")), "not compacted");
        Ok(())
    })?;
    restart(&mut it, "200");
    values(&it.router, "table")?;
    eventually(|| (!first[0].exists()).then_some(()).context("the first copy stays"))?;
    it.back_up_and_destroy()?;
    it.restore(&[])?;
    assert_eq!(values(&it.router, "table")?[0], "public");
    Ok(())
}

#[test]
fn a_copy_of_many_small_objects_is_replaced_by_a_few_large_ones() -> Result<()> {
    let mut it = Single::start(&[("kelda.backup.interval.ms", "10"), NO_STATES]);
    let (mut client, mut written) = (it.create("table", &COMPACTED)?, Vec::new());
    for key in 0..44 {
        written.push(key.to_string().repeat(if key < 38 { 1 } else { 400_000 }));
        put(&mut client, "table", &key.to_string(), Some(&written[key]))?;
        if key < 38 {
            await_backup(&it.cluster)?;
        }
    }
    it.back_up_and_destroy()?;
    assert!(it.copies("").len() < 20, "{:?}", it.copies(""));
    it.restore(&[])?;
    assert!(values(&it.router, "table")? == written);
    Ok(())
}

#[test]
fn deletions_do_not_wait_for_the_interval_and_a_plain_broker_is_restored() -> Result<()> {
    let bucket = Bucket::new();
    let settings =
        bucket.settings(&[("kelda.backup.interval.ms", "3600000"), PARTIAL[0], PARTIAL[1]]);
    let mut cluster = Cluster::start_pair(Kind::Kelda, Kind::Kelda, &settings);
    let router = router(&cluster);
    retry_write(|| router.create("events", &[&[2]], &TIERED))?;
    let mut client = cluster.node(2).connect();
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    let mut await_plan = |line: &str| {
        eventually(|| {
            let plan = restore(cluster.node(1), &[])?;
            ensure!(plan.contains(line), "{plan}");
            Ok(())
        })
    };
    router.create("local", &[&[2]], &[("retention.ms", "-1")])?;
    await_plan("events-0: offsets 100 to 103")?;
    fill(&mut client, "local", 10)?;
    client.delete_records("events", 0, 4);
    client.delete_records("local", 0, 4);
    await_plan("local-0: offsets 4 to 9")?;
    destroy(&mut cluster);

    // Otherwise the restore waits for a minute.
    fs::remove_dir_all(bucket.root().join("kelda-backup/leases"))?;
    restore(cluster.node(1), &["--apply", "--brokers", "1", ACCEPT])?;
    assert_has(&refusal(cluster.node(2), &["--apply", "--brokers", "1,2"]), "--new-plan");
    cluster.node(1).lose_disk();
    restore(cluster.node(2), &["--apply", "--new-plan", ACCEPT])?;
    restore(cluster.node(1), &["--apply"])?;
    cluster.start_all();
    expect(&mut cluster.node(2).connect(), "events", 4..100)
}

#[test]
fn a_cluster_is_restored_onto_other_brokers_with_a_dynamic_quorum() -> Result<()> {
    let bucket = Bucket::new();
    let settings = bucket.settings(&FREQUENT);
    let mut old = Cluster::start(&settings);
    old.create("events", 1, &TIERED);
    let mut leader = eventually(|| router(&old).leader("events", 0))?;
    fill(&mut leader, "events", 104)?;
    await_uploads(&mut leader, "events", 100)?;
    await_backup(&old)?;
    destroy(&mut old);

    // Node 11 is the first voter, 12 a controller that joins, and 13 is never restored.
    let mut new = Cluster::unstarted(3, &settings);
    let controller = new.node(1).controller();
    for (id, node) in (11..).zip(&new.nodes) {
        node.set("node.id", &format!("{id}"));
        node.set("controller.quorum.voters", "");
        node.set("controller.quorum.bootstrap.servers", &controller);
        node.set("controller.quorum.auto.join.enable", "true");
    }
    assert_has(&refusal(new.node(1), &["--apply", "--standalone"]), "--brokers");
    restore(new.node(1), &["--apply", "--standalone", "--brokers", "11,12,13"])?;
    restore(new.node(2), &["--apply", "--no-initial-controllers"])?;
    new.start_all();
    let router = router(&new);
    eventually(|| router.all_in_sync())?;
    new.voters(|voters| voters.len() == 3);
    retry_write(|| router.reassign("events", 0, &[13]))?;
    expect(&mut new.node(3).connect(), "events", 0..104)
}
