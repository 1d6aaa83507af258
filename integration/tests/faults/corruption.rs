//! Damage to durable data: detection at startup and by the scrubber, and `kelda log`.

use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use integration::harness::damage::files_in;
use integration::harness::{FAST_SCRUBBER, build_kelda};

use super::support::{
    ALL, METADATA, corrupt, lead, name, start, two_directories, unstarted, until, values, write,
};

const SMALL_SEGMENTS: &[(&str, &str)] = &[("internal.segment.bytes", "1024")];

/// Runs `kelda log` and returns whether it succeeded, and its output.
fn kelda_log(arguments: &[&str], path: &Path) -> Result<(bool, String)> {
    let output = Command::new(build_kelda()).arg("log").args(arguments).arg(path).output()?;
    let text = String::from_utf8([output.stdout, output.stderr].concat())?;
    println!("kelda log {arguments:?}: {}\n{text}", output.status);
    Ok((output.status.success(), text))
}

fn contents(directory: &Path) -> Result<Vec<(Vec<u8>, PathBuf)>> {
    files_in(directory).into_iter().map(|path| Ok((fs::read(&path)?, path))).collect()
}

#[test]
fn a_single_node_refuses_a_damaged_metadata_log_until_it_is_repaired() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    router.create("first", &[&[1]], &[])?;
    let written = write(&router, "first", 0, "record", 5)?;
    router.create("second", &[&[1]], &[])?;
    let node = cluster.node(1);
    node.stop();
    let directory = node.data().join(METADATA);
    let segment = corrupt(&directory, "second")?;
    // A refused start must not destroy the evidence.
    for _ in 0..2 {
        node.clear_log();
        node.spawn();
        assert_eq!(node.wait().code(), Some(1));
        assert!(node.has_logged(name(&segment)) && node.has_logged("kelda log repair"));
    }
    assert!(!kelda_log(&["verify"], &directory)?.0);
    assert!(kelda_log(&["repair", "--apply"], &directory)?.0);
    node.start_again();
    assert_eq!(values(&router, "first", 0)?, written);
    Ok(())
}

#[test]
fn a_damaged_partition_is_offline_until_kelda_log_repairs_it() -> Result<()> {
    let (mut cluster, router) = start(1, FAST_SCRUBBER);
    router.create("t", &[&[1], &[1]], SMALL_SEGMENTS)?;
    let written = write(&router, "t", 0, "record", 40)?;
    let directory = cluster.node(1).data().join("t-0");
    let segment = corrupt(&directory, "record-15")?;
    until("the scrubber finds the damage", || Ok(cluster.status(1, "/healthz")? == 503))?;
    let node = cluster.node(1);
    node.await_logged(name(&segment));
    node.await_logged("kelda log repair");
    assert_ne!(node.connect().fetch("t", 0, 15).error_code, 0);
    assert_eq!(write(&router, "t", 1, "other", 2)?, values(&router, "t", 1)?);
    assert!(!kelda_log(&["repair", "--apply"], &directory)?.0, "the broker holds the lock");
    node.stop();

    let before = contents(&node.data())?;
    let (is_intact, report) = kelda_log(&["verify"], &node.data())?;
    assert!(!is_intact && report.contains(name(&segment)));
    assert!(kelda_log(&["repair"], &directory)?.1.contains("--apply"));
    assert!(before == contents(&node.data())?, "verify and a dry run change nothing");
    assert!(kelda_log(&["repair", "--apply"], &directory)?.0);
    assert!(kelda_log(&["verify"], &node.data())?.0);

    node.start_again();
    let later = write(&router, "t", 0, "later", 1)?;
    assert_eq!(values(&router, "t", 0)?, [&written[..15], &written[16..], &later].concat());
    cluster.await_healthy()
}

#[test]
fn the_scrubber_has_a_running_leader_or_follower_repaired() -> Result<()> {
    let (mut cluster, router) = start(3, FAST_SCRUBBER);
    router.create("t", &[ALL], SMALL_SEGMENTS)?;
    let written = write(&router, "t", 0, "record", 40)?;
    cluster.await_healthy()?;
    for id in [1, 3] {
        let segment = corrupt(&cluster.node(id).data().join("t-0"), "record-15")?;
        until("a scrubber error", || {
            Ok(cluster.metric(id, "kelda_scrub_damaged_logs_total")? > 0.0)
        })?;
        until("the log names the file", || Ok(cluster.node(id).has_logged(name(&segment))))?;
        assert_eq!(values(&lead(&mut cluster, id)?, "t", 0)?, written);
        assert!(cluster.metric(id, "kelda_scrub_bytes_total")? > 0.0);
    }
    Ok(())
}

#[test]
fn dump_prints_batches_under_both_names() -> Result<()> {
    let (mut cluster, router) = start(1, &[]);
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "record", 3)?;
    cluster.node(1).stop();
    let segment = cluster.segments("t").remove(0);
    let (succeeded, text) = kelda_log(&["dump"], &segment)?;
    assert!(succeeded);
    assert_eq!(text.matches("baseOffset: ").count(), 3);

    let mut stock = Command::new(build_kelda());
    stock.arg0("kafka-dump-log").args(["--print-data-log", "--files"]).arg(&segment);
    let text = String::from_utf8(stock.output()?.stdout)?;
    let payloads = text.lines().filter_map(|line| Some(line.split_once("payload: ")?.1));
    assert_eq!(payloads.collect::<Vec<_>>(), written);
    // Zeros are preallocated space. Other bytes may be records that the dump lacks.
    for (tail, code) in [([0; 100], 0), ([7; 100], 4)] {
        fs::write(&segment, [&fs::read(&segment)?[..], &tail].concat())?;
        assert_eq!(stock.output()?.status.code(), Some(code));
    }
    Ok(())
}

#[test]
fn a_repair_at_the_old_place_of_a_moved_partition_loses_nothing() -> Result<()> {
    let mut cluster = unstarted(1, &[]);
    let [old, new] = two_directories(cluster.node(1)).map(|directory| directory.join("t-0"));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "record", 5)?;
    cluster.node(1).stop();
    fs::rename(&old, new)?;
    assert!(kelda_log(&["repair", "--apply"], &old)?.0);
    cluster.node(1).start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}
