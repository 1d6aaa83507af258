//! Returns of some topics, with translated offsets, after a cancellation, and over a long distance.

use std::net::TcpListener;

use anyhow::{Context, Result};
use integration::harness::{Broker, wait_for};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::transactions::{Generation, Marker, Transactional};
use integration::wire::{await_leaders, create_named};

use super::clients::{append, append_to, commit, first_of, numbered};
use super::contents::{Contents, assert_same};
use super::life::pair;
use super::relay::Relay;
use super::{LIMIT, Site, kelda, text};

const HOUR_MS: i64 = 3_600_000;

fn promote(mirror: &Site) {
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.run("mirror promote old --quiet 0.1s");
}

/// A source and its promoted copy, with three records in each topic.
pub(super) fn promoted(topics: &[&str]) -> (Site, Site) {
    let (source, mirror) = pair(topics);
    for topic in topics {
        append_to(&source.router(), topic, numbered("before", 0..3));
        commit(&source.router(), "early", [(first_of(topic), 1)]);
    }
    promote(&mirror);
    (source, mirror)
}

/// Writes plain records, and leaves a group among them and one at their end.
fn work(site: &Site, topic: &str) {
    let (cluster, place) = (site.router(), first_of(topic));
    let offset = append_to(&cluster, topic, numbered("last", 0..4));
    commit(&cluster, "behind", [(place.clone(), offset + 1)]);
    commit(&cluster, "done", [(place, offset + 4)]);
}

fn begin(site: &Site, producer: &str) -> Transactional {
    let mut open = Transactional::new(&mut site.client(), producer, Generation::Second);
    open.write(&mut site.client(), "orders", 0, &format!("{producer} 0"));
    open
}

/// The last stable offset and the high watermark of `orders`.
fn ends(site: &Site) -> (i64, i64) {
    let data = site.client().fetch_committed("orders", 0, 0);
    (data.last_stable_offset, data.high_watermark)
}

/// Starts a return, and waits until the source has all records so far, with their transactions.
pub(super) fn prepare(source: &Site, mirror: &Site) {
    let wanted = ends(mirror);
    mirror.run("mirror return old --prepare");
    let is_written = wait_for(LIMIT, || (ends(source) == wanted).then_some(()));
    assert!(is_written.is_some(), "{:?} instead of {wanted:?}", ends(source));
    await_leaders(&mut mirror.client(), "orders", 1);
}

/// The topics are copies again, and get what the source gets.
#[track_caller]
fn assert_follows(source: &Site, mirror: &Site, topic: &str) {
    append_to(&source.router(), topic, numbered("again", 0..2));
    mirror.await_copy();
    assert_same(&source.router(), &mirror.router(), topic);
}

/// A plain return of `orders` fails, and the translation that it offers is exact.
#[track_caller]
fn assert_translates(source: &Site, mirror: &Site) -> Result<()> {
    let left = Contents::read(&mirror.router(), "");
    let said = mirror.fail("mirror return old", 1);
    assert!(said.contains("--translate"), "{said}");
    mirror.run("mirror return old --translate --accept late-records");
    left.compare_returned(&Contents::read(&source.router(), ""))?;
    assert_follows(source, mirror, "orders");
    Ok(())
}

/// The line of the status that says how long the way back is open.
fn way_back(mirror: &Site) -> String {
    let status = text(&kelda(&mirror.address(), "mirror status old"));
    let lines = Vec::from_iter(status.lines().filter(|it| it.starts_with("Return: ")));
    assert!(!lines.is_empty(), "{status}");
    lines.join("\n")
}

#[test]
fn some_topics_return_while_the_others_stay_writable() {
    let (source, mirror) = promoted(&["orders", "payments"]);
    ["orders", "payments"].iter().for_each(|it| work(&mirror, it));
    let untouched = Contents::read(&source.router(), "payments");
    assert!(!way_back(&mirror).contains("retention"));
    mirror.run("mirror return old --topics ord.*");
    assert_same(&source.router(), &mirror.router(), "orders");
    untouched.compare(&Contents::read(&source.router(), "payments")).expect("not returned");
    assert_follows(&source, &mirror, "orders");

    append_to(&mirror.router(), "payments", numbered("still-here", 0..2));
    mirror.run("mirror return old");
    assert_same(&source.router(), &mirror.router(), "");
}

