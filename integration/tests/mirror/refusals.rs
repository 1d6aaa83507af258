//! A read-only copy refuses transactions, and neither it nor a limit is blamed for the other.

use integration::harness::{Broker, http, wait_for};
use integration::wire::create_named;
use integration::wire::transactions::{Generation, Marker, Transactional};
use protocol_compat::ErrorCode;

use super::{LIMIT, Site};

const REFUSED: i16 = ErrorCode::PolicyViolation as i16;

/// The rejections by the limits on transactional ids and on groups.
fn rejections(site: &Site) -> [u32; 2] {
    let page = http::get(&site.admin, "/metrics").expect("metrics").body;
    ["transactional_ids", "groups"].map(|limit| {
        let series = format!("kelda_limit_rejections_total{{limit=\"{limit}\"}} ");
        page.lines().find_map(|it| it.strip_prefix(&series)?.parse().ok()).expect("a series")
    })
}

#[test]
fn a_copy_refuses_a_transaction_and_an_abort_with_the_true_cause() {
    let (source, site) = (Broker::start(&[]), Site::start(&[]));
    let (mut there, mut here) = (source.connect(), site.client());
    create_named(&mut there, "orders", 1, &[]);
    let mut theirs = Transactional::named(&mut there, "theirs", Generation::First, 600_000);
    theirs.write(&mut there, "orders", 0, "open");
    site.point_at(&source.address(), "");
    site.run("mirror create old");
    site.await_copy();

    let mut ours = Transactional::new(&mut here, "ours", Generation::First);
    assert_eq!(ours.add(&mut here, 3, &[("orders", &[0])]), [REFUSED]);
    assert_eq!(ours.produce(&mut here, 12, "orders", 0, "a").error_code, REFUSED);
    assert_eq!(rejections(&site), [0, 0]);
    assert!(!site.broker.has_logged("is reached"));

    let said = site.fail("txn abort orders 0 --start-offset 0", 1);
    assert!(said.contains("read-only copy; abort the transaction at the source"), "{said}");
    assert_eq!(Marker::of(&theirs, false).write(&mut here, 1, "orders", &[0]), [REFUSED]);
    theirs.end(&mut there, true);
    let is_committed = || (here.read_committed("orders", 0) == ["open"]).then_some(());
    assert!(wait_for(LIMIT, is_committed).is_some());
}

#[test]
fn each_limit_counts_only_what_it_refuses_in_a_transaction() {
    let site = Site::start(&[
        ("kelda.transactional.ids.max", "2"),
        ("kelda.group.groups.max", "1"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
    ]);
    let mut client = site.client();
    create_named(&mut client, "orders", 1, &[]);
    site.run("group reset first --topic orders --to-offset 0 --execute");
    let short = Transactional::new(&mut client, "short", Generation::Second);
    // With a partition, this id takes the room of two.
    let mut long =
        Transactional::named(&mut client, &"x".repeat(1_020), Generation::Second, 60_000);
    assert_eq!(long.add(&mut client, 3, &[("orders", &[0])]), [REFUSED]);
    assert_eq!(long.produce(&mut client, 12, "orders", 0, "a").error_code, REFUSED);
    let mut commit = |producer: &Transactional, group| {
        client.call(5, &producer.offset_commit(group, "orders", 0)).topics[0].partitions[0]
            .error_code
    };
    assert_eq!(commit(&long, "first"), REFUSED);
    assert_eq!(rejections(&site), [3, 0]);
    assert_eq!(commit(&short, "second"), REFUSED);
    assert_eq!(rejections(&site), [3, 1]);
}
