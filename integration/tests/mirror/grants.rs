//! A mirror grants nothing beyond the source, and nothing on this cluster's own topics and groups.

use integration::harness::wait_for;
use integration::wire::create_named;
use kafka_protocol::messages::{ApiKey, DescribeAclsResponse};
use protocol_compat::ErrorCode;

use super::clients::{AUTHORIZER, append_to, commit, first_of, numbered};
use super::service::Service;
use super::{LIMIT, Site, committed};

/// The source has `orders` with three records.
fn secured(more: &[(&str, &str)]) -> (Site, Site) {
    let (source, mirror) = (Site::start(&AUTHORIZER), Site::start(&[&AUTHORIZER, more].concat()));
    mirror.point_at(&source.address(), "");
    create_named(&mut source.client(), "orders", 1, &[]);
    append_to(&source.router(), "orders", numbered("shop", 0..3));
    (source, mirror)
}

/// Each ACL as `PRINCIPAL NAME`.
fn acls(site: &Site) -> Vec<String> {
    let list = site.run("acl list");
    let rows = list.lines().map(|it| Vec::from_iter(it.split_whitespace()));
    let mut all = Vec::from_iter(rows.filter_map(|row| {
        let (principal, at) =
            (row.iter().find(|it| it.contains(':'))?, row.iter().position(|it| *it == "LITERAL")?);
        Some(format!("{principal} {}", row[at + 1]))
    }));
    all.sort();
    all
}

#[test]
fn a_denial_for_a_role_holds_back_the_grants_that_it_limits() {
    let (source, mirror) = secured(&[]);
    source.run("acl allow User:* --operation read --topic orders");
    source.run("acl allow shop --operation write --topic orders");
    source.run("acl deny RedpandaRole:interns --operation read --topic orders");
    let said = mirror.run("mirror create old");
    assert!(said.contains("DENY for RedpandaRole:interns"), "{said}");
    assert!(mirror.fail("mirror status old --wait", 6).contains("ALLOW for User:* is not copied"));
    assert_eq!(acls(&mirror), ["User:shop orders"]);
}

#[test]
fn neither_a_group_with_the_wildcards_name_nor_a_local_group_gets_acls() {
    let (source, mirror) = secured(&[]);
    source.run("acl allow shop --operation read --topic orders --group *");
    for group in ["*", "billing", "hr"] {
        commit(&source.router(), group, [(first_of("orders"), 1)]);
    }
    create_named(&mut mirror.client(), "payroll", 1, &[]);
    commit(&mirror.router(), "hr", [(first_of("payroll"), 0)]);
    mirror.run("mirror create old");
    mirror.await_copy();
    mirror.await_status("its name is the wildcard");
    assert_eq!(acls(&mirror), ["User:shop billing", "User:shop orders"]);
}

#[test]
fn a_copy_without_acls_is_closed_on_an_open_cluster() {
    let (source, mirror) = secured(&[("allow.everyone.if.no.acl.found", "true")]);
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(acls(&mirror), ["Mirror:nobody orders"]);
    source.run("acl allow shop --operation read --topic orders");
    mirror.await_copy();
    assert_eq!(acls(&mirror), ["User:shop orders"]);
}

#[test]
fn a_group_that_the_mirror_gives_up_loses_its_acls() {
    let (source, mirror) = secured(&[]);
    source.run("acl allow shop --operation read --group *");
    for group in ["", "billing", "gone"] {
        commit(&source.router(), group, [(first_of("orders"), 1)]);
    }
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(acls(&mirror), ["User:shop billing", "User:shop gone"]);
    mirror.run("mirror alter old --groups billing");
    assert!(wait_for(LIMIT, || (acls(&mirror) == ["User:shop billing"]).then_some(())).is_some());
}

