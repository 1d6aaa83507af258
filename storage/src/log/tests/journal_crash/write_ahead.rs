//! Appends that the journal takes just before the page cache does.

use super::*;

thread_local! {
    /// The appends that the crash model has written ahead.
    pub(super) static COUNT: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

fn world() -> World {
    World::new(1, 1 << 20)
}

/// The first log has a journal that is not busy, and three batches in its segment.
fn quiet(world: &mut World) -> Process<'_> {
    let mut process = world.start(1, 16 << 20).expect("started");
    process.commit(3);
    process
}

fn write_ahead(process: &mut Process<'_>) -> bool {
    process.journals[0].buffer_in_pass(&mut process.logs[0], || 0, true)
}

fn frame(process: &mut Process<'_>) -> (u64, Op) {
    process.journals[0].lone_frame(&process.logs[0]).expect("a frame")
}

#[test]
fn no_crash_loses_an_append_that_was_written_ahead() {
    let run = |seed: u64| run_with(seed, if seed % 7 < 2 { 40 } else { 0 }, true);
    let seeds = seeds(0..60);
    let failed = seeds.clone().filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
    assert!(COUNT.get() >= seeds.count() / 2, "only {} appends were written ahead", COUNT.get());
}

#[test]
fn the_frame_starts_first_and_the_segment_follows_without_a_tick() {
    for has_reader in [false, true] {
        let mut world = world();
        let mut process = quiet(&mut world);
        if has_reader {
            process.read_back(0, 4).expect("read");
        }
        process.append(0, 100);
        assert!(write_ahead(&mut process));
        let (id, frame) = frame(&mut process);
        assert_eq!((batches_in_segment(&process), process.logs[0].durable()), (3, Offset(3)));
        process.submit(Submitted::Frame(0, id), frame);
        process.finish_work().expect("durable");
        assert_eq!(batches_in_segment(&process), 4);
    }
}

#[test]
fn an_append_that_would_gain_nothing_goes_to_the_page_cache_first() {
    let cases: [fn(&mut Process<'_>); 3] = [
        |process| process.append(0, 5000),
        |process| {
            process.append(0, 100);
            process.logs[0].skip_write_buffer();
        },
        |process| {
            process.append(0, 100);
            assert!(write_ahead(process));
            frame(process);
            process.logs[0].run_blocking().expect("written");
            process.append(0, 100);
        },
    ];
    for stage in cases {
        let mut world = world();
        let mut process = quiet(&mut world);
        stage(&mut process);
        assert!(!write_ahead(&mut process));
    }
}

#[test]
fn an_acknowledged_append_survives_the_failure_of_its_write_to_the_page_cache() {
    let mut world = world();
    let mut process = quiet(&mut world);
    process.append(0, 100);
    assert!(write_ahead(&mut process));
    let (id, Op::Write { file, pos, chunks }) = frame(&mut process) else { panic!("no write") };
    assert!(matches!(process.logs[0].next_io(), Some(LogIo::Write { .. })));
    process.journals[0].write_done(id, file.write_all_at(&chunks, pos)).expect("durable");
    process.journals[0].acknowledge(&mut process.logs[0]);
    assert_eq!(process.logs[0].durable(), Offset(4));
    assert!(process.logs[0].write_done(Err(std::io::Error::from_raw_os_error(libc::EIO))).is_err());
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    assert_eq!(batches_in_segment(&world.start(1, 0).expect("started")), 4);
}

#[test]
fn an_append_that_a_full_journal_declines_is_durable_only_after_a_sync() {
    let mut world = world();
    let mut process = world.start(1, 256 << 10).expect("started");
    process.commit(3);
    loop {
        process.append(0, 100);
        assert!(write_ahead(&mut process));
        let (journal, log) = (&mut process.journals[0], &mut process.logs[0]);
        let Some((id, Op::Write { file, pos, chunks })) = journal.lone_frame(log) else { break };
        journal.write_done(id, file.write_all_at(&chunks, pos)).expect("durable");
        journal.acknowledge(log);
        log.run_blocking().expect("written");
    }
    let end = process.logs[0].written();
    process.journals[0].acknowledge(&mut process.logs[0]);
    assert_eq!(process.logs[0].durable(), Offset(end.0 - 1));
    process.logs[0].run_blocking().expect("synced");
    assert_eq!(process.logs[0].flushed(), end);
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    assert_eq!(world.start(1, 0).expect("started").logs[0].written(), end);
}
