//! The rules of classic groups one by one, in stories of several members: O60 to O66, O70, O73.

use std::time::Duration;

use bytes::Bytes;
use integration::harness::{Broker, Kind, skip};
use integration::wire::requests::text;
use integration::wire::{Client, create_topic, unique};
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::{
    DeleteGroupsRequest, GroupId, HeartbeatRequest, LeaveGroupRequest, ListGroupsRequest,
    SyncGroupRequest,
};

use super::connect;
use super::members::{
    Member, await_state, committed, describe, leave, stable, wait_for_coordinator,
};

fn member(group: &str) -> Member {
    Member::new(connect(), group)
}

#[test]
fn o64_static_members_come_back_in_every_version() {
    for version in 5..=9 {
        let group = unique("c-static");
        let mut members = [member(&group).named("a"), member(&group).named("b")];
        members.iter_mut().for_each(|member| member.version = version);
        stable(&mut members);
        let generation = members[0].generation;
        let [mut leader, mut follower] = members;
        let (old_leader, old_follower) = (leader.id.clone(), follower.id.clone());

        follower.id.clear();
        let back = follower.join();
        assert_eq!((back.error_code, back.generation_id), (0, generation), "version {version}");
        assert_eq!(back.leader.as_str(), old_leader);
        assert!(back.members.is_empty() && !back.skip_assignment);
        assert_ne!(follower.id, old_follower);
        assert_eq!(follower.sync(&[]).assignment, Bytes::from_static(b"1"), "its old part");

        leader.id.clear();
        let back = leader.join();
        assert_eq!((back.error_code, back.generation_id), (0, generation), "version {version}");
        // KIP-814: from version 9 on it hears that it leads, and that it is not to assign.
        let expected = if version >= 9 { (&*leader.id, 2, true) } else { (&*old_leader, 0, false) };
        let told = (back.leader.as_str(), back.members.len(), back.skip_assignment);
        assert_eq!(told, expected, "version {version}");
        assert_eq!(leader.sync(&[]).assignment, Bytes::from_static(b"0"), "its old part");
        assert_eq!((leader.beat(), follower.beat()), (0, 0), "nobody has to join again");
    }
}

#[test]
fn o64_whoever_was_replaced_is_fenced_everywhere() {
    let group = unique("c-fenced");
    let mut first = [member(&group).named("a")];
    stable(&mut first);
    let [mut old] = first;
    let topic = create_topic(&mut old.client, "c-fenced", 1);
    let mut new = member(&group).named("a");
    assert_eq!(new.join().error_code, 0);
    assert_eq!(old.beat(), 82);
    assert_eq!(old.sync(&[]).error_code, 82);
    assert_eq!(old.commit(&topic, 1), 82);
    assert_eq!(old.join().error_code, 82);
    assert_eq!(old.leave(), 82);
    // KAFKA-14201: an instance without a member id is nobody's.
    old.id.clear();
    assert_eq!(old.commit(&topic, 1), 82);
    old.generation = -1;
    assert_eq!(old.commit(&topic, 1), 82);
    old.instance = Some("stranger".to_owned());
    old.id = "stranger".to_owned();
    assert_eq!((old.beat(), old.sync(&[]).error_code, old.leave()), (25, 25, 25));
    assert_eq!(old.join().error_code, 25);
    assert_eq!(new.beat(), 0);
    assert_eq!(new.commit(&topic, 7), 0);
    assert_eq!(committed(&mut new.client, &group, &topic), 7);
}

#[test]
fn o64_static_members_leave_by_their_instance() {
    let group = unique("c-leave");
    let mut members = [member(&group).named("a"), member(&group).named("b"), member(&group)];
    stable(&mut members);
    let [mut a, _b, mut c] = members;
    let by =
        |instance: &str| MemberIdentity::default().with_group_instance_id(Some(text(instance)));
    let mut admin = connect();
    let codes = leave(
        &mut admin,
        &group,
        vec![by("b"), by("b"), by("stranger"), MemberIdentity::default()],
    );
    assert_eq!(codes, [0, 25, 25, 25]);
    c.await_rebalance();
    let sent = c.begin_join();
    assert_eq!(a.join().members.len(), 2);
    assert_eq!(c.end_join(sent).error_code, 0);
    assert_eq!((a.leave(), c.leave()), (0, 0));
    assert_eq!(leave(&mut admin, "c-no-such-group", vec![by("a")]), [25]);
}

