//! Mirrors of a source with the documented habits of hosted services.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use anyhow::Result;
use integration::harness::wait_for;
use integration::wire::batch::{self, Batch, Record, now_ms};
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{create_named, requests};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::{self as m, ApiKey};
use protocol_compat::batch::BatchIter;

use super::clients::{append_to, commit, first_of, numbered};
use super::contents::{Contents, assert_same};
use super::service::{Response, Service, TWIN};
use super::{LIMIT, Site, committed, kelda, text};

const DAY_MS: i64 = 86_400_000;
const HIDDEN: &str = "no consumer gets this";

fn hosted(topics: &[&str], settings: &[(&str, &str)]) -> (Site, Service, Site) {
    let (source, mirror) = (Site::start(&[]), Site::start(settings));
    for topic in topics {
        create_named(&mut source.client(), topic, 1, &[("retention.ms", "-1")]);
    }
    let service = Service::between(&source, &mirror);
    (source, service, mirror)
}

/// Leaves out the batches with [`HIDDEN`].
fn hide_batches(response: &mut Response) {
    response.change(ApiKey::Fetch, |it: &mut m::FetchResponse| {
        let partitions = it.responses.iter_mut().flat_map(|it| &mut it.partitions);
        for records in partitions.filter_map(|it| it.records.as_mut()) {
            let batches = BatchIter::new(records).map_while(Result::ok).map(|it| it.bytes);
            let shown = batches.filter(|it| !String::from_utf8_lossy(it).contains(HIDDEN));
            *records = Vec::from_iter(shown).concat().into();
        }
    });
}

fn show_config(name: &'static str, value: &'static str) -> impl FnMut(&mut Response) {
    move |response| {
        response.change(ApiKey::DescribeConfigs, |it: &mut m::DescribeConfigsResponse| {
            let configs = it.results.iter_mut().flat_map(|it| &mut it.configs);
            for config in configs.filter(|it| it.name.as_str() == name) {
                config.value = Some(requests::text(value));
            }
        });
    }
}

#[test]
fn a_copy_keeps_what_its_source_keeps_and_a_promotion_says_what_expires() {
    let prompt = [("log.retention.check.interval.ms", "100"), ("log.initial.task.delay.ms", "100")];
    let (source, service, mirror) = hosted(&["dropped", "kept"], &prompt);
    service.adopt(show_config("retention.ms", "604800000"));
    for topic in ["dropped", "kept"] {
        let old = Record::value("backfill").at(now_ms() - 30 * DAY_MS);
        append_to(&source.router(), topic, Batch::of(vec![old; 5]));
    }
    mirror.run("mirror create old");
    mirror.await_copy();
    let said = mirror.fail("mirror promote old --quiet 0.1s", 1);
    assert!(
        said.contains("5 records that the source keeps")
            && said.contains("--accept overdue-records"),
        "{said}"
    );

    // The deletion in one topic shows that retention has visited the other too.
    mirror.run("mirror promote old --quiet 0.1s --topics dropped --allow-expiry");
    let start = || mirror.client().try_offset("dropped", 0, -2).ok();
    assert!(wait_for(LIMIT, || start().filter(|it| *it == 5)).is_some());
    mirror.run("mirror verify old");
    mirror.run("mirror alter old --config retention.ms=-1");
    mirror.run("mirror promote old --quiet 0.1s");
    assert_eq!(committed(&mut mirror.client(), "kept", 0).len(), 5);
}

#[test]
fn verify_finds_a_record_that_the_copy_lacks_and_a_resync_copies_it() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    service.adopt(hide_batches);
    append_to(&source.router(), "orders", numbered("before", 0..3));
    append_to(&source.router(), "orders", Batch::value(HIDDEN));
    append_to(&source.router(), "orders", numbered("after", 0..40));
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror verify old");
    service.adopt(|_| {});
    let said = mirror.fail("mirror verify old", 1);
    assert!(said.contains("lacks the source's record at offset 3"), "{said}");
    mirror.run("mirror resync old --apply");
    mirror.await_copy();
    assert_same(&source.router(), &mirror.router(), "orders");
}

