//! Examples and properties of plans.

use std::collections::{BTreeMap, BTreeSet};

use kelda_balance::{
    Broker, Cluster, Disk, LeaderRacks, Load, Obstacle, Options, Partition, Plan, Reason, Scope,
    Shortfall, State, plan, shortfalls,
};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::{select, subsequence};

const GIB: u64 = 1 << 30;
const ALL: Options = Options { scope: Scope::Cluster, max_disk_percent: 90, tolerance_percent: 0 };
const LEAVING: Options = Options { scope: Scope::Leaving, ..ALL };

/// Active brokers with ids from 1, one for each letter of `racks`. A dash means no rack.
fn brokers(racks: &str) -> Cluster {
    let broker = |rack: char| Broker {
        rack: (rack != '-').then(|| rack.to_string()),
        state: State::Active,
        disk: None,
    };
    Cluster { brokers: (1..).zip(racks.chars().map(broker)).collect(), ..Cluster::default() }
}

fn partition(replicas: Vec<i32>, size: u64) -> Partition {
    let (leader, isr) = (replicas.first().copied(), replicas.clone());
    Partition { replicas, leader, isr, size, ..Partition::default() }
}

/// Adds a topic whose partitions take turns on some brokers.
fn add_topic(cluster: &mut Cluster, name: &str, sizes: &[u64], factor: usize, on: &[i32]) {
    for (index, (turn, size)) in (0..).zip(sizes.iter().enumerate()) {
        let replicas = on.iter().copied().cycle().skip(turn % on.len()).take(factor).collect();
        cluster.partitions.insert((name.to_owned(), index), partition(replicas, *size));
    }
}

fn broker(cluster: &mut Cluster, id: i32) -> &mut Broker {
    cluster.brokers.get_mut(&id).expect("a broker")
}

fn first(cluster: &mut Cluster) -> &mut Partition {
    cluster.partitions.values_mut().next().expect("a partition")
}

/// The cluster after a plan.
fn apply(cluster: &Cluster, plan: &Plan) -> Cluster {
    let mut cluster = cluster.clone();
    for planned in &plan.moves {
        cluster
            .partitions
            .insert(planned.place.clone(), partition(planned.to.clone(), planned.size));
    }
    for place in &plan.elections {
        let partition = cluster.partitions.get_mut(place).expect("a partition");
        partition.leader = Some(partition.replicas[0]);
    }
    cluster
}

fn after<T>(plan: &Plan, field: fn(&Load) -> T) -> Vec<T> {
    plan.after.values().map(field).collect()
}

fn copies(plan: &Plan) -> usize {
    plan.moves.iter().map(|planned| planned.added().count()).sum()
}

fn racks(cluster: &Cluster, replicas: &[i32]) -> usize {
    let rack = |id: &i32| cluster.brokers[id].rack.clone().unwrap_or_else(|| id.to_string());
    replicas.iter().map(rack).collect::<BTreeSet<_>>().len()
}

#[test]
fn growing_and_shrinking_copies_only_what_it_must() {
    let mut cluster = brokers("-----");
    for topic in 0..10 {
        add_topic(&mut cluster, &format!("t{topic}"), &[GIB; 100], 3, &[1, 2, 3]);
    }
    let grown = plan(&cluster, ALL, &LeaderRacks::new());
    assert_eq!(after(&grown, |load| (load.replicas, load.leaders)), [(600, 200); 5]);
    assert_eq!(copies(&grown), 1200);

    let mut cluster = apply(&cluster, &grown);
    let mut shares: BTreeMap<_, usize> = BTreeMap::new();
    for ((topic, _), partition) in &cluster.partitions {
        partition.replicas.iter().for_each(|id| *shares.entry((topic, id)).or_default() += 1);
    }
    assert!(shares.values().all(|share| *share == 60), "uneven topics: {shares:?}");

    broker(&mut cluster, 4).state = State::Leaving;
    broker(&mut cluster, 5).state = State::Leaving;
    let shrunk = plan(&cluster, LEAVING, &LeaderRacks::new());
    assert_eq!(after(&shrunk, |load| load.replicas), [1000, 1000, 1000, 0, 0]);
    assert!(after(&shrunk, |load| load.leaders)[..3].iter().all(|it| (333..=334).contains(it)));
    assert_eq!(copies(&shrunk), 1200);
}

