//! A fast log journals its appends, and writes its buffer to the segment directly.

use std::cell::Cell;
use std::sync::atomic::Ordering;

use super::*;
use crate::log::MemoryUse;

const DIRECT_BYTES_MIN: usize = 4000;
const VALUE_BYTES: usize = 3000;

/// The first log writes directly, and has three batches in its buffer.
fn buffering(world: &mut World) -> Process<'_> {
    world.direct = Some((Limits::new(1 << 20), DIRECT_BYTES_MIN));
    let mut process = world.start(1, 64 << 20).expect("started");
    while !process.logs[0].is_direct() {
        assert!(process.logs[0].written() < Offset(50), "direct writes have not started");
        commit(&mut process, 1);
    }
    commit(&mut process, 1);
    process.logs[0].release_journal();
    commit(&mut process, 3);
    assert_eq!(buffered(&process), 3);
    process
}

fn commit(process: &mut Process<'_>, batches: usize) {
    process.finish_work().expect("durable");
    for _ in 0..batches {
        process.append(0, VALUE_BYTES);
        process.finish_work().expect("durable");
    }
}

/// The durable batches that the first log's segment lacks.
fn buffered(process: &Process<'_>) -> usize {
    usize::try_from(process.logs[0].durable().0).expect("small") - batches_in_segment(process)
}

#[test]
fn a_full_buffer_is_written_directly_without_delaying_the_next_append() {
    let mut world = World::new(1, 1 << 30);
    let mut process = buffering(&mut world);
    let flushed = process.logs[0].flushed();
    let write = loop {
        process.append(0, VALUE_BYTES);
        assert!(process.journals[0].buffer(&mut process.logs[0], || 0));
        match process.logs[0].next_direct_piece(None) {
            Some(write) => break write,
            None => process.finish_work().expect("durable"),
        }
    };
    let (id, Op::Write { file, pos, chunks }) = write else { panic!("a write") };
    assert!((240 << 10..256 << 10).contains(&chunks[0].len()), "{}", chunks[0].len());
    let end = process.logs[0].written();
    process.append(0, VALUE_BYTES);
    while process.turn().expect("journaled") {}
    assert_eq!((process.logs[0].flushed(), process.logs[0].durable().0), (flushed, end.0 + 1));
    (0..5).for_each(|reader| process.read_back(0, reader).expect("read"));

    process.logs[0].direct_write_done(id, file.write_all_at(&chunks, pos)).expect("written");
    assert_eq!((process.logs[0].flushed(), buffered(&process)), (end, 1));
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    world.start(1, 0).expect("started").check_segments();
}

#[test]
fn direct_writes_let_the_journal_reuse_its_space() {
    let mut world = World::new(1, 1 << 30);
    let mut process = buffering(&mut world);
    process.journals[0].tick();
    for _ in 0..3000 {
        process.append(0, VALUE_BYTES);
        process.turn().expect("no failure");
    }
    let stats = process.journals[0].tick();
    assert!(stats.written_bytes > 8 << 20 && stats.allocated_bytes < 16 << 20, "{stats:?}");
    assert!(process.logs[0].is_direct() && process.logs[0].flushed() > Offset(2800));
}

