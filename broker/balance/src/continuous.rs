//! The rules of continuous balancing on the active controller.
//!
//! The state here lasts for one controller epoch. The next controller finds the planned moves by
//! their throttles, waits for them, removes the throttles and makes a plan of its own.

use std::collections::{BTreeMap, BTreeSet};

use crate::cluster::{Cluster, Place, State};
use crate::execution::Execution;
use crate::plan::{Blocked, LeaderRacks, Move, Options, Scope, plan, repair};
use crate::throttles::Throttles;

/// The most partitions that the balancer copies at once.
const COPIES_MAX: usize = 10;
/// The dead band: smaller differences between brokers cause no moves.
const TOLERANCE_PERCENT: u8 = 10;
const OVERDUE_MS: u64 = 3_600_000;

/// The `kelda.balancer.*` settings.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Policy {
    /// Whether to plan moves. Leftover throttles are removed in any case.
    pub is_enabled: bool,
    /// The time between plans.
    pub interval_ms: u64,
    /// A broker that is fenced for this long loses its replicas.
    pub broker_timeout_ms: u64,
    /// The throttle in bytes per second.
    pub rate: u64,
    /// [`Options::max_disk_percent`].
    pub max_disk_percent: u8,
}

/// Where a balancer that is not enabled still replaces the replicas of a dead broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Repair {
    /// Nowhere.
    #[default]
    Off,
    /// In that broker's rack, so that a lost zone adds nothing to the disks of the others.
    Rack,
    /// On any broker.
    Cluster,
}

/// What the next [`Balancer::round`] needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Need {
    /// No round is due.
    Nothing,
    /// The metadata.
    Metadata,
    /// The metadata, with the sizes of partitions and disks.
    Sizes,
}

/// Why a balancer that may move replicas starts no move, or not all.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// A broker is fenced, but not yet for the timeout.
    FencedBroker,
    /// A broker is in maintenance mode or demoted, so only repairs go on.
    Maintenance,
    /// Earlier moves have not completed.
    Moves,
    /// No broker can take some replicas of a dead one.
    NoDestination,
}

impl Wait {
    /// All reasons.
    pub const ALL: &[Self] =
        &[Self::FencedBroker, Self::Maintenance, Self::Moves, Self::NoDestination];

    /// The label in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::FencedBroker => "fenced_broker",
            Self::Maintenance => "maintenance",
            Self::Moves => "moves",
            Self::NoDestination => "no_destination",
        }
    }
}

/// The requests of one round, in the order in which to send them.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Round {
    /// The throttle configs as they should be.
    pub throttles: Throttles,
    /// The reassignments to start.
    pub start: Vec<Move>,
    /// The planned reassignments that wait for a dead broker.
    pub cancel: Vec<Place>,
    /// The partitions that need a preferred leader election.
    pub elect: Vec<Place>,
    /// The number of moves and bytes of a new plan.
    pub planned: Option<(usize, u64)>,
    /// The partitions that cannot leave a dead broker, if they differ from the last plan's.
    pub blocked: Vec<Blocked>,
    /// The planned moves that have run for another hour.
    pub overdue: Vec<Place>,
}

/// The balancer of one controller epoch.
#[derive(Debug, Default)]
pub struct Balancer {
    now_ms: u64,
    next_ms: u64,
    repair: Repair,
    leader_racks: LeaderRacks,
    /// What the last round has found.
    found: Vec<Wait>,
    /// For how long each fenced broker has been so.
    fenced_ms: BTreeMap<i32, u64>,
    moving_since_ms: BTreeMap<Place, u64>,
    /// The current plan, with the broker states that it assumed.
    execution: Option<(Execution, BTreeMap<i32, State>)>,
    /// The throttles after the previous round.
    previous: Throttles,
    blocked: Vec<Blocked>,
}

impl Balancer {
    /// Takes the value of `kelda.balancer.repair`.
    pub fn set_repair(&mut self, repair: Repair) {
        self.repair = repair;
    }

    /// Takes the racks that topics prefer for their leaders.
    pub fn set_leader_racks(&mut self, racks: LeaderRacks) {
        self.leader_racks = racks;
    }

    /// Whether replacements come only from the rack of a dead broker.
    #[must_use]
    pub fn stays_in_rack(&self, policy: Policy) -> bool {
        !policy.is_enabled && self.repair == Repair::Rack
    }

