//! A mirror between two Kelda brokers, from its creation to the way back.

use integration::harness::{eventually, http, retry_write, wait_for};
use integration::scrape::Scrape;
use integration::wire::batch::{Batch, Record};
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{await_leaders, create_named};
use protocol_compat::ErrorCode;
use protocol_compat::ids::Offset;
use storage::disk::plain::PlainFs;
use storage::set_aside;

use super::{LIMIT, Site, committed};

pub(super) fn write(site: &Site, topic: &str, values: &[&str]) {
    for value in values {
        assert_eq!(site.client().produce(topic, 0, Batch::value(value).bytes()).error_code, 0);
    }
}

pub(super) fn pair(topics: &[&str]) -> (Site, Site) {
    let (source, mirror) = (Site::start(&[]), Site::start(&[]));
    mirror.point_at(&source.address(), "");
    source.point_at(&mirror.address(), "");
    for topic in topics {
        create_named(&mut source.client(), topic, 1, &[]);
    }
    (source, mirror)
}

/// Interleaves a commit, an abort and plain records.
fn write_transactions(site: &Site, topic: &str) {
    let client = &mut site.client();
    let mut first = Transactional::new(client, "first", Generation::First);
    let mut second = Transactional::new(client, "second", Generation::Second);
    first.write(client, topic, 0, "committed");
    second.write(client, topic, 0, "aborted");
    write(site, topic, &["plain"]);
    first.write(client, topic, 0, "committed too");
    second.end(client, false);
    first.end(client, true);
    second.wait_for_state(client, "CompleteAbort");
    first.wait_for_state(client, "CompleteCommit");
}

#[track_caller]
fn assert_equal(a: &Site, b: &Site, topic: &str) {
    assert_eq!(committed(&mut a.client(), topic, 0), committed(&mut b.client(), topic, 0));
    let [a, b] =
        [a, b].map(|it| [-2, -1].map(|time| it.client().list_offset(7, topic, 0, time).offset));
    assert_eq!(a, b);
}

pub(super) fn offset_of(site: &Site, group: &str) -> Option<i64> {
    eventually(|| Router::new(vec![site.address()]).committed(group)).expect("an offset")
}

pub(super) fn commit(site: &Site, group: &str, offset: i64) {
    retry_write(|| Router::new(vec![site.address()]).commit(group, "orders", offset))
        .expect("committed");
}

