//! A mirror follows what its source deletes, and notices what that gets after a promotion.

use integration::wire::transactions::{Generation, Transactional};

use super::clients::{append_to, commit, first_of, numbered};
use super::contents::assert_same;
use super::drills::{set_share_start, share_start};
use super::life::{offset_of, pair, write};
use super::returns::{prepare, promoted};

#[test]
fn a_deleted_group_and_deleted_offsets_are_deleted_here_too() {
    let (source, mirror) = pair(&["orders", "payments", "removed"]);
    for topic in ["orders", "payments", "removed"] {
        write(&source, topic, &["a", "b"]);
    }
    commit(&source.router(), "deleted", [(first_of("orders"), 2)]);
    commit(&source.router(), "billing", ["orders", "payments"].map(|it| (first_of(it), 1)));
    commit(&source.router(), "archiver", [(first_of("removed"), 1)]);
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(offset_of(&mirror, "deleted"), Some(2));

    source.run("group delete deleted");
    source.run("group delete billing -t payments");
    mirror.run("mirror status old --wait");
    assert_eq!(offset_of(&mirror, "deleted"), None);
    assert!(!mirror.run("group describe billing").contains("payments"));
    assert_same(&source.router(), &mirror.router(), "orders");

    // The copy of a deleted topic stays readable, from where its groups were.
    source.run("topic delete removed");
    commit(&source.router(), "billing", [(first_of("orders"), 2)]);
    mirror.run("mirror promote old --quiet 0.1s --topics orders");
    assert_eq!(offset_of(&mirror, "archiver"), Some(1));
}

#[test]
fn a_group_that_the_source_deletes_during_a_drill_is_deleted_here_unless_it_has_moved() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    for group in ["deleted", "moved"] {
        commit(&source.router(), group, [(first_of("orders"), 1)]);
    }
    set_share_start(&source, 1);
    mirror.run("mirror create old");
    mirror.await_copy();
    commit(&mirror.router(), "moved", [(first_of("orders"), 2)]);
    mirror.run("mirror failover old --apply");
    for group in ["deleted", "moved", "shared"] {
        source.run(&format!("group delete {group}"));
    }
    mirror.run("mirror resync old --topics .* --apply");
    mirror.await_copy();
    assert_eq!((offset_of(&mirror, "deleted"), share_start(&mirror)), (None, None));
    assert_eq!(offset_of(&mirror, "moved"), Some(2));
    mirror.run("group delete moved");
    mirror.run("mirror promote old --quiet 0.1s");
}

#[test]
fn offsets_that_were_committed_here_outlast_a_namesake_at_the_source() {
    let (source, mirror) = pair(&["orders", "payments"]);
    for topic in ["orders", "payments"] {
        write(&source, topic, &["a", "b"]);
    }
    mirror.run("mirror create old");
    mirror.await_copy();
    commit(&mirror.router(), "etl", [(first_of("orders"), 2)]);
    commit(&source.router(), "etl", [(first_of("payments"), 1)]);
    mirror.run("mirror status old --wait");
    let said = mirror.run("group describe etl");
    assert!(said.contains("orders") && said.contains("payments"), "{said}");
}

#[test]
fn offsets_that_only_one_side_has_need_consent() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    commit(&source.router(), "billing", [(first_of("orders"), 1)]);
    mirror.run("mirror create old");
    mirror.await_copy();
    commit(&mirror.router(), "trial", [(first_of("orders"), 2)]);
    let said = mirror.fail("mirror promote old --quiet 0.1s", 1);
    assert!(said.contains("group trial") && said.contains("--accept group-offsets"), "{said}");
    mirror.run("mirror promote old --quiet 0.1s --accept group-offsets");

    commit(&mirror.router(), "billing", [(first_of("orders"), 2)]);
    mirror.run("group delete billing");
    let said = mirror.fail("mirror return old", 1);
    assert!(said.contains("group billing") && said.contains("--accept group-offsets"), "{said}");
    mirror.run("mirror return old --accept group-offsets");
}

#[test]
fn a_write_after_a_cancelled_return_is_late() {
    let (source, mirror) = promoted(&["orders"]);
    append_to(&mirror.router(), "orders", numbered("returned", 0..2));
    prepare(&source, &mirror);
    mirror.run("mirror return old --cancel");
    append_to(&mirror.router(), "orders", numbered("here", 0..5));
    mirror.run("mirror status old --wait");

    append_to(&source.router(), "orders", numbered("late", 0..3));
    assert!(mirror.fail("mirror status old --wait", 6).contains("lacks 3 records"));
    // The source now ends beyond the copy, and its markers are no records.
    let mut producer = Transactional::new(&mut source.client(), "late", Generation::Second);
    for _ in 0..4 {
        producer.write(&mut source.client(), "orders", 0, "late");
        producer.end(&mut source.client(), true);
    }
    let said = mirror.fail("mirror status old --wait", 6);
    assert!(said.contains("lacks 7 records"), "{said}");
    for line in ["mirror return old --translate", "mirror delete old"] {
        assert!(mirror.fail(line, 1).contains("--accept late-records"), "{line}");
    }
    mirror.run("mirror delete old --accept late-records");
}