/// The replicas and the preferred leaders of a topic on each broker.
fn shares(cluster: &Cluster, topic: &str) -> [Vec<usize>; 2] {
    let own = || cluster.partitions.iter().filter(|it| it.0.0 == topic).map(|it| &it.1.replicas);
    let count =
        |slots: usize, id| own().filter(|it| it.iter().take(slots).any(|at| at == id)).count();
    [usize::MAX, 1].map(|slots| cluster.brokers.keys().map(|id| count(slots, id)).collect())
}

fn is_even(counts: &[usize]) -> bool {
    counts.iter().all(|a| counts.iter().all(|b| *a <= b + 1))
}

#[test]
fn empty_topics_do_not_stand_in_for_a_busy_one() {
    let mut cluster = brokers("------");
    add_topic(&mut cluster, "busy", &[200_000; 12], 3, &[1, 2, 3]);
    add_topic(&mut cluster, "empty", &[0; 12], 3, &[4, 5, 6]);
    let plan = plan(&cluster, ALL, &LeaderRacks::new());
    assert_eq!(shares(&apply(&cluster, &plan), "busy"), [[6; 6], [2; 6]]);
    assert_eq!(after(&plan, |load| (load.replicas, load.leaders)), [(12, 4); 6]);
    assert_eq!(copies(&plan), 36);
}

#[test]
fn the_leaders_of_large_partitions_are_spread() {
    // Broker 1 leads every large partition, of one topic or of one topic each.
    for topics in [1, 9] {
        let mut cluster = brokers("---");
        for index in 0..9 {
            let replicas = (index..index + 3).map(|it| it % 3 + 1).collect();
            let new = partition(replicas, if index % 3 == 0 { GIB } else { 0 });
            cluster.partitions.insert((format!("t{}", index % topics), index), new);
        }
        let plan = plan(&cluster, ALL, &LeaderRacks::new());
        let large = apply(&cluster, &plan).partitions.into_values().filter(|it| it.size > 0);
        assert_eq!(large.map(|it| it.replicas[0]).collect::<BTreeSet<_>>().len(), 3);
        assert_eq!((after(&plan, |load| load.leaders), copies(&plan)), (vec![3; 3], 0));
    }
}

#[test]
fn a_large_replica_is_exchanged_within_its_topic() {
    let mut cluster = brokers("--");
    add_topic(&mut cluster, "t", &[10 * GIB, GIB, 10 * GIB, GIB], 1, &[1, 2]);
    assert_eq!(
        after(&plan(&cluster, ALL, &LeaderRacks::new()), |load| (load.replicas, load.bytes)),
        [(2, 11 * GIB); 2]
    );
}

#[test]
fn the_successors_of_each_leader_are_spread_without_a_copy() {
    let mut cluster = brokers("abc");
    let ids: Vec<i32> = cluster.brokers.keys().copied().collect();
    for index in 0..60_u8 {
        let replicas = ids.iter().copied().cycle().skip(index.into()).take(3).collect();
        cluster.partitions.insert(("t".into(), index.into()), partition(replicas, 1));
    }
    let planned = plan(&cluster, ALL, &LeaderRacks::new());
    assert!(planned.moves.iter().all(|it| !it.copies() && it.to[0] == it.from[0]));
    let mended = apply(&cluster, &planned);
    let pairs = mended.partitions.values().filter(|it| it.replicas[..2] == ids[..2]);
    assert_eq!(pairs.count(), 10);
    assert!(plan(&mended, ALL, &LeaderRacks::new()).is_empty());
}

#[test]
fn leaders_are_even_within_their_preferred_rack_and_other_topics_stay_spread() {
    let mut cluster = brokers("aabbcc");
    add_topic(&mut cluster, "pinned", &[GIB; 12], 3, &[1, 3, 5, 2, 4, 6]);
    add_topic(&mut cluster, "free", &[GIB; 12], 3, &[1, 3, 5, 2, 4, 6]);
    let racks = LeaderRacks::from([("pinned".to_owned(), "b".to_owned())]);
    let plan = plan(&cluster, ALL, &racks);
    let cluster = apply(&cluster, &plan);
    assert_eq!(shares(&cluster, "pinned")[1], [0, 0, 6, 6, 0, 0]);
    assert_eq!((&shares(&cluster, "free")[1][..], copies(&plan)), (&[2; 6][..], 0));
}