#[test]
fn a_copy_follows_its_source_and_is_read_only() {
    let (source, mirror) = pair(&["orders", "other"]);
    write(&source, "orders", &["deleted", "deleted too"]);
    assert_eq!(source.client().delete_records("orders", 0, 2), (0, 2));
    write_transactions(&source, "orders");
    commit(&source, "readers", 4);
    let said = mirror.run("mirror create old --topics orders.*");
    assert!(said.contains("1 topic, 1 partition, 6 records, 1 group"), "{said}");
    mirror.await_copy();
    assert!(
        wait_for(LIMIT, || (mirror.client().list_offset(7, "orders", 0, -2).offset == 2)
            .then_some(()))
        .is_some()
    );
    let aborted = mirror.client().fetch_committed("orders", 0, 2).aborted_transactions;
    assert_eq!((aborted.map(|it| it.len()), offset_of(&mirror, "readers")), (Some(1), Some(4)));
    assert_eq!(
        mirror.client().read_all("orders", 0, 2).1,
        source.client().read_all("orders", 0, 2).1
    );

    let refused = mirror.client().produce("orders", 0, Batch::value("x").bytes());
    assert_eq!(refused.error_code, ErrorCode::PolicyViolation.code());
    assert!(refused.error_message.is_some_and(|it| it.contains("mirror old")));
    assert_eq!(mirror.client().delete_records("orders", 0, 3).0, ErrorCode::PolicyViolation.code());
    for change in ["--partitions 2", "--config retention.ms=1ms"] {
        assert!(mirror.fail(&format!("topic alter orders {change}"), 1).contains("read-only"));
    }
    assert!(mirror.fail("mirror delete old", 1).contains("still has topic orders"));

    source.run("topic alter orders --partitions 3 --config max.message.bytes=12345");
    create_named(&mut source.client(), "orders-new", 1, &[]);
    let said = mirror.run("mirror status old --wait");
    assert!(said.contains("3 copying") && said.contains("orders-new"), "{said}");
    assert!(
        wait_for(LIMIT, || mirror.run("topic describe orders").contains("12345").then_some(()))
            .is_some()
    );
    assert!(!mirror.run("topic list").contains("other"));
    assert!(mirror.run("mirror verify old").contains("Verified 4 partitions"));

    let scrape =
        Scrape::parse(&http::get(&mirror.admin, "/metrics").expect("metrics").body).expect("valid");
    assert_eq!(scrape.value(r#"kelda_mirror_lag_records{mirror="old",topic="orders"}"#), Some(0.0));
    assert_eq!(scrape.value(r#"kelda_mirror_partitions{mirror="old",state="copying"}"#), Some(4.0));
    for (series, is_zero) in [
        (r#"kelda_mirror_lag_seconds{mirror="old",topic="orders"}"#, None),
        (r#"kelda_mirror_fetched_bytes_total{mirror="old"}"#, Some(false)),
        (r#"kelda_mirror_late_records{mirror="old"}"#, Some(true)),
        (r#"kelda_mirror_problems{mirror="old"}"#, None),
    ] {
        let value = scrape.value(series).expect(series);
        assert!(is_zero.is_none_or(|it| it == (value == 0.0)), "{series} {value}");
    }
    assert!(
        super::text(&super::kelda(&mirror.address(), "doctor"))
            .contains("mirror old lags by 0 records")
    );
    assert!(http::get(&mirror.admin, "/console").expect("a page").body.contains("Mirror old"));
}

#[test]
fn a_promotion_waits_for_open_transactions_and_a_return_keeps_all_offsets() {
    let (source, mut mirror) = pair(&["orders"]);
    write_transactions(&source, "orders");
    commit(&source, "readers", 3);
    let mut open = Transactional::new(&mut source.client(), "open", Generation::Second);
    open.write(&mut source.client(), "orders", 0, "late");
    mirror.run("mirror create old");
    mirror.await_status("1 copying");
    let said = mirror.fail("mirror promote old --quiet 0.1s --give-up-after 2s", 1);
    assert!(said.contains("a transaction is open at offset 6"), "{said}");
    assert_eq!(mirror.status()["topics"][0]["phase"], "mirroring");
    open.end(&mut source.client(), true);
    mirror.run("mirror promote old --quiet 0.2s");
    assert_equal(&source, &mirror, "orders");
    assert_eq!(offset_of(&mirror, "readers"), Some(3));

    write_transactions(&mirror, "orders");
    mirror.run("mirror return old --prepare");
    mirror.run("mirror return old --cancel");
    await_leaders(&mut mirror.client(), "orders", 1);
    let (code, _) = mirror.client().delete_records("orders", 0, 9);
    assert_eq!(code, ErrorCode::PolicyViolation.code());
    mirror.fail("mirror return old --cancel", 1);
    mirror.run("mirror return old --prepare");
    mirror.broker.kill();
    mirror.broker.start_again();
    await_leaders(&mut mirror.client(), "orders", 1);
    write_transactions(&mirror, "orders");
    commit(&mirror, "readers", 11);
    mirror.run("mirror return old");
    assert_equal(&source, &mirror, "orders");
    assert_eq!(offset_of(&source, "readers"), Some(11));

    write(&source, "orders", &["at the source again"]);
    mirror.await_copy();
    mirror.run("mirror verify old");
    assert_equal(&source, &mirror, "orders");
}

#[test]
fn a_failover_drops_no_record_and_the_old_cluster_follows_afterwards() {
    let (mut source, mirror) = pair(&["orders"]);
    let stamped =
        |value, time| Batch::of(vec![Record::value(value).at(time)]).from_producer(5, 0, 0).bytes();
    let now_ms = integration::wire::batch::now_ms();
    assert_eq!(source.client().produce("orders", 0, stamped("theirs", now_ms)).error_code, 0);
    let mut open = Transactional::new(&mut source.client(), "open", Generation::Second);
    open.write(&mut source.client(), "orders", 0, "never committed here");
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror pause old");
    mirror.await_status("1 paused");
    open.end(&mut source.client(), true);
    write(&source, "orders", &["lost"]);
    source.broker.kill();

    let report = mirror.run("mirror failover old");
    assert!(report.contains("from 1") && report.contains("Nothing has changed"), "{report}");
    assert_eq!(mirror.status()["topics"][0]["phase"], "mirroring");
    mirror.run("mirror failover old --apply");
    // The first is a retry of the source's batch. The second has only its id and sequence.
    assert_eq!(mirror.client().produce("orders", 0, stamped("theirs", now_ms)).base_offset, 0);
    assert_eq!(mirror.client().produce("orders", 0, stamped("ours", now_ms + 1)).base_offset, 3);
    assert_eq!(mirror.client().read_committed("orders", 0), ["theirs", "ours"]);

    source.broker.start_again();
    mirror.run("mirror resume old");
    mirror.await_status("2 records beyond the cut");
    assert!(source.run("mirror create old").contains("topic orders exists here"));
    assert!(source.run("mirror resync old").contains("Nothing has changed"));
    assert_eq!(source.client().read_committed("orders", 0).len(), 3);
    commit(&source, "only-at-the-old-site", 4);
    source.run("mirror resync old --apply");
    assert_eq!(offset_of(&source, "only-at-the-old-site"), Some(2));
    source.await_copy();
    assert_equal(&source, &mirror, "orders");
    let said = super::text(
        &std::process::Command::new("grep")
            .args(["-rl", "lost"])
            .arg(source.broker.data())
            .output()
            .expect("grep"),
    );
    assert!(said.contains("-stray"), "{said}");
    mirror.run("mirror delete old");
    mirror.fail("mirror status old", 3);
}

#[test]
fn a_deleted_or_recreated_source_topic_leaves_the_copy() {
    let (source, mut mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    mirror.run("mirror create old");
    mirror.await_copy();
    source.run("topic delete orders");
    mirror.await_status("the source has deleted the topic");
    create_named(&mut source.client(), "orders", 1, &[]);
    write(&source, "orders", &["x", "y", "z"]);
    mirror.await_status("orders-0 stopped");
    mirror.broker.stop();
    mirror.broker.start_again();
    mirror.await_status("orders-0 stopped");
    assert_eq!(mirror.client().read_committed("orders", 0), ["a", "b"]);
    mirror.fail("mirror promote old", 1);
    mirror.run("mirror resync old --apply");
    mirror.await_copy();
    assert_equal(&source, &mirror, "orders");
}

#[test]
fn a_resync_keeps_local_records_that_lie_below_the_sources_log_start() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b", "c", "d"]);
    source.run("topic trim orders --before-offset 3 --execute");
    create_named(&mut mirror.client(), "orders", 1, &[]);
    write(&mirror, "orders", &["only", "copy"]);
    mirror.run("mirror create old");
    mirror.run("mirror resync old --apply");
    mirror.await_copy();
    let entries = set_aside::list(&PlainFs, &mirror.broker.data()).expect("listed");
    let [entry] = &entries[..] else { panic!("{entries:?}") };
    assert_eq!(entry.offsets(&PlainFs), Some(Offset(0)..Offset(2)));
    // The source's log start must not erase them later.
    assert!(entry.reason.has_other_offsets());
}

#[test]
fn compacted_gaps_stay_and_keep_outlasts_the_source() {
    let source = Site::start(&[("log.cleaner.backoff.ms", "100")]);
    let mirror = Site::start(&[]);
    mirror.point_at(&source.address(), "");
    let compacted =
        [("cleanup.policy", "compact"), ("segment.ms", "1"), ("min.cleanable.dirty.ratio", "0")];
    create_named(&mut source.client(), "table", 1, &compacted);
    create_named(&mut source.client(), "orders", 1, &[]);
    write(&source, "orders", &["a", "b"]);
    let mut count = 0;
    let is_compacted = wait_for(LIMIT, || {
        count += 1;
        let records = [Record::keyed("key", "old"), Record::keyed(&count.to_string(), "kept")];
        let batch = Batch::of(records.map(|it| it.at(integration::wire::batch::now_ms())).into());
        assert_eq!(source.client().produce("table", 0, batch.bytes()).error_code, 0);
        (source.client().read_all("table", 0, 0).1.len() + 5 < 2 * count).then_some(())
    });
    assert!(is_compacted.is_some());
    mirror.run("mirror create old --keep");
    mirror.await_copy();
    let kept = |site: &Site| {
        let records = committed(&mut site.client(), "table", 0).into_iter();
        Vec::from_iter(records.filter(|it| it.1.as_deref() == Some(b"kept")))
    };
    assert_eq!((kept(&mirror), kept(&source).len()), (kept(&source), count));
    mirror.run("mirror verify old");

    assert_eq!(source.client().delete_records("orders", 0, 2).0, 0);
    write(&source, "orders", &["c"]);
    mirror.await_copy();
    mirror.run("mirror pause old");
    mirror.await_status("1 paused");
    write(&source, "orders", &["d", "e"]);
    assert_eq!(source.client().delete_records("orders", 0, 4).0, 0);
    mirror.run("mirror resume old");
    mirror.await_status("has deleted the offsets 3 to 4");
    assert_eq!(mirror.client().read_committed("orders", 0), ["a", "b", "c"]);
}
