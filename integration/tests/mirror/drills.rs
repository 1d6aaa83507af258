//! What a resync leaves of a drill, and what the source does meanwhile.

use std::time::Instant;

use integration::harness::{retry_write, wait_for};
use integration::wire::requests::{fetch_request, text};
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{await_leaders, create_named};
use kafka_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};
use kafka_protocol::messages::describe_share_group_offsets_request::DescribeShareGroupOffsetsRequestGroup;
use kafka_protocol::messages::share_fetch_request::{FetchPartition, FetchTopic};
use kafka_protocol::messages::{
    AlterShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequest, GroupId, MetadataRequest,
    ShareFetchRequest, TopicName,
};
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use super::life::{commit, offset_of, pair, write};
use super::{LIMIT, Site};

#[test]
fn a_resync_removes_only_the_drill_and_moves_its_groups_back() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    mirror.run("mirror create old --keep");
    mirror.await_copy();
    mirror.run("mirror failover old --apply");
    write(&mirror, "orders", &["drill", "drill"]);
    commit(&mirror, "drill", 4);
    set_share_start(&mirror, 4);
    // The two sides now have no offset in common.
    assert_eq!(source.client().delete_records("orders", 0, 2).0, 0);
    mirror.run("mirror resync old --topics .* --apply");
    write(&source, "orders", &["c"]);
    mirror.await_copy();
    assert_eq!(mirror.client().read_committed("orders", 0), ["a", "b", "c"]);
    assert_eq!((offset_of(&mirror, "drill"), share_start(&mirror)), (Some(2), Some(2)));
}

pub(super) fn set_share_start(site: &Site, offset: i64) {
    let partition = AlterShareGroupOffsetsRequestPartition::default().with_start_offset(offset);
    let topic = AlterShareGroupOffsetsRequestTopic::default()
        .with_topic_name(TopicName(text("orders")))
        .with_partitions(vec![partition]);
    let request = AlterShareGroupOffsetsRequest::default().with_group_id(GroupId(text("shared")));
    let request = request.with_topics(vec![topic]);
    let is_set = wait_for(LIMIT, || {
        let response = site.client().call(0, &request);
        (response.responses.first()?.partitions[0].error_code == 0).then_some(())
    });
    assert!(is_set.is_some());
}

pub(super) fn share_start(site: &Site) -> Option<i64> {
    let group = DescribeShareGroupOffsetsRequestGroup::default().with_topics(None);
    let request = DescribeShareGroupOffsetsRequest::default()
        .with_groups(vec![group.with_group_id(GroupId(text("shared")))]);
    Some(site.client().call(0, &request).groups[0].topics.first()?.partitions[0].start_offset)
}

/// A response without delay would make a client retry in a tight loop.
fn assert_consumers_wait(site: &Site) {
    const WAIT_MS: u16 = 200;
    let (mut client, start) = (site.client(), Instant::now());
    let request = fetch_request("orders", 0, 0).with_max_wait_ms(WAIT_MS.into());
    let code = client.call(12, &request).responses[0].partitions[0].error_code;
    assert_eq!(code, ErrorCode::NotLeaderOrFollower.code());
    assert!(start.elapsed().as_millis() >= WAIT_MS.into());

    let topics = client.call(12, &MetadataRequest::default().with_topics(None)).topics;
    let orders =
        topics.iter().find(|it| it.name == Some(TopicName(text("orders")))).expect("a topic");
    let topic = FetchTopic::default().with_topic_id(orders.topic_id);
    let request = ShareFetchRequest::default()
        .with_group_id(Some(GroupId(text("shared"))))
        .with_member_id(Some(text("member")))
        .with_max_wait_ms(WAIT_MS.into())
        .with_min_bytes(1)
        .with_max_bytes(1 << 20)
        .with_max_records(10)
        .with_topics(vec![topic.with_partitions(vec![FetchPartition::default()])]);
    let (start, response) = (Instant::now(), client.call(1, &request));
    let mut partitions = response.responses.iter().flat_map(|it| &it.partitions);
    assert_eq!(response.error_code, 0);
    assert!(partitions.all(|it| it.error_code == 0 && it.acquired_records.is_empty()));
    assert!(start.elapsed().as_millis() >= WAIT_MS.into());
}

