//! What a mirror leaves out is named, and holds back nothing else.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use bytes::Bytes;
use integration::harness::{eventually, retry_write};
use integration::wire::create_named;
use integration::wire::requests::text;
use integration::wire::router::success;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{
    DescribeConfigsRequest, GroupId, HeartbeatRequest, JoinGroupRequest, SyncGroupRequest,
    describe_configs_request::DescribeConfigsResource,
};
use tempfile::TempDir;

use super::Site;
use super::clients::{AUTHORIZER, append_to, commit, create_acls, first_of, numbered};
use super::contents::{Acl, Contents, assert_same, await_acls};
use super::life::pair;

/// Ten records in each topic, of which the group `billing` has read four.
fn fill(source: &Site, topics: &[&str]) {
    for topic in topics {
        append_to(&source.router(), topic, numbered(topic, 0..10));
    }
    commit(&source.router(), "billing", topics.iter().map(|it| (first_of(it), 4)));
}

fn secured_pair(topics: &[&str]) -> (Site, Site) {
    let (source, mirror) = (Site::start(&AUTHORIZER), Site::start(&AUTHORIZER));
    mirror.point_at(&source.address(), "");
    topics.iter().for_each(|it| create_named(&mut source.client(), it, 1, &[]));
    (source, mirror)
}

/// Commits an offset for `orders` at the source, and waits until the mirror has it.
fn await_offsets_follow(source: &Site, mirror: &Site, offset: i64) -> Result<()> {
    commit(&source.router(), "billing", [(first_of("orders"), offset)]);
    let expected = Contents::read(&source.router(), "orders");
    eventually(|| expected.compare(&Contents::read(&mirror.router(), "orders")))
}

/// Gives the group `billing` a member that reads `orders`. Returns the member's heartbeat.
fn join(site: &Site) -> Result<HeartbeatRequest> {
    let group = GroupId(text("billing"));
    let subscription = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    let request = JoinGroupRequest::default()
        .with_group_id(group.clone())
        .with_session_timeout_ms(600_000)
        .with_rebalance_timeout_ms(600_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol.with_metadata(subscription)]);
    let joined = retry_write(|| {
        let joined = site.router().coordinator(0, "billing")?.try_call(3, &request)?;
        success("JoinGroup", joined.error_code).map(|()| joined)
    })?;
    let request = SyncGroupRequest::default()
        .with_group_id(group.clone())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone());
    success("SyncGroup", site.client().try_call(3, &request)?.error_code)?;
    let heartbeat = HeartbeatRequest::default().with_group_id(group);
    Ok(heartbeat.with_generation_id(joined.generation_id).with_member_id(joined.member_id))
}

#[test]
fn a_selected_topic_that_exists_here_fails_every_check_until_a_resync() {
    let (source, mirror) = pair(&["orders"]);
    fill(&source, &["orders"]);
    mirror.run("mirror create old");
    mirror.await_copy();
    create_named(&mut mirror.client(), "payments", 1, &[]);
    create_named(&mut source.client(), "payments", 1, &[]);
    fill(&source, &["payments"]);
    for (line, code) in [
        ("status old --wait", 6),
        ("status old", 6),
        ("failover old", 0),
        ("verify old", 1),
        ("promote old --quiet 0.1s --give-up-after 2s", 1),
    ] {
        let said = mirror.fail(&format!("mirror {line}"), code);
        assert!(said.contains("payments") && !said.contains("lose nothing"), "{line}: {said}");
    }
    assert_eq!(mirror.status()["topics"][0]["phase"], "mirroring");

    mirror.run("mirror resync old --apply");
    mirror.await_copy();
    mirror.run("mirror promote old --quiet 0.1s");
    assert_same(&source.router(), &mirror.router(), "");
}