#[test]
fn o64_a_static_member_that_is_away_keeps_its_place() {
    let group = unique("c-away");
    let mut members = [member(&group).named("a"), member(&group).named("b")];
    members.iter_mut().for_each(|member| member.rebalance_ms = 500);
    stable(&mut members);
    let [mut a, b] = members;
    // The leader joins again: a rebalance. The other is silent, and is waited for as long as a rebalance may take.
    let again = a.join();
    assert_eq!((again.error_code, again.members.len()), (0, 2), "{again:?}");
    assert!(again.members.iter().any(|member| member.member_id.as_str() == b.id));
}

#[test]
fn o64_a_static_member_with_another_protocol_makes_a_rebalance() {
    let group = unique("c-change");
    let mut members = [member(&group).named("a").speaking(&["range", "sticky"]), member(&group)];
    members[1] = member(&group).speaking(&["range", "sticky"]);
    stable(&mut members);
    let [mut a, mut b] = members;
    let mut new = member(&group).named("a").speaking(&["sticky"]);
    let sent = new.begin_join();
    b.await_rebalance();
    assert_eq!(b.join().protocol_name.as_deref(), Some("sticky"));
    let joined = new.end_join(sent);
    assert_eq!((joined.error_code, joined.generation_id), (0, a.generation + 1));
    assert_eq!(a.beat(), 82);
}

#[test]
fn o65_the_protocol_is_one_that_all_know_and_most_like() {
    let group = unique("c-vote");
    let mut members = [
        member(&group).speaking(&["a", "b", "c"]),
        member(&group).speaking(&["b", "a", "d"]),
        member(&group).speaking(&["b", "a"]),
    ];
    stable(&mut members);
    assert_eq!(describe(&mut members[0].client, &group).2, "b");
    let mut other = member(&group).speaking(&["c", "d"]);
    let refused = other.client.call(9, &other.join_request());
    assert_eq!((refused.error_code, refused.member_id.as_str()), (23, ""), "known to some only");
    other = member(&group).speaking(&["a"]);
    other.kind = "connect".to_owned();
    assert_eq!(other.client.call(9, &other.join_request()).error_code, 23);
    // What the members of the generation are told is checked when they sync.
    let sync = |kind: Option<&str>, name: Option<&str>, member: &Member| {
        SyncGroupRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_generation_id(member.generation)
            .with_member_id(text(&member.id))
            .with_protocol_type(kind.map(text))
            .with_protocol_name(name.map(text))
    };
    for (kind, name, code) in [
        (Some("consumer"), Some("b"), 0),
        (None, None, 23),
        (None, Some("b"), 23),
        (Some("connect"), Some("b"), 23),
        (Some("consumer"), Some("a"), 23),
    ] {
        let request = sync(kind, name, &members[1]);
        assert_eq!(members[1].client.call(5, &request).error_code, code, "{kind:?} {name:?}");
    }
}

#[test]
fn o63_old_and_static_members_share_a_group() {
    let group = unique("c-old");
    let mut members = [member(&group), member(&group).named("b"), member(&group)];
    members[0].version = 4;
    members[2].version = 0;
    stable(&mut members);
    let again = members[0].begin_join();
    members[1].await_rebalance();
    members[2].await_rebalance();
    let (one, two) = (members[1].begin_join(), members[2].begin_join());
    assert_eq!(members[0].end_join(again).members.len(), 3);
    assert_eq!(members[1].end_join(one).error_code, 0);
    assert_eq!(members[2].end_join(two).error_code, 0);
}

