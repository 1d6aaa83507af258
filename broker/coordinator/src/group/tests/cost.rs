//! The number of members that requests visit, in groups of different sizes.

use super::*;

/// The visits for one rebalance of a stable group, whose members rejoin in the given order.
fn rebalance(size: usize, order: fn(usize, usize) -> usize) -> usize {
    let mut story = Story::new();
    let ids: Vec<_> = (0..size).map(|_| story.id()).collect();
    let round = |story: &mut Story, generation, delay_ms| {
        // Only the leader starts a rebalance without changing its subscription.
        let members = [0].into_iter().chain((1..size).map(|index| order(index, size)));
        let tokens: Vec<_> = members.map(|index| story.join(9, &ids[index], None)).collect();
        story.sleep_ms(delay_ms);
        tokens.into_iter().for_each(|it| assert_eq!(story.joined(it).generation_id, generation));
        let tokens: Vec<_> = ids.iter().rev().map(|id| story.sync(generation, id, &[])).collect();
        tokens.into_iter().for_each(|token| assert_eq!(story.synced(token).0, 0));
    };
    round(&mut story, 1, 7_000);
    visits::during(|| round(&mut story, 2, 0))
}

#[test]
fn a_classic_rebalance_visits_each_member_a_fixed_number_of_times() {
    let orders: [fn(usize, usize) -> usize; 2] = [|index, _| index, |index, size| size - index];
    for order in orders {
        for size in [100, 300] {
            let visits = rebalance(size, order);
            assert!((size..=20 * size).contains(&visits), "{visits} visits of {size} members");
        }
    }
}

#[test]
fn classic_sessions_end_on_time_and_one_by_one_without_a_visit_to_every_member() {
    let mut story = Story::new();
    let ids: Vec<_> = (0..200).map(|_| story.id()).collect();
    ids.iter().for_each(|id| _ = story.join(9, id, None));
    story.sleep_ms(7_000);
    ids.iter().for_each(|id| _ = story.sync(1, id, &[]));
    for id in &ids {
        story.sleep_ms(1);
        assert_eq!(story.heartbeat(1, id), ErrorCode::None);
    }
    story.sleep_ms(10_000 - 200);
    let visits = visits::during(|| {
        for left in (0..200).rev() {
            story.sleep_ms(1);
            assert_eq!(story.shard().members, left);
        }
    });
    assert!(visits <= 20 * 200, "{visits}");
}
