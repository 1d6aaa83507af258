//! Upgrades and downgrades during rebalances, and consumer groups of classic members.

use super::*;
use crate::group::GroupConfig;
use crate::group::consumer::config::MigrationPolicy;
use crate::group::consumer::testkit::{BOTH, COOPERATIVE, ClassicConsumer};
use crate::group::kind::{classic, consumer};

fn cooperative() -> ClassicConsumer {
    ClassicConsumer::new(&["t"], COOPERATIVE)
}

fn static_cooperative() -> ClassicConsumer {
    let mut member = cooperative();
    member.instance = Some("i".into());
    member
}

fn static_modern() -> Consumer {
    Consumer { instance: Some("i".into()), ..Consumer::new("new", &["t"]) }
}

/// A classic group in which a cooperative member reads all four partitions.
fn one_owner(mut owner: ClassicConsumer) -> (Story, ClassicConsumer) {
    let mut story = story(4);
    story.run_to(&mut [&mut owner], &[4]);
    (story, owner)
}

/// A second member has joined, and the leader is about to assign.
fn second_joins(story: &mut Story, leader: &mut ClassicConsumer, second: &mut ClassicConsumer) {
    story.run_until(&mut [leader, second], |all| all[0].is_about_to_sync());
}

/// The number of partitions that a new member of the consumer protocol gets by itself.
fn taken_by_newcomer(story: &mut Story) -> usize {
    let mut new = Consumer::new("newcomer", &["t"]);
    story.settle(&mut [&mut new]);
    assert!(new.epoch > 0);
    new.count()
}

#[test]
fn an_upgrade_leaves_a_moving_partition_with_its_owner() {
    let (mut story, mut leader) = one_owner(cooperative());
    second_joins(&mut story, &mut leader, &mut cooperative());
    // The assignment lacks two partitions, but the leader has not handled the response.
    leader.step(&mut story);
    assert_eq!((story.listed(), leader.count()), (Some(("classic", "Stable")), 4));
    assert_eq!(taken_by_newcomer(&mut story), 0);
}

#[test]
fn an_interrupted_rebalance_keeps_the_last_assignment() {
    for append_fails in [false, true] {
        let (mut story, mut leader) = one_owner(cooperative());
        second_joins(&mut story, &mut leader, &mut cooperative());
        if append_fails {
            story.rejects_appends = true;
            leader.step(&mut story);
            story.rejects_appends = false;
        } else {
            static_cooperative().step(&mut story);
        }
        assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
        let group = classic(&story.shard().groups, "g").expect("a classic group");
        assert!(!group.members[leader.id.as_str()].assignment.is_empty());
        assert_eq!(taken_by_newcomer(&mut story), 0);
    }
}

#[test]
fn an_upgrade_during_the_first_rebalance_assigns_in_a_positive_epoch() {
    let mut story = story(4);
    static_cooperative().step(&mut story);
    let mut new = static_modern();
    assert_eq!((new.beat(&mut story), new.epoch, new.count()), (ErrorCode::None, 2, 4));
}

#[test]
fn an_upgrade_by_a_static_member_assigns_anew_only_if_the_topic_has_other_partitions() {
    // The partitions of the topic after it was created again, and the member's epoch.
    for (partitions, epoch) in [(4, 1), (2, 1), (6, 2)] {
        let (mut story, _) = one_owner(static_cooperative());
        story.cluster(|cluster| {
            cluster.remove("t");
            cluster.topic("t", partitions);
        });
        let mut new = static_modern();
        assert_eq!(new.beat(&mut story), ErrorCode::None);
        assert_eq!((new.epoch, i32::try_from(new.count())), (epoch, Ok(partitions)));
    }
}

#[test]
fn an_upgrade_by_a_static_member_completes_a_pending_rebalance() {
    let (mut story, _) = one_owner(static_cooperative());
    let mut second = cooperative();
    (0..3).for_each(|_| second.step(&mut story));
    assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
    let mut new = static_modern();
    assert_eq!((new.beat(&mut story), new.count()), (ErrorCode::None, 2));
    story.run_to(&mut [&mut second], &[2]);
}