#[test]
fn whoever_joins_again_unchanged_hears_of_the_generation() {
    let group = unique("c-again");
    let mut members = [member(&group), member(&group)];
    stable(&mut members);
    let [mut leader, mut follower] = members;
    let generation = leader.generation;
    let again = follower.join();
    assert_eq!((again.error_code, again.generation_id), (0, generation), "no rebalance");
    assert_eq!((again.leader.as_str(), again.members.len()), (&*leader.id, 0));
    assert_eq!(leader.beat(), 0);

    // The leader makes one, since the topics that it watches may have changed.
    let sent = leader.begin_join();
    follower.await_rebalance();
    let other = follower.begin_join();
    assert_eq!(leader.end_join(sent).generation_id, generation + 1);
    assert_eq!(follower.end_join(other).generation_id, generation + 1);

    // Before its sync, too: the answer may have been lost.
    let again = leader.join();
    assert_eq!((again.generation_id, again.members.len()), (generation + 1, 2));
    let again = follower.join();
    assert_eq!((again.generation_id, again.members.len()), (generation + 1, 0));
    // With another subscription it is a rebalance.
    follower.protocols[0].1 = Bytes::from_static(b"more");
    let sent = follower.begin_join();
    leader.await_rebalance();
    assert_eq!(leader.sync(&[]).error_code, 27);
    let again = leader.join();
    assert_eq!(again.generation_id, generation + 2);
    let changed = again.members.iter().find(|member| member.member_id.as_str() == follower.id);
    assert_eq!(changed.expect("there").metadata, Bytes::from_static(b"more"));
    assert_eq!(follower.end_join(sent).error_code, 0);
}

#[test]
fn o66_commits_in_every_state() {
    let group = unique("c-commit");
    let mut members = [member(&group), member(&group)];
    stable(&mut members);
    let [mut a, mut b] = members;
    let topic = create_topic(&mut a.client, "c-commit", 1);
    assert_eq!(a.commit(&topic, 1), 0, "Stable");
    let sent = a.begin_join();
    b.await_rebalance();
    assert_eq!(b.commit(&topic, 2), 0, "PreparingRebalance, the generation that was");
    assert_eq!(describe(&mut b.client, &group).0, "PreparingRebalance");
    let other = b.begin_join();
    a.end_join(sent);
    let old = b.generation;
    b.end_join(other);
    assert_eq!(describe(&mut a.client, &group).0, "CompletingRebalance");
    assert_eq!(b.commit(&topic, 3), 27, "CompletingRebalance");
    b.generation = old;
    assert_eq!(b.commit(&topic, 3), 22, "an old generation");
    b.generation = -1;
    assert_eq!(b.commit(&topic, 3), 22, "a member that says no generation");
    b.id.clear();
    assert_eq!(b.commit(&topic, 3), 25, "O73: nobody");
    assert_eq!(committed(&mut a.client, &group, &topic), 2);
}

#[test]
fn groups_are_described_as_they_stand() {
    let group = unique("c-states");
    let mut first = member(&group);
    first.ask_id();
    // An id was given out: there is a group, without members.
    let mut admin = connect();
    await_state(&mut admin, &group, "Empty", 0);
    let listed = admin.call(5, &ListGroupsRequest::default()).groups;
    let listed = listed.iter().find(|listed| listed.group_id.0.as_str() == group).expect("listed");
    assert_eq!((listed.group_state.as_str(), listed.group_type.as_str()), ("Empty", "classic"));

    first.join();
    let bare = (Bytes::new(), Bytes::new());
    let (state, kind, protocol, members) = describe(&mut admin, &group);
    assert_eq!((&*state, &*kind, &*protocol), ("CompletingRebalance", "consumer", ""));
    assert_eq!(members, std::slice::from_ref(&bare));
    let id = first.id.clone();
    first.sync(&[(&id, b"part")]);
    let (state, kind, protocol, members) = describe(&mut admin, &group);
    assert_eq!((&*state, &*kind, &*protocol), ("Stable", "consumer", "range"));
    assert_eq!(members, [(Bytes::from_static(b"meta"), Bytes::from_static(b"part"))]);
    let mut second = member(&group);
    let sent = second.begin_join();
    first.await_rebalance();
    let (state, kind, protocol, mut members) = describe(&mut admin, &group);
    assert_eq!((&*state, &*kind, &*protocol), ("PreparingRebalance", "consumer", ""));
    members.sort();
    // Kafka reports the previous generation's assignment until KAFKA-21648.
    let old = Bytes::from_static(if Kind::selected() == Kind::Kafka { b"part" } else { b"" });
    assert_eq!(members, [bare, (Bytes::new(), old)]);
    assert_eq!(first.leave(), 0);
    assert_eq!(second.end_join(sent).leader.as_str(), second.id);
    assert_eq!(second.leave(), 0);
    let (state, kind, protocol, members) = describe(&mut admin, &group);
    assert_eq!((&*state, &*kind, &*protocol), ("Empty", "consumer", ""));
    assert!(members.is_empty());
    let delete = DeleteGroupsRequest::default().with_groups_names(vec![GroupId(text(&group))]);
    assert_eq!(admin.call(2, &delete).results[0].error_code, 0);
    assert_eq!(describe(&mut admin, &group).0, "Dead");
}