#[test]
fn racks_come_before_even_counts() {
    let mut cluster = brokers("aabbc");
    add_topic(&mut cluster, "t", &[0; 60], 3, &[1, 2, 3, 4]);
    let plan = plan(&cluster, ALL, &LeaderRacks::new());
    assert_eq!(after(&plan, |load| load.replicas), [30, 30, 30, 30, 60]);
    assert_eq!(after(&plan, |load| load.leaders), [12; 5]);
    assert!(plan.moves.iter().all(|it| it.reason == Reason::Rack && racks(&cluster, &it.to) == 3));
}

#[test]
fn large_replicas_are_exchanged_for_small_ones() {
    let mut cluster = brokers("--");
    add_topic(&mut cluster, "large", &[10 * GIB; 10], 1, &[1]);
    add_topic(&mut cluster, "small", &[GIB; 10], 1, &[2]);
    let plan = plan(&cluster, ALL, &LeaderRacks::new());
    assert_eq!(after(&plan, |load| (load.replicas, load.bytes)), [(10, 55 * GIB); 2]);
    assert_eq!(plan.moves.len(), 10);
}

#[test]
fn a_full_disk_gives_up_just_enough() {
    let mut cluster = brokers("--");
    add_topic(&mut cluster, "t", &[GIB; 40], 1, &[1, 2]);
    broker(&mut cluster, 1).disk = Some(Disk { total: 100 * GIB, usable: 7 * GIB });
    let plan = plan(&cluster, ALL, &LeaderRacks::new());
    assert_eq!(after(&plan, |load| load.replicas), [17, 23]);
    assert!(plan.moves.iter().all(|planned| planned.reason == Reason::Disk));
}

#[test]
fn an_empty_plan_tells_a_balanced_cluster_from_one_in_which_no_move_fits() {
    let of = |sizes: &[u64], on: &[i32], usable: [u64; 2]| {
        let mut cluster = brokers("--");
        add_topic(&mut cluster, "t", sizes, 1, on);
        for (id, usable) in (1..).zip(usable) {
            broker(&mut cluster, id).disk = Some(Disk { total: 1000 * GIB, usable: usable * GIB });
        }
        assert!(plan(&cluster, ALL, &LeaderRacks::new()).is_empty());
        shortfalls(&cluster, ALL, &LeaderRacks::new())
    };
    assert_eq!(of(&[300 * GIB; 2], &[1, 2], [700, 700]), []);
    let found = of(&[300 * GIB; 2], &[1], [400, 350]);
    assert!(
        matches!(found[..], [Shortfall::NoSpace { moves: 1, bytes, .. }] if bytes == 300 * GIB)
    );
    let found = of(&[950 * GIB, GIB], &[1, 2], [50, 999]);
    assert!(
        matches!(
            found[..],
            [
                Shortfall::FullDisk { broker: 1, .. },
                Shortfall::UnevenBytes { heavy: 1, light: 2, .. }
            ]
        ),
        "{found:?}"
    );
}

#[test]
fn a_reassignment_in_progress_counts_as_complete() {
    let mut cluster = brokers("--");
    add_topic(&mut cluster, "t", &[0; 2], 1, &[1]);
    *first(&mut cluster) = Partition {
        replicas: vec![2, 1],
        adding: vec![2],
        removing: vec![1],
        ..partition(vec![1], 0)
    };
    assert!(plan(&cluster, ALL, &LeaderRacks::new()).is_empty());
}

#[test]
fn a_tolerance_leaves_small_differences_alone() {
    let mut cluster = brokers("--");
    let brokers = [[1; 104].as_slice(), &[2; 96]].concat();
    add_topic(&mut cluster, "t", &[0; 200], 1, &brokers);
    assert_eq!(plan(&cluster, ALL, &LeaderRacks::new()).moves.len(), 4);
    assert!(
        plan(&cluster, Options { tolerance_percent: 10, ..ALL }, &LeaderRacks::new()).is_empty()
    );
}

