//! What gives records their meaning comes along by default, or a command refuses.

use integration::harness::free_port_pair;
use integration::wire::create_named;

use super::Site;
use super::drills::{set_share_start, share_start};
use super::life::{commit, pair, write};

const PROMOTE: &str = "mirror promote old --quiet 0.1s";

#[test]
fn a_share_group_follows_moves_and_returns() {
    let (source, mirror) = pair(&["orders"]);
    write(&source, "orders", &["a", "b", "c"]);
    // This creates the offsets topic.
    commit(&source, "billing", 0);
    set_share_start(&source, 1);
    mirror.run("mirror create old");
    mirror.await_copy();
    assert_eq!(share_start(&mirror), Some(1));

    source.run("group delete shared");
    mirror.run("mirror status old --wait");
    assert_eq!(share_start(&mirror), None);
    set_share_start(&source, 2);
    mirror.run(PROMOTE);
    assert_eq!(share_start(&mirror), Some(2));

    write(&mirror, "orders", &["d"]);
    set_share_start(&mirror, 4);
    mirror.run("mirror return old");
    assert_eq!(share_start(&source), Some(4));
}

#[test]
fn group_configs_and_the_minimum_isr_follow_the_source() {
    let (source, mirror) = pair(&[]);
    create_named(&mut source.client(), "orders", 1, &[("min.insync.replicas", "1")]);
    commit(&source, "billing", 0);
    let (timeout, reset) = ("consumer.session.timeout.ms", "share.auto.offset.reset");
    source.run(&format!("config set --group billing {timeout}=50000"));
    // This group has never run.
    source.run(&format!("config set --group later {reset}=earliest"));
    mirror.run("mirror create old");
    mirror.await_copy();
    let has =
        |resource: &str, name: &str| mirror.run(&format!("config list {resource}")).contains(name);
    assert!(has("--topic orders", "min.insync.replicas"));
    assert!(has("--group billing", timeout) && has("--group later", reset));

    source.run(&format!("config unset --group later {reset}"));
    mirror.run(PROMOTE);
    assert!(has("--group billing", timeout) && !has("--group later", reset));
}

#[test]
fn a_group_config_that_is_invalid_here_needs_its_option() {
    let source = Site::start(&[("group.consumer.max.session.timeout.ms", "90000")]);
    let mirror = Site::start(&[]);
    mirror.point_at(&source.address(), "");
    create_named(&mut source.client(), "orders", 1, &[]);
    commit(&source, "billing", 0);
    source.run("config set --group billing consumer.session.timeout.ms=80000");
    assert!(mirror.fail("mirror create old", 1).contains("--group-configs=false"));
    mirror.run("mirror create old --group-configs=false");
    mirror.run("mirror alter old --group-configs");
    assert!(mirror.fail("mirror verify old", 1).contains("must be in the range"));
    assert!(mirror.fail(PROMOTE, 1).contains("--group-configs=false"));
    mirror.run("mirror alter old --group-configs=false");
    mirror.run(PROMOTE);
}

fn with_registry() -> Site {
    Site::start(&[("kelda.schema.registry.listener", &format!("127.0.0.1:{}", free_port_pair()))])
}

#[test]
fn schema_ids_of_an_unknown_registry_stop_a_promotion() {
    let (source, mirror) = (Site::start(&[]), with_registry());
    mirror.point_at(&source.address(), "");
    for (topic, value) in [("plain", "text"), ("framed", "\0\0\0\0\x07data")] {
        create_named(&mut source.client(), topic, 1, &[]);
        write(&source, topic, &[value]);
    }
    mirror.run("mirror create old --topics plain");
    mirror.run("mirror status old --wait");
    mirror.run("mirror alter old --topics plain|framed");
    let said = mirror.fail(PROMOTE, 1);
    assert!(said.contains("schema.registry.url") && said.contains("--schemas=false"), "{said}");
    mirror.run("mirror alter old --schemas=false");
    mirror.run(PROMOTE);
}

#[test]
fn two_registries_with_schemas_need_a_decision() {
    let (source, mirror) = (with_registry(), with_registry());
    mirror.point_at(&source.address(), "");
    let schema = source.files.path().join("schema.avsc");
    std::fs::write(&schema, "\"long\"").expect("a file");
    for site in [&source, &mirror] {
        site.run(&format!("schema register orders-value {}", schema.display()));
    }
    assert!(mirror.fail("mirror create old", 1).contains("--schemas=false"));
    mirror.run("mirror create old --schemas=false");
}