#[test]
fn a_resync_without_its_source_holds_consumers_and_a_failover_keeps_its_cut() {
    let (mut source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a"]);
    mirror.run("mirror create old --keep");
    mirror.await_copy();
    source.broker.kill();
    mirror.run("mirror failover old --apply");
    write(&mirror, "orders", &["drill", "drill"]);
    assert!(mirror.fail("mirror resync old --topics .* --apply", 1).contains("does not respond"));
    start(&mirror, &json!({"op": "resync", "topics": ["orders"]}));
    mirror.await_status("1 resyncing");
    assert_consumers_wait(&mirror);
    assert!(mirror.run("mirror failover old --apply").contains("A resync is unfinished"));
    assert_eq!(mirror.client().read_committed("orders", 0).len(), 3);

    // No comparison can find the drill's records any more.
    source.broker.start_again();
    await_leaders(&mut source.client(), "orders", 1);
    write(&source, "orders", &["deleted", "deleted", "b"]);
    assert_eq!(source.client().delete_records("orders", 0, 3).0, 0);
    assert!(mirror.run("mirror resync old --topics .* --apply").contains("has written 2 records"));
    mirror.await_copy();
    assert_eq!(mirror.client().read_committed("orders", 0), ["a", "b"]);
}

/// Starts an operation without the command and its checks.
pub(super) fn start(site: &Site, change: &Value) {
    let response = site.client().call(1, &controller::mirror::request("old", change));
    assert_eq!(response.responses[0].error_code, 0);
}

#[test]
fn a_resync_moves_groups_back_without_its_command_and_across_a_crash() {
    let (source, mut mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    mirror.run("mirror create old");
    mirror.await_copy();
    source.run("topic delete orders");
    create_named(&mut source.client(), "orders", 1, &[]);
    write(&source, "orders", &["x", "y", "z"]);
    mirror.await_status("orders-0 stopped");
    commit(&mirror, "local", 2);
    start(&mirror, &json!({"op": "resync", "topics": ["orders"]}));
    mirror.broker.kill();
    mirror.broker.start_again();
    mirror.await_copy();
    assert_eq!(mirror.client().read_committed("orders", 0), ["x", "y", "z"]);
    assert_eq!(offset_of(&mirror, "local"), Some(0));
}

#[test]
fn a_promotion_gives_up_although_new_topics_keep_joining_it() {
    let (source, mirror) = pair(&["orders"]);
    let mut open = Transactional::new(&mut source.client(), "open", Generation::Second);
    open.write(&mut source.client(), "orders", 0, "never committed");
    mirror.run("mirror create old");
    mirror.await_copy();
    start(&mirror, &json!({"op": "promote", "quiet_ms": 100, "timeout_ms": 5_000}));
    let mut count = 0;
    let has_ended = wait_for(LIMIT, || {
        let status = mirror.status();
        if status["topics"].as_array().is_some_and(|it| it.len() > count) {
            count += 1;
            create_named(&mut source.client(), &format!("new-{count}"), 1, &[]);
        }
        status["promotion_failure"].is_string().then_some(())
    });
    assert!(has_ended.is_some());
}

#[test]
fn a_marker_that_retention_takes_leaves_no_open_transaction() {
    let (source, mirror) = pair(&["orders"]);
    let mut open = Transactional::new(&mut source.client(), "open", Generation::Second);
    open.write(&mut source.client(), "orders", 0, "deleted");
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror pause old");
    mirror.await_status("1 paused");
    open.end(&mut source.client(), true);
    open.wait_for_state(&mut source.client(), "CompleteCommit");
    write(&source, "orders", &["deleted too", "kept"]);
    assert_eq!(source.client().delete_records("orders", 0, 3).0, 0);
    mirror.run("mirror resume old");
    let said = mirror.fail("mirror promote old --quiet 0.1s", 1);
    assert!(said.contains("--accept missing-records"), "{said}");
    mirror.run("mirror promote old --quiet 0.1s --accept missing-records");
    await_leaders(&mut mirror.client(), "orders", 1);
    let fetched = mirror.client().fetch_committed("orders", 0, 3);
    assert_eq!((fetched.log_start_offset, fetched.last_stable_offset), (3, 4));
}

#[test]
fn only_a_commit_for_a_copy_moves_a_group_and_later_commits_at_the_source_are_reported() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    commit(&source, "readers", 1);
    create_named(&mut mirror.client(), "local", 1, &[]);
    mirror.run("mirror create old");
    mirror.await_copy();
    retry_write(|| Router::new(vec![mirror.address()]).commit("readers", "local", 0))
        .expect("committed");
    assert_eq!(mirror.status()["groups"]["readers"], "source");
    commit(&mirror, "readers", 2);
    assert_eq!(mirror.status()["groups"]["readers"], "here");
    let mut offset = 0;
    let is_reported = wait_for(LIMIT, || {
        offset += 1;
        commit(&source, "readers", offset);
        mirror.status()["problems"]
            .to_string()
            .contains("still commits at the source")
            .then_some(())
    });
    assert!(is_reported.is_some());
    commit(&source, "readers", 1);
    mirror.run("group delete readers");
    mirror.await_status("Groups at the source");
    mirror.await_copy();
    assert_eq!(offset_of(&mirror, "readers"), Some(1));
}

#[test]
fn a_failback_includes_a_new_topic_and_names_two_clusters_that_follow_each_other() {
    let (main, standby) = pair(&["orders"]);
    standby.run("mirror create old");
    standby.await_copy();
    standby.run("mirror failover old --apply");
    create_named(&mut standby.client(), "new", 1, &[]);
    main.run("mirror create old");
    main.run("mirror resync old --apply");
    main.await_copy();
    assert!(standby.run("mirror resync old --topics .* --apply").contains("Resynced 2 topics"));
    assert!(standby.fail("mirror status old --wait", 6).contains("each of the other"));
    main.run("mirror promote old --quiet 0.1s");
    standby.await_copy();
}
