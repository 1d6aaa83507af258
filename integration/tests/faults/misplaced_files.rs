//! Files that an operator moved, copied, left behind or restored, and data that is set aside.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::{Cluster, build_kelda, eventually};
use integration::wire::router::Router;

use crate::support::{
    ALL, await_removal, execute, find, lead, name, start, two_directories, unstarted, until,
    values, write,
};

fn kelda_log(arguments: &[&str], path: &Path) -> Result<(bool, String)> {
    let output = Command::new(build_kelda()).arg("log").args(arguments).arg(path).output()?;
    Ok((output.status.success(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

fn entries(dir: &Path, selects: impl Fn(&str) -> bool) -> Result<Vec<PathBuf>> {
    let all = fs::read_dir(dir)?.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    Ok(all.into_iter().filter(|path| selects(name(path))).collect())
}

fn strays(dir: &Path) -> Result<Vec<PathBuf>> {
    entries(dir, |name| name.ends_with("-stray"))
}

fn move_dot_files(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to)?;
    let hidden = entries(from, |name| name.starts_with('.'))?;
    hidden.iter().try_for_each(|path| Ok(fs::rename(path, to.join(name(path)))?))
}

/// Kills a node whose last record of `t-0` is only in its journal. Returns all records.
fn crash(cluster: &mut Cluster, router: &Router, id: i32) -> Result<Vec<String>> {
    let (data, mut written) = (cluster.node(id).data(), Vec::new());
    until("the node has a journal", || {
        written.extend(write(router, "t", 0, "early", 1)?);
        Ok(data.join("kelda-journals").exists())
    })?;
    written.extend(write(router, "t", 0, "late", 3)?);
    let (segment, _) = eventually(|| find(&data.join("t-0"), "late-2").context("not written"))?;
    cluster.node(id).kill();
    let (_, end) = find(&data.join("t-0"), "late-2").context("not written")?;
    fs::OpenOptions::new().write(true).open(segment)?.set_len(end)?;
    Ok(written)
}

#[test]
fn a_crashed_node_starts_only_with_its_dot_files() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    router.create("t", &[&[1]], &[])?;
    let written = crash(&mut cluster, &router, 1)?;
    let node = cluster.node(1);
    let (data, old) = (node.data(), node.data().with_file_name("old"));
    move_dot_files(&data, &old)?;
    node.spawn();
    assert_eq!(node.wait().code(), Some(1));
    assert!(node.has_logged("hidden files are missing"));
    let (is_intact, report) = kelda_log(&["verify"], &data)?;
    assert!(!is_intact && report.contains("--without-journal"), "{report}");
    move_dot_files(&old, &data)?;
    node.start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn without_its_journal_a_replica_is_fetched_again_or_stays_offline() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[ALL], &[])?;
    router.create("alone", &[&[3]], &[("min.insync.replicas", "1")])?;
    let alone = write(&router, "alone", 0, "record", 2)?;
    let written = crash(&mut cluster, &router, 3)?;
    let data = cluster.node(3).data();
    move_dot_files(&data, &data.with_file_name("gone"))?;
    assert!(kelda_log(&["repair", "--without-journal", "--apply"], &data)?.0);
    cluster.node(3).start_again();
    until("the record is fetched", || Ok(find(&data.join("t-0"), "late-2").is_some()))?;
    assert_eq!(cluster.status(3, "/healthz")?, 503);
    cluster.node(3).stop();
    let (is_repaired, report) = kelda_log(&["repair", "--apply"], &data.join("alone-0"))?;
    assert!(is_repaired && report.contains("the journal was lost"), "{report}");
    cluster.node(3).start_again();
    let router = lead(&mut cluster, 3)?;
    assert_eq!((values(&router, "t", 0)?, values(&router, "alone", 0)?), (written, alone));
    Ok(())
}

#[test]
fn the_journal_follows_a_partition_that_is_moved_linked_or_late() -> Result<()> {
    for slip in ["moved", "linked", "moved and linked", "late"] {
        let mut cluster = unstarted(1, &[]);
        let [first, second] = two_directories(cluster.node(1));
        cluster.start_all();
        let router = cluster.router();
        router.create("t", &[&[1]], &[])?;
        write(&router, "t", 0, "first", 1)?;
        until("the log is recorded", || {
            Ok(fs::read_to_string(first.join(".kelda_checkpoint"))?.contains(" t 0 "))
        })?;
        let written = crash(&mut cluster, &router, 1)?;
        let home = first.join("t-0");
        let to = if slip.starts_with("moved") {
            second.join("t-0")
        } else {
            first.with_file_name("away")
        };
        fs::rename(&home, &to)?;
        if slip == "late" {
            cluster.node(1).start_again();
            assert!(cluster.node(1).has_logged("put the missing files back"));
            cluster.node(1).stop();
            fs::rename(&to, &home)?;
        } else if slip.ends_with("linked") {
            symlink(&to, &home)?;
        }
        cluster.node(1).start_again();
        assert_eq!(values(&router, "t", 0)?[1..], written, "{slip}");
        assert_eq!(strays(&first)?.len() + strays(&second)?.len(), 0, "{slip}");
    }
    Ok(())
}

#[test]
fn foreign_directories_stay_and_set_aside_data_can_be_restored_or_purged() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    let data = cluster.node(1).data();
    router.create("t", &[&[1], &[1]], &[])?;
    let written = write(&router, "t", 0, "record", 5)?;
    write(&router, "t", 1, "other", 1)?;
    cluster.node(1).stop();
    fs::create_dir(data.join("backup-2026"))?;
    for (from, to) in
        [("t-0", "backup-2026/t-0"), ("t-0", "copy-0"), ("t-0", "../t-0"), ("t-1", "../t-1")]
    {
        execute(Command::new("cp").arg("-a").arg(data.join(from)).arg(data.join(to)))?;
    }
    cluster.node(1).start_again();
    router.delete("t")?;
    await_removal(std::slice::from_ref(&data), "t-")?;
    cluster.node(1).stop();
    // Without their manifests, nothing shows that these are the broker's own directories.
    for dir in ["t-0", "t-1"] {
        fs::rename(data.with_file_name(dir), data.join(dir))?;
        fs::remove_file(data.join(dir).join(".kelda_manifest.deleted"))?;
    }
    cluster.node(1).start_again();
    until("the gauges count both", || {
        Ok(cluster.metric(1, "kelda_log_dir_set_aside_entries")? > 1.0)
    })?;
    assert!(cluster.metric(1, "kelda_log_dir_set_aside_bytes")? > 0.0);
    let mut both = strays(&data)?;
    both.sort();
    let (_, list) = kelda_log(&["set-aside", "--purge"], &data)?;
    assert!(list.contains(" 0-4 ") && list.contains("not in the metadata"), "{list}");
    assert!(!kelda_log(&["set-aside", "--purge", "--apply", "--name", "copy-0"], &data)?.0);
    assert!(kelda_log(&["set-aside", "--purge", "--apply", "--name", name(&both[1])], &data)?.0);
    assert_eq!(strays(&data)?, both[..1]);

    router.create("t", &[&[1]], &[])?;
    cluster.node(1).stop();
    fs::rename(data.join("t-0"), data.with_file_name("empty"))?;
    fs::rename(&both[0], data.join("t-0"))?;
    fs::remove_file(data.join("t-0/partition.metadata"))?;
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    assert!(["backup-2026", "copy-0"].iter().all(|it| find(&data.join(it), "record-4").is_some()));
    Ok(())
}

#[test]
fn a_replica_that_was_reassigned_during_downtime_goes_once_the_leader_has_its_records() -> Result<()>
{
    let (mut cluster, _) = start(3, &[]);
    let router = Router::new(vec![cluster.node(1).address()]);
    router.create("t", &[ALL], &[])?;
    write(&router, "t", 0, "record", 5)?;
    cluster.await_in_sync("t");
    cluster.node(3).stop();
    eventually(|| router.reassign("t", 0, &[1, 2]))?;
    cluster.node(3).start_again();
    await_removal(&[cluster.node(3).data()], "t-")
}
