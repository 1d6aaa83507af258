//! The last backup before a trim or a change of configs, and what a failed one reports.

use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, eventually, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::success;

use super::cuts::{RARELY, between_backups};
use super::{ACCEPT, FOREVER, Single, assert_has, kelda, refusal, restore, router};
use crate::tiered::tiers::{Bucket, EARLIEST, TIERED, expect, fill, list, offset};
use crate::tools::operator::Operator;

/// The time that `--list` gives for the first line with this text.
fn listed_time(node: &Broker, text: &str) -> Result<String> {
    eventually(|| {
        let listed = restore(node, &["--list"])?;
        let time = listed.lines().find_map(|it| Some(it.split_once(text)?.0.trim().to_owned()));
        time.context(listed)
    })
}

#[test]
fn the_records_that_a_trim_or_a_config_change_deletes_return() -> Result<()> {
    let mut it = between_backups(&[("log.retention.ms", "-1")])?;
    let address = it.node().address();
    for (topic, configs, change, cause) in [
        ("plain", &[FOREVER][..], "topic trim plain --all --execute", "trim"),
        ("tiered", &TIERED, "topic trim tiered --all --execute", "trim"),
        ("aged", &[FOREVER], "topic alter aged --config retention.ms=1s", "config change"),
        ("usual", &[], "config set --cluster log.retention.ms=1s", "config change"),
    ] {
        let mut client = it.create(topic, configs)?;
        fill(&mut client, topic, 24)?;
        kelda(it.node(), change)?;
        eventually(|| {
            ensure!(offset(&mut client, topic, EARLIEST)? == 24, "{topic} keeps records");
            Ok(())
        })?;
        let time = listed_time(it.node(), &format!("  {cause} of {topic}"))?;
        // The records are from 1970, so the new topic must not inherit the new default.
        eventually(|| {
            let plan = restore(it.node(), &["--topic", topic, "--at", &time])?;
            ensure!(!configs.is_empty() || plan.contains("retention.ms=-1"), "{plan}");
            Ok(())
        })?;
        let copy = format!("{topic}-copy");
        let flags = ["--topic", topic, "--at", &time, "--as", &copy, "--apply", "-b", &address];
        restore(it.node(), &flags)?;
        expect(&mut client, &copy, 0..24)?;
    }
    Ok(())
}

#[test]
fn a_restore_from_just_before_a_trim_names_the_state_with_the_trimmed_records() -> Result<()> {
    let mut it = between_backups(&[])?;
    let mut client = it.create("orders", &[FOREVER])?;
    fill(&mut it.create("app-repartition", &[FOREVER])?, "app-repartition", 4)?;
    fill(&mut client, "orders", 4)?;
    assert_eq!(client.delete_records("orders", 0, 2), (0, 2));
    fill(&mut client, "orders", 10)?;
    let before = now_ms().to_string();
    for (topic, start) in [("app-repartition", 4), ("orders", 10), ("orders", 10)] {
        assert_eq!(client.delete_records(topic, 0, start), (0, start));
    }
    // Neither Kafka Streams nor a trim without effect needs a backup.
    assert_eq!(it.backup_objects("last").len(), 2);
    let refused = refusal(it.node(), &["--topic", "orders", "--at", &before, "--apply"]);
    assert_has(&refused, "orders-0: offsets 4 to 9 (saved before a trim: pass --at ");
    assert_has(&refused, ACCEPT);
    Ok(())
}

#[test]
fn a_trim_leaves_other_topics_to_the_periodic_backup() -> Result<()> {
    let mut it = between_backups(&[])?;
    let mut client = it.create("orders", &[FOREVER])?;
    fill(&mut client, "orders", 4)?;
    // The first periodic backup may still be pending, and then joins this one.
    assert_eq!(client.delete_records("orders", 0, 1), (0, 1));
    fill(&mut it.create("other", &[FOREVER])?, "other", 4)?;
    for start in 2..=4 {
        assert_eq!(client.delete_records("orders", 0, start), (0, start));
    }
    assert_has(&restore(it.node(), &[])?, "other-0: offsets 0 to 3 (not in the backup)");
    Ok(())
}

#[test]
fn a_config_change_reports_its_failed_last_backup() -> Result<()> {
    let mut it = between_backups(&[])?;
    for topic in ["orders", "other"] {
        fill(&mut it.create(topic, &[FOREVER])?, topic, 4)?;
    }
    it.router.delete("other")?;
    let _unblock = block_states(&it)?;
    let line = "topic alter orders --config retention.ms=1d";
    Operator::of(&it.node().address()).says(4, line, "the last backup failed").map(drop)
}

