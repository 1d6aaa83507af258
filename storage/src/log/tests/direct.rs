//! Direct writes and reads through an engine, on real files and with both engines.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset};

use super::node::{Fallible, NOW, TOPIC, UNIQUE, partition};
use super::testkit::{Limits, Spec, batch};
use crate::dirs::LogDir;
use crate::disk::plain::PlainFs;
use crate::disk::{
    Completion, Engine, EngineSetting, FileRef, FileSystem, Op, OpenMode, Ticket, open_engine,
};
use crate::format::meta_properties::MetaProperties;
use crate::format::names::{LOG_SUFFIX, file_name};
use crate::log::{LeaderAppend, Log, LogConfig, LogSlice, MemoryUse, ReadError};

const VALUE_BYTES: usize = 100_000;

struct Rig {
    log: Log,
    dir: LogDir,
    engine: Box<dyn Engine>,
    limits: Arc<Limits>,
    direct_writes: usize,
    /// Bytes read through the page cache, and past it.
    read_bytes: [usize; 2],
    pool_reads: usize,
    _root: tempfile::TempDir,
}

/// One rig for each engine, in the build directory, because a temporary one may be on tmpfs.
fn rigs(segment_bytes: u32) -> impl Iterator<Item = Rig> {
    [EngineSetting::Auto, EngineSetting::Plain].into_iter().map(move |setting| {
        let test = std::env::current_exe().expect("a path");
        let root = tempfile::tempdir_in(test.parent().expect("a directory")).expect("created");
        let (path, id) = (root.path().join("data"), DirectoryId(UNIQUE));
        let identity =
            MetaProperties { cluster_id: "c".into(), node_id: BrokerId(1), directory_id: Some(id) };
        LogDir::format(&PlainFs, &path, &identity).expect("formatted");
        let dir = LogDir::open(Arc::new(PlainFs), path, id).expect("opened");
        let config = LogConfig { segment_bytes, ..LogConfig::default() };
        let (mut log, _) = dir.open_log(&partition(), TOPIC, config, UNIQUE, NOW).expect("opened");
        let (limits, engine) = (Limits::new(64 << 20), open_engine(setting, root.path()));
        log.use_direct_writes(limits.clone(), 1);
        log.use_engine_reads(limits.clone(), true);
        let (engine, (direct_writes, read_bytes, pool_reads)) =
            (engine.expect("an engine").0, Default::default());
        Rig { log, dir, engine, limits, direct_writes, read_bytes, pool_reads, _root: root }
    })
}

impl Rig {
    fn stage(&mut self) {
        let fill = u8::try_from(1 + self.log.staged().0 % 255).expect("a byte");
        let batch = batch(Spec { value_bytes: VALUE_BYTES, fill, ..Spec::default() });
        self.log
            .stage(batch, LeaderAppend { leader_epoch: LeaderEpoch(0), now: NOW })
            .expect("staged");
        self.log.request_durability();
    }

    fn complete(&mut self, op: Op) -> Completion {
        let mut completions = Vec::new();
        self.engine.submit(Ticket(0), op);
        self.engine.flush();
        while completions.is_empty() {
            self.engine.reap(&mut completions);
            std::thread::yield_now();
        }
        completions.remove(0)
    }

    fn write(&mut self, (id, op): (u8, Op)) {
        let result = self.complete(op).result.map(drop);
        self.log.direct_write_done(id, result).expect("written");
        self.direct_writes += 1;
    }

    fn append(&mut self, batches: usize) {
        for _ in 0..batches {
            self.stage();
            while self.log.durable() < self.log.staged() {
                match self.log.next_direct_piece(None) {
                    Some(write) => self.write(write),
                    None => self.log.run_blocking().expect("no failure"),
                }
            }
            self.log.run_blocking().expect("no failure");
        }
    }

    fn run_reads(&mut self) {
        while let Some((read, op)) = self.log.next_read() {
            let Op::Read { file, len, .. } = &op else { panic!("a read") };
            self.read_bytes[usize::from(file.is_synchronous())] += len;
            let result = self.complete(op).result;
            self.log.read_done(read, result);
        }
    }

    fn slice(&mut self, from: i64) -> Fallible<LogSlice> {
        loop {
            let read = self.log.read(Offset(from), 1 << 20, self.log.written(), true);
            match read {
                Err(ReadError::Cold(cold)) if self.log.start_read(&cold) => self.run_reads(),
                Err(ReadError::Cold(cold)) => {
                    self.pool_reads += 1;
                    cold.warm().map_err(|it| self.log.read_failure(it).expect("a failure"))?;
                }
                read => return Ok(read.expect("readable")),
            }
        }
    }

    /// Reads and checks everything from an offset on, as a consumer does.
    fn consume(&mut self, mut next: i64) -> Fallible {
        while next < self.log.written().0 {
            let slice = self.slice(next)?;
            self.run_reads();
            let mut bytes = vec![0; slice.len as usize];
            assert_eq!(slice.file.read_at(&mut bytes, slice.pos).expect("read"), bytes.len());
            for batch in BatchIter::new(&bytes).map_while(Result::ok) {
                assert!(
                    batch.header.base_offset.0 == next && batch.header.crc_matches(batch.bytes)
                );
                next += 1;
            }
        }
        Ok(())
    }

    fn idle(&mut self, ticks: usize) {
        (0..ticks).for_each(|_| self.log.tick(NOW));
        self.log.run_blocking().expect("no failure");
    }

    fn path(&self, base: i64) -> PathBuf {
        self.log.dir().join(file_name(Offset(base), LOG_SUFFIX))
    }

    fn file(&self, base: i64) -> FileRef {
        PlainFs.open(&self.path(base), OpenMode::ReadWrite).expect("opened")
    }
}

