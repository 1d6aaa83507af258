//! When the write buffer of a busy log reaches its segment.

use super::*;
use crate::dirs::CloseBudget;

/// The first log has a busy journal, and three batches in its segment.
fn busy(world: &mut World) -> Process<'_> {
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.journals[0].tick();
    process
}

#[test]
fn buffered_batches_are_replayed_after_a_process_crash() {
    for (buffered, needs_replay) in [(0, false), (5, true)] {
        let mut world = World::new(1, 1 << 20);
        let mut process = busy(&mut world);
        process.commit(buffered);
        assert_eq!(batches_in_segment(&process), 3);
        world.disk = world.disk.kill();
        let tool = OfflineDir::read(Arc::new(world.disk.clone()), ROOT.as_ref()).expect("opened");
        assert_eq!(tool.needs_replay().expect("read"), needs_replay);
        assert_eq!(batches_in_segment(&world.start(1, 0).expect("started")), 3 + buffered);
    }
}

#[test]
fn a_queued_frame_can_start_alone_unless_a_write_has_failed() {
    for result in [Ok(()), Err(std::io::Error::other("a mark has failed"))] {
        let mut world = World::new(1, 1 << 20);
        let mut process = busy(&mut world);
        process.append(0, 100);
        let journal = &mut process.journals[0];
        assert!(journal.buffer(&mut process.logs[0], || 0));
        let has_succeeded = journal.write_done(0, result).is_ok();
        assert_eq!(journal.lone_frame(&process.logs[0]).is_some(), has_succeeded);
    }
}

#[test]
fn a_burst_after_a_pause_is_buffered_before_the_next_tick() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 16 << 20).expect("started");
    process.commit(200);
    assert_eq!(batches_in_segment(&process), 200);
    process.commit(100);
    assert!((256..300).contains(&batches_in_segment(&process)));
}

#[test]
fn a_log_that_is_about_to_close_writes_its_buffer_and_leaves_the_sync_to_the_close() {
    let mut world = World::new(1, 1 << 20);
    let mut process = busy(&mut world);
    process.commit(2);
    let flushed = process.logs[0].flushed();
    process.logs[0].prepare_close();
    assert!(!process.logs[0].is_idle());
    process.finish_work().expect("written");
    assert_eq!((batches_in_segment(&process), process.logs[0].flushed()), (5, flushed));
    process.stop_in_group().expect("closed");
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    assert!(world.journals().is_empty());
    assert_eq!(batches_in_segment(&world.start(1, 0).expect("started")), 5);
}

#[test]
fn the_journal_outlives_a_shutdown_that_follows_a_failed_writeback() {
    let mut world = World::new(1, 1 << 20);
    let process = busy(&mut world);
    let path = process.logs[0].dir().join("00000000000000000000.log");
    process.world.disk.fail_writeback(&path);
    assert!(process.stop_in_group().is_err());
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    assert_eq!(batches_in_segment(&world.start(1, 0).expect("started")), 3);
}

#[test]
fn closes_share_only_as_much_unsynced_data_as_a_group_accepts() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 64 << 20).expect("started");
    process.commit(3);
    let mut budget = CloseBudget::default();
    let logs = (0..30_000).filter(|_| budget.take(&process.logs[0])).count();
    assert_eq!(logs, (48 << 20) / 4096);
    for _ in 0..4 {
        process.append(0, 40_000);
        process.finish_work().expect("durable");
    }
    assert!(!CloseBudget::default().take(&process.logs[0]));
}

#[test]
fn an_idle_log_and_an_early_response_empty_the_write_buffer() {
    let mut world = World::new(1, 1 << 20);
    let mut process = busy(&mut world);
    process.append(0, 100);
    assert!(process.journals[0].buffer(&mut process.logs[0], || 0));
    assert_eq!((process.logs[0].written(), process.logs[0].crash_safe()), (Offset(4), Offset(3)));
    process.append(0, 100);
    process.logs[0].skip_write_buffer();
    process.finish_work().expect("written");
    assert_eq!(batches_in_segment(&process), 5);
    process.commit(1);
    for expected in [5, 6] {
        process.logs[0].tick(NOW);
        assert_eq!(process.logs[0].has_idle_write_buffer(), expected == 6);
        process.finish_work().expect("written");
        assert_eq!(batches_in_segment(&process), expected);
    }
}

#[test]
fn the_overhead_of_small_appends_counts_against_the_memory_limit() {
    let mut world = World::new(1, 1 << 20);
    let mut process = busy(&mut world);
    // Write buffers get half, which the batches of 20 appends alone do not fill.
    process.journals[0].limit_memory(8192);
    process.commit(10);
    assert_eq!(batches_in_segment(&process), 3);
    process.commit(10);
    assert!(batches_in_segment(&process) > 13);
}

#[test]
fn a_write_buffer_holds_no_file() {
    for (has_next_append, batches) in [(false, 5), (true, 6)] {
        let mut world = World::new(1, 1 << 20);
        let mut process = busy(&mut world);
        let cache = Arc::clone(process.world.disk.open_files().expect("a cache"));
        cache.set_capacity(4);
        let _only_lease = cache.lease().expect("a lease");
        process.commit(1);
        cache.shrink_to(0);
        process.commit(1);
        assert_eq!((cache.open(), batches_in_segment(&process)), (0, 3));
        let slice = process.logs[0].read(Offset(3), u32::MAX, Offset(5), true).expect("in memory");
        assert_eq!(process.logs[0].offset_after(&slice).expect("in memory"), Offset(5));
        if has_next_append {
            process.append(0, 100);
        }
        process.finish_work().expect("durable");
        process.logs[0].release_journal();
        process.finish_work().expect("synced");
        process.world.disk = process.world.disk.power_loss(PowerLoss::DropUnsynced);
        assert_eq!(batches_in_segment(&process), batches);
    }
}