#[test]
fn lesser_omissions_are_notes_of_every_command() {
    let (source, mirror) = secured_pair(&["orders", "uncopied"]);
    create_named(&mut source.client(), "orders-safe", 1, &[("min.insync.replicas", "2")]);
    fill(&source, &["orders", "uncopied"]);
    source.run("acl allow app -o write --transactional-id job");
    let assert_notes = |line: &str, wanted: &[&str]| {
        let said = mirror.run(&format!("mirror {line}"));
        for words in wanted {
            let is_noted = said.lines().any(|it| it.starts_with("Note: ") && it.contains(words));
            assert!(is_noted, "{line} has no note with {words:?}:\n{said}");
        }
    };
    let notes = ["transactional id", "min.insync.replicas", "uncopied", "before they were copied"];
    mirror.run("mirror create old --topics orders.* --min-isr=false");
    mirror.await_copy();
    mirror.run("mirror pause old");
    mirror.await_status("1 paused");
    append_to(&source.router(), "orders", numbered("late", 0..5));
    assert_eq!(source.client().delete_records("orders", 0, 13), (0, 13));
    mirror.run("mirror resume old");
    mirror.await_copy();

    assert_notes("check old --topics orders.* --min-isr=false", &notes[..3]);
    let said = mirror.fail("mirror promote old --quiet 0.1s --accept group-offsets", 1);
    assert!(said.contains("`--accept missing-records`"), "{said}");
    let promotion = "promote old --quiet 0.1s --accept missing-records";
    for line in ["status old", "verify old", "failover old", promotion] {
        assert_notes(line, &notes);
    }
}

#[test]
fn a_complete_copy_has_no_notes() {
    let (source, mirror) = secured_pair(&["orders"]);
    fill(&source, &["orders"]);
    source.run("acl allow app -o read -t orders -g billing");
    for line in [
        "create old --acls",
        "status old --wait",
        "verify old",
        "failover old",
        "promote old --quiet 0.1s",
    ] {
        let said = mirror.run(&format!("mirror {line}"));
        assert!(!said.contains("Note: "), "{line}: {said}");
    }
}

/// Moves `orders` with the mirror `old`, and `payments` after `billing` has a member here.
fn assert_second_wave_brings_offsets(start: &str, name: &str) -> Result<()> {
    let (source, mirror) = pair(&["orders", "payments"]);
    mirror.link(name, &source.address(), "");
    fill(&source, &["orders", "payments"]);
    mirror.run("mirror create old --topics orders");
    mirror.await_copy();
    mirror.run("mirror promote old --quiet 0.1s");
    commit(&mirror.router(), "billing", [(first_of("orders"), 9)]);
    let (heartbeat, first_wave) = (join(&mirror)?, Contents::read(&mirror.router(), "orders"));

    mirror.run(start);
    mirror.run(&format!("mirror status {name} --wait"));
    assert_same(&source.router(), &mirror.router(), "payments");
    commit(&source.router(), "billing", [(first_of("payments"), 6)]);
    mirror.run(&format!("mirror promote {name} --quiet 0.1s"));
    assert_same(&source.router(), &mirror.router(), "payments");
    first_wave.compare(&Contents::read(&mirror.router(), "orders"))?;
    success("Heartbeat", mirror.client().try_call(3, &heartbeat)?.error_code)
}

#[test]
fn a_group_with_members_here_gets_its_offsets_for_the_next_wave() -> Result<()> {
    assert_second_wave_brings_offsets("mirror alter old --topics .*", "old")
}

#[test]
fn a_group_with_members_here_gets_its_offsets_from_a_second_mirror() -> Result<()> {
    assert_second_wave_brings_offsets("mirror create second --topics payments", "second")
}

#[test]
fn a_group_gets_its_offsets_from_two_mirrors_at_once() {
    let (source, mirror) = pair(&["orders", "payments"]);
    fill(&source, &["orders", "payments"]);
    for name in ["orders", "payments"] {
        mirror.link(name, &source.address(), "");
        mirror.run(&format!("mirror create {name} --topics {name}"));
        mirror.run(&format!("mirror status {name} --wait"));
    }
    commit(&source.router(), "billing", [(first_of("orders"), 5), (first_of("payments"), 6)]);
    mirror.run("mirror promote orders --quiet 0.1s");
    mirror.run("mirror promote payments --quiet 0.1s");
    assert_same(&source.router(), &mirror.router(), "");
}