#[test]
fn a_write_at_the_source_before_the_return_needs_a_translation() -> Result<()> {
    let (source, mirror) = promoted(&["orders"]);
    append_to(&source.router(), "orders", numbered("foreign", 0..2));
    begin(&mirror, "aborted").end(&mut mirror.client(), false);
    begin(&mirror, "committed").end(&mut mirror.client(), true);
    work(&mirror, "orders");
    assert_translates(&source, &mirror)?;
    assert_eq!(source.client().read_committed("orders", 0)[3..5], ["foreign 0", "foreign 1"]);
    Ok(())
}

#[test]
fn a_write_at_the_source_within_open_transactions_loses_and_repeats_nothing() -> Result<()> {
    let (source, mirror) = promoted(&["orders"]);
    let mut open = [("committed", true), ("aborted", false)].map(|it| (begin(&mirror, it.0), it));
    append_to(&mirror.router(), "orders", numbered("plain", 0..2));
    // This one is complete at the source, but hidden behind the open ones.
    begin(&mirror, "complete").end(&mut mirror.client(), true);
    prepare(&source, &mirror);
    append_to(&source.router(), "orders", numbered("foreign", 0..1));
    for (producer, (name, commits)) in &mut open {
        producer.write(&mut mirror.client(), "orders", 0, &format!("{name} 1"));
        producer.end(&mut mirror.client(), *commits);
    }
    append_to(&mirror.router(), "orders", numbered("plain", 2..4));
    work(&mirror, "orders");
    assert_translates(&source, &mirror)
}

/// What a coordinator does that has restarted before it could record the first marker.
fn repeat_last_marker(source: &Site) -> Result<()> {
    let last = source.client().read_all("orders", 0, 0).0.pop().context("a marker")?;
    let marker = Marker {
        producer_id: last.producer_id,
        epoch: last.producer_epoch,
        commits: true,
        coordinator_epoch: 0,
        transaction_version: 0,
    };
    assert_eq!(marker.write(&mut source.client(), 1, "orders", &[0]), [0]);
    assert_eq!(ends(source).1, last.next_offset() + 1);
    Ok(())
}

#[test]
fn a_repeated_marker_does_not_pass_for_that_of_another_transaction() -> Result<()> {
    for reconnects in [false, true] {
        let (source, mut mirror) = promoted(&["orders"]);
        let [mut first, mut second] = ["first", "second"].map(|it| begin(&mirror, it));
        first.end(&mut mirror.client(), true);
        first.wait_for_state(&mut mirror.client(), "CompleteCommit");
        prepare(&source, &mirror);
        if reconnects {
            mirror.run("mirror pause old");
        }
        repeat_last_marker(&source)?;
        second.end(&mut mirror.client(), true);
        second.wait_for_state(&mut mirror.client(), "CompleteCommit");
        if reconnects {
            mirror.broker.stop();
            mirror.broker.start_again();
            await_leaders(&mut mirror.client(), "orders", 1);
            mirror.run("mirror resume old");
        }
        work(&mirror, "orders");
        assert_translates(&source, &mirror)?;
    }
    Ok(())
}

#[test]
fn a_marker_that_the_source_writes_twice_needs_a_translation() -> Result<()> {
    let (source, mirror) = promoted(&["orders"]);
    begin(&mirror, "first").end(&mut mirror.client(), true);
    prepare(&source, &mirror);
    repeat_last_marker(&source)?;
    begin(&mirror, "second").end(&mut mirror.client(), true);
    work(&mirror, "orders");
    assert_translates(&source, &mirror)
}

