use protocol_compat::ErrorCode;
use protocol_compat::ids::PartitionIndex;
use serde_json::{Value, json};

use crate::decide::testkit::{Bed, registration};
use crate::decide::{Decision, configs};
use crate::image::configs::ConfigResourceKind;
use crate::mirror::{self, GroupHome, MirroredTopic, Phase};
use crate::records::MetadataRecord;
use crate::records::metadata::register_broker_record::BrokerFeature;
use crate::records::metadata::register_controller_record::ControllerFeature;
use crate::records::metadata::{ConfigRecord, RegisterBrokerRecord, RegisterControllerRecord};

fn change(bed: &mut Bed, change: Value) -> Result<(), (ErrorCode, String)> {
    let request = mirror::request("old", &change);
    let Decision { mut response, .. } = bed.decide(|it, _, _| configs::incremental(it, &request));
    let row = response.responses.remove(0);
    match ErrorCode::from_code(row.error_code).expect("a known code") {
        ErrorCode::None => Ok(()),
        code => Err((code, row.error_message.expect("a message").to_string())),
    }
}

fn source(partitions: usize, id: &str, retention: &str) -> Value {
    let configs = json!({"retention.ms": retention, "segment.bytes": "1", "preallocate": "true"});
    let topic =
        json!({"name": "t", "id": id, "partitions": partitions, "epoch": 7, "configs": configs});
    json!({"op": "topics", "cluster_id": "theirs", "topics": [topic]})
}

fn mirroring() -> Bed {
    let mut bed = Bed::new();
    bed.brokers(&[1]);
    let create = json!({"op": "create", "settings": {"topics": ".*"}});
    assert_eq!(change(&mut bed, create.clone()).expect_err("old").0, ErrorCode::UnsupportedVersion);
    let mut request = registration(1, 1);
    mirror::announce(&mut request);
    let features = Vec::from_iter(request.features.iter().map(|it| BrokerFeature {
        name: it.name.to_string(),
        max_supported_version: it.max_supported_version,
        ..Default::default()
    }));
    let broker =
        RegisterBrokerRecord { broker_id: 1, features, fenced: false, ..Default::default() };
    bed.commit(&[MetadataRecord::RegisterBroker(broker)]);
    change(&mut bed, create).expect("created");
    change(&mut bed, source(2, "a", "5")).expect("followed");
    bed
}

fn topic(bed: &Bed) -> MirroredTopic {
    mirror::topics_of(bed.image(), "old").remove("t").expect("a topic").1
}

#[test]
fn a_topic_follows_its_source_unless_that_was_recreated() {
    let mut bed = mirroring();
    change(&mut bed, source(3, "a", "6")).expect("followed");
    change(&mut bed, source(4, "b", "7")).expect("ignored");
    let configs = bed.image().configs().of_topic("t").expect("configs");
    assert_eq!(Vec::from_iter(configs.iter().map(|(k, v)| format!("{k}={v}"))), ["retention.ms=6"]);
    assert_eq!(bed.image().topics().partition_count(), 3);
    assert!(topic(&bed).epoch > 7);
    assert_eq!(bed.partition("t", 2).leader_epoch.0, topic(&bed).epoch);
    let refused = super::check_config(bed.image(), "t", "retention.ms").expect_err("copied");
    assert_eq!(refused.code(), ErrorCode::PolicyViolation);
    super::check_config(bed.image(), "t", "min.insync.replicas").expect_err("copied");
    change(&mut bed, json!({"op": "alter", "settings": {"min_isr": false}})).expect("altered");
    super::check_config(bed.image(), "t", "min.insync.replicas").expect("local");
}

#[test]
fn a_group_loses_only_copied_configs_and_keeps_them_once_it_has_moved() {
    let mut bed = mirroring();
    let (own, limit) = ("share.isolation.level", "share.delivery.count.limit");
    bed.commit(&[MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResourceKind::Group as i8,
        resource_name: "g".to_owned(),
        name: own.to_owned(),
        value: Some("read_uncommitted".to_owned()),
    })]);
    let follow = |bed: &mut Bed, configs: Value| {
        change(bed, json!({"op": "group_configs", "group": "g", "configs": configs}))?;
        Ok::<_, (ErrorCode, String)>(Vec::from_iter(
            mirror::group_configs(bed.image(), "g").into_keys(),
        ))
    };
    assert_eq!(follow(&mut bed, json!({limit: "3"})).expect("set"), [limit, own]);
    assert_eq!(
        follow(&mut bed, json!({limit: "99"})).expect_err("bounded").0,
        ErrorCode::InvalidConfig
    );
    assert_eq!(follow(&mut bed, json!({})).expect("removed"), [own]);
    follow(&mut bed, json!({limit: "3"})).expect("set");
    change(&mut bed, json!({"op": "groups", "groups": [["g", "here"]]})).expect("moved");
    assert_eq!(follow(&mut bed, json!({})).expect("ignored"), [limit, own]);
}

