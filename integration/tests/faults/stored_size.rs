//! Stored bytes cost nothing at a start, a failover or a repair.

use std::fs;

use anyhow::{Result, ensure};
use integration::harness::Cluster;
use integration::harness::damage::{files_in, flip_bit};
use integration::stored_size::{Cost, OPERATIONS, SparseLog, measure};
use integration::wire::batch::{Batch, Record, now_ms};

use super::support::{configure, execute, name, produce, start, until};

const TIB: u64 = 1024;

type Count = fn(&Cost) -> u64;

#[test]
fn a_log_of_a_tebibyte_costs_what_a_log_of_a_gibibyte_does() -> Result<()> {
    let (small, large) = (measure(1)?, measure(TIB.cast_signed())?);
    let mut grown = Vec::new();
    for ((operation, small), large) in OPERATIONS.iter().zip(small).zip(large) {
        println!("{}\n  {small:?}\n  {large:?}", operation.name);
        // Kafka's directory has no manifest, so each time index must give its largest timestamp.
        let each = u64::from(operation.name == "first-start");
        let limits: [(&str, Count, u64); 4] = [
            ("opens", |it| it.opens, 16 + each * TIB),
            // Idle work reads a little too, and a loaded machine takes longer.
            ("reads", |it| it.reads, TIB / 2 + each * TIB),
            // The manifest has about 100 bytes for each segment.
            ("KiB read", |it| it.read_kib, 2 * TIB),
            ("KiB resident", |it| it.resident_kib, 12 * TIB),
        ];
        for (count, of, allowance) in limits {
            if of(&large) > of(&small) + allowance {
                grown.push(format!("{} {count}: {} to {}", operation.name, of(&small), of(&large)));
            }
        }
    }
    assert_eq!(grown, [""; 0]);
    Ok(())
}

/// A stopped node that has opened `log` before.
fn stopped_with(log: &SparseLog) -> Result<Cluster> {
    let (mut cluster, router) = start(1, &[("kelda.scrub.bytes.per.second", "0")]);
    router.create("t", &[&[1]], &[("retention.ms", "-1")])?;
    produce(&router, "t", 0, &Batch::of(vec![Record::value("v").at(now_ms())]).bytes())?;
    let node = cluster.node(1);
    node.stop();
    log.install(&node.data(), "t", 1)?;
    node.start_again();
    node.stop();
    Ok(cluster)
}

fn file_of(cluster: &mut Cluster, offset: i64, extension: &str) -> std::path::PathBuf {
    cluster.node(1).data().join(format!("t-0/{offset:020}.{extension}"))
}

#[test]
fn damage_at_the_start_of_a_segment_is_found_soon_and_status_names_a_slow_scrubber() -> Result<()> {
    let log = SparseLog::new(200, 10);
    let mut cluster = stopped_with(&log)?;
    // A pass would need more than 60 hours to reach the damage. It never gets past the first segment here.
    configure(
        &cluster,
        &[("kelda.scrub.bytes.per.second", "900000"), ("kelda.scrub.interval.ms", "1")],
    );
    flip_bit(&file_of(&mut cluster, log.base(190), "log"), 16, 0)?;
    cluster.node(1).start_again();
    until("the scrubber's estimate", || {
        Ok(cluster.metric(1, "kelda_scrub_estimated_pass_seconds")? > 2e5)
    })?;
    let mut status = std::process::Command::new(integration::harness::build_kelda());
    status.args(["cluster", "status", "-b", &cluster.node(1).address()]);
    let text = execute(&status).unwrap_or_else(|error| format!("{error:#}"));
    ensure!(text.contains("a pass of the scrubber takes 66 hours"), "{text}");
    until(
        "the damage is found",
        || Ok(cluster.metric(1, "kelda_scrub_damaged_logs_total")? > 0.0),
    )?;
    assert_eq!(cluster.metric(1, "kelda_scrub_bytes_total")?, 0.0);
    cluster.node(1).kill();
    Ok(())
}

#[test]
fn the_scrubber_continues_where_a_restart_has_interrupted_it() -> Result<()> {
    const STEP: f64 = (4 << 20) as f64;
    let log = SparseLog::new(0, 3900);
    let mut cluster = stopped_with(&log)?;
    let active = file_of(&mut cluster, log.base(log.active()), "log");
    flip_bit(&active, 14 << 20, 0)?;
    configure(
        &cluster,
        &[("kelda.scrub.bytes.per.second", "2000000"), ("kelda.scrub.interval.ms", "1")],
    );
    // Each run verifies one step of the four, unless the test is slow to end it.
    for _ in 0..4 {
        cluster.node(1).start_again();
        let is_found =
            |it: &Cluster| anyhow::Ok(it.metric(1, "kelda_scrub_damaged_logs_total")? > 0.0);
        until("a step", || {
            Ok(is_found(&cluster)? || cluster.metric(1, "kelda_scrub_bytes_total")? >= STEP)
        })?;
        cluster.node(1).kill();
        if cluster.node(1).has_logged("is damaged at position") {
            return Ok(());
        }
    }
    anyhow::bail!("four runs did not reach the damage")
}

#[test]
fn sigterm_interrupts_a_long_recovery_and_the_next_start_serves_everything() -> Result<()> {
    let log = SparseLog::new(300, 10);
    let mut cluster = stopped_with(&log)?;
    let (node, aside) = (cluster.node(1), tempfile::tempdir()?);
    // Without indexes and manifest, a start must read every segment.
    let mut lost = files_in(&node.data().join("t-0"));
    lost.retain(|path| name(path).ends_with(".index") || name(path).starts_with(".kelda_manifest"));
    for path in &lost {
        fs::rename(path, aside.path().join(name(path)))?;
    }
    // A recovery stops between batches, and each of these has a gibibyte.
    node.set("kelda.stall.timeout.ms", "60000");
    node.clear_log();
    node.spawn();
    node.await_logged("rebuilding the indexes");
    node.stop();
    let text = node.log();
    ensure!(
        text.matches("rebuilding the indexes").count() < 100 && !text.contains("ERROR"),
        "{text}"
    );
    ensure!(node.data().join(".kafka_cleanshutdown").exists(), "the stop was not clean: {text}");
    for path in &lost {
        fs::rename(aside.path().join(name(path)), path)?;
    }
    node.start_again();
    assert_eq!(node.connect().try_offset("t", 0, -1)?, log.end());
    Ok(())
}