#[test]
fn the_buffer_reaches_the_segment_whatever_ends_the_direct_writes() {
    let causes: [fn(&mut Process<'_>); 5] = [
        |process| (0..2).for_each(|_| process.logs[0].tick(NOW)),
        |process| {
            process.append(0, VALUE_BYTES);
            process.logs[0].skip_write_buffer();
        },
        |process| {
            process.world.direct.as_ref().expect("set").0.has_space.store(false, Ordering::Relaxed);
            process.append(0, 400_000);
        },
        // The direct write lacks the memory.
        |process| process.append(0, 2 << 20),
        |process| {
            let end = Offset(process.logs[0].written().0 - 1);
            process.world.expected[0].acknowledged = end;
            process.logs[0].truncate_to(end);
        },
    ];
    for cause in causes {
        let mut world = World::new(1, 1 << 30);
        let mut process = buffering(&mut world);
        cause(&mut process);
        process.finish_work().expect("written");
        assert!(!process.logs[0].is_direct());
        process.check_segments();
        let segments = files_in(&process.world.disk, DIR.as_ref(), LOG_SUFFIX);
        let size = segments.values().map(|it| it.len() as u64).sum::<u64>();
        assert_eq!(size, process.logs[0].size_bytes());
        assert_eq!(process.world.direct.as_ref().expect("set").0.used(MemoryUse::Tail), 0);
    }
}

#[test]
fn small_appends_between_larger_ones_do_not_end_the_direct_writes() {
    let mut world = World::new(1, 1 << 30);
    let mut process = buffering(&mut world);
    process.commit(20);
    assert!(process.logs[0].is_direct());
    assert_eq!(buffered(&process), 23);
}

#[test]
fn logs_that_fill_at_the_same_rate_write_their_buffers_at_different_times() {
    let mut world = World::new(1, 1 << 30);
    world.direct = Some((Limits::new(8 << 20), DIRECT_BYTES_MIN));
    let mut process = world.start(1, 64 << 20).expect("started");
    for _ in 0..300 {
        (0..LOGS).for_each(|at| process.append(at, VALUE_BYTES));
        process.finish_work().expect("durable");
    }
    let flushed = process.logs.iter().map(Log::flushed).collect::<std::collections::BTreeSet<_>>();
    assert!(flushed.len() == LOGS && process.logs.iter().all(Log::is_direct), "{flushed:?}");
}

#[test]
fn a_close_writes_the_buffer_and_removes_the_spare_space() {
    for is_grouped in [false, true] {
        let mut world = World::new(1, 1 << 30);
        let process = buffering(&mut world);
        let size = process.logs[0].size_bytes();
        if is_grouped { process.stop_in_group() } else { process.stop() }.expect("closed");
        world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
        assert!(world.journals().is_empty());
        let segments = files_in(&world.disk, DIR.as_ref(), LOG_SUFFIX);
        assert_eq!(segments.values().map(|it| it.len() as u64).sum::<u64>(), size);
        world.start(1, 0).expect("started").check_segments();
    }
}

#[test]
fn a_log_without_the_memory_for_a_large_buffer_keeps_to_the_page_cache() {
    let mut world = World::new(1, 1 << 30);
    world.direct = Some((Limits::new(1 << 20), DIRECT_BYTES_MIN));
    let mut process = world.start(1, 64 << 20).expect("started");
    process.journals[0].limit_memory(6 * DIRECT_BYTES_MIN);
    commit(&mut process, 100);
    assert!(!process.logs[0].is_direct());
}

thread_local! {
    /// The steps after which a log had durable records in the buffer of a direct write.
    static BUFFERED_STEPS: Cell<u64> = const { Cell::new(0) };
}

/// One log gets enough appends to be fast, with few of them in each write.
fn busy_step(process: &mut Process<'_>) -> Fallible {
    for _ in 0..process.world.below(8) {
        let size = process.world.below(500);
        process.append(0, size);
        (0..process.world.below(4)).try_for_each(|_| process.turn().map(drop))?;
    }
    let log = &process.logs[0];
    BUFFERED_STEPS
        .set(BUFFERED_STEPS.get() + u64::from(log.is_direct() && log.flushed() < log.durable()));
    process.step()
}

fn run(seed: u64) {
    let mut world = World::new(seed, if seed.is_multiple_of(3) { 20_000 } else { 200_000 });
    world.deferred_percent = [0, 0, 80][world.below(3)];
    let memory = [30_000, 1 << 20, 1 << 20][world.below(3)];
    world.direct = Some((Limits::new(memory), [500, 800][world.below(2)]));
    crash_repeatedly(world, seed, 2000, busy_step);
}

#[test]
fn no_crash_loses_an_append_in_the_buffer_of_a_direct_write() {
    let failed = seeds(0..40).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

#[test]
fn the_crash_model_reaches_the_buffer_of_a_direct_write() {
    (0..10).for_each(run);
    assert!(BUFFERED_STEPS.get() > 100, "{}", BUFFERED_STEPS.get());
}

#[cfg(debug_assertions)]
#[test]
#[should_panic = "record is lost"]
fn an_early_acknowledgement_of_a_buffer_s_direct_write_is_found() {
    crate::mutation::Safeguard::DirectAcknowledgement.disable();
    (0..40).for_each(run);
}
