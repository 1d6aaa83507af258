//! Lost disks, damaged files, hung disks and exhausted resources, on the simulated cluster.

use storage::disk::OpenMode;

use super::*;
use crate::raft::markers::{DURABLE_END, VOTER_STATE, read_small};
use crate::raft::quorum_store::{create_dir, replace_file};
use crate::repair;

const ONE: BrokerId = BrokerId(1);
const TWO: BrokerId = BrokerId(2);
const THREE: BrokerId = BrokerId(3);
const LOG_DIR: &str = "/srv/kelda/__cluster_metadata-0";
const SEGMENT: &str = "/srv/kelda/__cluster_metadata-0/00000000000000000000.log";
const MINUTE_MS: u64 = 60_000;

/// The content of a disk, by path.
type Files = BTreeMap<String, Vec<u8>>;

impl Cluster {
    fn running(voters: i32, nodes: i32, is_dynamic: bool) -> Self {
        let mut cluster = Self::stopped(0, voters, nodes);
        (cluster.is_dynamic, cluster.segment_ms) = (is_dynamic, u64::MAX);
        (1..=nodes).for_each(|id| cluster.start(BrokerId(id)));
        cluster.commit(2);
        cluster
    }

    fn member(&mut self, id: BrokerId) -> &mut Member {
        self.members.get_mut(&id).expect("a member")
    }

    fn core(&mut self, id: BrokerId) -> &mut Core {
        self.member(id).core.as_mut().expect("running")
    }

    fn cores(&self) -> impl Iterator<Item = &Core> {
        self.members.values().filter_map(|member| member.core.as_ref())
    }

    fn leader(&self) -> Option<BrokerId> {
        self.cores().find(|core| core.leads()).map(|core| core.config.node_id)
    }

    /// Runs until the condition holds, for at most `ms` of simulated time.
    fn within(&mut self, ms: u64, condition: impl Fn(&Self) -> bool) -> bool {
        let deadline = self.now.load(Ordering::Relaxed) + ms;
        while !condition(self) && self.now.load(Ordering::Relaxed) < deadline {
            self.step();
        }
        condition(self)
    }

    /// Allocates blocks of producer ids and waits until every running node is a current replica.
    /// A block that is allocated twice shows lost metadata.
    fn commit(&mut self, blocks: usize) {
        let target = self.given_count() + blocks;
        while self.given_count() < target {
            assert!(self.within(MINUTE_MS, |it| it.leader().is_some()), "no leader");
            self.ask();
            let is_settled = |it: &Self| {
                let end = it.cores().find(|core| core.leads()).map(|core| core.decided);
                it.cores().all(|core| {
                    core.leadership().is_current && Some(core.node.high_watermark()) >= end
                })
            };
            assert!(self.within(MINUTE_MS, is_settled), "a node does not catch up");
        }
        assert!(self.given.lock().expect("not poisoned").is_sorted_by(|a, b| a < b));
    }

    fn snapshot(&mut self, id: BrokerId) {
        let core = self.core(id);
        let written = core.node.snapshot_job(&core.published).run();
        core.end_snapshot(written);
    }

    fn stop(&mut self, id: BrokerId, is_clean: bool) {
        if is_clean {
            self.core(id).close().expect("closing");
            while !self.core(id).is_closed().expect("closed") {
                self.member(id)
                    .jobs
                    .lock()
                    .expect("not poisoned")
                    .drain(..)
                    .for_each(|(_, job)| job());
            }
        }
        self.crash(id);
    }

    fn files(&self, id: BrokerId) -> Files {
        let disk = &self.members[&id].disk;
        let mut files = Files::new();
        for dir in [DIR, LOG_DIR, SECOND_DIR] {
            for entry in disk.list(dir.as_ref()).expect("listed").iter().filter(|it| !it.is_dir) {
                let path = format!("{dir}/{}", entry.name);
                files.insert(path.clone(), read_small(disk, path.as_ref()).expect("read"));
            }
        }
        files
    }

    fn set_files(&mut self, id: BrokerId, files: &Files) {
        let disk = SimDisk::new(self.chance(1_000));
        for (path, bytes) in files {
            create_dir(&disk, Path::new(path).parent().expect("a parent")).expect("created");
            replace_file(&disk, path.as_ref(), bytes.clone().into()).expect("written");
        }
        self.member(id).disk = disk;
    }