#[test]
fn a_partition_that_was_assigned_twice_stays_with_one_member() {
    let (mut story, mut leader) = one_owner(cooperative());
    let mut second = static_cooperative();
    story.run_to(&mut [&mut leader, &mut second], &[2, 2]);
    let mut value = classic(&story.shard().groups, "g").expect("a classic group").to_record();
    let all = [("t".into(), (0..4).map(protocol_compat::ids::PartitionIndex).collect())];
    let all = crate::group::subscription::write_assignment(3, &all.into());
    value.members.iter_mut().for_each(|member| member.assignment = all.clone());
    let mut story = story.reload_after(&[crate::group::records::group_record("g", Some(&value))]);
    let mut new = static_modern();
    assert_eq!((new.beat(&mut story), new.count()), (ErrorCode::None, 0));
    assert_eq!(new.epoch, value.generation + 1);
}

#[test]
fn an_upgrade_accepts_a_member_without_the_selected_protocol() {
    let (mut story, _) = one_owner(ClassicConsumer::new(&["t"], BOTH));
    static_cooperative().step(&mut story);
    assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
    assert_eq!(Consumer::new("new", &["t"]).beat(&mut story), ErrorCode::None);
}

#[test]
fn a_sync_after_an_upgrade_may_name_the_selected_protocol() {
    let mut story = story(4);
    let (mut leader, mut eager) = (static_cooperative(), ClassicConsumer::new(&["t"], BOTH));
    second_joins(&mut story, &mut leader, &mut eager);
    leader.step(&mut story);
    eager.listen(&mut story);
    assert!(eager.is_about_to_sync());
    assert_eq!(static_modern().beat(&mut story), ErrorCode::None);
    (0..2).for_each(|_| eager.step(&mut story));
    assert_eq!((eager.is_at_rest(), eager.count()), (true, 2));
}

/// A consumer group of a cooperative classic member and a static member, with two partitions each.
fn mixed() -> (Story, ClassicConsumer, Consumer) {
    let (mut story, mut old) = one_owner(cooperative());
    let mut new = static_modern();
    new.beat(&mut story);
    story.run_until(&mut [&mut old], |all| all[0].generation == 2 && all[0].is_at_rest());
    new.beat(&mut story);
    assert_eq!((old.count(), new.count()), (2, 2));
    (story, old, new)
}

#[test]
fn a_downgrade_hands_over_no_partition_that_is_still_read() {
    let (mut story, mut old) = one_owner(cooperative());
    let mut new = static_modern();
    new.beat(&mut story);
    new.leave(&mut story, -2);
    let mut back = static_cooperative();
    (0..4).for_each(|_| back.step(&mut story));
    assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
    assert_eq!((old.count(), back.count()), (4, 0));
    story.run_to(&mut [&mut old, &mut back], &[2, 2]);
}

#[test]
fn a_downgraded_group_rebalances_after_a_failover() {
    let (mut story, mut old, mut new) = mixed();
    new.leave(&mut story, -1);
    story.reload().run_to(&mut [&mut old], &[4]);
}

#[test]
fn a_group_that_was_downgraded_without_a_rebalance_notices_new_partitions() {
    let (mut story, mut old, mut new) = mixed();
    new.leave(&mut story, -2);
    let mut back = static_cooperative();
    story.run_to(&mut [&mut back], &[2]);
    story.cluster(|cluster| cluster.topic("unread", 1));
    assert_eq!(story.listed(), Some(("classic", "Stable")));
    story.cluster(|cluster| cluster.topic("t", 6));
    story.run_to(&mut [&mut old, &mut back], &[3, 3]);
    assert_eq!(story.reload().listed(), Some(("classic", "Stable")));
}

#[test]
fn classic_heartbeats_advance_a_consumer_group_without_other_members() {
    let (story, mut old, mut new) = mixed();
    let mut config = GroupConfig::default();
    config.consumer.migration = MigrationPolicy::Upgrade;
    let mut story = story.reload_with(config);
    new.leave(&mut story, -1);
    story.run_to(&mut [&mut old], &[4]);
    story.cluster(|cluster| cluster.topic("t", 6));
    story.run_to(&mut [&mut old], &[6]);
    assert_eq!(story.listed(), Some(("consumer", "Stable")));
}

#[test]
fn a_classic_member_of_a_loaded_consumer_group_keeps_its_session_timeout() {
    let (story, _, _) = mixed();
    let mut story = story.reload();
    story.sleep_ms(10_100);
    assert_eq!(story.described().members.len(), 1);
}