#[test]
fn records_wait_while_the_source_refuses_to_show_its_acls() {
    let (source, mirror) = secured(&[]);
    let service = Service::between(&source, &mirror);
    mirror.run("mirror create old");
    mirror.await_copy();
    service.adopt(|response| {
        response.change(ApiKey::DescribeAcls, |it: &mut DescribeAclsResponse| {
            it.error_code = ErrorCode::ClusterAuthorizationFailed.code();
        });
    });
    assert!(mirror.fail("mirror status old --wait", 6).contains("the records wait too"));
    append_to(&source.router(), "orders", numbered("shop", 3..4));
    mirror.await_status("1 waiting");
    assert_eq!(committed(&mut mirror.client(), "orders", 0).len(), 3);
    service.adopt(|_| {});
    mirror.await_copy();
    assert_eq!(committed(&mut mirror.client(), "orders", 0).len(), 4);
}

#[test]
fn a_mirror_that_cannot_take_the_acls_is_created_only_without_them_by_name() {
    let (source, mirror) = (Site::start(&AUTHORIZER), Site::start(&[]));
    mirror.point_at(&source.address(), "");
    assert!(mirror.fail("mirror create old", 1).contains("--acls=false"));
    mirror.run("mirror create old --acls=false");
}

#[test]
fn a_reader_whom_only_this_cluster_allows_holds_back_the_records_of_that_topic() {
    let (source, mirror) = secured(&[]);
    create_named(&mut source.client(), "prices", 1, &[]);
    append_to(&source.router(), "prices", numbered("shop", 0..1));
    source.run("acl allow audit --operation read --topic prices");
    mirror.run("acl allow audit --operation read --topic *");
    mirror.run("acl allow node --operation all --topic * --cluster");
    let count = |topic| committed(&mut mirror.client(), topic, 0).len();
    assert!(mirror.run("mirror create old").contains("User:audit here but not at the source"));
    mirror.await_status("1 copying");
    assert!(wait_for(LIMIT, || (count("prices") == 1).then_some(())).is_some());
    assert_eq!(count("orders"), 0);
    mirror.run("acl deny audit --operation read --topic orders");
    mirror.await_copy();
    assert_eq!(count("orders"), 3);

    mirror.run("acl allow guest --operation read --topic orders");
    assert!(mirror.fail("mirror status old --wait", 6).contains("User:guest here"));
    append_to(&source.router(), "orders", numbered("late", 0..1));
    append_to(&source.router(), "prices", numbered("late", 0..1));
    assert!(wait_for(LIMIT, || (count("prices") == 2).then_some(())).is_some());
    assert_eq!(count("orders"), 3);
    mirror.run("mirror alter old --acls=false");
    mirror.await_copy();
    assert_eq!(count("orders"), 4);
}

#[test]
fn a_source_that_gets_an_authorizer_passes_its_acls_on_or_stops_the_records() {
    let lax = [&AUTHORIZER[..], &[("allow.everyone.if.no.acl.found", "true")]].concat();
    let (mut source, secured, open) = (Site::start(&[]), Site::start(&lax), Site::start(&[]));
    for topic in ["orders", "prices"] {
        create_named(&mut source.client(), topic, 1, &[]);
    }
    for mirror in [&secured, &open] {
        mirror.point_at(&source.address(), "");
        mirror.run("mirror create old");
        mirror.await_copy();
    }
    source.broker.stop();
    AUTHORIZER.iter().for_each(|(name, value)| source.broker.set(name, value));
    source.broker.start_again();
    source.run("acl allow shop --operation read --topic orders");
    secured.await_copy();
    assert_eq!(acls(&secured), ["Mirror:nobody prices", "User:shop orders"]);
    open.await_status("cannot be protected");
    append_to(&source.router(), "orders", numbered("shop", 0..1));
    let promote = "mirror promote old --quiet 0.1s";
    assert!(open.fail(&format!("{promote} --give-up-after 2s"), 1).contains("--acls=false"));
    assert_eq!(committed(&mut open.client(), "orders", 0).len(), 0);
    open.run("mirror alter old --acls=false");
    open.run(promote);
    assert_eq!(committed(&mut open.client(), "orders", 0).len(), 1);
}