#[test]
fn one_state_has_all_partitions_that_several_leaders_trim() -> Result<()> {
    let bucket = Bucket::new();
    let mut cluster = Cluster::start(&bucket.settings(&[RARELY]));
    let (router, address) = (router(&cluster), cluster.node(1).address());
    retry_write(|| router.create("orders", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[]))?;
    cluster.await_metadata()?;
    eventually(|| {
        let positions = list(&bucket.root().join("kelda-backup/positions"));
        ensure!(positions.len() == 3, "{positions:?}");
        Ok(())
    })?;
    for index in 0..3 {
        let batch = Batch::of(vec![Record::value("last").at(now_ms())]).bytes();
        retry_write(|| {
            let mut leader = router.leader("orders", index)?;
            success(
                "Produce",
                leader.try_produce(9, "orders", index, -1, batch.clone())?.error_code,
            )
        })?;
    }
    let node = cluster.node(1);
    kelda(node, "topic trim orders --all --execute")?;
    let time = listed_time(node, "  trim of orders")?;
    restore(
        node,
        &["--topic", "orders", "--at", &time, "--as", "copy", "--apply", "-b", &address],
    )?;
    assert_eq!(kelda(node, "consume copy -e")?.matches("last").count(), 3);
    Ok(())
}

/// Makes each round fail until the result is called.
fn block_states(it: &Single) -> Result<impl FnOnce() -> Result<()> + use<>> {
    let states = it.bucket.root().join("kelda-backup/states");
    let aside = it.bucket.root().with_extension("aside");
    // A running round may create the directory again.
    fs::rename(&states, &aside)?;
    eventually(|| {
        fs::remove_dir_all(&states).ok();
        Ok(fs::write(&states, "")?)
    })?;
    Ok(move || Ok(fs::remove_file(&states).and_then(|()| fs::rename(&aside, &states))?))
}

#[test]
fn a_last_backup_outlasts_a_failed_round() -> Result<()> {
    let mut it = between_backups(&[])?;
    fill(&mut it.create("orders", &[FOREVER])?, "orders", 10)?;
    let (unblock, address) = (block_states(&it)?, it.node().address());
    thread::scope(|scope| {
        let deletion = scope.spawn(|| it.router.delete("orders"));
        eventually(|| {
            let errors = it.cluster.scrape(1).value("kelda_backup_errors_total");
            ensure!(errors > Some(1.0), "{errors:?} failed rounds");
            Ok(())
        })?;
        unblock()?;
        deletion.join().expect("no panic")
    })?;
    listed_time(it.node(), "  orders")?;
    restore(it.node(), &["--topic", "orders", "--apply", "-b", &address])?;
    expect(&mut it.node().connect(), "orders", 0..10)
}

#[test]
fn a_failed_last_backup_is_reported_to_the_client_and_in_the_plan() -> Result<()> {
    let mut it = between_backups(&[])?;
    for topic in ["deleted", "trimmed", "other"] {
        fill(&mut it.create(topic, &[FOREVER])?, topic, 10)?;
    }
    // This gives the topics a state.
    it.router.delete("other")?;
    let mut client = it.node().connect();
    ["deleted", "trimmed"].iter().try_for_each(|topic| fill(&mut client, topic, 20))?;
    let (unblock, operator) = (block_states(&it)?, Operator::of(&it.node().address()));
    for line in ["topic trim trimmed --all --execute", "topic delete deleted"] {
        operator.says(4, &format!("{line} --timeout 3"), "the last backup failed")?;
    }
    assert!(it.node().has_logged("deleting records without a last backup"));
    unblock()?;
    // A last backup does not wait for the pause after a failure.
    it.create("other", &[FOREVER])?;
    it.router.delete("other")?;
    for (topic, line, cause) in
        [("deleted", "  deleted", "deletion"), ("trimmed", "  trim of trimmed (no last", "trim")]
    {
        let time = listed_time(it.node(), line)?;
        let refused = refusal(it.node(), &["--topic", topic, "--at", &time, "--apply"]);
        assert_has(&refused, &format!("(a {cause} could not save them)"));
        assert_has(&refused, ACCEPT);
    }
    // The plan also reports a deletion whose broker has failed before it could store the result.
    it.backup_objects("last").iter().try_for_each(fs::remove_file)?;
    let plan = restore(it.node(), &["--topic", "deleted"])?;
    assert_has(&plan, "a deletion could not save them");
    assert_has(&plan, ACCEPT);
    Ok(())
}
