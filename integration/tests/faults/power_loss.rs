//! Power cuts and write errors on a disk with a volatile write cache. `make power-loop` runs many.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use integration::chaos::power_loss::{Faults, Summary, run};
use integration::harness::{DiskRequest, FileSystem, VolatileDisk, wait_for};
use integration::history::Verdict;
use storage::disk::plain::PlainFs;
use storage::disk::{EngineSetting, FileRef, FileSystem as _, Op, OpenMode, Ticket, open_engine};

const BLOCK: usize = 4096;

fn three_rounds(kind: FileSystem, faults: Faults) -> Result<Option<Summary>> {
    let summary = run(kind, faults, 3, 1, &[])?;
    if let Some(summary) = &summary {
        let first: Vec<_> = summary.verdicts.iter().take(10).collect();
        assert!(first.is_empty(), "{summary}: {first:#?}");
        assert!(summary.cuts == 3 && summary.acked > 0, "{summary}");
        assert_eq!(summary.failed_requests > 0, faults == Faults::ErrorsAndCuts, "{summary}");
    }
    Ok(summary)
}

#[test]
fn acknowledged_records_survive_cuts_on_ext4() -> Result<()> {
    three_rounds(FileSystem::Ext4, Faults::Cuts).map(drop)
}

#[test]
fn acknowledged_records_survive_cuts_on_xfs() -> Result<()> {
    three_rounds(FileSystem::Xfs, Faults::Cuts).map(drop)
}

#[test]
fn acknowledged_records_survive_write_errors_on_ext4() -> Result<()> {
    three_rounds(FileSystem::Ext4, Faults::ErrorsAndCuts).map(drop)
}

#[test]
fn acknowledged_records_survive_write_errors_on_xfs() -> Result<()> {
    three_rounds(FileSystem::Xfs, Faults::ErrorsAndCuts).map(drop)
}

/// The control of the campaign.
#[test]
fn a_cut_loses_acknowledged_records_under_page_cache() -> Result<()> {
    let settings = [("kelda.durability", "page-cache")];
    let Some(summary) = run(FileSystem::Ext4, Faults::Cuts, 5, 1, &settings)? else {
        return Ok(());
    };
    assert!(summary.verdicts.iter().any(|it| matches!(it, Verdict::Lost { .. })), "{summary}");
    Ok(())
}

/// Writes `size` copies of `byte` to the disk's cache, without a flush.
fn write_directly(path: &Path, byte: u8, size: usize) -> io::Result<()> {
    let bytes = vec![byte; size + BLOCK];
    let file = File::options().write(true).custom_flags(libc::O_DIRECT).open(path)?;
    file.write_all_at(&bytes[bytes.as_ptr().align_offset(BLOCK)..][..size], 0)
}

/// Creates a durable file.
fn create(path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::write(path, bytes)?;
    File::open(path)?.sync_all()
}

fn power_cycle(disk: &mut VolatileDisk) -> Result<usize> {
    disk.power_cycle(&mut (), |()| (), |()| ())
}

/// The control of the disk: these writes have left the page cache.
#[test]
fn a_cut_tears_a_completed_direct_write_unless_it_was_flushed() -> Result<()> {
    let Some(mut disk) = VolatileDisk::new(FileSystem::Ext4, 64, 1)? else { return Ok(()) };
    let [flushed, unflushed] = ["flushed", "unflushed"].map(|name| disk.path().join(name));
    let size = 256 * BLOCK;
    // Some cuts keep nothing.
    for _ in 0..10 {
        create(&flushed, &vec![1; size])?;
        create(&unflushed, &vec![1; size])?;
        write_directly(&flushed, 2, size)?;
        File::open(&flushed)?.sync_data()?;
        write_directly(&unflushed, 2, size)?;
        power_cycle(&mut disk)?;
        assert!(fs::read(&flushed)? == vec![2; size]);
        let found = fs::read(&unflushed)?;
        if found.contains(&1) && found.contains(&2) {
            return Ok(());
        }
    }
    panic!("no cut tore the write");
}

/// The loop driver takes a short write of its file for a success.
#[test]
fn an_error_in_any_part_of_a_large_write_is_reported() -> Result<()> {
    let Some(disk) = VolatileDisk::new(FileSystem::Ext4, 64, 1)? else { return Ok(()) };
    let (path, size) = (disk.path().join("file"), 4 << 20);
    create(&path, &vec![1; size])?;
    for failing in 1..=4 {
        let mut count = 0;
        disk.fail(move |request| {
            let is_data = matches!(request, DiskRequest::Write { bytes: [2, 2, 2, 2, ..], .. });
            count += usize::from(is_data);
            is_data && count == failing
        });
        assert!(write_directly(&path, 2, size).is_err(), "part {failing}");
    }
    Ok(())
}