    /// What the balancer waits for, as of its last round.
    #[must_use]
    pub fn waits(&self, policy: Policy) -> Vec<Wait> {
        let has_dead_broker = self.dead_brokers(policy).next().is_some();
        let applies = |wait: &Wait| match wait {
            Wait::FencedBroker => self.fenced_ms.values().any(|ms| *ms < policy.broker_timeout_ms),
            Wait::Maintenance => policy.is_enabled && self.found.contains(wait),
            Wait::Moves => {
                self.execution.is_some() || policy.is_enabled && self.found.contains(wait)
            }
            Wait::NoDestination => has_dead_broker && !self.blocked.is_empty(),
        };
        Wait::ALL.iter().copied().filter(|it| self.moves_replicas(policy) && applies(it)).collect()
    }

    fn moves_replicas(&self, policy: Policy) -> bool {
        policy.is_enabled || self.repair != Repair::Off
    }

    /// Takes the stored times for which brokers have been fenced, and returns what should be stored.
    /// The next controller continues from those. They advance in tenths of the timeout, and stop at it.
    pub fn share_fenced_ms(
        &mut self,
        stored: &BTreeMap<i32, u64>,
        policy: Policy,
    ) -> BTreeMap<i32, u64> {
        let (is_needed, timeout_ms) = (self.moves_replicas(policy), policy.broker_timeout_ms);
        let step_ms = (timeout_ms / 10).max(1);
        let share = |(id, ms): (&i32, &mut u64)| {
            *ms = (*ms).max(stored.get(id).copied().unwrap_or(0));
            let shared = if *ms >= timeout_ms { timeout_ms } else { *ms - *ms % step_ms };
            (is_needed && shared > 0).then_some((*id, shared))
        };
        self.fenced_ms.iter_mut().filter_map(share).collect()
    }

    /// Notes the time and the fenced brokers. Call it every second or more often.
    pub fn tick(&mut self, now_ms: u64, fenced: &BTreeSet<i32>, policy: Policy) -> Need {
        let elapsed_ms = now_ms.saturating_sub(std::mem::replace(&mut self.now_ms, now_ms));
        let time = |id: &i32| self.fenced_ms.get(id).map_or(0, |ms| ms.saturating_add(elapsed_ms));
        self.fenced_ms = fenced.iter().map(|id| (*id, time(id))).collect();
        let next_ms = now_ms.saturating_add(policy.interval_ms);
        if self.execution.is_some() || self.next_ms == 0 {
            self.next_ms = next_ms;
            return Need::Metadata;
        }
        // The interval may have become shorter.
        self.next_ms = self.next_ms.min(next_ms);
        if now_ms < self.next_ms {
            return Need::Nothing;
        }
        self.next_ms = next_ms;
        let may_repair = self.repair != Repair::Off && self.dead_brokers(policy).next().is_some();
        if policy.is_enabled || may_repair { Need::Sizes } else { Need::Metadata }
    }

    /// Whether a round would do nothing, whatever the partitions are.
    #[must_use]
    pub fn is_idle(&self, need: Need, stored: &Throttles) -> bool {
        need != Need::Sizes && self.execution.is_none() && !stored.has_planned_values()
    }

