//! Files that an operator moved, copied, left behind or restored, and data that is set aside.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use integration::harness::damage::files_in;
use integration::harness::{Broker, Cluster, build_kelda, eventually, retry_write, skip};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::Router;

use super::support::{
    ALL, await_removal, corrupt, execute, find, lead, name, produce, start, two_directories,
    unstarted, until, values, write,
};
use crate::tools::operator::{Operator, contents};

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

fn copy(from: &Path, to: &Path) -> Result<()> {
    execute(Command::new("cp").arg("-a").arg(from).arg(to)).map(drop)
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
    let line = format!("log repair --without-journal --apply {}", data.display());
    Operator::default().declines(&line, "gives up the missing journal", || contents(&data))?;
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
            cluster.node(1).await_logged("put the missing files back");
            cluster.node(1).stop();
            fs::rename(&to, &home)?;
            for (command, path) in
                [("verify", &*home), ("set-aside", home.parent().expect("a log directory"))]
            {
                let (is_ok, report) = kelda_log(&[command], path)?;
                assert!(report.contains("They are not lost"), "{report}");
                assert_eq!(is_ok, command == "set-aside", "{report}");
            }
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
        copy(&data.join(from), &data.join(to))?;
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
    retry_write(|| router.reassign("t", 0, &[1, 2]))?;
    cluster.node(3).start_again();
    await_removal(&[cluster.node(3).data()], "t-")
}

#[test]
fn a_reassigned_replica_stays_if_a_repair_of_the_leader_gave_up_its_records() -> Result<()> {
    let (mut cluster, _) = start(3, &[("min.insync.replicas", "1")]);
    let router = Router::new(vec![cluster.node(1).address()]);
    router.create("t", &[&[1, 3]], &[])?;
    write(&router, "t", 0, "record", 5)?;
    cluster.await_healthy()?;
    cluster.node(3).stop();
    retry_write(|| router.reassign("t", 0, &[1]))?;
    cluster.node(1).stop();
    let dir = cluster.node(1).data().join("t-0");
    let (segment, end) = find(&dir, "record-2").context("not written")?;
    fs::OpenOptions::new().write(true).open(segment)?.set_len(end)?;
    assert!(kelda_log(&["repair", "--apply"], &dir)?.0);
    cluster.start_nodes(&[1, 3]);
    until("the replica is kept", || Ok(cluster.node(3).has_logged("kept a reassigned replica")))?;
    assert!(find(&cluster.node(3).data(), "record-4").is_some());
    Ok(())
}

#[test]
fn a_replica_that_was_repaired_by_mistake_is_fetched_again_as_advised() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[ALL], &[])?;
    let written = write(&router, "t", 0, "record", 5)?;
    cluster.await_healthy()?;
    cluster.node(3).stop();
    let data = cluster.node(3).data();
    corrupt(&data.join("t-0"), "record-2")?;
    let (_, report) = kelda_log(&["repair", "--apply"], &data.join("t-0"))?;
    assert!(report.contains("if another replica is intact, move this partition"), "{report}");
    fs::rename(data.join("t-0"), data.with_file_name("repaired"))?;
    cluster.node(3).start_again();
    assert_eq!(values(&lead(&mut cluster, 3)?, "t", 0)?, written);
    Ok(())
}

#[test]
fn an_old_copy_from_another_replica_is_damage() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[ALL], &[])?;
    let mut written = write(&router, "t", 0, "early", 2)?;
    let (dir, old) =
        (cluster.node(1).data().join("t-0"), cluster.node(1).data().with_file_name("old"));
    cluster.node(2).stop();
    copy(&cluster.node(2).data().join("t-0"), &old)?;
    cluster.node(2).start_again();
    written.extend(write(&lead(&mut cluster, 1)?, "t", 0, "late", 3)?);
    cluster.nodes.iter_mut().rev().for_each(Broker::stop);
    fs::remove_dir_all(&dir)?;
    fs::rename(&old, &dir)?;
    assert!(!kelda_log(&["verify"], &dir)?.0);
    cluster.start_all();
    assert_eq!(values(&lead(&mut cluster, 1)?, "t", 0)?, written);
    Ok(())
}

