//! One cluster to a prefix.

use std::fs;
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Result, ensure};
use integration::harness::{Cluster, build_kelda, eventually, http, retry_write, run};

use super::{
    LIMIT, Single, assert_has, await_backup, await_uploads, one_node, refusal, restore, router,
};
use crate::tiered::tiers::{LATEST_TIERED, TIERED, await_local_start, expect, fill, list, offset};

fn with_records() -> Result<Single> {
    // The lease lasts for three intervals, which must outlast a stall of a busy machine.
    let mut it = Single::start(&[("kelda.backup.interval.ms", "2000")]);
    let mut client = it.create("events", &TIERED)?;
    fill(&mut client, "events", 104)?;
    await_uploads(&mut client, "events", 100)?;
    await_backup(&it.cluster)?;
    Ok(it)
}

fn await_line(cluster: &mut Cluster, text: &str) -> Result<()> {
    eventually(|| {
        ensure!(cluster.node(1).has_logged(text), "{text:?} was not logged");
        Ok(())
    })
}

fn await_lockout(cluster: &mut Cluster) -> Result<()> {
    await_line(cluster, "owns the prefix")?;
    assert_eq!(cluster.scrape(1).value("kelda_remote_storage_owned"), Some(0.0));
    let diagnosis = http::get(cluster.pages(1), "/diagnosis")?.body;
    assert_has(&diagnosis, "cannot write to the object store");
    Ok(())
}

#[test]
fn a_live_cluster_keeps_its_prefix_and_a_replaced_one_loses_it() -> Result<()> {
    let mut old = with_records()?;
    let mut new = one_node(&old.bucket.settings(&[]));
    // The store's clock is far behind.
    fs::File::open(&old.backup_objects("leases")[0])?.set_modified(SystemTime::UNIX_EPOCH)?;
    assert_has(&refusal(new.node(1), &["--apply"]), "a live cluster owns");
    assert!(list(&new.node(1).data()).is_empty());
    assert_has(&refusal(old.node(), &["--apply"]), "is not empty");

    let mut drill = one_node(&old.bucket.settings(&[("kelda.remote.storage.read.only", "true")]));
    restore(drill.node(1), &["--apply"])?;
    drill.start_all();
    expect(&mut drill.node(1).connect(), "events", 0..100)?;
    router(&drill).delete("events")?;
    await_backup(&old.cluster)?;

    old.node().freeze();
    restore(new.node(1), &["--apply"])?;
    old.node().thaw();
    retry_write(|| old.router.delete("events"))?;
    await_lockout(&mut old.cluster)?;
    new.start_all();
    await_backup(&new)?;
    expect(&mut new.node(1).connect(), "events", 0..100)
}

#[test]
fn a_node_that_starts_empty_with_the_same_cluster_id_leaves_the_backup_alone() -> Result<()> {
    let mut it = with_records()?;
    let cluster_id = it.router.metadata()?.cluster_id.unwrap_or_default();
    it.node().set("kelda.cluster.id", &cluster_id);
    let objects = |it: &Single| (it.backup_objects("metadata"), it.bucket.objects("events", ""));
    super::destroy(&mut it.cluster);
    let before = objects(&it);
    for has_owner_object in [true, false] {
        if !has_owner_object {
            fs::remove_dir_all(it.bucket.root().join("kelda-backup/owners"))?;
        }
        it.node().clear_log();
        it.cluster.start_all();
        let mut client = it.create("events", &TIERED)?;
        fill(&mut client, "events", 200)?;
        await_lockout(&mut it.cluster)?;
        expect(&mut client, "events", 0..200)?;
        assert_eq!(eventually(|| offset(&mut client, "events", LATEST_TIERED))?, -1);
        super::destroy(&mut it.cluster);
        assert_eq!(objects(&it), before);
    }
    it.restore(&[])?;
    expect(&mut it.node().connect(), "events", 0..100)
}

