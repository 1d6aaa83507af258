//! Automatic repair stays within its budget, and no replica keeps what compaction has removed.

use std::fs;
use std::path::Path;

use anyhow::Result;
use integration::harness::damage::files_in;
use integration::harness::{Cluster, FAST_SCRUBBER};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::Router;

use super::support::{
    ALL, corrupt, find, lead, name, produce, start, start_move, two_directories, unstarted, until,
    utf8, values, write,
};

const SMALL_SEGMENTS: (&str, &str) = ("internal.segment.bytes", "1024");
const COMPACTED: &[(&str, &str)] = &[
    SMALL_SEGMENTS,
    ("cleanup.policy", "compact"),
    ("min.cleanable.dirty.ratio", "0.01"),
    ("delete.retention.ms", "0"),
];
const FAST_CLEANER: (&str, &str) = ("log.cleaner.backoff.ms", "100");

fn stray_count(directory: &Path) -> Result<usize> {
    Ok(fs::read_dir(directory)?.flatten().filter(|it| name(&it.path()).ends_with("-stray")).count())
}

/// A low-space mark at which producers have room, but background work has none.
fn crowded_mark() -> Result<String> {
    let disk = rustix::fs::statvfs(std::env::temp_dir())?;
    Ok((disk.f_bavail * disk.f_frsize / 3 * 2).to_string())
}

/// Damages the sealed segment that has `text` in a way that no patch can repair.
fn lengthen(directory: &Path, text: &str) -> Result<()> {
    let (segment, _) = find(directory, text).expect("a segment");
    Ok(fs::write(&segment, fs::read(&segment)?.repeat(2))?)
}

fn put(router: &Router, key: &str, value: Option<&str>) -> Result<()> {
    let record = Record {
        key: Some(key.as_bytes().to_vec()),
        value: value.map(|it| it.as_bytes().to_vec()),
        ..Record::value("").at(now_ms())
    };
    produce(router, "t", 0, &Batch::of(vec![record]).bytes()).map(drop)
}

/// Writes filler until compaction has removed `text` from the first segment of a node's log.
fn compact_away(cluster: &mut Cluster, router: &Router, id: i32, text: &str) -> Result<()> {
    let directory = cluster.node(id).data().join("t-0");
    // The first segment is absent for a moment while compaction replaces it.
    let first = directory.join("00000000000000000000.log");
    let is_there = || fs::read(&first).map_or(true, |bytes| utf8(Some(&bytes)).contains(text));
    until("compaction removes the record", || {
        put(router, "filler", Some(&"x".repeat(600)))?;
        Ok(!is_there())
    })
}