fn transact(site: &Site, value: &str) {
    let mut open = Transactional::new(&mut site.client(), "shop", Generation::Second);
    open.write(&mut site.client(), "orders", 0, value);
    open.end(&mut site.client(), true);
    open.wait_for_state(&mut site.client(), "CompleteCommit");
}

#[test]
fn transactions_return_translated_to_a_source_that_takes_offsets_for_itself() -> Result<()> {
    let (source, service, mirror) = hosted(&["orders", "plain"], &[]);
    service.adopt(hide_batches);
    for value in ["before 0", "before 1"] {
        append_to(&source.router(), "orders", Batch::of(vec![Record::value(HIDDEN).at(now_ms())]));
        transact(&source, value);
    }
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror promote old --quiet 0.1s");
    transact(&mirror, "after 0");
    append_to(&mirror.router(), "plain", numbered("after", 0..3));
    mirror.await_status("cannot keep their offsets");

    let before = Contents::read(&source.router(), "orders");
    let said = mirror.fail("mirror return old --prepare", 1);
    assert!(said.contains("--translate") && !said.contains("Returned only"), "{said}");
    let said = mirror.fail("mirror return old", 1);
    assert!(
        said.contains("Returned only these topics: plain") && said.contains("--translate"),
        "{said}"
    );
    assert_same(&source.router(), &mirror.router(), "plain");
    before.compare(&Contents::read(&source.router(), "orders"))?;
    mirror.run("mirror return old --translate");
    let last = committed(&mut source.client(), "orders", 0).pop().and_then(|it| it.1);
    assert_eq!(last.as_deref(), Some(&b"after 0"[..]));
    Ok(())
}

#[test]
fn groups_that_the_source_does_not_list_are_copied_by_their_names() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    append_to(&source.router(), "orders", numbered("shop", 0..3));
    commit(&source.router(), "billing", [(first_of("orders"), 2)]);
    service.adopt(|response| {
        response.change(ApiKey::ApiVersions, |it: &mut m::ApiVersionsResponse| {
            it.api_keys.retain(|it| it.api_key != ApiKey::ListGroups as i16);
        });
    });
    let said = mirror.fail("mirror check old", 1);
    assert!(said.contains("cannot list its groups"), "{said}");
    mirror.run("mirror check old --groups=");
    assert!(mirror.run("mirror check old --groups billing").contains("1 group"));

    service.adopt(|response| {
        response.change(ApiKey::ListGroups, |it: &mut m::ListGroupsResponse| it.groups.clear());
    });
    let said = mirror.run("mirror create old --groups billing|ship.*");
    assert!(said.contains("lists only groups with members"), "{said}");
    mirror.await_copy();
    mirror.fail("mirror promote old --quiet 0.1s", 1);
    mirror.run("mirror promote old --quiet 0.1s --accept group-offsets");
    assert_same(&source.router(), &mirror.router(), "orders");
    assert!(mirror.run("consume orders --group billing --exit").starts_with("shop 2\n"));
}

#[test]
fn a_source_that_names_another_leader_in_each_response_is_promoted() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    let mut is_twin = false;
    service.adopt(move |response| {
        response.change(ApiKey::Metadata, |it: &mut m::MetadataResponse| {
            is_twin ^= !it.topics.is_empty();
            for partition in
                it.topics.iter_mut().flat_map(|it| &mut it.partitions).filter(|_| is_twin)
            {
                partition.leader_id = TWIN.into();
            }
        });
    });
    mirror.run("mirror create old");
    for round in 0..3 {
        append_to(&source.router(), "orders", numbered("shop", round..round + 1));
        mirror.run("mirror status old --wait");
    }
    mirror.run("mirror promote old --quiet 0.1s");
    assert_same(&source.router(), &mirror.router(), "orders");
}

