//! What a rebalancing classic group reports, and groups above `group.max.size`.

use super::*;

impl Story {
    fn described_assignments(&mut self) -> Vec<Bytes> {
        let token = self.ask(5, GroupRequestBody::DescribeGroups(vec!["g".into()]));
        let GroupResponse::DescribeGroups(mut groups) = self.answer(token) else { panic!() };
        groups.remove(0).members.into_iter().map(|member| member.assignment).collect()
    }
}

#[test]
fn only_a_stable_group_describes_assignments() {
    let mut story = Story::new();
    let (a, b) = story.two();
    assert_eq!(story.described_assignments(), ["A", "B"]);
    for (member, state) in [(&a, "PreparingRebalance"), (&b, "CompletingRebalance")] {
        story.join(9, member, None);
        assert_eq!((story.state(), story.described_assignments()), (state, vec![Bytes::new(); 2]));
    }
}

#[test]
fn a_loaded_group_above_its_limit_rebalances_without_waiting_for_rejected_members() {
    let mut story = Story::new();
    let (a, b) = story.two();
    let mut story = story.reload_with(GroupConfig { size_max: 1, ..GroupConfig::default() });
    assert_eq!(story.heartbeat(1, &a), ErrorCode::RebalanceInProgress);
    let (first, second) = (story.join(9, &a, None), story.join(9, &b, None));
    assert_eq!(story.joined(second).error_code, ErrorCode::GroupMaxSizeReached as i16);
    assert_eq!(story.joined(first).generation_id, 2);
}