#[test]
fn an_old_copy_of_a_log_directory_serves_no_sole_replica_until_it_is_accepted() -> Result<()> {
    let mut cluster = unstarted(1, &[]);
    let data = cluster.node(1).data();
    let [old, current, metadata] = ["old", "current", "metadata"].map(|it| data.with_file_name(it));
    cluster.node(1).set("metadata.log.dir", &metadata.to_string_lossy());
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[])?;
    let early = write(&router, "t", 0, "early", 2)?;
    cluster.node(1).stop();
    copy(&data, &old)?;
    cluster.node(1).start_again();
    let late = write(&router, "t", 0, "late", 3)?;
    let swap = |cluster: &mut Cluster, out: &Path, back: &Path| -> Result<()> {
        cluster.node(1).stop();
        fs::rename(&data, out)?;
        fs::rename(back, &data)?;
        Ok(())
    };
    swap(&mut cluster, &current, &old)?;
    cluster.node(1).start_again();
    cluster.node(1).await_logged("is a copy from before this broker's last start");
    until("the replica is offline", || Ok(cluster.node(1).has_logged("replica went offline")))?;

    // The current directory has missed a start as well, and the same command accepts it.
    swap(&mut cluster, &old, &current)?;
    cluster.node(1).start_again();
    cluster.node(1).stop();
    assert!(kelda_log(&["repair", "--apply"], &data)?.0);
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?, [early, late].concat());
    Ok(())
}

#[test]
fn a_second_copy_stays_if_the_replica_is_damaged_or_lacks_a_segment() -> Result<()> {
    for lacks_segment in [false, true] {
        let mut cluster = unstarted(1, &[]);
        let [first, second] = two_directories(cluster.node(1));
        cluster.start_all();
        let router = cluster.router();
        router.create("t", &[&[1]], &[("internal.segment.bytes", "1024")])?;
        write(&router, "t", 0, "record", 40)?;
        cluster.node(1).stop();
        let (home, other) =
            if first.join("t-0").exists() { (first, second) } else { (second, first) };
        copy(&home.join("t-0"), &other.join("t-0"))?;
        let segment = corrupt(&home.join("t-0"), "record-15")?;
        if lacks_segment {
            fs::remove_file(segment)?;
        }
        cluster.node(1).start_again();
        assert!(find(&strays(&other)?[0], "record-15").is_some());
    }
    Ok(())
}

#[test]
fn a_set_aside_replica_replaces_the_log_of_an_existing_partition() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    let data = cluster.node(1).data();
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "old", 5)?;
    cluster.node(1).stop();
    let stray = data.join(format!("t-0.{:032x}-stray", 1));
    copy(&data.join("t-0"), &stray)?;
    cluster.node(1).start_again();
    router.delete("t")?;
    retry_write(|| router.create("t", &[&[1]], &[]))?;
    write(&router, "t", 0, "new", 8)?;
    cluster.node(1).stop();
    fs::rename(data.join("t-0"), data.with_file_name("replaced"))?;
    fs::rename(&stray, data.join("t-0"))?;
    for file in ["partition.metadata", ".kelda_manifest.deleted"] {
        fs::remove_file(data.join("t-0").join(file))?;
    }
    let (is_repaired, report) = kelda_log(&["repair", "--apply"], &data.join("t-0"))?;
    assert!(is_repaired, "{report}");
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_segment_from_before_a_compaction_is_damage() -> Result<()> {
    let (mut cluster, router) = start(1, &[("log.cleaner.backoff.ms", "3600000")]);
    let dir = cluster.node(1).data().join("t-0");
    let (first, old) = (dir.join(format!("{:020}.log", 0)), dir.with_file_name("old.bak"));
    let settings = [("internal.segment.bytes", "1024"), ("cleanup.policy", "compact")];
    router.create("t", &[&[1]], &settings)?;
    let put = |key: &str, value: &str| {
        produce(&router, "t", 0, &Batch::of(vec![Record::keyed(key, value).at(now_ms())]).bytes())
    };
    for round in 0..40 {
        put(if round == 20 { "once" } else { "key" }, &format!("value-{round}"))?;
    }
    cluster.node(1).stop();
    fs::copy(&first, &old)?;
    cluster.node(1).set("log.cleaner.backoff.ms", "100");
    cluster.node(1).start_again();
    until("a compaction merged the first segments", || {
        put("key", "later")?;
        Ok(find(&dir, "value-20").is_some_and(|(segment, _)| segment == first))
    })?;
    cluster.node(1).stop();
    let current = fs::read(&first)?;
    fs::copy(&old, &first)?;
    let (is_intact, report) = kelda_log(&["verify"], &dir)?;
    assert!(!is_intact && report.contains("from another time"), "{report}");
    let (_, plan) = kelda_log(&["repair"], &dir)?;
    assert!(plan.contains("lost offsets") && plan.contains("keys can revert"), "{plan}");
    cluster.node(1).start_again();
    until("the replica is offline", || Ok(cluster.node(1).has_logged("replica went offline")))?;
    cluster.node(1).stop();

    fs::write(&first, current)?;
    cluster.node(1).start_again();
    assert!(values(&router, "t", 0)?.contains(&"value-20".to_owned()));
    cluster.node(1).stop();

    fs::copy(&old, &first)?;
    let (is_repaired, report) = kelda_log(&["repair", "--apply"], &dir)?;
    assert!(is_repaired && kelda_log(&["verify"], &dir)?.0, "{report}");
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?.last().map(String::as_str), Some("later"));
    Ok(())
}