#[test]
fn an_empty_group_begins_with_any_protocol_and_its_next_generation() {
    let group = unique("c-next");
    let mut one = [member(&group)];
    stable(&mut one);
    assert_eq!(one[0].leave(), 0);
    let mut other = member(&group).speaking(&["default"]);
    other.kind = "connect".to_owned();
    assert_eq!(other.join().generation_id, 3, "one for the members that left");
    assert_eq!(describe(&mut other.client, &group).1, "connect");
}

#[test]
fn whoever_leaves_while_it_joins_or_before_it_has() {
    let group = unique("c-pending");
    let mut members = [member(&group)];
    stable(&mut members);
    let [mut first] = members;
    let mut second = member(&group);
    second.ask_id();
    assert_eq!(first.beat(), 0, "an id alone makes no rebalance");
    assert_eq!((second.beat(), second.sync(&[]).error_code), (25, 25));
    assert_eq!(second.leave(), 0);
    assert_eq!(second.leave(), 25);
    assert_eq!(second.client.call(9, &second.join_request()).error_code, 25);

    second.id.clear();
    let sent = second.begin_join();
    first.await_rebalance();
    let mut admin = connect();
    let identity = MemberIdentity::default().with_member_id(text(&second.id));
    assert_eq!(leave(&mut admin, &group, vec![identity]), [0]);
    let cut = second.end_join(sent);
    assert_eq!((cut.error_code, cut.member_id.as_str()), (25, ""));
    assert_eq!(first.join().members.len(), 1);
}

/// A broker of its own, where sessions may be short.
fn hasty(settings: &[(&str, &str)]) -> Broker {
    let mut all = vec![("group.min.session.timeout.ms", "100")];
    all.extend(settings);
    Broker::start(&all)
}

#[test]
fn a_session_has_expired_after_exactly_its_timeout() {
    // Apache Kafka's timer thread races with the request.
    if Kind::selected() == Kind::Kafka {
        return skip("does not apply to Apache Kafka");
    }
    let broker = hasty(&[]);
    for round in 0..5 {
        let mut member = Member::new(broker.connect(), &format!("c-exact-{round}"));
        member.session_ms = 100;
        member.join();
        member.sync(&[]);
        let is_closed = member.client.is_closed_within(Duration::from_millis(100));
        assert_eq!((is_closed.ok(), member.beat()), (Some(false), 25));
    }
}

#[test]
fn o60_o62_the_silent_are_not_waited_for() {
    let broker = hasty(&[]);
    let group = "c-silent";
    let mut members = [Member::new(broker.connect(), group), Member::new(broker.connect(), group)];
    // The follower never syncs.
    members[1].rebalance_ms = 1_500;
    members[0].rebalance_ms = 1_500;
    members[0].join();
    let sent = members[1].begin_join();
    members[0].await_rebalance();
    members[0].join();
    members[1].end_join(sent);
    let [mut leader, mut follower] = members;
    let id = leader.id.clone();
    assert_eq!(leader.sync(&[(&id, b"all")]).error_code, 0);
    assert_eq!(describe(&mut leader.client, group).0, "Stable");
    leader.await_rebalance();
    assert_eq!(follower.beat(), 25, "it is out: it did not sync in time");
    assert_eq!(leader.join().members.len(), 1);

    // An id that was given out holds up a rebalance until its session ends.
    assert_eq!(leader.sync(&[(&id, b"all")]).error_code, 0);
    let mut pending = Member::new(broker.connect(), group);
    pending.session_ms = 1_000;
    pending.ask_id();
    let joined = leader.join();
    assert_eq!((joined.error_code, joined.members.len()), (0, 1));
    assert_eq!(pending.client.call(9, &pending.join_request()).error_code, 25, "too late");

    // O62: the last member's session ends, and another's id is pending.
    assert_eq!(leader.sync(&[(&id, b"all")]).error_code, 0);
    leader.session_ms = 500;
    leader.join();
    leader.sync(&[(&id, b"all")]);
    let mut pending = Member::new(broker.connect(), group);
    pending.ask_id();
    await_state(&mut pending.client, group, "Empty", 0);
    assert_eq!(leader.beat(), 25);
    let joined = pending.join();
    assert_eq!((joined.error_code, joined.members.len()), (0, 1));
}

