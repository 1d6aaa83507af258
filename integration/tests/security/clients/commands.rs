//! `kelda` and its `kafka-*` names over TLS and SASL: sources of properties, errors and benchmarks.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::{Kind, free_port_pair, wait_for};
use kelda_client::{Client, Security};
use serde_json::Value;

use super::rig::{PASSWORD, Rig, Settings, login, outcome, properties, settings};

const LIMIT: Duration = Duration::from_secs(60);
const EVERYTHING: &str = "-o all --topic * --group * --transactional-id * --cluster";

fn with(base: Settings, more: &[(&str, &str)]) -> Settings {
    [base, settings(more)].concat()
}

#[test]
fn commands_work_over_every_protocol() {
    let rig = Rig::start(&[]);
    rig.add_user("alice", &[EVERYTHING]);
    let clients = [
        rig.client("SSL"),
        with(rig.client("MTLS"), &[("ssl.keystore.location", &rig.path("alice.pem"))]),
        [rig.client("SASL"), login("SCRAM-SHA-256", "alice", PASSWORD)].concat(),
        [rig.client("SECURE"), login("PLAIN", "alice", PASSWORD)].concat(),
        rig.scram("alice"),
    ];
    // Larger than a TLS record and than the stream's buffers.
    let records = format!("first\n{}\nlast\n", "x".repeat(600_000));
    for (number, client) in clients.iter().enumerate() {
        let run = |line: &str, input: &str| rig.run(client, line, input).ok();
        run(&format!("kelda topic create t{number} -p 1"), "");
        run(&format!("kelda produce t{number}"), &records);
        assert!(run(&format!("kelda consume t{number} -e"), "") == records, "client {number}");
        run(&format!("kelda group reset g{number} -t t{number} --to-earliest --execute"), "");
        assert!(run("kelda group list", "").contains(&format!("g{number}")));
        assert_eq!(run("kelda txn list --json", ""), "[]\n");
    }
}