#[test]
fn a_reader_at_the_tail_gets_direct_writes_from_memory_before_they_complete() {
    for mut rig in rigs(1 << 30) {
        rig.append(3);
        assert_eq!(rig.slice(3).expect("read").len, 0);
        rig.append(3);
        let mut writes = Vec::new();
        for _ in 0..2 {
            rig.stage();
            writes.extend(std::iter::from_fn(|| rig.log.next_direct_piece(None)));
        }
        assert_eq!(
            (rig.log.written(), rig.log.crash_safe(), writes.len()),
            (Offset(8), Offset(6), 2)
        );
        rig.consume(3).expect("read");
        assert_eq!((rig.read_bytes, rig.pool_reads), ([0, 0], 0));

        // The block that both appends share is written last.
        writes.into_iter().rev().for_each(|write| rig.write(write));
        assert_eq!(rig.log.durable(), Offset(7));
        let shared = rig.log.next_direct_piece(None).expect("the shared block");
        rig.write(shared);
        assert_eq!(rig.log.flushed(), Offset(8));
        rig.idle(3);
        assert_eq!(rig.limits.used(MemoryUse::Tail), 0);
        rig.consume(0).expect("read");
    }
}

#[test]
fn spare_space_goes_with_a_roll_an_idle_period_and_a_clean_stop() {
    for mut rig in rigs(1_000_000) {
        let sizes = |rig: &Rig| [0, 9].map(|base| rig.file(base).size().expect("a size"));
        rig.append(12);
        let each = rig.log.size_bytes() / 12;
        assert!(matches!(sizes(&rig), [first, second] if first == 9 * each && second > 3 * each));
        rig.idle(2);
        assert_eq!((sizes(&rig), rig.log.needs_tick()), ([9 * each, 3 * each], false));
        rig.append(3);
        assert_eq!(rig.direct_writes, 13);
        let last = rig.file(9);
        rig.dir.close_log(&partition(), rig.log).expect("closed");
        assert_eq!(last.size().expect("a size"), 6 * each);
    }
}

#[test]
fn a_lagging_reader_an_early_response_and_low_space_each_pause_direct_writes() {
    let causes: [fn(&mut Rig); 3] = [
        |rig| drop(rig.slice(1)),
        |rig| rig.log.skip_write_buffer(),
        |rig| {
            rig.limits.has_space.store(false, Ordering::Relaxed);
            rig.append(10);
        },
    ];
    for (mut rig, cause) in causes.into_iter().flat_map(|it| rigs(1 << 30).zip([it; 2])) {
        rig.append(5);
        cause(&mut rig);
        let before = rig.direct_writes;
        rig.append(3);
        assert_eq!(rig.direct_writes, before);
        assert_eq!(rig.file(0).size().expect("a size"), rig.log.size_bytes());
        rig.limits.has_space.store(true, Ordering::Relaxed);
        rig.idle(10);
        rig.append(3);
        assert_eq!(rig.direct_writes, before + 2);
        rig.consume(0).expect("read");
    }
}

#[test]
fn a_backfill_reads_each_byte_once_and_only_a_second_reader_fills_the_page_cache() {
    for mut rig in rigs(1 << 30) {
        rig.append(120);
        rig.idle(2);
        let size = usize::try_from(rig.log.size_bytes()).expect("small");
        rig.consume(10).expect("read");
        assert!((size * 9 / 10..size).contains(&rig.read_bytes[1]), "{:?}", rig.read_bytes);
        assert_eq!((rig.read_bytes[0], rig.pool_reads), (0, 0));
        assert!(rig.limits.used(MemoryUse::ReadAhead) < 4 << 20);

        let before = rig.read_bytes[1];
        rig.consume(20).expect("read");
        assert!(rig.read_bytes[0] > size / 2 && rig.read_bytes[1] == before);
        rig.idle(3);
        assert_eq!(rig.limits.used(MemoryUse::ReadAhead), 0);
    }
}

#[test]
fn a_read_through_the_engine_serves_no_damaged_batch() {
    // The base offset, the length, the leader epoch and the records.
    for (byte, mut rig) in
        [7, 10, 15, 5000].into_iter().flat_map(|it| [it; 2].into_iter().zip(rigs(1 << 30)))
    {
        rig.append(30);
        rig.idle(2);
        let (file, position) = (rig.file(0), rig.log.size_bytes() / 30 * 20 + byte);
        let mut found = [0];
        file.read_at(&mut found, position).expect("read");
        file.write_all_at(&[vec![found[0] ^ 1].into()], position).expect("written");
        file.sync_data().and_then(|()| file.drop_cached(0)).expect("evicted");
        let failure = rig.consume(1).expect_err("damage");
        assert!(failure.damage().is_some(), "{failure}");
    }
}

#[test]
fn readers_that_wait_for_a_slow_disk_keep_their_reads() {
    for mut rig in rigs(1 << 30) {
        rig.append(100);
        rig.idle(2);
        let read =
            |rig: &mut Rig, from| rig.log.read(Offset(from), 1 << 19, rig.log.written(), true);
        let started = [10, 25, 40, 55, 70, 85].map(|from| {
            matches!(read(&mut rig, from), Err(ReadError::Cold(cold)) if rig.log.start_read(&cold))
        });
        assert_eq!(started, [true, true, true, true, false, false]);
        let reads: Vec<_> = std::iter::from_fn(|| rig.log.next_read()).collect();
        rig.idle(30);
        for (pending, op) in reads {
            let result = rig.complete(op).result;
            rig.log.read_done(pending, result);
        }
        assert!([10, 25, 40, 55].into_iter().all(|from| read(&mut rig, from).is_ok()));
    }
}
