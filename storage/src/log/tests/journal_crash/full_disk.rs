//! Logs and journals that wait for space, on a disk that fills and empties at any step.

use super::*;

impl Process<'_> {
    fn wait_for_space(&mut self) {
        self.logs.iter_mut().for_each(|log| log.wait_for_space(Limits::new(0)));
        self.journals.iter_mut().for_each(Journal::wait_for_space);
    }

    fn tick(&mut self) {
        self.journals.iter_mut().for_each(|journal| _ = (journal.tick(), journal.step()));
        self.logs.iter_mut().for_each(|log| log.tick(NOW));
    }

    /// Returns the number of errors for lack of space.
    fn step_on_a_small_disk(&mut self) -> Fallible<usize> {
        let (at, size) = (self.world.below(LOGS), self.world.below(700));
        let disk = self.world.disk.clone();
        match self.world.below(100) {
            0..=59 => self.append(at, size),
            60..=62 => self.append(at, 4500),
            63..=66 => self.logs[at].request_checkpoint(),
            67..=70 => self.world.expected[at].epoch += 1,
            71..=79 => self.tick(),
            80..=85 => disk.set_capacity(Some(disk.used_bytes() + self.world.dice.roll(3000))),
            86..=87 => disk.set_capacity(None),
            // A copy-on-write file system needs space to overwrite a journal.
            88..=90 => {
                let (call, errno) = (Call::Write, libc::ENOSPC);
                disk.inject(Fault { call, path_part: "journal".into(), after: 0, times: 2, errno });
            }
            _ => self.read_back(at, size % 5)?,
        }
        (0..self.world.below(8)).try_for_each(|_| self.turn().map(drop))?;
        let of_logs = self.logs.iter_mut().filter_map(Log::take_space_error);
        Ok(of_logs.chain(self.journals.iter_mut().filter_map(Journal::take_space_error)).count())
    }
}

fn free(disk: &SimDisk) {
    disk.heal();
    disk.set_capacity(None);
}

/// Returns the number of errors for lack of space.
fn fill_repeatedly(seed: u64) -> usize {
    let mut world = World::new(seed, if seed.is_multiple_of(3) { 6000 } else { 60_000 });
    (world.deferred_percent, world.writes_ahead) = (seed % 4 / 2 * 50, seed % 5 < 2);
    if seed % 2 == 1 {
        world.direct = Some((Limits::new(1 << 20), [1, 400, 800][world.below(3)]));
    }
    let mut errors = 0;
    for _ in 0..4 {
        world.disk.set_quota(seed % 7 < 3);
        let (cores, bytes) = (1 + world.below(3), 16 << (10 + world.below(4)));
        let mut process = world.start(cores, bytes).expect("no record is lost or damaged");
        process.check_segments();
        process.wait_for_space();
        for _ in 0..150 {
            errors += process.step_on_a_small_disk().expect("a full disk is no failure");
        }
        if process.world.dice.chance(50) {
            free(&process.world.disk);
            for _ in 0..3 {
                process.tick();
                while process.turn().expect("the disk has space") {}
            }
            process.finish_work().expect("durable");
            assert!(process.logs.iter().all(|log| log.stall().is_none()));
        }
        world.crash(Ok(()));
        free(&world.disk);
    }
    world.start(1, 0).expect("no record is lost or damaged").check_segments();
    errors
}

#[test]
fn a_full_disk_loses_nothing_and_all_work_resumes_with_space() {
    let fill = |seed| {
        eprintln!("seed {seed}");
        fill_repeatedly(seed)
    };
    assert!(seeds(0..200).map(fill).sum::<usize>() > 0, "no disk became full");
}

#[test]
fn the_ballast_of_a_journal_covers_its_replay_on_a_full_disk() {
    let mut world = World::new(1, 1 << 20);
    let mut process = world.start(1, 1 << 20).expect("started");
    process.commit(3);
    process.world.disk.open_files().expect("a cache").shrink_to(0);
    (process.world.deferred_percent, process.world.expected[0].epoch) = (100, 7);
    process.commit(2);
    assert_eq!(batches_in_segment(&process), 3, "only the journal has the others");
    world.disk = world.disk.kill();
    assert_eq!(batches_after_a_start_without_space(&mut world), 5);
}

#[test]
fn the_ballast_of_a_journal_survives_a_power_loss() {
    let mut world = World::new(1, 1 << 20);
    world.start(1, 1 << 20).expect("started").commit(200);
    world.disk = world.disk.power_loss(PowerLoss::DropUnsynced);
    assert_eq!(batches_after_a_start_without_space(&mut world), 200);
}

fn batches_after_a_start_without_space(world: &mut World) -> usize {
    world.disk.set_capacity(Some(world.disk.used_bytes()));
    let process = world.start(1, 0).expect("started without free space");
    process.check_segments();
    batches_in_segment(&process)
}