#[test]
fn expired_records_close_the_way_back_only_for_their_topic() -> Result<()> {
    let (source, mirror) = (Site::start(&[]), Site::start(&[("log.initial.task.delay.ms", "100")]));
    mirror.point_at(&source.address(), "");
    create_named(&mut source.client(), "orders", 1, &[]);
    create_named(&mut source.client(), "metrics", 1, &[("retention.ms", &HOUR_MS.to_string())]);
    promote(&mirror);
    let old = Record::value("expired").at(now_ms() - 2 * HOUR_MS);
    append_to(&mirror.router(), "metrics", Batch::of(vec![old; 5]));
    let start = || mirror.client().try_offset("metrics", 0, -2).ok();
    wait_for(LIMIT, || start().filter(|it| *it == 5)).context("nothing expires")?;
    ["orders", "metrics"].iter().for_each(|it| work(&mirror, it));
    let left = Contents::read(&mirror.router(), "");
    let said = way_back(&mirror);
    assert!(said.contains("retention"), "{said}");

    let said = mirror.fail("mirror return old --topics metrics", 1);
    assert!(said.contains("--translate"), "{said}");
    mirror.run("mirror return old --topics orders");
    assert_same(&source.router(), &mirror.router(), "orders");
    let said = mirror.fail("mirror return old --translate --topics metrics", 1);
    assert!(said.contains("--accept missing-records"), "{said}");
    mirror.run("mirror return old --translate --topics metrics --accept missing-records");
    left.compare_returned(&Contents::read(&source.router(), ""))?;
    assert_follows(&source, &mirror, "metrics");
    Ok(())
}

#[test]
fn a_cancelled_return_leaves_no_transaction_open_and_can_be_finished_later() -> Result<()> {
    let (source, mirror) = promoted(&["orders"]);
    let mut open = begin(&mirror, "open");
    prepare(&source, &mirror);
    assert_eq!(ends(&source), (3, 4));
    mirror.run("mirror return old --cancel");
    let (stable, end) = ends(&source);
    assert_eq!(stable, end, "a transaction is open at the source");
    assert_eq!(source.client().read_committed("orders", 0).len(), 3);

    // The source has aborted what commits here.
    await_leaders(&mut mirror.client(), "orders", 1);
    open.write(&mut mirror.client(), "orders", 0, "open 1");
    open.end(&mut mirror.client(), true);
    work(&mirror, "orders");
    assert_translates(&source, &mirror)
}

#[test]
fn a_cancelled_return_names_the_topics_that_have_returned() {
    let (_source, mirror) = promoted(&["orders", "metrics"]);
    mirror.run("mirror return old --topics metrics");
    mirror.run("mirror return old --prepare");
    let said = mirror.run("mirror return old --cancel");
    assert!(said.contains("read-only until `kelda mirror promote old`: metrics\n"), "{said}");
    assert!(said.contains("Cancelled the return of 1 topic"), "{said}");

    mirror.run("mirror promote old --quiet 0.1s");
    for topic in ["orders", "metrics"] {
        assert_eq!(append_to(&mirror.router(), topic, numbered("after", 0..1)), 3, "{topic}");
    }
}

#[test]
fn a_return_of_64_partitions_keeps_24_batches_in_flight() -> Result<()> {
    const ENOUGH: usize = 24;
    const PARTITIONS: i32 = 64;
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let far = listener.local_addr()?.to_string();
    let advertised = format!("PLAINTEXT://{far}");
    let mut source = Site::new(Broker::configured, &[("advertised.listeners", &advertised)]);
    let relay = Relay::start(listener, source.address(), ENOUGH);
    source.broker.start_again();
    // Each core has connections of its own.
    let mirror = Site::start(&[("kelda.cores", "1")]);
    mirror.point_at(&far, "");
    create_named(&mut source.client(), "orders", PARTITIONS, &[]);
    promote(&mirror);
    for number in 0..10 {
        let batch = numbered("here", number..number + 1);
        let places = (0..PARTITIONS).map(|index| ("orders".to_owned(), index));
        append(&mirror.router(), None, places.map(|it| (it, batch.clone())));
    }
    mirror.run("mirror return old");
    assert_same(&source.router(), &mirror.router(), "");
    // The partitions neither start nor end together.
    let trips = relay.round_trips();
    let in_full_trips: usize = trips.iter().filter(|it| **it >= ENOUGH).sum();
    assert!(2 * in_full_trips > trips.iter().sum(), "batches per round trip: {trips:?}");
    Ok(())
}

#[test]
fn a_return_refuses_a_source_that_would_keep_less() {
    let (source, mirror) = promoted(&["orders"]);
    source.run("topic alter orders -c retention.ms=1d");
    mirror.run("topic alter orders -c retention.ms=-1 -c max.message.bytes=12345");
    let said = mirror.fail("mirror return old", 1);
    assert!(
        said.contains("retention.ms=-1 here") && said.contains("nothing has changed"),
        "{said}"
    );
    source.run("topic alter orders -c retention.ms=-1");
    assert!(mirror.run("mirror return old").contains("max.message.bytes=12345 here"));
}