    /// Removes the files whose path starts with `prefix`.
    fn lose(&mut self, id: BrokerId, prefix: &str) {
        let mut files = self.files(id);
        files.retain(|path, _| !path.starts_with(prefix));
        self.set_files(id, &files);
    }

    /// A stopped cluster with the same settings, disks and history.
    fn fork(&self) -> Self {
        let nodes = i32::try_from(self.members.len()).expect("small");
        let mut fork = Self::stopped(0, self.voters, nodes);
        (fork.is_dynamic, fork.segment_ms) = (self.is_dynamic, self.segment_ms);
        fork.given = Arc::new(Mutex::new(self.given.lock().expect("not poisoned").clone()));
        self.members.keys().for_each(|id| fork.set_files(*id, &self.files(*id)));
        fork
    }
}

/// Every way to damage one file: missing, truncated, or with a flipped bit at `flips` places.
fn damaged_copies(files: &Files, flips: usize) -> Vec<(String, Files)> {
    let mut copies = Vec::new();
    for (path, bytes) in files {
        let mut add = |what: String, bytes: Option<Vec<u8>>| {
            let mut copy = files.clone();
            copy.remove(path);
            copy.extend(bytes.map(|bytes| (path.clone(), bytes)));
            copies.push((format!("{path} {what}"), copy));
        };
        add("missing".to_owned(), None);
        let Some(last) = bytes.len().checked_sub(1) else { continue };
        let mut lengths = vec![0, last / 2];
        let mut positions: Vec<_> = (0..=flips).map(|step| step * last / flips).collect();
        let batches = protocol_compat::batch::BatchIter::new(bytes).flatten();
        for batch in batches.collect::<Vec<_>>().iter().rev().take(flips) {
            lengths.push(batch.position);
            // Base offset, length, epoch and magic are outside the CRC.
            positions.extend([7, 11, 12, 15, 16].map(|at| batch.position + at));
        }
        for length in lengths {
            add(format!("truncated to {length}"), Some(bytes[..length].to_vec()));
        }
        for at in positions {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            add(format!("flipped at {at}"), Some(flipped));
        }
    }
    copies
}

/// What the victim's directory holds besides its log.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Shape {
    NoSnapshot,
    Snapshot,
    /// A snapshot, and the first segment is gone.
    Trimmed,
}

/// A stopped cluster with several epochs, and two segments if its log is trimmed.
fn with_history(
    voters: i32,
    victim: BrokerId,
    is_dynamic: bool,
    shape: Shape,
    is_clean: bool,
) -> Cluster {
    let mut cluster = Cluster::running(voters, victim.0, is_dynamic);
    let ids = || (1..=victim.0).map(BrokerId);
    ids().for_each(|id| cluster.stop(id, true));
    (cluster.keeps, cluster.segment_ms) = (shape != Shape::Trimmed, MINUTE_MS * 60);
    ids().for_each(|id| cluster.start(id));
    cluster.commit(1);
    for round in 1..=2 {
        if shape == Shape::Trimmed {
            // A batch from days later rolls the log.
            let core = cluster.core(cluster.leader().expect("a leader"));
            let (record, later) = (
                MetadataRecord::NoOp(NoOpRecord::default()),
                clock::now_ms() + round * 100_000_000,
            );
            core.node.append(&mut core.replay, &[record], later).expect("appended");
        }
        cluster.commit(1);
        if shape != Shape::NoSnapshot && round == 1 {
            cluster.snapshot(victim);
        }
    }
    ids().for_each(|id| cluster.stop(id, is_clean));
    assert_eq!(cluster.files(victim).contains_key(SEGMENT), shape != Shape::Trimmed);
    cluster
}

fn for_each_damage(voters: i32, victim: BrokerId, flips: usize, check: impl Fn(Cluster, &str)) {
    for shape in [Shape::NoSnapshot, Shape::Snapshot, Shape::Trimmed] {
        for is_clean in [true, false] {
            let is_dynamic = victim.0 <= voters && is_clean != (shape == Shape::Snapshot);
            let origin = with_history(voters, victim, is_dynamic, shape, is_clean);
            for (what, files) in damaged_copies(&origin.files(victim), flips) {
                let mut cluster = origin.fork();
                cluster.set_files(victim, &files);
                let run = std::panic::AssertUnwindSafe(|| check(cluster, &what));
                assert!(
                    std::panic::catch_unwind(run).is_ok(),
                    "{shape:?}, clean {is_clean}: {what}"
                );
            }
        }
    }
}