#[test]
fn a_link_gets_the_new_parts_only_once_every_broker_knows_them() {
    let mut bed = mirroring();
    let settings = |bed: &Bed| mirror::link(bed.image(), "old").expect("a link").settings;
    assert_eq!((settings(&bed).schemas, settings(&bed).share_groups), (true, Some(true)));
    promote_all(&mut bed);
    change(&mut bed, json!({"op": "delete"})).expect("deleted");
    add_earlier_broker(&mut bed, 2);
    change(&mut bed, json!({"op": "create", "settings": {}})).expect("created");
    assert_eq!(settings(&bed), mirror::LinkSettings::guarded());
    let refused = change(&mut bed, json!({"op": "alter", "settings": {"share_groups": true}}));
    assert_eq!(refused.expect_err("refused").0, ErrorCode::UnsupportedVersion);
}

#[test]
fn the_new_parts_also_wait_for_a_dedicated_controller() {
    let mut bed = mirroring();
    let current = Vec::from_iter(crate::broker_features().map(|it| it.0));
    let (earlier, kafka) = (vec![crate::mixed::KELDA_FEATURE], vec!["metadata.version"]);
    for (names, waits) in [(earlier, true), (current, false), (kafka, false)] {
        let features = Vec::from_iter(names.iter().map(|it| ControllerFeature {
            name: (*it).to_owned(),
            max_supported_version: 1,
            ..Default::default()
        }));
        let record = RegisterControllerRecord { controller_id: 9, features, ..Default::default() };
        bed.commit(&[MetadataRecord::RegisterController(record)]);
        let altered = change(&mut bed, json!({"op": "alter", "settings": {"min_isr": true}}));
        assert_eq!(altered.is_err_and(|it| it.1.contains("node 9")), waits, "{names:?}");
        assert_eq!(mirror::copy_whole(bed.image()), !waits, "{names:?}");
    }
}

fn add_earlier_broker(bed: &mut Bed, level: i16) {
    let feature = BrokerFeature {
        name: mirror::FEATURE.to_owned(),
        max_supported_version: level,
        ..Default::default()
    };
    let earlier =
        RegisterBrokerRecord { broker_id: 2, features: vec![feature], ..Default::default() };
    bed.commit(&[MetadataRecord::RegisterBroker(earlier)]);
}

#[test]
fn only_the_current_promotion_cuts_and_a_failed_one_changes_nothing() {
    let mut bed = mirroring();
    let before = topic(&bed);
    let promote = |bed: &mut Bed| {
        change(bed, json!({"op": "promote", "quiet_ms": 1, "timeout_ms": 1})).expect("started");
        mirror::link(bed.image(), "old").and_then(|it| it.promotion).expect("in progress").id
    };
    let first = promote(&mut bed);
    change(&mut bed, json!({"op": "not_promoted", "id": first, "reason": "r"})).expect("ended");
    assert_eq!(topic(&bed), before);
    let second = promote(&mut bed);
    change(&mut bed, json!({"op": "promoted", "id": first})).expect("ignored");
    assert_eq!(topic(&bed).phase, Phase::Promoting);
    assert!(change(&mut bed, json!({"op": "delete"})).is_err());
    change(&mut bed, json!({"op": "promoted", "id": second})).expect("cut");
    let (cut_epoch, _) = topic(&bed).cut.expect("a cut");
    assert!(cut_epoch > before.epoch && bed.partition("t", 1).leader_epoch.0 == cut_epoch);
    change(&mut bed, json!({"op": "delete"})).expect("deleted");
    assert_eq!(mirror::topics_of(bed.image(), "").len(), 1);
}

#[test]
fn a_failover_admits_groups_for_good_and_rules_out_a_return() {
    let mut bed = mirroring();
    let hold = |group| json!({"op": "groups", "groups": [[group, "source"]]});
    change(&mut bed, hold("early")).expect("held");
    change(&mut bed, json!({"op": "failover"})).expect("cut");
    for group in ["early", "late"] {
        change(&mut bed, hold(group)).expect("ignored");
    }
    let groups = mirror::groups_of(bed.image(), "old");
    assert_eq!(Vec::from_iter(groups), [("early".to_owned(), GroupHome::Here)]);
    assert!(change(&mut bed, json!({"op": "return", "is_final": true})).is_err());
}

