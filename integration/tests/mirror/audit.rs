//! What the audit log says about a mirror.

use std::fs;
use std::path::Path;

use controller::mirror;
use integration::harness::{Broker, Cluster, wait_for};
use integration::wire::batch::Batch;
use integration::wire::create_named;
use serde_json::{Value, json};

use super::clients::AUTHORIZER;
use super::{LIMIT, Site, kelda, succeed, text};

fn changes(log: &Path) -> Vec<Value> {
    let text = fs::read_to_string(log).expect("the log");
    let lines = text.lines().filter_map(|it| serde_json::from_str::<Value>(it).ok());
    let all = lines.flat_map(|it| it["changes"].as_array().cloned().unwrap_or_default());
    all.filter(|it| it["resource_type"] == "MIRROR").collect()
}

#[track_caller]
fn find(log: &Path, action: &str) -> Value {
    let found = wait_for(LIMIT, || changes(log).into_iter().find(|it| it["action"] == action));
    found.unwrap_or_else(|| panic!("no {action} in {:#?}", changes(log)))
}

#[track_caller]
fn assert_no_bookkeeping(log: &Path) {
    let changes = changes(log);
    assert!(changes.iter().all(|it| it["bookkeeping"].is_null()), "{changes:#?}");
}

#[test]
fn the_log_has_settings_acls_and_resynced_topics_but_no_bookkeeping() {
    let file = tempfile::NamedTempFile::new().expect("a file");
    let audited = [("kelda.audit.log.file", file.path().to_str().expect("text"))];
    let (source, site) =
        (Broker::start(&AUTHORIZER), Site::start(&[&AUTHORIZER[..], &audited].concat()));
    let find = |action| find(file.path(), action);
    for (mut client, value) in [(source.connect(), "theirs"), (site.client(), "ours")] {
        create_named(&mut client, "ledger", 1, &[]);
        assert_eq!(client.produce("ledger", 0, Batch::value(value).bytes()).error_code, 0);
    }
    create_named(&mut source.connect(), "orders", 2, &[]);
    succeed(&source.address(), "acl allow shop -o write -t orders");
    site.point_at(&source.address(), "");
    site.run("mirror create old --acls --topics orders|ledger --config retention.ms=-1");
    let settings = &find("create")["settings"];
    assert_eq!((&settings["acls"], &settings["topics"]), (&json!(true), &json!("orders|ledger")));
    assert_eq!(settings["configs"], json!({"retention.ms": "-1"}));
    let topic = &find("topics")["topic"];
    assert_eq!((&topic["name"], &topic["partitions"]), (&json!("orders"), &json!(2)));
    let acl = json!({
        "resource_type": "TOPIC", "resource_name": "orders", "pattern_type": "LITERAL",
        "principal": "User:shop", "host": "*", "operation": "WRITE", "permission": "ALLOW",
    });
    assert_eq!(find("create_acl")["acl"], acl);
    succeed(&source.address(), "acl remove shop -o write -t orders");
    assert_eq!(find("delete_acl")["acl"], acl);
    site.run("mirror resync old --apply");
    assert_eq!(find("resync")["topic"], "ledger");
    site.run("mirror verify old");
    site.run("mirror promote old --quiet 1s");
    assert_eq!(find("promoted")["resource_name"], "old");
    assert_no_bookkeeping(file.path());

    // A client's request is logged whatever it has, in bounded entries.
    let send = |change: Value| site.client().call(1, &mirror::request("old", &change));
    send(json!({"op": "verified", "id": 1}));
    assert_eq!(find("verified")["bookkeeping"], true);
    send(
        json!({"op": "alter", "settings": {"configs": {"a.password": "hunter2", "b".repeat(5_000): "1"}}}),
    );
    assert_eq!(
        find("alter")["settings"]["configs"],
        json!({"a.password": "[hidden]", "b".repeat(256): "1"})
    );
    send(json!({"op": "other", "text": "hunter2"}));
    assert_eq!(
        find("unknown"),
        json!({"resource_type": "MIRROR", "resource_name": "old", "action": "unknown"})
    );
}

#[test]
fn a_controller_omits_the_bookkeeping_of_other_nodes() {
    let source = Site::start(&[]);
    let (files, log) = (source.files.path(), source.files.path().join("audit.log"));
    let own = [("kelda.mirror.dir", files), ("kelda.audit.log.file", &log)];
    let own = own.map(|(name, path)| (name, path.to_str().expect("text")));
    let mut cluster = Cluster::start(&[&AUTHORIZER[..], &own].concat());
    create_named(&mut source.client(), "orders", 1, &[]);
    // Their coordinators, which are on several nodes, note that they are at the source.
    for group in 0..5 {
        source.run(&format!("group reset g{group} --topic orders --to-offset 0 --execute"));
    }
    source.point_at(&source.address(), "");
    let controller = cluster.controller();
    let address = cluster.node(controller).address();
    succeed(&address, "mirror create old");
    let has_groups = || text(&kelda(&address, "mirror status old")).contains("g0, g1, g2, g3, g4");
    assert!(wait_for(LIMIT, || has_groups().then_some(())).is_some());
    succeed(&address, "mirror pause old");
    assert_eq!(find(&log, "alter")["settings"], json!({"paused": true}));
    assert_no_bookkeeping(&log);
}