#[test]
fn an_old_copy_of_a_partition_directory_is_damage() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    let (dir, old) =
        (cluster.node(1).data().join("t-0"), cluster.node(1).data().with_file_name("old"));
    router.create("t", &[&[1]], &[])?;
    let mut written = write(&router, "t", 0, "early", 2)?;
    cluster.node(1).stop();
    copy(&dir, &old)?;
    cluster.node(1).start_again();
    write(&router, "t", 0, "late", 3)?;
    cluster.node(1).stop();
    fs::remove_dir_all(&dir)?;
    fs::rename(&old, &dir)?;
    assert!(!kelda_log(&["verify"], &dir)?.0);
    cluster.node(1).start_again();
    until("the replica is offline", || Ok(cluster.node(1).has_logged("replica went offline")))?;
    cluster.node(1).stop();
    let (is_repaired, report) = kelda_log(&["repair", "--apply"], &dir)?;
    assert!(is_repaired && report.contains("lost offsets"), "{report}");
    cluster.node(1).start_again();
    let after = Batch::of(vec![Record::value("after").at(now_ms())]);
    assert_eq!(produce(&router, "t", 0, &after.bytes())?, 5, "no offset is reused");
    written.push("after".to_owned());
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_second_copy_is_deleted_only_if_the_replica_has_its_records() -> Result<()> {
    let mut cluster = unstarted(1, &[]);
    let [first, second] = two_directories(cluster.node(1));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "early", 2)?;
    let (home, other) = if first.join("t-0").exists() { (first, second) } else { (second, first) };
    let restart = |cluster: &mut Cluster, slip: &dyn Fn() -> Result<()>| -> Result<()> {
        cluster.node(1).stop();
        slip()?;
        cluster.node(1).start_again();
        Ok(())
    };
    let future = other.join(format!("t-0.{:032x}-future", 1));
    restart(&mut cluster, &|| copy(&home.join("t-0"), &other.join("t-0")))?;
    await_removal(std::slice::from_ref(&other), "t-")?;
    assert_eq!(values(&router, "t", 0)?, written);

    // The replica ends before the second copy.
    let old = home.with_file_name("old");
    restart(&mut cluster, &|| copy(&home.join("t-0"), &old))?;
    write(&router, "t", 0, "late", 2)?;
    restart(&mut cluster, &|| {
        fs::rename(home.join("t-0"), other.join("t-0"))?;
        Ok(fs::rename(&old, home.join("t-0"))?)
    })?;
    let (_, list) = kelda_log(&["set-aside"], &other)?;
    assert!(list.contains(" 0-3 ") && list.contains("second copy"), "{list}");

    // An unfinished move has the only copy.
    restart(&mut cluster, &|| {
        fs::rename(&strays(&other)?[0], &future)?;
        Ok(fs::remove_dir_all(home.join("t-0"))?)
    })?;
    let (_, list) = kelda_log(&["set-aside"], &other)?;
    assert!(list.contains(" 0-3 ") && list.contains("source is missing"), "{list}");
    Ok(())
}

#[test]
fn commands_that_run_as_root_keep_the_owner_of_the_files() -> Result<()> {
    const NOBODY: u32 = 65534;
    let (mut cluster, router) = start(1, &[]);
    let data = cluster.node(1).data();
    if data.metadata()?.uid() != 0 {
        skip("changing the owner of files needs root");
        return Ok(());
    }
    router.create("t", &[&[1]], &[])?;
    write(&router, "t", 0, "record", 5)?;
    cluster.node(1).stop();
    let chown = |options: &[&str], path: &Path| {
        execute(Command::new("chown").args(options).arg(format!("{NOBODY}:{NOBODY}")).arg(path))
    };
    // First the broker runs as root in another user's directory, then as that user.
    for (record, owner, options) in [("record-1", 0, &[][..]), ("record-3", NOBODY, &["-R"])] {
        corrupt(&data.join("t-0"), record)?;
        chown(&[], data.parent().context("no parent")?)?;
        chown(options, &data)?;
        for command in [&["repair", "--apply"][..], &["mark-restored"]] {
            let (is_done, report) = kelda_log(command, &data)?;
            assert!(is_done, "{report}");
        }
        for path in files_in(&data).into_iter().chain(strays(&data)?) {
            assert_eq!(path.metadata()?.uid(), owner, "{}", path.display());
        }
    }
    assert_eq!(strays(&data)?.len(), 2);
    Ok(())
}