#[test]
fn a_single_node_recovers_exactly_or_refuses_until_it_is_repaired() {
    for_each_damage(1, ONE, 8, |mut cluster, what| {
        let before = cluster.files(ONE);
        if let Err(error) = cluster.try_start(ONE) {
            let text = error.to_string();
            assert!(what.contains(".log ") || what.contains(".checkpoint "), "{text}");
            assert!(text.contains(LOG_DIR) && text.contains("kelda log repair"), "{text}");
            let disk = cluster.member(ONE).disk.clone();
            assert!(!repair::verify(&disk, LOG_DIR.as_ref()).expect("read").is_empty());
            let is_repairable = repair::repair(&disk, LOG_DIR.as_ref(), false).is_ok();
            assert!(cluster.files(ONE) == before, "a refusal and a dry run change nothing");
            if !is_repairable {
                return assert!(what.contains(".checkpoint "));
            }
            repair::repair(&disk, LOG_DIR.as_ref(), true).expect("repaired");
            cluster.given.lock().expect("not poisoned").clear();
            cluster.start(ONE);
        }
        cluster.commit(1);
        cluster.stop(ONE, true);
        let found = Inspection::read(&cluster.member(ONE).disk, LOG_DIR.as_ref()).expect("read");
        assert_eq!((found.loss, found.repairable), (None, Vec::new()));
    });
}

#[test]
fn a_voter_repairs_any_damaged_file_and_votes_again() {
    for_each_damage(3, THREE, 1, |mut cluster, _| {
        [THREE, ONE, TWO].into_iter().for_each(|id| cluster.start(id));
        cluster.commit(1);
        cluster.crash(cluster.leader().filter(|id| *id != THREE).unwrap_or(ONE));
        cluster.commit(1);
    });
}

#[test]
fn a_broker_repairs_any_damaged_file() {
    for_each_damage(1, TWO, 1, |mut cluster, _| {
        [TWO, ONE].into_iter().for_each(|id| cluster.start(id));
        cluster.commit(1);
    });
}

#[test]
fn damage_is_found_in_a_directory_without_markers() {
    for is_clean in [true, false] {
        let origin = with_history(1, ONE, true, Shape::NoSnapshot, is_clean);
        let mut files = origin.files(ONE);
        files.retain(|path, _| !path.contains("/kelda-"));
        let mut cluster = origin.fork();
        cluster.set_files(ONE, &files);
        cluster.start(ONE);
        cluster.commit(1);
        cluster.crash(ONE);
        let segment = files.get_mut(SEGMENT).expect("a segment");
        let at = segment.len() - if is_clean { 1 } else { 200 };
        segment[at] ^= 1;
        cluster.set_files(ONE, &files);
        let error = cluster.try_start(ONE).expect_err("damaged").to_string();
        assert!(error.contains(&format!("{SEGMENT} at position")), "{error}");
    }
}

#[test]
fn stale_markers_and_a_removed_quorum_state_cost_no_vote() {
    let mut cluster = Cluster::running(3, 3, false);
    let mut stale = cluster.files(ONE);
    stale.retain(|path, _| path.ends_with(VOTER_STATE) || path.ends_with(DURABLE_END));
    cluster.crash(THREE);
    [ONE, TWO].into_iter().for_each(|id| cluster.crash(id));
    [ONE, TWO].into_iter().for_each(|id| cluster.start(id));
    cluster.commit(1);
    [ONE, TWO].into_iter().for_each(|id| cluster.crash(id));
    cluster.set_files(ONE, &cluster.files(ONE).into_iter().chain(stale).collect());
    cluster.lose(TWO, &format!("{LOG_DIR}/quorum-state"));
    [ONE, TWO].into_iter().for_each(|id| cluster.start(id));
    cluster.commit(1);
}

/// A stopped cluster whose last commit is only on nodes 1 and 2.
fn with_lagging_third(is_dynamic: bool) -> Cluster {
    let mut cluster = Cluster::running(3, 3, is_dynamic);
    cluster.crash(THREE);
    cluster.commit(2);
    [ONE, TWO].into_iter().for_each(|id| cluster.crash(id));
    cluster
}

