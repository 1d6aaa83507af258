//! A disk with known limits: logs gather appends for syncs, and move to one shared journal.

use std::num::NonZeroU32;

use super::*;

fn share(process: &mut Process<'_>) {
    let (shared, others) = process.journals.split_last_mut().expect("a journal");
    let taken: u64 = others.iter_mut().map(|it| it.set_max_bytes(0)).sum();
    shared.set_max_bytes((256_u64 << 10).saturating_sub(taken));
    process.shares = true;
}

fn step(process: &mut Process<'_>) -> Fallible {
    match process.world.below(40) {
        0 if !process.shares => share(process),
        1 => {
            let sizes = [[0, 0], [300, 300], [300, 5000], [2000, 0]];
            let bytes = sizes[process.world.below(4)].map(NonZeroU32::new);
            process.logs.iter_mut().for_each(|log| log.set_sync_bytes(bytes));
            process.logs.iter_mut().for_each(|log| log.gather_appends(bytes[1].is_some()));
        }
        2..=5 => {
            let at = process.world.below(LOGS);
            process.logs[at].hold_sync(true);
            let ended = process.turn();
            process.logs[at].hold_sync(false);
            ended?;
        }
        _ => {}
    }
    process.step()
}

pub(super) fn run(seed: u64) {
    let world = random_world(seed, if seed % 7 < 2 { 40 } else { 0 }, seed % 4 < 2);
    crash_repeatedly(world, seed, 400, step);
}

#[test]
fn no_crash_loses_a_record_of_a_log_that_changes_its_journal() {
    let failed = seeds(0..60).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

#[test]
fn a_log_that_has_gathered_enough_in_its_write_buffer_still_syncs() {
    run(455);
}

/// How many small appends skip the journal after a series of appends of `bytes`.
fn bypassed_appends(sync_bytes: u32, bytes: usize) -> usize {
    let mut world = World::new(1, 8 << 20);
    let mut process = world.start(1, 16 << 20).expect("started");
    process.commit(3);
    process.logs[0].set_sync_bytes([sync_bytes, 0].map(NonZeroU32::new));
    process.logs[0].gather_appends(true);
    let mut is_bypassed = |bytes| {
        process.append(0, bytes);
        process.finish_work().expect("durable");
        process.journals[0].tick().bypassed_bytes > 0
    };
    (0..30).for_each(|_| _ = is_bypassed(bytes));
    (0..100).take_while(|_| is_bypassed(100)).count()
}

#[test]
fn a_log_keeps_to_its_own_syncs_for_a_while_after_it_had_enough_in_flight() {
    let found = [(8000, 30_000), (8000, 4000), (0, 60_000)].map(|(a, b)| bypassed_appends(a, b));
    assert!(matches!(found, [5..=15, 0, 0]), "{found:?}");
}

#[test]
fn writes_wait_while_a_held_sync_has_gathered_enough() {
    let mut world = World::new(1, 8 << 20);
    let mut process = world.start(1, 16 << 20).expect("started");
    process.commit(3);
    process.logs[0].set_sync_bytes([1000, 5000].map(NonZeroU32::new));
    process.logs[0].hold_sync(true);
    (0..20).for_each(|_| process.append(0, 2000));
    while process.turn().expect("no fault") {}
    assert_eq!((process.logs[0].written(), process.logs[0].durable()), (Offset(7), Offset(3)));
    assert!((8000..9000).contains(&process.logs[0].gathered_bytes()));
    // A producer with `acks=1` does not wait for the disk.
    process.logs[0].skip_write_buffer();
    while process.turn().expect("no fault") {}
    assert_eq!(process.logs[0].written(), Offset(23));
    process.logs[0].hold_sync(false);
    process.finish_work().expect("durable");
}