/// Appends to a file, and fails the commit of ext4's journal that has the new size, while no sync
/// of the file waits for it. Linux then lets `fdatasync` succeed, so `sync` must notice by itself.
fn assert_notices_aborted_journal<S>(prepare: impl FnOnce(&Path) -> Result<S>) -> Result<()>
where
    S: FnOnce(FileRef) -> io::Result<()>,
{
    let Some(mut disk) = VolatileDisk::new(FileSystem::Ext4, 64, 1)? else { return Ok(()) };
    let path = disk.path().join("file");
    create(&path, &[])?;
    let (sync, file) = (prepare(&path)?, PlainFs.open(&path, OpenMode::ReadWrite)?);
    let (bare, directory) = (File::open(&path)?, File::open(disk.path())?);
    disk.fail(|request| request.is_file_system_journal());
    write_directly(&path, 1, BLOCK)?;
    assert!(directory.sync_all().is_err(), "the sync that waits for the commit gets its error");
    disk.fail(|_| false);

    // A later kernel may report the error, so this is not asserted.
    println!("a bare fdatasync returns {:?}", bare.sync_data());
    let result = sync(file);
    drop((bare, directory));
    power_cycle(&mut disk)?;
    assert_eq!(fs::metadata(&path)?.len(), 0, "the append was never durable");
    assert!(result.is_err(), "the sync reported success for lost data");
    Ok(())
}

#[test]
fn a_sync_in_each_engine_fails_after_ext4_aborted_its_journal() -> Result<()> {
    for setting in [EngineSetting::Auto, EngineSetting::Plain] {
        assert_notices_aborted_journal(|path| {
            let (mut engine, _) = open_engine(setting, path)?;
            Ok(move |file| {
                engine.submit(Ticket(1), Op::SyncData { file });
                engine.flush();
                let completion = wait_for(Duration::from_secs(60), || {
                    let mut completions = Vec::new();
                    engine.reap(&mut completions);
                    completions.pop()
                });
                completion.expect("the sync completes").result.map(drop)
            })
        })?;
    }
    Ok(())
}

#[test]
fn a_sync_of_a_directory_fails_after_ext4_aborted_its_journal() -> Result<()> {
    assert_notices_aborted_journal(|path| {
        let directory = path.with_file_name("");
        Ok(move |_| PlainFs.sync_dir(&directory))
    })
}

#[test]
fn a_shared_sync_fails_after_ext4_aborted_its_journal() -> Result<()> {
    assert_notices_aborted_journal(|path| {
        // Before Linux 5.17, each file is synced by itself.
        let volume = PlainFs.open_volume(path, 1 << 30);
        Ok(move |file: FileRef| volume.map_or_else(|| file.sync_data(), |volume| volume.sync()))
    })
}

/// A broker that restarts without a remount must find an unfinished write, and no bad sector.
#[test]
fn a_file_stays_readable_after_the_writeback_of_an_append_failed() -> Result<()> {
    let Some(disk) = VolatileDisk::new(FileSystem::Ext4, 64, 1)? else { return Ok(()) };
    let path = disk.path().join("file");
    create(&path, &[1; 2 * BLOCK])?;
    let file = PlainFs.open(&path, OpenMode::ReadWrite)?;
    disk.fail(|request| matches!(request, DiskRequest::Write { bytes: [2, 2, 2, 2, ..], .. }));
    file.write_all_at(&[vec![2; 3 * BLOCK + 5].into()], 2 * BLOCK as u64)?;
    assert!(file.sync_data().is_err());
    file.drop_cached(0)?;
    for file in [file, PlainFs.open_uncached(&path)?] {
        let mut found = vec![9; 8 * BLOCK];
        assert_eq!(file.read_at(&mut found, 0)?, 5 * BLOCK + 5);
        let (durable, appended) = found[..5 * BLOCK + 5].split_at(2 * BLOCK);
        assert!(durable == [1; 2 * BLOCK]);
        // Earlier kernels show the sectors that arrived.
        assert!(appended.iter().all(|byte| matches!(byte, 0 | 2)));
    }
    Ok(())
}