#[test]
fn a_stop_from_before_a_resync_is_ignored() {
    let mut bed = mirroring();
    let id = bed.image().topics().by_name("t").expect("a topic").id();
    let note = json!({"topic": id.to_string(), "partition": 0, "leader_epoch": topic(&bed).epoch,
        "stopped": ["stale", "why"]});
    let stop = json!({"op": "notes", "notes": [note]});
    let before = bed.image().clone();
    change(&mut bed, stop.clone()).expect("noted");
    assert_eq!(Vec::from_iter(mirror::changes(&before, bed.image()).topics), [id]);
    change(&mut bed, json!({"op": "resync", "topics": ["t"]})).expect("started");
    change(&mut bed, stop).expect("ignored");
    let notes = [0, 1].map(|index| mirror::note(bed.image(), id, PartitionIndex(index)));
    assert_eq!(notes.map(|it| (it.stopped, it.needs_new_copy)), [(None, true), (None, false)]);
}

#[test]
fn only_the_rewinds_that_the_coordinators_have_seen_end() {
    let mut bed = mirroring();
    let id = bed.image().topics().by_name("t").expect("a topic").id();
    let note = |bed: &mut Bed, field: &str, value: Value| {
        let note = json!({"topic": id.to_string(), "partition": 0, field: value,
            "leader_epoch": bed.partition("t", 0).leader_epoch.0});
        change(bed, json!({"op": "notes", "notes": [note]})).expect("noted");
        mirror::note(bed.image(), id, PartitionIndex(0)).rewind.map(|it| (it.offset, it.pending_id))
    };
    assert_eq!(note(&mut bed, "rewind_to", 9.into()), None);
    note(&mut bed, "needs_resync", true.into());
    assert_eq!(bed.partition("t", 0).leader_epoch.0, topic(&bed).epoch + 1);
    let (_, first) = note(&mut bed, "rewind_to", 9.into()).expect("a rewind");
    let (_, second) = note(&mut bed, "rewind_to", 5.into()).expect("a rewind");
    for (ended, pending) in [(first, second), (second, None)] {
        change(&mut bed, json!({"op": "rewound", "id": ended})).expect("ended");
        assert_eq!(note(&mut bed, "rewind_to", 7.into()), Some((5, pending)));
    }
    assert_eq!(note(&mut bed, "is_resynced", true.into()), None);
}

#[test]
fn a_failover_during_a_resync_keeps_the_first_cut() {
    let mut bed = mirroring();
    let (id, mut cuts) = (bed.image().topics().by_name("t").expect("a topic").id(), Vec::new());
    for _ in 0..2 {
        change(&mut bed, json!({"op": "failover"})).expect("cut");
        cuts.extend(topic(&bed).cut.map(|(epoch, _)| epoch));
        change(&mut bed, json!({"op": "resync", "topics": ["t"]})).expect("started");
    }
    assert!(cuts[0] < cuts[1]);
    assert_eq!(mirror::note(bed.image(), id, PartitionIndex(1)).cut_epoch, Some(cuts[0]));
}

#[test]
fn a_pause_cancels_a_verification() {
    let mut bed = mirroring();
    change(&mut bed, json!({"op": "verify"})).expect("started");
    change(&mut bed, json!({"op": "alter", "settings": {"paused": true}})).expect("paused");
    assert!(change(&mut bed, json!({"op": "verify"})).is_err());
    let link = mirror::link(bed.image(), "old").expect("a link");
    assert_eq!((link.verification, link.is_verification_cancelled), (None, true));
}

#[test]
fn bad_changes_are_refused() {
    let mut bed = mirroring();
    for bad in [
        json!({"op": "nothing"}),
        json!({"op": "create", "settings": {}}),
        json!({"op": "alter", "settings": {"password": "x"}}),
        json!({"op": "alter", "settings": {"rate": 0}}),
        json!({"op": "alter", "settings": {"topics": "é".repeat(40_000)}}),
        json!({"op": "alter", "settings": {"configs": {"retention.ms": "soon"}}}),
        json!({"op": "resync", "topics": ["absent"]}),
        json!({"op": "topics", "cluster_id": "another", "topics": []}),
        source(usize::MAX, "a", "5"),
    ] {
        assert!(change(&mut bed, bad.clone()).is_err(), "{bad}");
    }
}

#[test]
fn a_backup_has_the_links_paused() {
    let bed = mirroring();
    let records = crate::image::snapshot_io::to_records(bed.image());
    let mut restored = Bed::new();
    restored.commit(&Vec::from_iter(records.iter().filter_map(mirror::for_backup)));
    assert!(mirror::link(restored.image(), "old").expect("a link").settings.paused);
}