#[test]
fn a_voter_that_lost_data_elects_nobody_even_after_a_crash_during_recovery() {
    for is_dynamic in [false, true] {
        let origin = with_lagging_third(is_dynamic);
        for lost in [Some("/"), Some(DIR), Some(LOG_DIR), Some(SEGMENT), None] {
            for point in 0.. {
                let mut cluster = origin.fork();
                let mut files = cluster.files(TWO);
                files.get_mut(SEGMENT).expect("a segment")[400] ^= 1;
                files.retain(|path, _| lost.is_none_or(|prefix| !path.starts_with(prefix)));
                cluster.set_files(TWO, &files);
                let disk = cluster.member(TWO).disk.clone();
                disk.power_off_at(disk.changes() + point);
                let is_last = cluster.try_start(TWO).is_ok();
                cluster.member(TWO).disk = disk.power_loss(PowerLoss::Random);
                cluster.start(THREE);
                for _ in 0..2 {
                    cluster.start(TWO);
                    assert!(!cluster.within(1_500, |it| it.leader().is_some()), "{lost:?} {point}");
                    cluster.crash(TWO);
                }
                [ONE, TWO].into_iter().for_each(|id| cluster.start(id));
                cluster.commit(1);
                if is_last {
                    break;
                }
            }
        }
    }
}

#[test]
fn a_replaced_disk_elects_nobody_even_after_it_lost_its_voter_state() {
    let mut cluster = with_lagging_third(false);
    cluster.lose(TWO, "/");
    [TWO, THREE].into_iter().for_each(|id| cluster.start(id));
    assert!(!cluster.within(MINUTE_MS, |it| it.leader().is_some()));
    [TWO, THREE].into_iter().for_each(|id| cluster.stop(id, true));
    assert!(cluster.files(TWO).contains_key(&format!("{LOG_DIR}/quorum-state")));
    cluster.lose(TWO, &format!("{LOG_DIR}/{VOTER_STATE}"));
    [TWO, THREE].into_iter().for_each(|id| cluster.start(id));
    assert!(!cluster.within(MINUTE_MS, |it| it.leader().is_some()));
    cluster.start(ONE);
    cluster.commit(1);
}

#[test]
fn an_operator_forces_a_vote_when_a_majority_lost_their_disks() {
    for is_dynamic in [false, true] {
        let mut cluster = with_lagging_third(is_dynamic);
        [TWO, THREE].into_iter().for_each(|id| cluster.lose(id, "/"));
        [ONE, TWO, THREE].into_iter().for_each(|id| cluster.start(id));
        assert!(!cluster.within(MINUTE_MS, |it| it.leader().is_some()));
        cluster.stop(TWO, true);
        repair::force_vote(&cluster.member(TWO).disk, LOG_DIR.as_ref(), true).expect("forced");
        cluster.start(TWO);
        cluster.commit(1);
    }
}

#[test]
fn a_single_node_without_its_metadata_refuses_to_start() {
    for lost in [DIR, LOG_DIR] {
        let mut cluster = Cluster::running(1, 1, false);
        cluster.crash(ONE);
        cluster.lose(ONE, lost);
        let error = cluster.try_start(ONE).expect_err("no metadata").to_string();
        assert!(error.contains("metadata is missing"), "{error}");
    }
}

#[test]
fn two_of_three_found_a_cluster_despite_a_crash_at_any_step() {
    for steps in 0..60 {
        let mut cluster = Cluster::stopped(steps, 3, 3);
        [ONE, TWO].into_iter().for_each(|id| cluster.start(id));
        (0..steps).for_each(|_| cluster.step());
        [ONE, TWO].into_iter().for_each(|id| cluster.crash(id));
        [ONE, TWO].into_iter().for_each(|id| cluster.start(id));
        cluster.commit(1);
        cluster.start(THREE);
        cluster.commit(1);
        cluster.crash(ONE);
        cluster.commit(1);
    }
}

#[test]
fn a_leader_serves_no_damaged_bytes() {
    for suffix in [".log", ".checkpoint"] {
        let mut cluster = Cluster::running(3, 3, false);
        cluster.crash(THREE);
        cluster.lose(THREE, "/");
        cluster.commit(1);
        let leader = cluster.leader().expect("a leader");
        if suffix == ".checkpoint" {
            cluster.core(leader).config.retention_bytes = 0;
            cluster.snapshot(leader);
            cluster.commit(1);
        }
        for path in cluster.files(leader).keys().filter(|path| path.ends_with(suffix)) {
            let file = cluster.member(leader).disk.open(path.as_ref(), OpenMode::ReadWrite);
            file.and_then(|file| file.write_all_at(&["damage".into()], 200)).expect("written");
        }
        cluster.start(THREE);
        assert!(cluster.within(3_000, |it| it.cores().all(|core| core.leadership().is_current)));
        cluster.commit(1);
    }
}

