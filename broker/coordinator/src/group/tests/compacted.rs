//! Loads of logs in which compaction has kept only some tombstones of a deletion.

use super::*;
use crate::group::consumer::testkit::Consumer;
use crate::group::records::group_record;

/// A consumer group with the members `a` and `b`, loaded with these records after it.
fn loaded_after(more: &[CoordinatorRecord]) -> Story {
    let mut story = Story::new();
    story.cluster(|cluster| cluster.topic("t", 2));
    story.settle(&mut [&mut Consumer::new("a", &["t"]), &mut Consumer::new("b", &["t"])]);
    story.reload_after(more)
}

#[test]
fn a_member_tombstone_deletes_the_members_assignments() {
    let story = loaded_after(&[ConsumerRecord::Member("a".into(), None).write("g")]);
    let group = kind::consumer(&story.shard().groups, "g").expect("a consumer group");
    assert!(group.member("a").is_none() && !group.targets.contains_key("a"));
    assert_eq!((group.targets.len(), story.shard().members), (1, 1));
}

#[test]
fn an_assignment_epoch_tombstone_deletes_the_target_assignment() {
    let story = loaded_after(&[ConsumerRecord::TargetEpoch(None).write("g")]);
    let group = kind::consumer(&story.shard().groups, "g").expect("a consumer group");
    assert_eq!((group.targets.len(), group.member_count()), (0, 2));
}

#[test]
fn a_group_tombstone_or_a_tombstone_of_another_type_deletes_the_group() {
    for tombstone in [
        ConsumerRecord::Epoch(None).write("g"),
        group_record("g", None),
        ShareRecord::Kept(None).write("g"),
        StreamsRecord::Topology(None).write("g"),
    ] {
        let mut story = loaded_after(&[tombstone]);
        assert_eq!((story.state(), story.shard().members), ("none", 0));
    }
}

#[test]
fn share_and_streams_groups_are_deleted_by_their_group_tombstones() {
    let share =
        [ShareRecord::Member("a".into(), Some(Default::default())), ShareRecord::Epoch(None)];
    let streams =
        [StreamsRecord::Member("a".into(), Some(Default::default())), StreamsRecord::Epoch(None)];
    for log in [share.map(|it| it.write("g")), streams.map(|it| it.write("g"))] {
        assert_eq!(Story::new().reload_after(&log[..1]).shard().members, 1);
        assert_eq!(Story::new().reload_after(&log).state(), "none");
    }
}