#[test]
fn a_classic_member_does_not_refresh_regular_expressions() {
    let (mut story, mut old, _) = mixed();
    Consumer { regex: Some("u.*".into()), ..Consumer::new("regex", &[]) }.beat(&mut story);
    story.cluster(|cluster| cluster.topic("u", 1));
    for _ in 0..15 {
        story.sleep_ms(1_000);
        old.lose_partitions();
        (0..5).for_each(|_| old.step(&mut story));
    }
    assert!(!consumer(&story.shard().groups, "g").expect("a consumer group").reads("u"));
}

#[test]
fn a_static_classic_member_in_another_rack_bumps_the_group_epoch() {
    let (mut story, _, _) = mixed();
    let mut epochs = Vec::new();
    for rack in ["r1", "r1", "r2"] {
        let mut member = cooperative();
        (member.instance, member.rack) = (Some("classic".into()), Some(rack));
        member.step(&mut story);
        epochs.push(story.described().group_epoch);
    }
    assert_eq!(epochs, [3, 3, 4]);
}

#[test]
fn a_static_member_that_restarts_while_it_revokes_completes_the_rebalance() {
    let (mut story, mut leader) = one_owner(static_cooperative());
    let mut second = cooperative();
    second_joins(&mut story, &mut leader, &mut second);
    leader.step(&mut story);
    story.run_to(&mut [&mut static_cooperative(), &mut second], &[2, 2]);
}

fn create_again(story: &mut Story) {
    story.cluster(|cluster| {
        cluster.remove("t");
        cluster.topic("t", 4);
    });
}

/// Runs both members until they share the topic, and checks that no partition has two readers.
fn share_without_overlap(story: &mut Story, old: &mut ClassicConsumer, new: &mut Consumer) {
    let topic = story.topic_id("t");
    for _ in 0..20 {
        story.sleep_ms(500);
        assert_eq!(new.beat(story), ErrorCode::None);
        let mut by_name = old.owned.values().flatten();
        assert!(by_name.all(|it| !new.owned.contains(&(topic, *it))), "{old:?} {new:?}");
        old.step(story);
    }
    assert_eq!((old.count(), new.count()), (2, 2));
    assert!(new.owned.iter().all(|(id, _)| *id == topic));
    assert_eq!(story.listed(), Some(("consumer", "Stable")));
}

#[test]
fn a_topic_that_was_created_again_is_withheld_until_a_classic_member_has_revoked_it() {
    for reloads in [false, true] {
        let (mut story, mut old) = one_owner(cooperative());
        let mut new = static_modern();
        new.beat(&mut story);
        create_again(&mut story);
        if reloads {
            story = story.reload();
        }
        share_without_overlap(&mut story, &mut old, &mut new);
    }
}

#[test]
fn an_upgrade_remembers_the_partitions_of_a_deleted_topic() {
    let (mut story, mut old) = one_owner(cooperative());
    story.cluster(|cluster| cluster.remove("t"));
    let mut new = static_modern();
    new.beat(&mut story);
    story.cluster(|cluster| cluster.topic("t", 4));
    share_without_overlap(&mut story, &mut old, &mut new);
}

#[test]
fn a_group_is_not_downgraded_while_a_member_holds_a_deleted_topic() {
    let (mut story, mut old) = one_owner(cooperative());
    let mut new = static_modern();
    new.beat(&mut story);
    create_again(&mut story);
    new.leave(&mut story, -1);
    share_without_overlap(&mut story, &mut old, &mut new);
    new.leave(&mut story, -1);
    assert_eq!(story.listed(), Some(("classic", "PreparingRebalance")));
}

#[test]
fn a_partition_of_another_topic_does_not_delay_the_revocation_of_a_deleted_one() {
    let mut story = story(4);
    story.cluster(|cluster| cluster.topic("u", 4));
    let mut old = ClassicConsumer::new(&["t", "u"], COOPERATIVE);
    story.run_to(&mut [&mut old], &[8]);
    Consumer::new("new", &["other"]).beat(&mut story);
    story.cluster(|cluster| cluster.remove("t"));
    story.run_to(&mut [&mut old], &[4]);
    story.cluster(|cluster| cluster.topic("t", 2));
    story.run_to(&mut [&mut old], &[6]);
}