    /// Decides what to do next. `need` is the result of [`Self::tick`].
    pub fn round(
        &mut self,
        need: Need,
        mut cluster: Cluster,
        stored: &Throttles,
        policy: Policy,
    ) -> Round {
        let mut round = Round { throttles: stored.clone(), ..Round::default() };
        let moves_replicas = self.moves_replicas(policy);
        for id in self.dead_brokers(policy).filter(|_| moves_replicas) {
            cluster.brokers.entry(id).and_modify(|broker| broker.state = State::Leaving);
        }
        let states: BTreeMap<_, _> =
            cluster.brokers.iter().map(|(id, it)| (*id, it.state)).collect();
        let moving = |place: &Place| cluster.partitions.get(place).filter(|it| it.is_reassigning());
        let is_dead = |id: &i32| states.get(id) == Some(&State::Leaving);
        let mut planned = stored.planned();
        planned.retain(|place| moving(place).is_some());
        round.overdue = self.overdue(&planned);
        // A move that cannot complete must not hold up the others.
        planned.retain(|place| {
            let Some(partition) = moving(place) else { return false };
            // A partial repair keeps the dead replicas that nothing can replace.
            let needs_dead_broker = partition.adding.iter().any(is_dead)
                || partition.target().iter().any(is_dead)
                    && !partition.removing.iter().any(is_dead);
            let is_stuck = needs_dead_broker || partition.leader.is_none();
            if needs_dead_broker && partition.origin().iter().any(|id| partition.isr.contains(id)) {
                round.cancel.push(place.clone());
            }
            if let Some((execution, _)) = self.execution.as_mut().filter(|_| is_stuck) {
                execution.reject(place);
            }
            !is_stuck
        });
        self.execution.take_if(|(_, assumed)| !moves_replicas || *assumed != states);

        // A broker that is down or in maintenance is expected back soon. Only repairs go on meanwhile.
        let is_maintained =
            states.values().any(|it| matches!(it, State::Demoted | State::Maintenance { .. }));
        let is_calm = !is_maintained && !states.values().any(|it| *it == State::Down);
        let needs_repair = || cluster.partitions.values().any(|it| it.replicas.iter().any(is_dead));
        let balances = policy.is_enabled && is_calm;
        let found = [(Wait::Maintenance, is_maintained), (Wait::Moves, !planned.is_empty())];
        self.found =
            found.into_iter().filter_map(|(wait, applies)| applies.then_some(wait)).collect();
        if need == Need::Sizes && (balances && planned.is_empty() || needs_repair()) {
            let moves = self.plan(&cluster, (policy, balances), &mut round);
            let execution = (!moves.is_empty()).then(|| Execution::new(moves, COPIES_MAX));
            self.execution = execution.map(|execution| (execution, states.clone()));
        }

        // A command sets its throttles just before it starts its moves. Throttles that are not the
        // balancer's own therefore count as leftovers only once they have lasted for a whole round.
        let is_stale = self.previous == *stored;
        let mut own = BTreeSet::new();
        if let Some((execution, _)) = &mut self.execution {
            own.extend(execution.running().map(|it| it.place.clone()));
            let step = execution.observe(|place| cluster.partitions.get(place));
            round.start = step.start;
            round.elect.extend(step.elect);
        }
        let has_ended = self.execution.take_if(|(execution, _)| execution.is_finished()).is_some();
        round
            .throttles
            .release(|place| moving(place).is_some() || !(is_stale || own.contains(place)));
        for planned in self.execution.iter().flat_map(|(execution, _)| execution.running()) {
            if moving(&planned.place).is_some() || round.start.contains(planned) {
                round.throttles.add(planned, policy.rate);
            }
        }
        if is_stale || has_ended {
            round.throttles.release_rates();
        }
        self.previous = round.throttles.clone();
        round
    }

    /// The moves to report as slow. Each is reported again after the same time.
    fn overdue(&mut self, planned: &BTreeSet<Place>) -> Vec<Place> {
        self.moving_since_ms.retain(|place, _| planned.contains(place));
        let is_overdue = |place: &&Place| {
            let since_ms = self.moving_since_ms.entry((*place).clone()).or_insert(self.now_ms);
            let is_overdue = self.now_ms.saturating_sub(*since_ms) >= OVERDUE_MS;
            if is_overdue {
                *since_ms = self.now_ms;
            }
            is_overdue
        };
        planned.iter().filter(is_overdue).cloned().collect()
    }

    fn dead_brokers(&self, policy: Policy) -> impl Iterator<Item = i32> {
        self.fenced_ms
            .iter()
            .filter(move |(_, ms)| **ms >= policy.broker_timeout_ms)
            .map(|(id, _)| *id)
    }

