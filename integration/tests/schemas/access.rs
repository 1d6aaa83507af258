//! Logins, ACLs and the audit log.

use std::fs;
use std::time::Duration;

use anyhow::{Result, ensure};
use base64::prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD, Engine};
use integration::harness::registry::{PASSWORD, Registry};
use integration::harness::{UNSECURED_VALIDATOR, eventually, retry_write};
use integration::wire::batch::now_ms;
use kafka_protocol::messages::CreateDelegationTokenRequest;
use kelda_client::client::Client;
use serde_json::{Value, json};

use super::api::{assert_fails, schema};

fn scram_login(user: &str) -> String {
    let module = "org.apache.kafka.common.security.scram.ScramLoginModule";
    format!(r#"{module} required username="{user}" password="{PASSWORD}";"#)
}

#[test]
fn passwords_tokens_and_certificates_name_the_same_user() -> Result<()> {
    let module = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required \
        unsecuredLoginStringClaim_sub=\"node\";";
    let settings = [
        ("sasl.enabled.mechanisms", "SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER"),
        ("listener.name.sasl_ssl.oauthbearer.sasl.jaas.config", module),
        (
            "listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class",
            UNSECURED_VALIDATOR,
        ),
        ("listener.name.kelda_schema_registry.ssl.client.auth", "requested"),
        ("kelda.schema.registry.security.protocol", "SSL"),
        ("delegation.token.secret.key", "key"),
    ];
    let registry = Registry::start_secured(1, &settings)?;
    registry.add_user("alice", &["-o write -t own"])?;
    let bearer = |seconds_left: i64| {
        let now = now_ms() / 1_000;
        let claims = json!({"sub": "alice", "iat": now - 900, "exp": now + seconds_left});
        let [head, claims] = [json!({"alg": "none"}), claims]
            .map(|it| BASE64_URL_SAFE_NO_PAD.encode(it.to_string()));
        registry.http(1).with_header("Authorization", &format!("Bearer {head}.{claims}."))
    };
    let security = kelda_client::Security::from_properties([
        ("security.protocol", "SASL_SSL"),
        ("ssl.truststore.location", &registry.file("ca.pem")),
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.jaas.config", &scram_login("alice")),
    ])?;
    let mut client =
        Client::connect_with(registry.sasl_bootstrap(), Duration::from_secs(30), &security)?;
    let token = client.call(&CreateDelegationTokenRequest::default().with_max_lifetime_ms(-1))?;
    registry.cluster.await_metadata()?;
    let basic = |user: &str, password: &str| registry.http(1).with_login(user, password);
    for mut http in [
        basic("alice", PASSWORD),
        basic(&token.token_id, &BASE64_STANDARD.encode(&token.hmac)),
        bearer(600),
        registry.http(1).with_certificate(&registry.file("alice.pem")),
    ] {
        assert_eq!(http.register("own-value", &schema("a"))?, 1);
        assert_fails(http.register("other-value", &schema("a")), "needs WRITE on topic 'other'");
    }
    let refused =
        [registry.http(1), basic("alice", "wrong"), basic(&token.token_id, "wrong"), bearer(-600)];
    for mut http in refused {
        assert_fails(http.get("/schemas/ids/1"), ": 401");
    }
    registry.kelda("user delete alice")?;
    registry.cluster.await_metadata()?;
    assert_fails(basic("alice", PASSWORD).get("/schemas/ids/1"), ": 401");
    Ok(())
}

#[test]
fn each_change_needs_its_acl_and_is_audited() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let audit = directory.path().join("audit.log").display().to_string();
    let registry = Registry::start_secured(1, &[("kelda.audit.log.file", &audit)])?;
    registry.http(1).with_login("admin", PASSWORD).register("t-value", &schema("a"))?;
    registry.add_user("alice", &[])?;
    let mut http = registry.http(1).with_login("alice", PASSWORD);
    assert_eq!(http.get("/subjects")?, json!([]));
    for (grant, method, path, body) in [
        ("-o read -t t", "GET", "/schemas/ids/1", Value::Null),
        ("-o write -t t", "POST", "/subjects/t-value/versions", schema("b")),
        ("-o alter-configs -t t", "PUT", "/config/t-value", json!({"compatibility": "FULL"})),
        ("-o delete -t t", "DELETE", "/subjects/t-value", Value::Null),
        ("-o alter-configs --cluster", "PUT", "/mode", json!({"mode": "READONLY"})),
    ] {
        assert_fails(http.ok(method, path, &body), "40301");
        registry.add_user("alice", &[grant])?;
        http.ok(method, path, &body)?;
    }
    eventually(|| {
        let text = fs::read_to_string(&audit)?;
        let events = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let own =
            events.filter(|it| it["api"] == "SchemaRegistry" && it["principal"] == "User:alice");
        let seen =
            Value::from_iter(own.map(|it| {
                it.get("operation").unwrap_or_else(|| &it["changes"][0]["action"]).clone()
            }));
        let expected = "DESCRIBE WRITE register ALTER_CONFIGS set DELETE delete ALTER_CONFIGS set";
        ensure!(seen == Value::from_iter(expected.split(' ')), "{seen}");
        Ok(())
    })
}

#[test]
fn brokers_need_only_cluster_action() -> Result<()> {
    let mut registry = Registry::start_secured(2, &[])?;
    eventually(|| registry.router().coordinator(0, "group"))?;
    registry.add_user("node", &["-o cluster-action --cluster"])?;
    registry.cluster.crash();
    for node in &registry.cluster.nodes {
        node.set("inter.broker.listener.name", "SASL_SSL");
        node.set("sasl.mechanism.inter.broker.protocol", "SCRAM-SHA-512");
        node.set("listener.name.sasl_ssl.scram-sha-512.sasl.jaas.config", &scram_login("node"));
    }
    registry.cluster.start_all();
    for node in [1, 2] {
        let mut http = registry.http(node).with_login("admin", PASSWORD);
        assert_eq!(retry_write(|| http.register("s", &schema(&format!("f{node}"))))?, node);
    }
    Ok(())
}