#[test]
fn more_than_ten_thousand_acls_are_copied() -> Result<()> {
    let (source, mirror) = secured_pair(&["orders"]);
    let acls = (0..10_500).map(|number| Acl::numbered(Acl::TOPIC, "orders", number)).collect();
    create_acls(&source.router(), &acls)?;
    mirror.run("mirror create old --acls");
    mirror.await_copy();
    await_acls(&mirror.router(), &acls);
    Ok(())
}

#[test]
fn the_acls_of_a_promoted_topic_no_longer_follow_the_source() -> Result<()> {
    let (source, mirror) = secured_pair(&["orders", "payments"]);
    let [old, new] =
        [0, 2].map(|n| ["orders", "payments"].map(|it| Acl::numbered(Acl::TOPIC, it, n)));
    create_acls(&source.router(), &old)?;
    mirror.run("mirror create old --acls");
    await_acls(&mirror.router(), &BTreeSet::from(old.clone()));
    mirror.run("mirror promote old --topics orders --quiet 0.1s");
    source.run("acl remove app-0 -o read -t orders -t payments");
    create_acls(&source.router(), &new)?;
    let ([kept, _], [_, followed]) = (old, new);
    await_acls(&mirror.router(), &BTreeSet::from([kept, followed]));
    Ok(())
}

#[test]
fn a_stopped_topic_does_not_hold_back_the_offsets_of_others() -> Result<()> {
    let (source, mirror) = pair(&["orders", "payments"]);
    fill(&source, &["orders", "payments"]);
    mirror.run("mirror create old");
    mirror.await_copy();
    source.run("topic delete payments");
    create_named(&mut source.client(), "payments", 1, &[]);
    append_to(&source.router(), "payments", numbered("recreated", 0..20));
    mirror.await_status("payments-0 stopped");
    commit(&source.router(), "billing", [(first_of("payments"), 20)]);
    await_offsets_follow(&source, &mirror, 9)?;
    let offsets = Contents::read(&mirror.router(), "payments").offsets;
    ensure!(offsets.values().all(|it| *it == 4), "an offset of another topic: {offsets:?}");
    Ok(())
}

#[test]
fn a_refused_topic_is_named_and_does_not_hold_back_the_offsets_of_others() -> Result<()> {
    let (source, mirror) = pair(&["orders"]);
    fill(&source, &["orders"]);
    mirror.run("mirror create old");
    mirror.await_copy();
    // No cluster can have both names.
    create_named(&mut mirror.client(), "page_views", 1, &[]);
    create_named(&mut source.client(), "page.views", 1, &[]);
    fill(&source, &["page.views"]);
    mirror.await_status("page.views");
    await_offsets_follow(&source, &mirror, 9)?;
    assert!(mirror.fail("mirror status old", 6).contains("page.views"));
    assert!(mirror.run("mirror failover old").contains("page.views"));
    Ok(())
}

#[test]
fn the_local_retention_of_a_mirror_is_lowered_to_a_topics_retention() -> Result<()> {
    let bucket = TempDir::new()?;
    let url = format!("file://{}", bucket.path().display());
    let (source, mirror) = (Site::start(&[]), Site::start(&[("kelda.remote.storage.url", &url)]));
    mirror.point_at(&source.address(), "");
    let assert_local_retention = |topic: &str, wanted: &str| {
        let resource = DescribeConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(text(topic))
            .with_configuration_keys(Some(vec![text("local.retention.ms")]));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        eventually(|| {
            let result = mirror.client().try_call(4, &request)?.results.remove(0);
            let value = result.configs.first().and_then(|it| it.value.as_deref());
            ensure!(value == Some(wanted), "{result:?}");
            Ok(())
        })
    };
    create_named(&mut source.client(), "orders", 1, &[]);
    mirror.run("mirror create old -c remote.storage.enable=true -c local.retention.ms=21600000");
    create_named(&mut source.client(), "clicks", 1, &[("retention.ms", "3600000")]);
    fill(&source, &["orders", "clicks"]);
    assert_local_retention("orders", "21600000")?;
    assert_local_retention("clicks", "3600000")?;
    source.run("topic alter orders --config retention.ms=7200000");
    assert_local_retention("orders", "7200000")?;
    mirror.await_copy();
    assert_same(&source.router(), &mirror.router(), "");
    Ok(())
}
