//! The ranking of three replicas under each kind of fact.

use super::*;

fn ids(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

/// Replicas 1 to 3, of which the first leads. Neither end of a dead link reaches the other.
fn ranking(min_isr: usize, causes: &[(i32, Cause)], dead_links: &[(i32, i32)]) -> Ranking {
    let links = dead_links.iter().flat_map(|&(a, b)| [(a, b), (b, a)]);
    let links = links.map(|(a, b)| (BrokerId(a), Unreachable, Scope::SeenBy(BrokerId(b))));
    let causes = causes.iter().map(|&(id, cause)| (BrokerId(id), cause, Scope::Broker));
    let minimum = Minimum { replicas: min_isr, ..Minimum::default() };
    let replicas = (1..=3).map(|id| (BrokerId(id), None));
    Ranking::new(&Facts(causes.chain(links).collect()), replicas, Some(BrokerId(1)), minimum)
}

#[test]
fn a_slow_follower_is_excluded_only_while_the_others_can_serve_and_stay() {
    let excludes = |min_isr, other: Option<(i32, Cause)>| {
        let causes = Vec::from_iter([(3, Slow)].into_iter().chain(other));
        ranking(min_isr, &causes, &[]).excludes(BrokerId(3), &ids(&[1, 2, 3]))
    };
    assert!(excludes(2, None) && excludes(2, Some((2, Demoted))) && !excludes(3, None));
    for cause in [Stopping, Maintenance, Removing, LowSpace, Full, Silent, Dead] {
        assert!(!excludes(1, Some((2, cause))) && !excludes(1, Some((1, cause))), "{cause:?}");
    }
}

#[test]
fn the_slowness_that_another_leader_sees_counts_only_after_a_demotion() {
    let (all, minimum) = (ids(&[1, 2, 3]), Minimum { replicas: 2, ..Minimum::default() });
    let facts = [(all[2], Slow, Scope::SeenBy(all[1])), (all[2], Demoted, Scope::Broker)];
    for (count, expected) in [(1, false), (2, true)] {
        let (facts, replicas) = (Facts(facts[..count].to_vec()), all.iter().map(|id| (*id, None)));
        let ranking = Ranking::new(&facts, replicas, Some(all[0]), minimum.clone());
        assert_eq!(ranking.excludes(all[2], &all), expected);
    }
}

#[test]
fn a_follower_that_cannot_serve_is_excluded_wherever_the_minimum_remains() {
    for (min_isr, causes, links, in_sync, expected) in [
        (2, &[(3, Full), (2, Slow)][..], &[][..], &[1, 2, 3][..], true),
        (2, &[(3, Silent), (2, Maintenance)], &[], &[1, 2, 3], true),
        (2, &[(3, Full), (2, Full)], &[], &[1, 2, 3], false),
        (1, &[(3, Silent)], &[], &[1, 3], false),
        (1, &[(3, Silent)], &[(1, 3)], &[1, 3], true),
        (1, &[], &[(1, 3)], &[1, 2, 3], false),
    ] {
        let found = ranking(min_isr, causes, links).excludes(BrokerId(3), &ids(in_sync));
        assert_eq!(found, expected, "{min_isr}, {causes:?}, {links:?}");
    }
}

#[test]
fn a_slow_follower_stays_if_it_is_awaited_or_is_the_only_one_in_another_rack() {
    let changes: [fn(&mut Replica); 2] =
        [|it| it.is_awaited = true, |it| it.is_in_other_rack = true];
    for change in changes {
        let mut ranking = ranking(2, &[(3, Slow)], &[]);
        change(&mut ranking.replicas[2].1);
        assert!(!ranking.excludes(BrokerId(3), &ids(&[1, 2, 3])));
    }
}

#[test]
fn a_leader_yields_only_to_a_replica_that_stands_better() {
    for (min_isr, causes, links, expected) in [
        (2, &[(1, Stopping)][..], &[][..], None),
        (2, &[(1, Maintenance), (2, Slow)], &[], Some(3)),
        (2, &[(1, Demoted), (2, Maintenance), (3, Maintenance)], &[], None),
        (1, &[(1, LowSpace), (2, Maintenance), (3, LowSpace)], &[], Some(2)),
        (2, &[], &[(1, 2)], None),
        (3, &[], &[(1, 2)], Some(3)),
        (2, &[(1, Stopping)], &[(1, 2)], Some(3)),
        (2, &[(3, Maintenance)], &[(1, 2)], None),
        (1, &[], &[(1, 2), (1, 3)], Some(2)),
    ] {
        let ranking = ranking(min_isr, causes, links);
        let goal = ranking.preferred_leader(|_| true).filter(|it| ranking.yields_to(*it));
        assert_eq!(goal.map(|id| id.0), expected, "{min_isr}, {causes:?}, {links:?}");
    }
}

#[test]
fn a_leader_without_followers_yields_only_to_a_replica_that_takes_writes() {
    for (cause, expected) in [(Slow, true), (LowSpace, false)] {
        let [one, two] = [1, 2].map(BrokerId);
        let facts =
            Facts(vec![(one, Unreachable, Scope::SeenBy(two)), (two, cause, Scope::Broker)]);
        let minimum = Minimum { replicas: 1, ..Minimum::default() };
        let ranking =
            Ranking::new(&facts, [(one, None), (two, None)].into_iter(), Some(one), minimum);
        assert_eq!(ranking.yields_to(two), expected, "{cause:?}");
    }
}

#[test]
fn the_mildest_cause_and_then_the_earliest_fact_chooses_a_successor() {
    for (causes, expected) in [
        (&[][..], 2),
        (&[(2, Reconnecting)], 3),
        (&[(3, Reconnecting), (2, Reconnecting)], 3),
        (&[(2, Maintenance), (3, Reconnecting)], 3),
        (&[(2, Demoted), (3, Maintenance)], 3),
        (&[(2, LowSpace), (3, Demoted)], 3),
    ] {
        let found = ranking(2, causes, &[]).successor(ids(&[2, 3]).into_iter());
        assert_eq!(found, Some(BrokerId(expected)), "{causes:?}");
    }
}

#[test]
fn a_stale_replica_is_needed_only_if_it_completes_the_minimum() {
    for (others, expected) in [
        (&[][..], false),
        (&[(2, Full)], true),
        (&[(2, Stopping)], true),
        (&[(1, Dead), (2, Dead)], false),
    ] {
        let causes = [others, &[(3, Stale)]].concat();
        assert_eq!(ranking(2, &causes, &[]).needs(BrokerId(3)), expected, "{others:?}");
    }
}
