//! `kelda acl`, and the confirmation of `kafka-acls`.

use std::process::Command;

use integration::harness::{Broker, build_kelda};
use serde_json::Value;

use super::rig::{Rig, outcome};

fn json(rig: &Rig, words: &str) -> Vec<Value> {
    let printed = rig.admin(&format!("acl {words} --json"), "");
    serde_json::from_str(&printed.out).unwrap_or_else(|error| panic!("{error}: {printed:?}"))
}

/// The rows of `kelda acl list`, with single spaces.
fn listed(rig: &Rig, filter: &str) -> Vec<String> {
    rig.settle();
    let table = rig.admin(format!("acl list {filter}").trim(), "").ok();
    table.lines().skip(1).map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
}

#[test]
fn acls_are_added_listed_and_removed() {
    let rig = Rig::start(&[]);
    rig.allow("ann", &["--consumer -t ord --prefixed -g billing", "-o write -t orders --host ::1"]);
    rig.admin("acl deny ann -o read -t orders", "").ok();
    rig.admin("acl allow * -o describe --cluster", "").ok();
    let denial = "DENY User:ann READ TOPIC LITERAL orders *";
    let group = "ALLOW User:ann READ GROUP PREFIXED billing *";
    let everyone = "ALLOW User:* DESCRIBE CLUSTER LITERAL kafka-cluster *";
    assert_eq!(
        listed(&rig, "-t orders"),
        [
            "ALLOW User:ann READ TOPIC PREFIXED ord *",
            "ALLOW User:ann DESCRIBE TOPIC PREFIXED ord *",
            denial,
            "ALLOW User:ann WRITE TOPIC LITERAL orders 0:0:0:0:0:0:0:1",
        ]
    );
    assert_eq!(listed(&rig, "bob"), [everyone]);
    assert_eq!(json(&rig, "list ann -g billing-eu")[0]["pattern_type"], "PREFIXED");

    assert_eq!(json(&rig, "remove ann --all --dry-run").len(), 4);
    assert_eq!(json(&rig, "remove ann -t orders").len(), 1);
    assert_eq!(json(&rig, "remove ann --consumer -t ord --prefixed").len(), 2);
    assert_eq!(listed(&rig, ""), [denial, group, everyone]);
    rig.admin("acl remove ann -t orders", "").fails(3, &["no ALLOW ACL matches"]);
    rig.admin("acl remove ann --all --deny", "").ok();

    for (words, why) in [
        ("allow ann -t t", "select --operation"),
        ("allow user:ann -o read -t t", "case-sensitive: use User:ann"),
        ("deny USER:ann -o read -t t", "case-sensitive: use User:ann"),
        ("allow ann -o read", "name a resource"),
        ("remove ann", "name a resource"),
        ("allow ann -o write -g g", "WRITE does not apply to a GROUP"),
        ("allow ann -o fly -t t", "describe-configs"),
        ("allow ann -o read -t ord*", "--prefixed"),
        ("allow ann -o read -t t --host localhost", "host names"),
        ("deny ann -o read -t a,b", "repeat --topic"),
        ("deny ann -o read -t a, --prefixed", "repeat --topic"),
        ("deny ann -o read -t a/b", "matches no topic"),
        ("explain ann -o read -t a,b", "repeat --topic"),
        ("deny ann -o read -t t --host 10.0.0.0/8,11.0.0.0/8", "repeat --host"),
        ("deny ann --producer -t t", "needs --operation"),
        ("remove ann --all -t t", "cannot be used with"),
    ] {
        rig.admin(&format!("acl {words}"), "").fails(2, &[why]);
    }
    let foreign = rig.admin("acl allow Group:ops -o read -t t", "");
    assert!(foreign.error.contains("\"Group\" matches no client"), "{foreign:?}");
    foreign.ok();
    rig.admin("acl remove Group:ops --all", "").ok();
    assert_eq!(listed(&rig, ""), [group, everyone]);

    let server = rig.broker.address();
    let remove = format!("kafka-acls --bootstrap-server {server} --remove --cluster");
    outcome(&mut rig.command(&remove), "").fails(1, &["--force"]);
    assert!(outcome(&mut rig.command(&remove), "n\n").ok().starts_with("Are you sure"));
    assert_eq!(listed(&rig, ""), [group, everyone]);
    outcome(&mut rig.command(&remove), "y\n").ok();
    assert_eq!(listed(&rig, ""), [group]);
}

