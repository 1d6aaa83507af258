//! What gives records their meaning comes along by default, or a command refuses.

use integration::harness::free_port_pair;
use integration::wire::create_named;
use serde_json::json;

use super::Site;
use super::drills::{set_share_start, share_start, start};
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
    source.run(&format!("config set --group billing {TIMEOUT}=50000"));
    // This group has never run.
    source.run(&format!("config set --group later {RESET}=earliest"));
    mirror.run("mirror create old");
    mirror.await_copy();
    let has =
        |resource: &str, name: &str| mirror.run(&format!("config list {resource}")).contains(name);
    assert!(has("--topic orders", "min.insync.replicas"));
    assert!(has("--group billing", TIMEOUT) && has("--group later", RESET));

    source.run(&format!("config unset --group later {RESET}"));
    mirror.run(PROMOTE);
    assert!(has("--group billing", TIMEOUT) && !has("--group later", RESET));
}

const TIMEOUT: &str = "consumer.session.timeout.ms";
const INTERVAL: &str = "consumer.heartbeat.interval.ms";
const RESET: &str = "share.auto.offset.reset";

/// A source whose group `billing` has three configs, and its copy.
fn with_configured_group(settings: &[(&str, &str)]) -> (Site, Site) {
    let (source, mirror) = (Site::start(&[]), Site::start(settings));
    mirror.point_at(&source.address(), "");
    source.point_at(&mirror.address(), "");
    create_named(&mut source.client(), "orders", 1, &[]);
    commit(&source, "billing", 0);
    source.run(&format!(
        "config set --group billing {TIMEOUT}=50000 {INTERVAL}=6000 {RESET}=earliest"
    ));
    source.run(&format!("config set --group later {TIMEOUT}=50000"));
    mirror.run("mirror create old");
    mirror.await_copy();
    (source, mirror)
}

#[test]
fn a_return_takes_back_the_group_configs_that_have_changed_here() {
    let (source, mirror) =
        with_configured_group(&[("group.consumer.max.session.timeout.ms", "90000")]);
    mirror.run(PROMOTE);
    commit(&mirror, "billing", 0);
    mirror.run(&format!("config set --group billing {TIMEOUT}=80000"));
    mirror.run(&format!("config unset --group billing {RESET}"));
    mirror.run(&format!("config set --group later {TIMEOUT}=52000"));
    source.run(&format!("config set --group billing {INTERVAL}=7000"));
    // The source rejects that timeout.
    start(&mirror, &json!({"op": "return", "is_final": true}));
    mirror.await_status("the changed configs of group billing");
    mirror.run(&format!("config set --group billing {TIMEOUT}=51000"));
    mirror.await_status("mirroring");
    mirror.await_copy();
    for site in [&source, &mirror] {
        let said = site.run("config list --group billing");
        assert!(said.contains("51000") && said.contains("7000") && !said.contains(RESET), "{said}");
        assert!(site.run("config list --group later").contains("52000"));
    }
}

#[test]
fn a_failback_gives_the_old_site_the_group_configs_of_the_standby() {
    let (main, standby) = with_configured_group(&[]);
    standby.run("mirror failover old --apply");
    standby.run(&format!("config set --group billing {TIMEOUT}=51000"));
    standby.run(&format!("config unset --group billing {RESET}"));
    main.run("mirror create old");
    main.run("mirror resync old --apply");
    main.run(PROMOTE);
    let said = main.run("config list --group billing");
    assert!(said.contains("51000") && said.contains("6000") && !said.contains(RESET), "{said}");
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