#[test]
fn each_partition_that_cannot_leave_has_a_reason() {
    let obstacle = |change: fn(&mut Cluster)| {
        let mut cluster = brokers("----");
        add_topic(&mut cluster, "t", &[GIB], 3, &[1, 2, 3]);
        broker(&mut cluster, 3).state = State::Leaving;
        change(&mut cluster);
        plan(&cluster, LEAVING, &LeaderRacks::new()).blocked.first().map(|blocked| blocked.obstacle)
    };
    let too_few = Some(Obstacle::TooFewBrokers { needed: 3, available: 2 });
    assert_eq!(obstacle(|_| {}), None);
    assert_eq!(obstacle(|it| broker(it, 4).state = State::Down), too_few);
    assert_eq!(obstacle(|it| broker(it, 2).state = State::Cordoned), too_few);
    assert_eq!(obstacle(|it| first(it).leader = None), Some(Obstacle::Offline));
    assert_eq!(obstacle(|it| first(it).adding = vec![3]), Some(Obstacle::Reassigning));
    assert_eq!(
        obstacle(|it| broker(it, 4).disk = Some(Disk { total: 10 * GIB, usable: GIB })),
        Some(Obstacle::NoSpace { size: GIB, percent: 90 })
    );
}

/// Clusters with brokers in every state, skewed sizes, and disks that may be nearly full.
fn any_cluster() -> impl Strategy<Value = Cluster> {
    let others = vec![
        State::running(true, false),
        State::running(true, true),
        State::Cordoned,
        State::Down,
        State::Leaving,
    ];
    let state = prop_oneof![3 => Just(State::Active), 1 => select(others)];
    let free = proptest::option::of(0..300_u64);
    let shapes = vec((select(vec!['a', 'b', 'c', '-']), state, free), 1..9);
    let with_partitions = shapes.prop_flat_map(|shapes| {
        let ids: Vec<i32> = (1..).take(shapes.len()).collect();
        let replicas = subsequence(ids, 1..=shapes.len().min(4)).prop_shuffle();
        let size = prop_oneof![Just(0), 0..GIB, 0..40 * GIB];
        (Just(shapes), vec((0..4, replicas, size, 0..20), 0..80))
    });
    with_partitions.prop_map(|(shapes, partitions)| {
        let mut cluster = brokers(&shapes.iter().map(|shape| shape.0).collect::<String>());
        for (index, (topic, replicas, size, quirk)) in (0..).zip(partitions) {
            let mut new = partition(replicas.clone(), size);
            match quirk {
                0 => new.leader = None,
                1 => new.leader = replicas.last().copied(),
                2 => new.adding = replicas[1..].to_vec(),
                _ => {}
            }
            cluster.partitions.insert((format!("t{topic}"), index), new);
        }
        for (id, (_, state, free)) in (1..).zip(shapes) {
            let held = cluster.partitions.values().filter(|it| it.replicas.contains(&id));
            let used: u64 = held.map(|it| it.size).sum();
            let disk = free.map(|free| Disk { total: used + free * GIB, usable: free * GIB });
            let broker = broker(&mut cluster, id);
            (broker.state, broker.disk) = (state, disk);
        }
        cluster
    })
}

fn any_options() -> impl Strategy<Value = Options> {
    select(vec![ALL, LEAVING, Options { tolerance_percent: 10, ..ALL }])
}