#[test]
fn a_broker_with_remote_records_uploads_nothing_to_an_unmounted_store() -> Result<()> {
    let mut it = with_records()?;
    await_local_start(&mut it.node().connect(), "events", 50)?;
    it.node().stop();
    let (root, unmounted) = (it.bucket.root(), it.bucket.root().with_extension("unmounted"));
    fs::rename(&root, &unmounted)?;
    it.node().start_again();
    let mut client = it.node().connect();
    fill(&mut client, "events", 204)?;
    await_line(&mut it.cluster, "lacks the cluster's remote segments")?;
    // This fails unless the directory is still empty.
    fs::rename(&unmounted, &root)?;
    await_uploads(&mut client, "events", 200)?;
    expect(&mut client, "events", 0..204)
}

#[test]
fn older_directories_write_nothing_until_they_are_marked_and_take_the_prefix_over() -> Result<()> {
    let mut it = with_records()?;
    it.node().stop();
    let (data, copy) = (it.node().data(), it.bucket.root().with_extension("copy"));
    run(Command::new("cp").arg("-a").args([&data, &copy]), LIMIT)?;
    it.node().start_again();
    it.node().stop();
    it.node().start_again();
    it.create("later", &[])?;
    it.back_up_and_destroy()?;
    run(Command::new("cp").arg("-aT").args([&copy, &data]), LIMIT)?;
    it.node().start_again();
    await_line(&mut it.cluster, "another copy of this cluster owns the prefix")?;

    it.node().stop();
    run(Command::new(build_kelda()).args(["log", "mark-restored"]).arg(&data), LIMIT)?;
    it.node().start_again();
    await_line(&mut it.cluster, "has not taken the prefix over")?;
    assert_has(&restore(it.node(), &["--take-over"])?, "Nothing was changed");
    assert_eq!(it.cluster.scrape(1).value("kelda_remote_storage_owned"), Some(0.0));
    restore(it.node(), &["--take-over", "--apply"])?;
    let mut client = it.node().connect();
    fill(&mut client, "events", 204)?;
    await_uploads(&mut client, "events", 200)?;
    it.back_up_and_destroy()?;
    assert!(!it.restore(&[])?.contains("later: "));
    expect(&mut it.node().connect(), "events", 0..200)
}

#[test]
fn a_restored_log_starts_after_the_segments_that_were_deleted_since_the_copy() -> Result<()> {
    let mut it = with_records()?;
    await_local_start(&mut it.node().connect(), "events", 70)?;
    it.node().stop();
    let (data, copy) = (it.node().data(), it.bucket.root().with_extension("copy"));
    run(Command::new("cp").arg("-a").args([&data, &copy]), LIMIT)?;
    it.node().start_again();
    let mut client = it.node().connect();
    expect(&mut client, "events", 0..104)?;
    assert_eq!(client.delete_records("events", 0, 35), (0, 35));
    it.bucket.await_objects("events", |bases| bases.first() == Some(&30))?;
    super::destroy(&mut it.cluster);
    run(Command::new("cp").arg("-aT").args([&copy, &data]), LIMIT)?;
    run(Command::new(build_kelda()).args(["log", "mark-restored"]).arg(&data), LIMIT)?;
    restore(it.node(), &["--take-over", "--apply"])?;
    it.node().start_again();
    expect(&mut it.node().connect(), "events", 30..104)
}

#[test]
fn a_copy_of_a_running_node_is_fenced_and_deletes_nothing() -> Result<()> {
    let mut it = with_records()?;
    await_local_start(&mut it.node().connect(), "events", 70)?;
    let mut staging = one_node(&it.bucket.settings(&[]));
    it.node().freeze();
    run(Command::new("cp").arg("-aT").args([&it.node().data(), &staging.node(1).data()]), LIMIT)?;
    it.node().thaw();
    staging.start_all();
    retry_write(|| router(&staging).delete("events"))?;
    await_lockout(&mut staging)?;
    assert_has(&refusal(staging.node(1), &["--take-over", "--apply"]), "a live cluster owns");
    await_backup(&it.cluster)?;
    expect(&mut it.node().connect(), "events", 0..104)
}