#[test]
fn a_damaged_short_or_missing_segment_is_repaired_in_place() -> Result<()> {
    let (mut cluster, router) = start(3, FAST_SCRUBBER);
    router.create("t", &[ALL], &[SMALL_SEGMENTS])?;
    let written = write(&router, "t", 0, "record", 60)?;
    cluster.await_healthy()?;
    let (data, directory) = (cluster.node(3).data(), cluster.node(3).data().join("t-0"));
    for harm in ["flip", "shorten", "remove"] {
        cluster.node(3).stop();
        let (segment, _) = find(&directory, "record-15").expect("a segment");
        let intact = fs::read(&segment)?;
        match harm {
            "flip" => drop(corrupt(&directory, "record-15")?),
            "shorten" => fs::write(&segment, &intact[..100])?,
            _ => fs::remove_file(&segment)?,
        }
        cluster.node(3).clear_log();
        cluster.node(3).start_again();
        until(harm, || Ok(cluster.node(3).has_logged("repaired a damaged segment")))?;
        assert!(fs::read(&segment)? == intact, "{harm}");
        assert!(!cluster.node(3).has_logged("truncated a damaged log"), "{harm}");
        assert_eq!(stray_count(&data)?, 0, "{harm}");
        cluster.await_healthy()?;
    }
    assert_eq!(values(&lead(&mut cluster, 3)?, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_damaged_compacted_log_is_set_aside_only_if_there_is_room() -> Result<()> {
    let (mut cluster, router) = start(3, &[FAST_SCRUBBER, &[FAST_CLEANER]].concat());
    router.create("t", &[ALL], COMPACTED)?;
    for value in ["superseded", "newest"] {
        put(&router, "key", Some(value))?;
    }
    for (id, has_room) in [(2, true), (3, false)] {
        compact_away(&mut cluster, &router, id, "superseded")?;
        cluster.await_healthy()?;
        let node = cluster.node(id);
        node.stop();
        let directory = node.data().join("t-0");
        fs::read_dir(&directory)?
            .flatten()
            .filter(|it| name(&it.path()).ends_with(".log.deleted"))
            .try_for_each(|it| fs::remove_file(it.path()))?;
        lengthen(&directory, "newest")?;
        if !has_room {
            node.set("kelda.low.space.bytes", &crowded_mark()?);
        }
        node.start_again();
        until("a repair", || Ok(node.has_logged("truncated a damaged log")))?;
        assert_eq!(stray_count(&node.data())?, usize::from(has_room));
        assert_eq!(values(&lead(&mut cluster, id)?, "t", 0)?[0], "newest");
    }
    Ok(())
}

#[test]
fn a_repair_deletes_no_record_that_is_damaged_on_the_leader() -> Result<()> {
    let (mut cluster, router) = start(3, &[FAST_CLEANER, ("kelda.scrub.bytes.per.second", "0")]);
    router.create("t", &[&[1, 2]], &[COMPACTED, &[("min.insync.replicas", "1")]].concat())?;
    for value in ["superseded", "newest"] {
        put(&router, "key", Some(value))?;
    }
    compact_away(&mut cluster, &router, 2, "superseded")?;
    put(&router, "other", Some("precious"))?;
    cluster.await_healthy()?;
    [2, 1].into_iter().for_each(|id| cluster.node(id).stop());
    let [leader, follower] = [1, 2].map(|id| cluster.node(id).data().join("t-0"));
    for directory in [&leader, &follower] {
        let replaced =
            files_in(directory).into_iter().filter(|it| name(it).ends_with(".log.deleted"));
        replaced.into_iter().try_for_each(fs::remove_file)?;
    }
    corrupt(&leader, "precious")?;
    lengthen(&follower, "newest")?;
    cluster.node(1).set("log.cleaner.enable", "false");
    cluster.node(2).set("kelda.low.space.bytes", &crowded_mark()?);
    cluster.node(2).set("kelda.scrub.bytes.per.second", "1000000");
    cluster.start_nodes(&[1, 2]);
    until("a replica is offline on each node", || {
        Ok([1, 2].iter().all(|id| cluster.node(*id).has_logged("replica went offline")))
    })?;
    assert!(find(&follower, "precious").is_some());
    Ok(())
}

#[test]
fn a_follower_that_missed_a_removed_tombstone_does_not_keep_the_key() -> Result<()> {
    let (mut cluster, _) = start(3, &[FAST_CLEANER]);
    let router = Router::new(vec![cluster.node(1).address()]);
    router.create("t", &[ALL], COMPACTED)?;
    put(&router, "deleted-key", Some("secret"))?;
    put(&router, "kept-key", Some("kept"))?;
    cluster.await_healthy()?;
    cluster.node(3).stop();
    put(&router, "deleted-key", None)?;
    compact_away(&mut cluster, &router, 1, "deleted-key")?;
    cluster.node(3).start_again();

    let served = values(&lead(&mut cluster, 3)?, "t", 0)?;
    assert_eq!(served[0], "kept");
    cluster.node(3).await_logged("replicating from the start");
    assert_eq!(stray_count(&cluster.node(3).data())?, 0);
    assert_eq!(cluster.metric(3, "kelda_committed_truncations_total")?, 0.0);
    Ok(())
}

#[test]
fn a_move_to_a_crowded_log_directory_is_given_up() -> Result<()> {
    let mut cluster = unstarted(1, &[("kelda.low.space.bytes", &crowded_mark()?)]);
    let [source, target] = two_directories(cluster.node(1));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "record", 5)?;
    start_move(&router, "t", &[0], &target)?;
    until("the move fails", || Ok(cluster.node(1).has_logged("too little free space")))?;
    assert!(source.join("t-0").exists());
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}