#[test]
fn a_leader_with_a_hung_disk_commits_and_then_resigns() {
    let mut cluster = Cluster::running(3, 3, false);
    let hung = cluster.leader().expect("a leader");
    cluster.member(hung).latency_ms = u64::MAX;
    cluster.commit(1);
    assert_eq!(cluster.leader(), Some(hung));
    assert!(cluster.within(3_500, |it| it.leader().is_some_and(|id| id != hung)));
    let next = cluster.leader();
    assert!(!cluster.within(MINUTE_MS, |it| it.leader() != next));
    cluster.member(hung).latency_ms = 1;
    cluster.commit(1);
}

#[test]
fn slow_disks_cost_neither_the_leader_nor_an_election() {
    for (of_leader, of_followers) in [(2_500, 1), (1, 5_000), (5_000, 5_000)] {
        let mut cluster = Cluster::running(3, 3, false);
        let leader = cluster.leader().expect("a leader");
        cluster.members.values_mut().for_each(|it| it.latency_ms = of_followers);
        cluster.member(leader).latency_ms = of_leader;
        let is_lost =
            |it: &Cluster| it.leader() != Some(leader) || !it.cores().any(Core::is_supported);
        assert!(!cluster.within(MINUTE_MS, is_lost), "{of_leader} {of_followers}");
        cluster.crash(leader);
        cluster.members.values_mut().for_each(|it| it.latency_ms = 1_500);
        assert!(cluster.within(MINUTE_MS, |it| it.leader().is_some()));
    }
}

#[test]
fn an_idle_node_snapshots_once_descriptors_and_space_are_back() {
    for (call, part, errno) in
        [(Call::Open, "", libc::EMFILE), (Call::Write, ".part", libc::ENOSPC)]
    {
        let mut cluster = Cluster::running(1, 1, true);
        cluster.core(ONE).config.retention_bytes = 0;
        let fault = Fault { call, path_part: part.to_owned(), after: 0, times: u32::MAX, errno };
        cluster.member(ONE).disk.inject(fault);
        assert!(!cluster.within(MINUTE_MS, |it| it.leader().is_none()));
        cluster.member(ONE).disk.heal();
        let end = cluster.core(ONE).node.end();
        let is_trimmed = |it: &Cluster| {
            let entries = it.members[&ONE].disk.list(LOG_DIR.as_ref()).expect("listed");
            let oldest = entries.iter().find_map(|entry| SnapshotId::from_file_name(&entry.name));
            oldest.is_some_and(|id| id.end_offset >= end)
        };
        assert!(cluster.within(10_000, is_trimmed));
    }
}

#[test]
fn a_directory_that_kafka_wrote_opens_whole() {
    let log = include_bytes!("../testdata/kafka-static/00000000000000000000.log");
    let snapshot =
        include_bytes!("../testdata/kafka-static/00000000000000000070-0000000002.checkpoint");
    let mut cluster = Cluster::stopped(0, 1, 1);
    let path = format!("{LOG_DIR}/00000000000000000070-0000000002.checkpoint");
    cluster.set_files(ONE, &[(SEGMENT.to_owned(), log.to_vec()), (path, snapshot.to_vec())].into());
    let found = Inspection::read(&cluster.member(ONE).disk, LOG_DIR.as_ref()).expect("read");
    let batches = peers::Batches::read(log[..].into()).expect("valid batches");
    assert_eq!((found.loss, Some(&found.end)), (None, batches.ends.last()));
}

#[test]
fn a_lack_of_descriptors_fails_the_start_instead_of_a_log_directory() {
    let mut cluster = Cluster::running(1, 1, false);
    cluster.crash(ONE);
    let path_part = SECOND_DIR.to_owned();
    let fault = Fault { call: Call::Open, path_part, after: 0, times: 1, errno: libc::EMFILE };
    cluster.member(ONE).disk.inject(fault);
    assert!(cluster.try_start(ONE).is_err_and(|error| error.is_shortage()));
}
