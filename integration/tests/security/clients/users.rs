//! `kelda user`, and SCRAM credentials in `kafka-configs`.

use integration::harness::{Kind, skip};
use serde_json::{Value, json};

use super::rig::{PASSWORD, Rig, login, outcome};

fn can_log_in(rig: &Rig, mechanism: &str, user: &str, password: &str) -> bool {
    rig.settle();
    let client = [rig.client("SASL"), login(mechanism, user, password)].concat();
    let listed = rig.run(&client, "kelda topic list", "");
    assert!(listed.code == Some(0) || listed.error.contains("Authentication failed"), "{listed:?}");
    listed.code == Some(0)
}

#[test]
fn users_are_created_changed_and_deleted() {
    let rig = Rig::start(&[]);
    assert_eq!(rig.admin("user create ann", "first\r\n").ok(), "created user ann\n");
    let generated = rig.admin("user create bob --generate -m scram-sha-256 --iterations 5000", "");
    let generated = generated.ok();
    assert!(can_log_in(&rig, "SCRAM-SHA-256", "ann", "first"));
    assert!(can_log_in(&rig, "SCRAM-SHA-256", "bob", generated.trim()));
    assert!(!can_log_in(&rig, "SCRAM-SHA-512", "bob", generated.trim()));

    rig.admin("user create ann", "other").fails(1, &["already exists"]);
    rig.admin("user create ann --if-not-exists", "other").ok();
    rig.admin("user create eve", "\n").fails(2, &["empty"]);
    rig.admin("user create eve", &"x".repeat(20_000)).fails(1, &["exceeds"]);
    rig.admin("user password anne", "x").fails(3, &["nearest: ann"]);
    assert!(can_log_in(&rig, "SCRAM-SHA-512", "ann", "first"));

    rig.write("secret", "second\n");
    for user in ["ann", "bob"] {
        rig.admin(&format!("user password {user} --password-file secret"), "").ok();
    }
    for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
        assert!(can_log_in(&rig, mechanism, "ann", "second"));
        assert!(!can_log_in(&rig, mechanism, "ann", "first"));
    }

    rig.allow("ann", &["-o read --group g"]);
    let deleted = rig.admin("user delete ann", "");
    assert!(deleted.error.contains("still has 1 ACL"), "{deleted:?}");
    assert!(!can_log_in(&rig, "SCRAM-SHA-512", "ann", "second"));
    rig.admin("user delete ann", "").fails(3, &["not found"]);
    rig.admin("user delete ann --if-exists", "").ok();
    rig.add_user("own", &["-o alter --cluster"]);
    let own = [rig.client("SASL"), login("SCRAM-SHA-256", "own", PASSWORD)].concat();
    rig.run(&own, "kelda user delete own", "").ok();
    let listed: Value =
        serde_json::from_str(&rig.admin("user list --json", "").ok()).expect("JSON");
    let credentials = json!([{"mechanism": "SCRAM-SHA-256", "iterations": 5000}]);
    assert_eq!(listed, json!([{"name": "bob", "credentials": credentials}]));
}

#[test]
fn a_password_for_the_principal_of_a_node_causes_a_warning() {
    if Kind::selected() == Kind::Kafka {
        return skip("Apache Kafka does not report super users");
    }
    let rig = Rig::start(&[("super.users", "User:ANONYMOUS;User:node-1")]);
    rig.allow("node-4", &["-o all --cluster"]);
    let server = rig.broker.address();
    let stock = format!(
        "kafka-configs --bootstrap-server {server} --alter --user node-1 --add-config \
         SCRAM-SHA-512=[password=p]"
    );
    for (result, warning) in [
        (rig.admin("user create node-1", "p"), "User:node-1 is in super.users"),
        (rig.admin("user password node-1", "p"), "User:node-1 is in super.users"),
        (outcome(&mut rig.command(&stock), ""), "User:node-1 is in super.users"),
        (rig.admin("user create node-4", "p"), "a broker's permissions"),
        (rig.admin("user create ann", "p"), ""),
    ] {
        assert!(result.error.contains(warning), "{result:?}");
        assert_eq!(result.error.lines().count(), usize::from(!warning.is_empty()), "{result:?}");
        result.ok();
    }
}

#[test]
fn kafka_configs_sets_passwords_and_never_repeats_them() {
    let rig = Rig::start(&[]);
    let alter = |config: &str| {
        let server = rig.broker.address();
        let line = format!("kafka-configs --bootstrap-server {server} --alter --user ann");
        outcome(rig.command(&line).args(["--add-config", config]), "")
    };
    alter("SCRAM-SHA-512=[iterations=5000,password=a=b,c]").ok();
    assert!(can_log_in(&rig, "SCRAM-SHA-512", "ann", "a=b,c"));
    alter(&format!("SCRAM-SHA-512=[iterations=99999,password={PASSWORD}]")).fails(1, &["[hidden]"]);
    alter(&format!("SCRAM-SHA-512=[pasword={PASSWORD}]")).fails(1, &["Invalid credential"]);
}
