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

/// The bytes that the journal takes of 800 appends of 1,000 bytes, `window` of them in flight.
fn journaled_bytes(sync_bytes: u32, window: i64) -> u64 {
    let mut world = World::new(1, 8 << 20);
    let mut process = world.start(1, 16 << 20).expect("started");
    process.commit(3);
    process.world.disk.set_latency(Latency { write: 0..=0, sync: 40..=40, read: 0..=0 });
    process.logs[0].set_sync_bytes([sync_bytes, 0].map(NonZeroU32::new));
    process.journals[0].tick();
    while process.logs[0].staged() < Offset(803) {
        if process.logs[0].staged().0 - process.logs[0].durable().0 < window {
            process.append(0, 1000);
        }
        process.turn().expect("no fault");
    }
    process.finish_work().expect("durable");
    800_000_u64.saturating_sub(process.journals[0].tick().bypassed_bytes)
}

#[test]
fn appends_are_written_once_while_enough_of_them_are_in_flight() {
    let found =
        [(8000, 30), (8000, 4), (0, 30)].map(|(size, window)| journaled_bytes(size, window));
    assert!(matches!(found, [..40_000, 800_000, 800_000]), "{found:?}");
}
