//! Appends that leave the log's files for later.

use super::*;

#[test]
fn a_deferred_append_in_a_new_epoch_is_durable_and_readable_without_the_logs_files() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.world.disk.open_files().expect("a cache").shrink_to(0);
    let (path_part, errno) = ("t-0".to_owned(), libc::EIO);
    process.world.disk.inject(Fault {
        call: Call::Open,
        path_part,
        after: 0,
        times: u32::MAX,
        errno,
    });
    (process.world.deferred_percent, process.world.expected[0].epoch) = (100, 7);
    process.commit(3);
    let log = &mut process.logs[0];
    let slice = log.read(Offset(3), u32::MAX, Offset(5), true).expect("in memory");
    assert_eq!(log.offset_after(&slice).expect("in memory"), Offset(5));
    assert_eq!((log.crash_safe(), log.needs_tick()), (Offset(6), false));
    world.disk = world.disk.kill();
    let process = world.start(1, 0).expect("started");
    process.check_segments();
    assert_eq!(process.logs[0].leader_epoch_at(Offset(5)), Some(LeaderEpoch(7)));
}

/// The first log has three batches in its closed segment, and two of a new epoch that are deferred.
fn deferred(world: &mut World) -> Process<'_> {
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.world.disk.open_files().expect("a cache").shrink_to(0);
    (process.world.deferred_percent, process.world.expected[0].epoch) = (100, 7);
    process.commit(2);
    assert_eq!(batches_in_segment(&process), 3);
    process
}

#[test]
fn deferred_appends_return_with_their_missing_segment() {
    for is_killed in [false, true] {
        let (mut world, segment) = (World::new(1, 1 << 20), format!("{DIR}/{:020}.log", 0));
        let mut process = deferred(&mut world);
        process.world.disk.rename(segment.as_ref(), "/away".as_ref()).expect("moved");
        if !is_killed {
            process.logs[0].release_journal();
            assert!(process.finish_work().is_err_and(|it| it.damage().is_some()));
            process.logs[0].last_sync().expect("a job").run().into_result().expect("set aside");
            replay::remove(&world.disk, ROOT.as_ref()).expect("removed");
        }
        world.disk = world.disk.kill();
        assert!(world.start(1, 0).is_err_and(|it| it.damage().is_some()));
        world.disk = world.disk.kill();
        world.disk.rename("/away".as_ref(), segment.as_ref()).expect("moved");
        world.start(1, 0).expect("started").check_segments();
    }
}

#[test]
fn a_log_start_within_deferred_appends_does_not_move_their_epoch() {
    let mut world = World::new(1, 1 << 20);
    let mut process = deferred(&mut world);
    process.logs[0].advance_high_watermark(Offset(5));
    process.logs[0].advance_log_start(Offset(5));
    process.commit(1);
    process.read_back(0, 0).expect("no damage in memory");
    process.logs[0].release_journal();
    process.finish_work().expect("written");
    process.read_back(0, 1).expect("no damage on the disk");
}

#[test]
fn the_last_sync_outlasts_a_lack_of_descriptors() {
    for after in 0..4 {
        let mut world = World::new(1, 1 << 20);
        let mut process = deferred(&mut world);
        let (path_part, errno) = (String::new(), libc::EMFILE);
        process.world.disk.inject(Fault { call: Call::Open, path_part, after, times: 1, errno });
        let retry = process.logs[0].last_sync().expect("a job").run().take_retry();
        retry.expect("a retry").run().into_result().expect("synced");
        replay::remove(&world.disk, ROOT.as_ref()).expect("removed");
        world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
        world.start(1, 0).expect("started").check_segments();
    }
}

#[test]
fn deferred_appends_are_written_to_a_nearly_full_disk_only_if_they_fit() {
    let mut world = World::new(1, 1 << 20);
    let mut process = deferred(&mut world);
    process.journals[0].tick();
    for (free_bytes, written) in [(500, 3), (50_000, 5)] {
        process.journals[0].tick();
        process.journals[0].note_low_space(free_bytes);
        process.finish_work().expect("no failure");
        assert_eq!(batches_in_segment(&process), written);
    }
}

#[test]
fn an_epoch_that_the_manifest_must_drop_is_not_deferred() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.append(0, 100);
    process.logs[0].start_leader_epoch(LeaderEpoch(9));
    process.finish_work().expect("written");
    process.logs[0].truncate_to(Offset(4));
    (process.world.deferred_percent, process.world.expected[0].epoch) = (100, 7);
    process.commit(1);
    world.disk = world.disk.kill();
    world.start(1, 0).expect("started").check_segments();
}

#[test]
fn deferred_appends_stay_within_their_memory() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.journals[0].limit_memory(4000);
    process.world.deferred_percent = 100;
    for epoch in 1..3 {
        process.world.expected[0].epoch = epoch;
        process.commit(3);
        let before = batches_in_segment(&process);
        process.commit(1);
        assert_eq!(batches_in_segment(&process), before + 4);
    }
}
