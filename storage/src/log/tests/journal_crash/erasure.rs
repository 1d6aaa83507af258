//! Journals that overwrite their old frames with zeros.

use super::*;

/// Lets up to two minutes pass, so that sweeps begin and write between the steps of the model.
fn step_with_sweeps(process: &mut Process<'_>) -> Fallible {
    let ticks = [1, 5, 120].get(process.world.below(20)).copied().unwrap_or(0);
    for journal in &mut process.journals {
        (0..ticks).for_each(|_| _ = journal.tick());
        journal.step();
    }
    process.step()
}

fn run(seed: u64) {
    crash_repeatedly(random_world(seed, seed % 3 * 40, seed % 4 < 2), seed, 400, step_with_sweeps);
}

#[test]
fn no_crash_during_a_sweep_loses_a_record() {
    let failed = seeds(0..40).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err());
    assert_eq!(failed.take(8).collect::<Vec<_>>(), [0; 0], "failed seeds; run one with KELDA_SEED");
}

#[test]
#[cfg(debug_assertions)]
#[should_panic = "record is lost"]
fn an_early_sweep_is_found() {
    crate::mutation::Safeguard::JournalErasure.disable();
    let mut panics = (0..200).filter_map(|seed| std::panic::catch_unwind(|| run(seed)).err());
    let loss = panics.find(|it| it.downcast_ref::<&str>().is_some_and(|it| it.contains("is lost")));
    if let Some(loss) = loss {
        std::panic::resume_unwind(loss);
    }
}

const PLANTED: [u8; 300] = [0xA7; 300];

impl Process<'_> {
    fn journal_bytes(&self) -> Vec<u8> {
        let path = self.journals[0].path();
        crate::small_files::read(&self.world.disk, path).expect("read")
    }

    fn journal_has_planted(&self) -> bool {
        self.journal_bytes().windows(PLANTED.len()).any(|it| it == PLANTED)
    }

    fn plant(&mut self) {
        let batch = batch(Spec { value_bytes: PLANTED.len(), fill: PLANTED[0], ..Spec::default() });
        self.world.expected[1].batches.push(batch.header.crc);
        self.logs[1]
            .stage(batch, LeaderAppend { leader_epoch: LeaderEpoch(0), now: NOW })
            .expect("staged");
        self.logs[1].request_durability();
        self.finish_work().expect("durable");
        assert!(self.journal_has_planted());
    }

    fn pass_second(&mut self) {
        self.journals[0].tick();
        for _ in 0..4 {
            self.journals[0].step();
            self.finish_work().expect("done");
        }
    }
}

#[test]
fn a_quiet_journal_keeps_only_its_marks_and_then_writes_nothing() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 256 << 10).expect("started");
    // The regions are reused, so the last one has old frames after its newest.
    process.commit(100);
    process.plant();
    (0..7).for_each(|_| process.pass_second());
    assert!(process.journal_bytes()[MARKS * BLOCK..].iter().all(|byte| *byte == 0));
    let changes = process.world.disk.changes();
    (0..1000).for_each(|_| process.pass_second());
    assert_eq!(process.world.disk.changes(), changes);
    process.commit(3);
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    world.start(1, 0).expect("started").check_segments();
}

#[test]
fn a_journal_that_is_never_quiet_erases_a_record_within_two_sweeps() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 8 << 20).expect("started");
    for second in 0..245 {
        process.commit(1);
        process.pass_second();
        if second == 2 {
            process.plant();
        }
    }
    assert!(!process.journal_has_planted());
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    world.start(1, 0).expect("started").check_segments();
}