#[test]
fn acls_that_may_match_nothing_cause_a_warning() {
    let rig = Rig::start(&[]);
    let stock = format!("kafka-acls --bootstrap-server {} --add", rig.broker.address());
    let own = format!("kelda acl -b {} deny -o read", rig.broker.address());
    for (line, warning) in [
        (format!("{own} ann -g a,b"), "one GROUP"),
        (format!("{own} ann,bob -t t"), "its own ACL"),
        (format!("{own} app-* -t t"), "only on its own"),
        (format!("{own} CN=ann,O=shop -t . --prefixed"), ""),
        (format!("{stock} --deny-principal User:ann --topic a,b"), "repeat --topic"),
        (format!("{stock} --deny-principal User:ann --topic t --deny-host ::1"), ""),
        (format!("{stock} --deny-principal User:ann --topic t --deny-host db"), "no client"),
    ] {
        let added = outcome(&mut rig.command(&line), "");
        assert!(added.error.contains(warning), "{line}: {added:?}");
        assert_eq!(added.error.lines().count(), usize::from(!warning.is_empty()), "{added:?}");
        added.ok();
    }
    rig.admin("acl remove ann --deny -t a,b", "").ok();
    rig.admin("acl remove ann --deny -t t --host 0::01", "").ok();
    assert!(!rig.admin("acl list", "").ok().contains("::1"));
}

#[test]
fn explanations_agree_with_the_broker() {
    let rig = Rig::start(&[("allow.everyone.if.no.acl.found", "true")]);
    rig.admin("acl deny ann -o write -t app-secret", "").ok();
    rig.admin("acl allow bob -o write -t other", "").ok();
    let grants = [
        "-o write -t app- --prefixed",
        "-o write -t near --host 127.0.0.1",
        "-o write -t far --host 192.0.2.1",
        "-o create --cluster",
    ];
    rig.add_user("ann", &grants);
    let settings = format!("--server-config {}", rig.broker.settings().display());
    for (topic, is_allowed, reason) in [
        ("app-1", true, "ALLOW User:ann WRITE on TOPIC:PREFIXED:app- from *"),
        ("app-secret", false, "DENY User:ann WRITE on TOPIC:LITERAL:app-secret from *"),
        ("other", false, "no ACL allows it"),
        ("near", true, "from 127.0.0.1"),
        ("far", false, "no ACL allows it"),
        ("open", true, "allow.everyone.if.no.acl.found is true"),
        ("_schemas", true, "allow.everyone.if.no.acl.found is true"),
        ("__remote_log_metadata", false, "an ACL on this system topic, or CLUSTER_ACTION"),
    ] {
        rig.admin(&format!("topic create {topic}"), "").ok();
        let code = Some(i32::from(!is_allowed));
        let produced = rig.run(&rig.scram("ann"), &format!("kelda produce {topic}"), "v\n");
        assert_eq!(produced.code, code, "{produced:?}");
        let question = format!("acl explain ann -o write -t {topic} --host 127.0.0.1 {settings}");
        let answer = rig.admin(&question, "");
        assert!(answer.code == code && answer.out.contains(reason), "{topic}: {answer:?}");
    }

    let all = json(&rig, "explain ann -t other");
    let allowed: Vec<_> = all.iter().filter(|answer| answer["allowed"] == true).collect();
    assert_eq!((all.len(), allowed.len()), (8, 1));
    assert_eq!(allowed[0]["acl"]["resource_type"], "CLUSTER");
    let implied = json(&rig, "explain ann -o describe -t app-1");
    assert_eq!(implied[0]["acl"]["operation"], "WRITE");
    rig.admin("acl explain ann -o write -t near", "").fails(1, &["denied", "--host"]);
    rig.admin("acl explain ann -o write -t app-1", "").fails(4, &["allowed", "--host"]);
    rig.admin("acl explain ann -o write -t open", "").fails(1, &["unknown", "--server-config"]);
    let root = rig.admin(&format!("acl explain ANONYMOUS -o write -t other {settings}"), "").ok();
    assert!(root.contains("super.users"), "{root}");
}

#[test]
fn a_cluster_without_an_authorizer_says_how_to_get_one() {
    let broker = Broker::start(&[]);
    let mut list = Command::new(build_kelda());
    let listed = outcome(list.args(["acl", "list", "-b", &broker.address()]), "");
    listed.fails(1, &["SECURITY_DISABLED", "authorizer.class.name"]);
}