proptest! {
    #[test]
    fn a_second_plan_is_empty(mut cluster in any_cluster(), options in any_options()) {
        cluster.brokers.values_mut().for_each(|broker| broker.disk = None);
        let first = plan(&cluster, options, &LeaderRacks::new());
        prop_assert_eq!(&first, &plan(&cluster, options, &LeaderRacks::new()));
        let second = plan(&apply(&cluster, &first), options, &LeaderRacks::new());
        prop_assert!(second.is_empty(), "{second:?}");
        prop_assert_eq!(second.before, first.after);
        prop_assert_eq!(second.blocked, first.blocked);
    }

    #[test]
    fn a_preferred_rack_leads_where_it_can_and_for_good(mut cluster in any_cluster(), options in any_options()) {
        cluster.brokers.values_mut().for_each(|broker| broker.disk = None);
        let racks = [("t0", "a"), ("t1", "b"), ("t2", "unknown")];
        let racks = LeaderRacks::from(racks.map(|(topic, rack)| (topic.to_owned(), rack.to_owned())));
        let cluster = apply(&cluster, &plan(&cluster, options, &racks));
        let second = plan(&cluster, options, &racks);
        prop_assert!(second.is_empty(), "{second:?}");
        for ((topic, _), it) in &cluster.partitions {
            let is_free = it.replicas.iter().all(|id| cluster.brokers[id].state == State::Active);
            let is_preferred = |id: &i32| racks.get(topic).is_some_and(|it| cluster.brokers[id].rack.as_ref() == Some(it));
            if is_free && it.leader.is_some() && !it.is_reassigning() {
                prop_assert!(it.replicas.iter().position(is_preferred) <= Some(0), "{topic}: {it:?}");
            }
        }
    }

    #[test]
    fn moves_are_safe(cluster in any_cluster(), options in any_options()) {
        let state = |id: &i32| cluster.brokers[id].state;
        for planned in plan(&cluster, options, &LeaderRacks::new()).moves {
            let (before, from, to) = (&cluster.partitions[&planned.place], &planned.from, &planned.to);
            prop_assert!(before.leader.is_some() && !before.is_reassigning());
            prop_assert_eq!(from, &before.replicas);
            prop_assert_eq!(to.iter().collect::<BTreeSet<_>>().len(), from.len());
            prop_assert!(planned.added().all(|id| state(&id) == State::Active));
            let barred = [State::Cordoned, State::Leaving, State::running(true, true)];
            prop_assert!(to.iter().all(|id| !barred.contains(&state(id))));
            if from.iter().all(|id| state(id) != State::Leaving) {
                prop_assert!(from.iter().all(|id| state(id) == State::Active));
                prop_assert!(racks(&cluster, to) >= racks(&cluster, from));
                prop_assert!(options.scope == Scope::Cluster || !planned.copies());
            }
        }
    }

    #[test]
    fn no_order_of_moves_overfills_a_disk(cluster in any_cluster(), options in any_options()) {
        let moves = plan(&cluster, options, &LeaderRacks::new()).moves;
        for (id, broker) in &cluster.brokers {
            let incoming = moves.iter().filter(|planned| planned.added().any(|to| to == *id));
            let bytes: u64 = incoming.map(|planned| planned.size).sum();
            let room = broker.disk.map(|disk| disk.usable.saturating_sub(disk.total / 10));
            prop_assert!(room.is_none_or(|room| bytes <= room));
        }
    }

    #[test]
    fn a_replica_leaves_or_is_reported(cluster in any_cluster(), options in any_options()) {
        let plan = plan(&cluster, options, &LeaderRacks::new());
        for (place, partition) in apply(&cluster, &plan).partitions {
            let mut states = partition.replicas.iter().map(|id| cluster.brokers[id].state);
            let is_blocked = plan.blocked.iter().any(|blocked| blocked.place == place);
            prop_assert_eq!(states.any(|state| state == State::Leaving), is_blocked);
        }
    }

    #[test]
    fn a_healthy_cluster_ends_even_and_spread(mut cluster in any_cluster(), has_racks: bool) {
        for broker in cluster.brokers.values_mut() {
            let rack = broker.rack.take().filter(|_| has_racks);
            *broker = Broker { rack, state: State::Active, disk: None };
        }
        for it in cluster.partitions.values_mut() {
            *it = partition(it.replicas.clone(), it.size);
        }
        let plan = plan(&cluster, ALL, &LeaderRacks::new());
        let available = racks(&cluster, &cluster.brokers.keys().copied().collect::<Vec<_>>());
        for Partition { replicas, .. } in apply(&cluster, &plan).partitions.values() {
            prop_assert_eq!(racks(&cluster, replicas), available.min(replicas.len()));
        }
        let counts = after(&plan, |load| load.replicas);
        prop_assert!(has_racks || is_even(&counts));
    }

    #[test]
    fn each_topic_ends_even(
        (old, new, factor) in (3..7_i32, 0..4_usize, 1..=3_usize),
        topics in vec(vec(prop_oneof![Just(0), 0..40 * GIB], 1..30), 1..8),
    ) {
        let mut cluster = brokers(&"-".repeat(old.unsigned_abs() as usize + new));
        for (name, sizes) in topics.iter().enumerate() {
            add_topic(&mut cluster, &name.to_string(), sizes, factor, &Vec::from_iter(1..=old));
        }
        let plan = plan(&cluster, ALL, &LeaderRacks::new());
        prop_assert!(is_even(&after(&plan, |load| load.replicas)));
        let cluster = apply(&cluster, &plan);
        for name in 0..topics.len() {
            let shares = shares(&cluster, &name.to_string());
            prop_assert!(shares.iter().all(|counts| is_even(counts)), "{shares:?}");
        }
        prop_assert!(is_even(&after(&plan, |load| load.leaders)), "{:?}", plan.after);
    }
}