#[test]
fn totals_and_previews_say_what_acls_hide() {
    let rig = Rig::start(&[]);
    for topic in ["open", "secret"] {
        rig.admin(&format!("topic create {topic} -p 1"), "").ok();
        rig.admin(&format!("produce {topic}"), "v\n").ok();
        rig.admin(&format!("group reset g -t {topic} --to-earliest --execute"), "").ok();
    }
    rig.add_user("alice", &["-o all --topic open --group g"]);
    let run = |line: &str| rig.run(&rig.scram("alice"), &format!("kelda {line}"), "");
    run("group lag g --json").fails(4, &[r#""is_complete":false"#, "you may not describe"]);
    run("group reset g --all-topics --to-latest --execute").fails(1, &["may not describe"]);
    run("group delete g --dry-run").fails(0, &["1 offset", "loses them too"]);
    run("topic delete open --dry-run").fails(0, &["only the groups that you may describe"]);
    assert!(rig.admin("group lag g --json", "").ok().contains(r#""is_complete":true"#));
    rig.admin("group delete g --dry-run", "").fails(0, &["2 offsets"]);
    assert!(!rig.admin("topic delete open --dry-run", "").ok().contains("may describe"));
}

#[test]
fn kafkas_tool_names_take_client_properties() {
    let rig = Rig::start(&[]);
    rig.add_user("alice", &[EVERYTHING]);
    let address = rig.address("SECURE");
    rig.write("alice", &properties(&rig.scram("alice")));
    let flags = "PROPERTY security.protocol=SASL_SSL PROPERTY ssl.truststore.location=ca.pem";
    let flags = format!("{flags} PROPERTY sasl.username=alice PROPERTY sasl.password={PASSWORD}");
    let producer = format!("kafka-console-producer SERVER --topic t {flags}");
    let consumer = "kafka-console-consumer SERVER --topic t --from-beginning --max-messages 3";
    let metadata = "kafka-metadata-quorum SERVER FILE describe --status";
    for (line, due) in [
        ("kafka-topics SERVER FILE --create --topic t", "Created topic t."),
        ("kafka-console-producer SERVER FILE --topic t --sync", ""),
        ("kafka-console-producer SERVER --producer.config alice --topic t --sync", ""),
        (&producer.replace("PROPERTY", "--producer-property"), ""),
        ("kafka-get-offsets SERVER FILE --topic t", "t:0:3"),
        (&format!("{consumer} FILE --group g"), "v\nv\nv\n"),
        (&format!("{consumer} --consumer.config alice"), "v\nv\nv\n"),
        (&format!("{consumer} {}", flags.replace("PROPERTY", "--command-property")), "v\nv\nv\n"),
        ("kafka-consumer-groups SERVER FILE --describe --group g", "CURRENT-OFFSET"),
        ("kafka-configs SERVER FILE --describe --broker 1", "Dynamic configs for broker 1"),
        ("kafka-configs SERVER FILE --describe --user alice", "SCRAM-SHA-512=iterations=4096"),
        ("kafka-acls SERVER FILE --list --cluster", "principal=User:alice"),
        ("kafka-cluster cluster-id SERVER FILE", "Cluster ID: "),
        (metadata, "LeaderId:"),
        ("kafka-broker-api-versions SERVER FILE", "SaslHandshake(17)"),
        ("cub kafka-ready SERVER -c alice 1 60", ""),
    ] {
        let line = line.replace("SERVER", &format!("--bootstrap-server {address}"));
        let line = line.replace("FILE", "--command-config alice");
        let printed = outcome(&mut rig.command(&line), "v\n").ok();
        assert!(printed.contains(due), "{line}: {printed}");
    }
}

#[test]
fn stronger_sources_of_properties_win() {
    let rig = Rig::start(&[]);
    for user in ["alice", "bob"] {
        rig.admin(&format!("topic create {user}"), "").ok();
        rig.add_user(user, &[&format!("-o describe --topic {user}")]);
        rig.write(user, &properties(&rig.scram(user)));
    }
    let provided = [
        ("config.providers", "env"),
        (
            "config.providers.env.class",
            "org.apache.kafka.common.config.provider.EnvVarConfigProvider",
        ),
    ];
    let provided =
        [with(rig.client("SECURE"), &provided), login("PLAIN", "alice", "${env:SECRET}")];
    rig.write("provided", &properties(&provided.concat()));
    let (_, jaas) = login("SCRAM-SHA-512", "bob", PASSWORD).remove(1);
    rig.write("jaas", &format!("KafkaClient {{ {jaas} }};"));
    rig.write("no-login", &properties(&rig.client("SECURE")));

    let file = ("KELDA_CLIENT_CONFIG", "alice");
    let bob =
        [file, ("KELDA_CLIENT_SASL_USERNAME", "bob"), ("KELDA_CLIENT_SASL_PASSWORD", PASSWORD)];
    let jaas = [("KAFKA_OPTS", "-Djava.security.auth.login.config=jaas")];
    let stock = format!("kafka-topics --list --bootstrap-server {}", rig.address("SECURE"));
    let cases: [(&str, &[_], _); 7] = [
        ("kelda topic list", &[file], "alice"),
        ("kelda topic list", &bob, "bob"),
        (&stock, &bob, "bob"),
        ("kelda topic list --command-config alice", &bob, "alice"),
        ("kelda topic list --command-config alice -X sasl.username=bob", &bob, "bob"),
        ("kelda topic list --command-config provided", &[("SECRET", PASSWORD)], "alice"),
        (
            "kelda topic list --command-config no-login -X sasl.mechanism=SCRAM-SHA-512",
            &jaas,
            "bob",
        ),
    ];
    for (line, variables, user) in cases {
        let visible = outcome(rig.command(line).envs(variables.iter().copied()), "").ok();
        assert_eq!(visible.trim(), user, "{line}");
    }
    let unset = outcome(&mut rig.command("kelda topic list --command-config provided"), "");
    unset.fails(1, &["sasl.jaas.config", "SECRET is not set"]);
}

#[test]
fn credentials_are_never_ignored_silently() {
    let rig = Rig::start(&[]);
    rig.add_user("alice", &[]);
    // A client of the SSL listener is a super user.
    let (admin, alice) = (rig.client("SSL"), rig.scram("alice"));
    let create = "kelda topic create t -X sasl.username=nobody -X sasl.password=wrong";
    rig.run(&admin, create, "").fails(2, &["sasl.username would be ignored", "SASL_SSL"]);
    assert_eq!(rig.admin("topic list", "").ok(), "");
    let password = rig.run(&alice, "kelda topic list -X sasl.password=other", "");
    password.fails(2, &["sasl.password would be ignored", "sasl.jaas.config"]);

    let key = [("bootstrap.servers", rig.address("PLAINTEXT")), ("ssl.keystore.location", "a.pem")];
    for (client, warning) in [
        ([admin, login("PLAIN", "alice", PASSWORD)].concat(), "ignored sasl.jaas.config"),
        (with(alice, &[("sasl.username", "bob")]), "ignored sasl.username"),
        (settings(&key), "ignored ssl.keystore.location"),
    ] {
        let listed = rig.run(&client, "kelda topic list", "");
        assert!(listed.error.contains(warning) && !listed.error.contains(PASSWORD), "{listed:?}");
        listed.ok();
    }
}

#[test]
fn misspelled_properties_are_reported() {
    let rig = Rig::start(&[]);
    let more = [
        ("ssl.trustore.password", PASSWORD),
        ("secuirty.protocol", "SASL_SSL"),
        ("sasl.kerberos.keytab", "a.keytab"),
        ("client.rack", "east"),
        ("linger.ms", "5"),
    ];
    let outcome = rig.run(&with(rig.client("SSL"), &more), "kelda topic list", "");
    let prefix = "kelda: ignored the unknown client property ";
    assert_eq!(
        Vec::from_iter(outcome.error.lines().map(|line| line.trim_start_matches(prefix))),
        [
            "sasl.kerberos.keytab",
            "secuirty.protocol; did you mean security.protocol?",
            "ssl.trustore.password; did you mean ssl.truststore.password?",
        ]
    );
    outcome.ok();
}

#[test]
fn errors_name_the_cause_and_the_fix() {
    let rig = Rig::start(&[("listener.name.sasl.sasl.enabled.mechanisms", "PLAIN")]);
    rig.add_user("alice", &[]);
    let at =
        |client: Settings, listener| with(client, &[("bootstrap.servers", rig.address(listener))]);
    let trusting = |file| with(rig.client("SSL"), &[("ssl.truststore.location", &rig.path(file))]);
    let secure = |login: Settings| [rig.client("SECURE"), login].concat();
    let wrong = format!("{PASSWORD}-wrong");
    let cases: [(Settings, &[&str]); 12] = [
        (at(Vec::new(), "SSL"), &["uses TLS", "security.protocol=SSL"]),
        (at(rig.client("SSL"), "PLAINTEXT"), &["does not use TLS", "security.protocol"]),
        (at(Vec::new(), "SASL"), &["SASL login (PLAIN)", "security.protocol=SASL_PLAINTEXT"]),
        (at(rig.client("SSL"), "SECURE"), &["requires a SASL login", "security.protocol=SASL_SSL"]),
        (at(rig.scram("alice"), "SSL"), &["does not use SASL", "security.protocol=SSL"]),
        (trusting("other-ca.pem"), &["not from a trusted CA", "ssl.truststore.location"]),
        (trusting("missing.pem"), &["ssl.truststore.location", "missing.pem"]),
        (rig.client("MTLS"), &["certificate"]),
        (
            secure(login("PLAIN", "alice", &wrong)),
            &["Authentication failed", "check the user name"],
        ),
        (secure(login("SCRAM-SHA-512", "alice", &wrong)), &["Authentication failed", "password"]),
        (
            [rig.client("SASL"), login("SCRAM-SHA-256", "alice", PASSWORD)].concat(),
            &["does not enable SCRAM-SHA-256", "one of: PLAIN"],
        ),
        (with(rig.client("SSL"), &[("security.protocol", "TLS")]), &["expected PLAINTEXT, SSL"]),
    ];
    for (client, parts) in &cases {
        rig.run(client, "kelda topic list", "").fails(1, parts);
    }
    // Kafka's tools wait a minute for a broker, but not after a rejected login.
    let list = format!("kafka-topics --list --bootstrap-server {}", rig.address("SECURE"));
    let rejected = rig.run(&secure(login("PLAIN", "alice", &wrong)), &list, "");
    assert!(!rejected.error.contains("retrying"), "{rejected:#?}");
    rejected.fails(1, &["Authentication failed"]);

    rig.admin("topic create t", "").ok();
    for (line, cause) in [
        ("topic describe t", "TOPIC"),
        ("topic create u", "TOPIC"),
        ("topic delete t", "TOPIC"),
        ("produce t", "TOPIC"),
        ("consume t -e", "TOPIC"),
        ("group describe g", "GROUP"),
        ("txn describe id", "TRANSACTIONAL_ID"),
        ("user list", "CLUSTER"),
        ("acl list", "CLUSTER"),
    ] {
        let denied = rig.run(&rig.scram("alice"), &format!("kelda {line}"), "v\n");
        denied.fails(1, &[&format!("{cause}_AUTHORIZATION_FAILED"), "kelda acl explain"]);
    }

    rig.add_user("writer", &["-o write --topic t"]);
    let writer = |line: &str, input: &str| rig.run(&rig.scram("writer"), line, input);
    writer("kelda topic describe t", "").fails(4, &["no ACL allows DESCRIBE_CONFIGS"]);
    writer("kelda topic list --long", "").fails(4, &["some sizes are missing"]);
    let old = r#"{"payload":"v","ts":1600000000000}"#;
    writer("kelda produce t --json", old).fails(1, &["retention.ms is hidden"]);
    writer("kelda produce t --json --accept-expired", old).ok();
}

#[test]
fn a_client_outlives_its_session() -> Result<()> {
    let rig = Rig::start(&[("connections.max.reauth.ms", "1500")]);
    rig.add_user("alice", &[]);
    let security = Security::from_properties(rig.scram("alice"))?;
    let mut client = Client::connect_with(rig.address("SECURE"), LIMIT, &security)?;
    // Three renewals take longer than two lifetimes.
    for _ in 0..3 {
        let is_due = wait_for(LIMIT, || client.must_reauthenticate().then_some(()));
        ensure!(is_due.is_some(), "the broker sent no session lifetime");
        assert_eq!(client.broker_count()?, 1);
    }
    rig.admin("user password alice", "changed").ok();
    rig.settle();
    wait_for(LIMIT, || client.must_reauthenticate().then_some(()));
    let error = client.broker_count().expect_err("the password is no longer valid");
    assert!(error.is_rejected(), "{error}");
    Ok(())
}

#[test]
fn benchmarks_run_over_tls_and_reauthenticate() {
    let rig = Rig::start(&[("connections.max.reauth.ms", "5000")]);
    rig.add_user("alice", &[EVERYTHING]);
    let bench = |client: &Settings, load: &str| {
        let printed = rig.run(client, &format!("kelda bench {load} -w 0 --json -q"), "").ok();
        serde_json::from_str::<Value>(&printed).expect("JSON")
    };
    // On a busy machine, a short run can end before its first login does.
    let completes_requests = |client: &Settings, load: &str| {
        assert!((0..10).any(|_| bench(client, load)["requests"].as_u64() > Some(0)), "{load}");
    };
    let alice = rig.scram("alice");
    for load in [
        // Longer than a session. A paced load could queue requests past the session's end.
        "requests --api metadata -n 1 -i 2 -d 6",
        "paced --rate 50 -d 0.5",
        "produce -d 0.5",
        "fetch --preload-mb 2 -d 1",
        "connections -n 3 -d 0.2",
        "handshakes -d 1",
        "handshakes --resume -d 1",
    ] {
        completes_requests(&alice, load);
    }
    assert_eq!(bench(&alice, "rebalance -m 4 -g 1 -r 1")["members"], 4);
    completes_requests(&rig.scram("nobody"), "handshakes --rejected -d 1");
    let accepted = rig.run(&alice, "kelda bench handshakes --rejected -w 0", "");
    accepted.fails(1, &["accepted the login"]);
}

#[test]
fn the_admin_listener_is_reached_with_tls_and_a_login() {
    if Kind::selected() == Kind::Kafka {
        return integration::harness::skip("does not apply to Apache Kafka");
    }
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let credentials = [("kelda.admin.username", "ops"), ("kelda.admin.password", PASSWORD)];
    let listener = [("kelda.admin.listener", &*admin), ("kelda.admin.security.protocol", "SSL")];
    let rig = Rig::start(&[listener, credentials].concat());
    let client = rig.client("SSL");
    rig.run(&client, &format!("kelda health --watch --admin https://{admin}"), "").ok();
    rig.run(&client, &format!("kelda health --admin {admin}"), "").fails(6, &["https://"]);
    let timeline = format!("kelda group timeline unknown --admin https://{admin}");
    rig.run(&client, &timeline, "").fails(1, &["kelda.admin.password"]);
    rig.run(&with(client, &credentials), &timeline, "").fails(3, &[]);
}