#[test]
fn vendor_topics_need_a_selection_and_tombstones_may_stay_for_ever() {
    let (_source, service, mirror) = hosted(&["_confluent-metrics", "_own", "flagged"], &[]);
    let mut show = show_config("delete.retention.ms", "-1");
    service.adopt(move |response| {
        show(response);
        response.change(ApiKey::Metadata, |it: &mut m::MetadataResponse| {
            for topic in &mut it.topics {
                topic.is_internal |= topic.name.as_ref().is_some_and(|it| it.as_str() == "flagged");
            }
        });
    });
    let said = mirror.run("mirror create old");
    assert!(said.contains("Selected: 1 topic") && said.contains("vendor"), "{said}");
    mirror.await_copy();
    assert!(!mirror.run("topic list").contains("_confluent"));
    assert!(mirror.run("topic describe _own").contains("3155760000000"));
    mirror.run("mirror alter old --topics .*");
    mirror.await_copy();
    assert_eq!(mirror.status()["topics"].as_array().map(Vec::len), Some(3));
}

#[test]
fn a_list_of_groups_beyond_the_memory_budget_is_refused_and_local_topics_work() {
    let (_source, service, mirror) = hosted(&["orders"], &[("kelda.memory.bytes", "134217728")]);
    create_named(&mut mirror.client(), "local", 1, &[]);
    mirror.run("mirror create old");
    mirror.await_copy();
    service.adopt(|response| {
        response.change(ApiKey::ListGroups, |it: &mut m::ListGroupsResponse| {
            let group = m::list_groups_response::ListedGroup::default();
            let id = |number| m::GroupId(requests::text(&format!("{number:0900}")));
            it.groups.extend((0..3_000).map(|it| group.clone().with_group_id(id(it))));
        });
    });
    mirror.await_status("raise kelda.memory.bytes");
    append_to(&mirror.router(), "local", Batch::value("served"));
    service.adopt(|_| {});
    mirror.await_copy();
}

#[test]
fn a_promotion_checks_the_retention_of_records_that_arrive_while_it_waits() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    let mut show = show_config("retention.ms", "604800000");
    let is_withheld = Arc::new(AtomicBool::new(true));
    let withholds = Arc::clone(&is_withheld);
    service.adopt(move |response| {
        show(response);
        if withholds.load(Ordering::Relaxed) {
            hide_batches(response);
        }
    });
    let old = Record::value(HIDDEN).at(now_ms() - 30 * DAY_MS);
    append_to(&source.router(), "orders", Batch::of(vec![old]));
    mirror.run("mirror create old");
    mirror.await_status("1 copying");
    let address = mirror.address();
    let promotion = thread::spawn(move || kelda(&address, "mirror promote old --quiet 0.1s"));
    mirror.await_status("promoting");
    is_withheld.store(false, Ordering::Relaxed);
    let output = promotion.join().expect("no panic");
    assert!(
        !output.status.success() && text(&output).contains("--accept overdue-records"),
        "{output:?}"
    );
}

fn delete_before(site: &Site, offset: i64) {
    let partition = DeleteRecordsPartition::default().with_offset(offset);
    let topic = DeleteRecordsTopic::default().with_name(requests::topic_name("orders"));
    let request = m::DeleteRecordsRequest::default().with_timeout_ms(30_000);
    site.client().call(2, &request.with_topics(vec![topic.with_partitions(vec![partition])]));
}

