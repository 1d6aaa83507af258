//! A running consumer that moves to the copy keeps its position, with the source's leader epoch.

use super::life::{pair, write};

#[test]
fn fetch_ends_an_epoch_of_the_source_at_the_cut() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b"]);
    let epoch = source.client().list_offset(7, "orders", 0, -1).leader_epoch;
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(mirror.client().fetch_after("orders", epoch, 1), (-1, 1));
    mirror.run("mirror failover old --apply");
    write(&mirror, "orders", &["c"]);
    assert_eq!(mirror.client().fetch_after("orders", epoch, 2), (-1, 1));
    assert_eq!(mirror.client().fetch_after("orders", epoch, 3), (2, 0), "a record was not copied");
}