    fn plan(
        &mut self,
        cluster: &Cluster,
        (policy, balances): (Policy, bool),
        round: &mut Round,
    ) -> Vec<Move> {
        let options = Options {
            scope: Scope::Cluster,
            max_disk_percent: policy.max_disk_percent,
            tolerance_percent: TOLERANCE_PERCENT,
        };
        let has_dead_broker = cluster.brokers.values().any(|it| it.state == State::Leaving);
        let repair = |cluster: &Cluster| repair(cluster, options, self.stays_in_rack(policy));
        let mut repairs = has_dead_broker.then(|| repair(cluster));
        if repairs.as_ref().is_some_and(|it| it.moves.is_empty() && !it.blocked.is_empty()) {
            let mut needy = cluster.clone();
            let demoted = needy.brokers.values_mut().filter(|it| it.state == State::Demoted);
            demoted.for_each(|it| it.state = State::Active);
            repairs = Some(repair(&needy));
        }
        // Only a repair replaces a part of a partition's dead replicas.
        let plan = match repairs {
            Some(it) if !balances || !it.blocked.is_empty() && !it.moves.is_empty() => it,
            _ => plan(cluster, options, &self.leader_racks),
        };
        round.planned = (!plan.moves.is_empty()).then(|| (plan.moves.len(), plan.bytes()));
        round.elect = plan.elections;
        if !self.blocked.iter().map(|it| &it.place).eq(plan.blocked.iter().map(|it| &it.place)) {
            round.blocked.clone_from(&plan.blocked);
        }
        self.blocked = plan.blocked;
        plan.moves
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::{Broker, Partition};

    const POLICY: Policy = Policy {
        is_enabled: true,
        interval_ms: 1_000,
        broker_timeout_ms: 5_000,
        rate: 7,
        max_disk_percent: 90,
    };

    /// A controller whose reassignments complete only when the test says so.
    struct World {
        cluster: Cluster,
        throttles: Throttles,
        balancer: Balancer,
        policy: Policy,
        now_ms: u64,
    }

    impl World {
        /// Three brokers, and 60 partitions on the first two.
        fn new() -> Self {
            let broker = Broker { rack: None, state: State::Active, disk: None };
            let (replicas, isr) = (vec![1, 2], vec![1, 2]);
            let partition = Partition { replicas, isr, leader: Some(1), ..Partition::default() };
            let cluster = Cluster {
                brokers: (1..=3).map(|id| (id, broker.clone())).collect(),
                partitions: (0..60).map(|at| (("t".to_owned(), at), partition.clone())).collect(),
            };
            let (throttles, balancer) = Default::default();
            Self { cluster, throttles, balancer, policy: POLICY, now_ms: 0 }
        }

        /// Runs for some seconds, and returns the number of moves that started.
        fn run(&mut self, seconds: u64) -> usize {
            (0..seconds).map(|_| self.second()).sum()
        }

        fn second(&mut self) -> usize {
            self.now_ms += 1_000;
            let down = self.cluster.brokers.iter().filter(|(_, it)| it.state == State::Down);
            let need =
                self.balancer.tick(self.now_ms, &down.map(|it| *it.0).collect(), self.policy);
            let round =
                self.balancer.round(need, self.cluster.clone(), &self.throttles, self.policy);
            for planned in &round.start {
                let partition = self.cluster.partitions.get_mut(&planned.place).expect("known");
                partition.adding = planned.added().collect();
                partition.removing.clone_from(&planned.from);
                partition.removing.retain(|id| !planned.to.contains(id));
                partition.replicas = [&planned.to[..], &partition.removing].concat();
            }
            for place in &round.cancel {
                let partition = self.cluster.partitions.get_mut(place).expect("known");
                let replicas = partition.origin();
                *partition = Partition { replicas, leader: Some(1), ..Partition::default() };
            }
            self.throttles = round.throttles;
            round.start.len()
        }

        fn settle(&mut self) {
            for _ in 0..30 {
                for partition in self.cluster.partitions.values_mut() {
                    let replicas = partition.target();
                    *partition =
                        Partition { leader: Some(replicas[0]), replicas, ..<_>::default() };
                }
                self.second();
            }
        }

        fn counts(&self) -> [usize; 3] {
            let partitions = self.cluster.partitions.values();
            [1, 2, 3].map(|id| partitions.clone().filter(|it| it.replicas.contains(&id)).count())
        }

        fn set(&mut self, id: i32, state: State) {
            self.cluster.brokers.get_mut(&id).expect("known").state = state;
        }
    }

    #[test]
    fn the_next_controller_completes_the_work_and_removes_all_throttles() {
        let mut world = World::new();
        assert_eq!(world.run(5), COPIES_MAX);
        assert_eq!(world.balancer.waits(POLICY), [Wait::Moves]);
        world.balancer = Balancer::default();
        assert_eq!(world.run(5), 0);
        assert_eq!(world.throttles.planned().len(), COPIES_MAX);
        world.settle();
        assert!(world.counts().iter().all(|count| (36..=44).contains(count)));
        assert_eq!(world.throttles, Throttles::default());
        assert_eq!(world.run(5), 0);
    }

    #[test]
    fn a_disabled_balancer_only_cleans_up() {
        let mut world = World::new();
        world.run(5);
        world.policy.is_enabled = false;
        world.balancer = Balancer::default();
        world.settle();
        assert_eq!(world.counts()[2], COPIES_MAX);
        assert_eq!(world.throttles, Throttles::default());
    }

    #[test]
    fn a_manual_move_is_neither_throttled_nor_changed() {
        let mut world = World::new();
        let place = ("t".to_owned(), 0);
        let manual = Partition { replicas: vec![1, 2, 3], adding: vec![3], ..Partition::default() };
        world.cluster.partitions.insert(place.clone(), manual.clone());
        assert_eq!(world.run(5), COPIES_MAX);
        assert!(!world.throttles.planned().contains(&place));
        world.set(3, State::Down);
        world.run(10);
        assert_eq!(world.counts(), [60, 60, 1], "only the planned moves were cancelled");
        assert_eq!(world.cluster.partitions[&place], manual);
    }

    #[test]
    fn moves_that_cannot_complete_do_not_block_a_repair() {
        let mut world = World::new();
        world.run(5);
        for partition in world.cluster.partitions.values_mut().filter(|it| it.is_reassigning()) {
            (partition.leader, partition.isr) = (None, Vec::new());
        }
        world.set(2, State::Down);
        assert_eq!(world.run(10), COPIES_MAX);
    }

    #[test]
    fn a_fenced_broker_loses_its_replicas_only_after_the_timeout() {
        let mut world = World::new();
        world.set(2, State::Down);
        assert_eq!(world.run(5), 0);
        assert_eq!(world.balancer.waits(POLICY), [Wait::FencedBroker]);
        world.settle();
        assert_eq!(world.counts(), [60, 0, 60]);
        assert_eq!(world.balancer.waits(POLICY), []);
    }

    #[test]
    fn a_broker_in_maintenance_pauses_the_balancing_but_no_repair() {
        let mut world = World::new();
        world.set(1, State::Maintenance { is_cordoned: false });
        assert_eq!(world.run(10), 0);
        assert_eq!(world.balancer.waits(POLICY), [Wait::Maintenance]);
        world.set(2, State::Down);
        world.settle();
        assert_eq!(world.counts(), [60, 0, 60]);
    }

    #[test]
    fn a_repair_moves_only_a_dead_brokers_replicas_and_only_as_far_as_allowed() {
        for (repair, spare_rack, expected) in [
            (Repair::Off, "b", [60, 60, 0]),
            (Repair::Rack, "b", [60, 0, 60]),
            (Repair::Rack, "c", [60, 60, 0]),
            (Repair::Cluster, "c", [60, 0, 60]),
        ] {
            let mut world = World::new();
            world.policy.is_enabled = false;
            world.balancer.set_repair(repair);
            for (broker, rack) in world.cluster.brokers.values_mut().zip(["a", "b", spare_rack]) {
                broker.rack = Some(rack.to_owned());
            }
            assert_eq!(world.run(10), 0);
            world.set(2, State::Down);
            world.settle();
            assert_eq!(world.counts(), expected, "{repair:?}, {spare_rack}");
            let is_blocked = (repair, spare_rack) == (Repair::Rack, "c");
            assert_eq!(world.balancer.waits(world.policy) == [Wait::NoDestination], is_blocked);
        }
    }

    #[test]
    fn one_of_two_dead_replicas_is_replaced_if_the_other_cannot_be() {
        for is_enabled in [false, true] {
            let mut world = World::new();
            world.policy.is_enabled = is_enabled;
            world.balancer.set_repair(Repair::Cluster);
            world.cluster.brokers.insert(4, Broker { rack: None, state: State::Down, disk: None });
            world.cluster.partitions.values_mut().for_each(|it| it.replicas.push(4));
            world.set(2, State::Down);
            assert_eq!(world.run(10), COPIES_MAX);
            assert_eq!(world.counts()[2], COPIES_MAX, "no move is cancelled");
            world.settle();
            assert_eq!(world.counts()[2], 60);
        }
    }

    #[test]
    fn the_next_controller_continues_the_time_of_a_fenced_broker() {
        let mut world = World::new();
        world.set(2, State::Down);
        world.run(4);
        let stored = world.balancer.share_fenced_ms(&BTreeMap::new(), POLICY);
        assert_eq!(stored, BTreeMap::from([(2, 3_000)]));
        world.balancer = Balancer::default();
        world.run(1);
        assert_eq!(world.balancer.share_fenced_ms(&stored, POLICY), stored);
        assert_eq!(world.run(2), COPIES_MAX);
        world.set(2, State::Active);
        world.run(1);
        assert_eq!(world.balancer.share_fenced_ms(&stored, POLICY), BTreeMap::new());
    }
}