#[test]
fn a_promotion_notices_a_topic_without_an_id_that_starts_earlier_while_it_waits() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    let is_recreated = Arc::new(AtomicBool::new(false));
    let recreated = Arc::clone(&is_recreated);
    service.adopt(move |response| {
        response.change(ApiKey::Metadata, |it: &mut m::MetadataResponse| {
            it.topics.iter_mut().for_each(|it| it.topic_id = uuid::Uuid::nil());
        });
        if !recreated.load(Ordering::Relaxed) {
            return hide_batches(response);
        }
        response.change(ApiKey::Fetch, |it: &mut m::FetchResponse| {
            let partitions = it.responses.iter_mut().flat_map(|it| &mut it.partitions);
            partitions.for_each(|it| it.log_start_offset = 0);
        });
    });
    append_to(&source.router(), "orders", numbered("deleted", 0..3));
    delete_before(&source, 3);
    append_to(&source.router(), "orders", Batch::value(HIDDEN));
    mirror.run("mirror create old");
    mirror.await_status("1 copying");
    let start = || mirror.client().try_offset("orders", 0, -2).ok();
    assert!(wait_for(LIMIT, || start().filter(|it| *it == 3)).is_some());
    let address = mirror.address();
    let promotion = thread::spawn(move || kelda(&address, "mirror promote old --quiet 0.1s"));
    mirror.await_status("promoting");
    is_recreated.store(true, Ordering::Relaxed);
    let output = promotion.join().expect("no panic");
    let is_explained = text(&output).contains("may have created it again");
    assert!(!output.status.success() && is_explained, "{output:?}");
    mirror.run("mirror promote old --quiet 0.1s --allow-expiry");
}

#[test]
fn a_copy_follows_a_log_start_offset_that_only_list_offsets_reports() {
    let (source, service, mirror) =
        hosted(&["orders"], &[("log.retention.check.interval.ms", "100")]);
    service.adopt(|response| {
        response.change(ApiKey::Fetch, |it: &mut m::FetchResponse| {
            it.responses
                .iter_mut()
                .flat_map(|it| &mut it.partitions)
                .for_each(|it| it.log_start_offset = -1);
        });
    });
    append_to(&source.router(), "orders", numbered("shop", 0..3));
    mirror.run("mirror create old");
    mirror.await_copy();
    delete_before(&source, 2);
    let start = || mirror.client().try_offset("orders", 0, -2).ok();
    assert!(wait_for(LIMIT, || start().filter(|it| *it == 2)).is_some());
}

#[test]
fn records_whose_offset_deltas_are_all_zero_are_numbered() {
    let (source, service, mirror) = hosted(&["orders"], &[]);
    service.adopt(|response| {
        response.change(ApiKey::Fetch, |it: &mut m::FetchResponse| {
            let partitions = it.responses.iter_mut().flat_map(|it| &mut it.partitions);
            for records in
                partitions.filter_map(|it| it.records.as_mut()).filter(|it| !it.is_empty())
            {
                let mut batch = Batch::of(batch::read(records).1);
                batch.records.iter_mut().for_each(|it| it.offset = 0);
                batch.last_offset_delta = Some(2);
                *records = batch.bytes().into();
            }
        });
    });
    append_to(&source.router(), "orders", numbered("shop", 0..3));
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror verify old");
    assert_same(&source.router(), &mirror.router(), "orders");
}

#[test]
fn a_copy_pauses_below_twice_the_low_space_mark_while_local_producers_continue() -> Result<()> {
    // The free space is one and a half times this mark.
    let disk = rustix::fs::statvfs(std::env::temp_dir())?;
    let mark = (disk.f_bavail * disk.f_frsize / 3 * 2).to_string();
    let (source, _service, mut mirror) = hosted(&["orders"], &[("kelda.low.space.bytes", &mark)]);
    append_to(&source.router(), "orders", numbered("shop", 0..3));
    mirror.run("mirror create old");
    mirror.await_status("the log directory is low on space");
    assert_eq!(mirror.client().try_offset("orders", 0, -1).ok(), Some(0));
    create_named(&mut mirror.client(), "local", 1, &[]);
    append_to(&mirror.router(), "local", Batch::value("served"));

    mirror.broker.stop();
    mirror.broker.unset("kelda.low.space.bytes");
    mirror.broker.start_again();
    mirror.await_copy();
    assert_same(&source.router(), &mirror.router(), "orders");
    Ok(())
}
