//! Large batches on each supported file system: direct writes where it has them, a kill, cold
//! reads, and a full disk.

use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::damage::files_in;
use integration::harness::{FileSystem, LoopDisk};
use integration::wire::router::Router;
use rustix::fs::{Advice, fadvise};
use storage::disk::plain::PlainFile;
use storage::disk::{File, OpenMode};

use super::support::{batch, produce, unstarted, until, values};

const TOPIC: &str = "large";
const KAFKA_STORAGE_ERROR: i16 = 56;

fn value(number: usize) -> String {
    format!("{number:07} ").repeat(12_501)
}

fn append(router: &Router, written: &mut Vec<String>, count: usize) -> Result<()> {
    for _ in 0..count {
        written.push(value(written.len()));
        produce(router, TOPIC, 0, &batch(&written[written.len() - 1]))?;
    }
    Ok(())
}

fn check(kind: FileSystem, engine: &str) -> Result<()> {
    let Some(disk) = LoopDisk::of(kind, 320) else { return Ok(()) };
    check_page_cache_probe(&disk, kind)?;
    let data = disk.path().join("data");
    let mut cluster = unstarted(1, &[("kelda.engine", engine), ("kelda.cores", "1")]);
    let node = cluster.node(1);
    node.set("metadata.log.dir", &node.data().display().to_string());
    node.set("log.dirs", &data.display().to_string());
    cluster.start_all();
    let (router, mut written) = (cluster.router(), Vec::new());
    router.create(TOPIC, &[&[1]], &[("segment.bytes", "2000000")])?;
    // An idle second on a busy machine restarts the count of large appends.
    until("direct writes", || {
        append(&router, &mut written, 30)?;
        Ok(kind == FileSystem::Tmpfs
            || cluster.metric(1, "kelda_direct_written_bytes_total")? > 0.0)
    })?;
    ensure!(
        kind != FileSystem::Tmpfs || cluster.metric(1, "kelda_direct_written_bytes_total")? == 0.0
    );

    cluster.node(1).kill();
    cluster.node(1).start_again();
    for path in files_in(&data.join(format!("{TOPIC}-0"))) {
        // The broker may replace a side file meanwhile.
        fs::File::open(path).map_or(Ok(()), |file| fadvise(file, 0, None, Advice::DontNeed))?;
    }
    ensure!(values(&router, TOPIC, 0)? == written, "records differ after a kill");
    ensure!(cluster.metric(1, "kelda_cold_read_bytes_total")? > 0.0, "the engine read nothing");

    append(&router, &mut written, 10)?;
    disk.fill_leaving(8 << 20);
    until("a full disk", || {
        let next = value(written.len());
        let response = router.leader(TOPIC, 0)?.try_produce(9, TOPIC, 0, -1, batch(&next))?;
        written.extend((response.error_code == 0).then_some(next));
        Ok(response.error_code == KAFKA_STORAGE_ERROR)
    })?;
    disk.make_room();
    append(&router, &mut written, 10)?;
    ensure!(values(&router, TOPIC, 0)? == written, "records differ after a full disk");
    Ok(())
}

/// A broker that takes cached records for cold ones reads them from the disk again.
fn check_page_cache_probe(disk: &LoopDisk, kind: FileSystem) -> Result<()> {
    let file = PlainFile::open(&disk.path().join("probe"), OpenMode::Create)?;
    file.write_all_at(&[vec![7; 1 << 18].into()], 0)?;
    ensure!(file.is_cached(4097, 250_000), "written bytes count as cold");
    file.sync_data()?;
    file.drop_cached(0)?;
    ensure!(kind != FileSystem::Overlay || !file.is_cached(0, 1 << 18), "no bytes count as cold");
    Ok(())
}

fn check_both_engines(kind: FileSystem) -> Result<()> {
    ["auto", "plain"].into_iter().try_for_each(|engine| check(kind, engine).context(engine))
}

#[test]
fn ext4() -> Result<()> {
    check_both_engines(FileSystem::Ext4)
}

#[test]
fn xfs() -> Result<()> {
    check_both_engines(FileSystem::Xfs)
}

#[test]
fn tmpfs() -> Result<()> {
    check_both_engines(FileSystem::Tmpfs)
}

#[test]
fn overlayfs() -> Result<()> {
    check_both_engines(FileSystem::Overlay)
}