#[test]
fn a_first_rebalance_waits_for_more_members() {
    let broker = hasty(&[("group.initial.rebalance.delay.ms", "1500")]);
    let group = "c-delay";
    let mut members: Vec<_> = (0..3).map(|_| Member::new(broker.connect(), group)).collect();
    let joins: Vec<i32> = members.iter_mut().map(Member::begin_join).collect();
    for (member, sent) in members.iter_mut().zip(joins) {
        assert_eq!(member.end_join(sent).generation_id, 1, "one rebalance for all");
    }
    // Whoever leaves does not end the wait, and a group that is left empty has had a generation.
    let group = "c-delay-left";
    let mut alone = Member::new(broker.connect(), group);
    let sent = alone.begin_join();
    await_state(&mut members[0].client, group, "PreparingRebalance", 1);
    let identity = MemberIdentity::default().with_member_id(text(&alone.id));
    assert_eq!(leave(&mut members[0].client, group, vec![identity]), [0]);
    assert_eq!(alone.end_join(sent).error_code, 25);
    assert_eq!(describe(&mut alone.client, group).0, "PreparingRebalance");
    await_state(&mut alone.client, group, "Empty", 0);
    alone.id.clear();
    assert_eq!(alone.join().generation_id, 2);
}

#[test]
fn o61_a_group_takes_no_more_than_its_size() {
    let broker = hasty(&[("group.max.size", "10"), ("group.initial.rebalance.delay.ms", "1000")]);
    let group = "c-size";
    let mut members: Vec<_> = (0..100).map(|_| Member::new(broker.connect(), group)).collect();
    // Ids are given to all while the group is empty: whoever joins with one takes a place.
    members.iter_mut().for_each(Member::ask_id);
    let joins: Vec<i32> = members.iter_mut().map(Member::begin_join).collect();
    let codes: Vec<_> = members
        .iter_mut()
        .zip(joins)
        .map(|(member, sent)| {
            let answer = member.end_join(sent);
            assert!(answer.error_code == 0 || answer.member_id.is_empty());
            answer.error_code
        })
        .collect();
    let count = |code| codes.iter().filter(|found| **found == code).count();
    assert_eq!((count(0), count(81)), (10, 90));
    let mut late = Member::new(broker.connect(), group);
    late.version = 3;
    assert_eq!(late.join().error_code, 81);
}

#[test]
fn requests_without_a_group_and_versions_without_a_list() {
    let mut client = connect();
    wait_for_coordinator(&mut client, "c-none");
    let beat = HeartbeatRequest::default();
    assert_eq!(client.call(4, &beat).error_code, 24);
    assert_eq!(client.call(4, &SyncGroupRequest::default()).error_code, 24);
    assert_eq!(client.call(4, &LeaveGroupRequest::default()).error_code, 24);
    let group = GroupId(text("c-none"));
    assert_eq!(client.call(4, &beat.with_group_id(group.clone())).error_code, 25);
    let sync = SyncGroupRequest::default().with_group_id(group.clone());
    assert_eq!(client.call(4, &sync).error_code, 25);
    let leave = LeaveGroupRequest::default().with_group_id(group);
    assert_eq!(client.call(2, &leave).error_code, 25);

    let group = unique("c-v0");
    let mut old = member(&group);
    old.version = 0;
    assert_eq!(old.join().generation_id, 1);
    let leave = |client: &mut Client, id: &str| {
        let request = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(&group)))
            .with_member_id(text(id));
        client.call(0, &request).error_code
    };
    assert_eq!(leave(&mut client, "nobody"), 25);
    assert_eq!(leave(&mut client, &old.id), 0);
}

#[test]
fn a_refused_join_names_no_protocol() {
    for version in [6, 7] {
        let mut member = member(&unique("c-refused"));
        member.version = version;
        let due = (version < 7).then(|| text(""));
        for (id, session_ms, code) in [("", 30_000, 79), ("stranger", 30_000, 25), ("", 1, 26)] {
            (member.id, member.session_ms) = (id.to_owned(), session_ms);
            let refused = member.client.call(version, &member.join_request());
            assert_eq!((refused.error_code, &refused.protocol_name), (code, &due), "{version}");
        }
    }
}