#[test]
fn altering_merges_configs_and_keep_lifts_the_retention_of_the_source() {
    let mut bed = mirroring();
    for settings in [
        json!({"configs": {"segment.ms": "9", "preallocate": "true"}}),
        json!({"keep": true, "configs": {"retention.bytes": "7", "segment.ms": ""}}),
    ] {
        change(&mut bed, json!({"op": "alter", "settings": settings})).expect("altered");
    }
    let settings = mirror::link(bed.image(), "old").expect("a link").settings;
    assert_eq!(Vec::from_iter(settings.configs.keys()), ["preallocate", "retention.bytes"]);
    let configs = bed.image().configs().of_topic("t").expect("configs");
    assert_eq!(
        Vec::from_iter(configs.iter().map(|(k, v)| format!("{k}={v}"))),
        ["retention.bytes=7", "retention.ms=-1"]
    );
}

#[test]
fn a_new_topic_joins_a_promotion_and_a_pause_cancels_it() {
    let mut bed = mirroring();
    let phases = |bed: &Bed| {
        Vec::from_iter(mirror::topics_of(bed.image(), "old").values().map(|it| it.1.phase))
    };
    change(&mut bed, json!({"op": "promote", "quiet_ms": 1, "timeout_ms": 1})).expect("started");
    let id = mirror::link(bed.image(), "old").and_then(|it| it.promotion).expect("in progress").id;
    let mut new = source(1, "b", "5");
    new["topics"][0]["name"] = "new".into();
    change(&mut bed, new).expect("created");
    change(&mut bed, json!({"op": "promoted", "id": id})).expect("ignored");
    assert_eq!(phases(&bed), [Phase::Promoting; 2]);
    change(&mut bed, json!({"op": "not_promoted", "id": id, "reason": "r"})).expect("ended");
    assert_eq!(phases(&bed), [Phase::Mirroring; 2]);
    change(&mut bed, json!({"op": "promote", "quiet_ms": 1, "timeout_ms": 1})).expect("started");
    change(&mut bed, json!({"op": "alter", "settings": {"paused": true}})).expect("paused");
    assert_eq!(phases(&bed), [Phase::Mirroring; 2]);
}

fn promote_all(bed: &mut Bed) {
    change(bed, json!({"op": "promote", "quiet_ms": 1, "timeout_ms": 1})).expect("started");
    let id = mirror::link(bed.image(), "old").and_then(|it| it.promotion).expect("in progress").id;
    change(bed, json!({"op": "promoted", "id": id})).expect("cut");
}

#[test]
fn a_group_returns_with_some_topics_and_a_cancellation_takes_it_back() {
    let mut bed = mirroring();
    let mut other = source(1, "b", "5");
    other["topics"][0]["name"] = "u".into();
    change(&mut bed, other).expect("created");
    promote_all(&mut bed);
    let id = bed.image().topics().by_name("t").expect("a topic").id();
    let state =
        |bed: &Bed| (mirror::home(bed.image(), "old", "g"), mirror::followers(bed.image(), id));
    for is_cancelled in [true, false] {
        change(&mut bed, json!({"op": "return", "is_final": true, "topics": ["t"]}))
            .expect("started");
        change(&mut bed, json!({"op": "groups_leave", "groups": [["g", ["t"], false]]}))
            .expect("held");
        assert_eq!(state(&bed), (Some(GroupHome::Leaving), vec![("g".to_owned(), Some(false))]));
        let returned = json!({"op": "topics_returned", "topics": [["t", topic(&bed).epoch]]});
        change(&mut bed, if is_cancelled { json!({"op": "cancel_return"}) } else { returned })
            .expect("ended");
        let followers = Vec::from_iter((!is_cancelled).then(|| ("g".to_owned(), None)));
        assert_eq!(state(&bed), (Some(GroupHome::Here), followers));
    }
    let phases = mirror::topics_of(bed.image(), "old").into_values().map(|it| it.1.phase);
    assert_eq!(Vec::from_iter(phases), [Phase::Mirroring, Phase::Promoted]);
}

#[test]
fn format_6_is_written_only_once_every_broker_knows_it() {
    let mut bed = mirroring();
    add_earlier_broker(&mut bed, 1);
    promote_all(&mut bed);
    for new in [
        json!({"op": "return", "is_final": true, "translates": true}),
        json!({"op": "return", "is_final": true}),
        json!({"op": "groups_follow", "groups": [["g", ["t"]]]}),
        json!({"op": "compared", "omissions": []}),
    ] {
        assert_eq!(change(&mut bed, new).expect_err("refused").0, ErrorCode::UnsupportedVersion);
    }
    change(&mut bed, json!({"op": "resync", "topics": ["t"]})).expect("started");
    let note = mirror::note(
        bed.image(),
        bed.image().topics().by_name("t").expect("a topic").id(),
        PartitionIndex(0),
    );
    assert!(note.needs_resync && note.cut_ms.is_none() && !topic(&bed).has_old_records);
}
