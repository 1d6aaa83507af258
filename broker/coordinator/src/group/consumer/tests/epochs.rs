//! What bumps the group epoch, and static members that join again.

use super::*;
use crate::group::assignor::Assignor;
use crate::group::kind::consumer;

fn static_member(id: &str, instance: &str) -> Consumer {
    Consumer { instance: Some(instance.into()), ..Consumer::new(id, &["t"]) }
}

#[test]
fn a_static_member_may_join_again_under_its_own_id() {
    let mut story = story(2);
    for has_left in [false, false, true] {
        let mut a = static_member("a", "i");
        if has_left {
            assert_eq!(a.leave(&mut story, -2), ErrorCode::None);
        }
        assert_eq!((a.beat(&mut story), a.epoch, a.count()), (ErrorCode::None, 2, 2));
    }
}

#[test]
fn a_member_id_cannot_join_with_another_instance_id() {
    let mut story = story(2);
    story.settle(&mut [&mut static_member("a", "i"), &mut Consumer::new("b", &["t"])]);
    let records = story.log.len();
    for (id, instance) in [("a", "j"), ("b", "j"), ("b", "i")] {
        assert_eq!(static_member(id, instance).beat(&mut story), ErrorCode::InvalidRequest);
    }
    assert_eq!(story.log.len(), records);
}

#[test]
fn only_a_static_member_in_another_rack_bumps_the_group_epoch() {
    for (member, epoch) in [(static_member("a", "i"), 3), (Consumer::new("a", &["t"]), 2)] {
        let mut story = story(2);
        for (rack, epoch) in [("r1", 2), ("r1", 2), ("r2", epoch)] {
            story.beat(member.request().with_rack_id(Some(text(rack))));
            assert_eq!(story.described().group_epoch, epoch);
        }
    }
}

#[test]
fn a_regex_without_topics_hands_the_members_partitions_on() {
    let mut story = story(4);
    let (mut a, mut b) = (Consumer::new("a", &["t"]), Consumer::new("b", &["t"]));
    a.regex = Some("t".into());
    story.settle(&mut [&mut a, &mut b]);
    assert_eq!((a.count(), b.count()), (2, 2));
    (a.regex, a.said) = (Some("none".into()), None);
    story.settle(&mut [&mut a, &mut b]);
    assert_eq!((a.count(), b.count()), (0, 4));
}

#[test]
fn the_configured_order_decides_between_assignors_with_equal_votes() {
    use Assignor::{Range, Uniform};
    let mut story = story(2);
    let mut vote = |id, assignor, known: &[&[Assignor]]| {
        Consumer { assignor: Some(assignor), ..Consumer::new(id, &["t"]) }.beat(&mut story);
        let group = consumer(&story.shard().groups, "g").expect("a consumer group");
        Vec::from_iter(known.iter().map(|known| group.assignor(known)))
    };
    assert_eq!(vote("a", "range", &[&[Uniform, Range], &[Uniform]]), [Range, Uniform]);
    assert_eq!(vote("b", "uniform", &[&[Uniform, Range], &[Range, Uniform]]), [Uniform, Range]);
}

#[test]
fn a_change_of_topics_is_found_again_after_a_failed_append() {
    let mut story = story(2);
    let mut a = Consumer::new("a", &["t"]);
    story.settle(&mut [&mut a]);
    story.cluster(|cluster| cluster.topic("t", 3));
    story.rejects_appends = true;
    assert_eq!(a.beat(&mut story), ErrorCode::CoordinatorNotAvailable);
    story.rejects_appends = false;
    story.settle(&mut [&mut a]);
    assert_eq!(a.count(), 3);
}

#[test]
fn an_invalid_regex_does_not_take_the_instance_id() {
    let mut story = story(2);
    let mut a = static_member("a", "i");
    a.beat(&mut story);
    a.leave(&mut story, -2);
    let records = story.log.len();
    let mut b = Consumer { regex: Some("(".into()), ..static_member("b", "i") };
    assert_eq!(b.beat(&mut story), ErrorCode::InvalidRegularExpression);
    assert_eq!(story.log.len(), records);
    let mut c = Consumer { regex: Some("t.*".into()), ..static_member("c", "i") };
    story.settle(&mut [&mut c]);
    assert_eq!(c.count(), 2);
}

#[test]
fn a_malformed_subscription_does_not_take_the_instance_id() {
    use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
    let mut story = story(2);
    let mut a = static_member("a", "i");
    a.beat(&mut story);
    let request = kafka_protocol::messages::JoinGroupRequest::default()
        .with_group_id(text("g").into())
        .with_session_timeout_ms(10_000)
        .with_group_instance_id(Some(text("i")))
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
    let token = story.ask(9, GroupRequestBody::JoinGroup(request));
    let GroupResponse::JoinGroup(response) = story.answer(token) else { panic!() };
    assert_eq!(response.error_code, ErrorCode::InconsistentGroupProtocol as i16);
    assert_eq!(a.beat(&mut story), ErrorCode::None);
}
