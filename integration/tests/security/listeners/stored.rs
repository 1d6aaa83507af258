//! Stored dynamic security configs that a node cannot apply, and their deletion.

use std::fs;
use std::sync::Arc;

use anyhow::{Result, ensure};
use controller::bootstrap::prepare;
use controller::{Controller, ControllerConfig};
use integration::wire::requests::text;
use kelda_client::Security;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::{bootstrap_config, controller_endpoints};
use storage::disk::plain::PlainFs;

use super::node::{
    Node, PLAIN_JAAS, Pki, alter, alter_request, assert_fails, consume, create, produce,
};

/// Stores configs as Kafka's controller does, which accepts some that a Kelda node rejects.
fn store(node: &mut Node, resource: &str, configs: &[(&str, &str)]) -> Result<()> {
    node.start()?;
    node.stop()?;
    let config = BrokerConfig::load(Some(&node.file("server.properties")), &[])?;
    let fs = Arc::new(PlainFs::new());
    let identity = prepare(&bootstrap_config(&config), &*fs)?;
    let (dir, directory_id) = identity.metadata;
    let mut own = ControllerConfig::new(config.node_id, identity.cluster_id, dir, directory_id);
    own.controller_endpoints = controller_endpoints(&config);
    own.quorum = config.quorum;
    let controller = Controller::start(own, fs, |_, _| {})?;
    tokio::runtime::Builder::new_current_thread().build()?.block_on(async {
        let mut request = alter_request(configs);
        request.resources[0].resource_name = text(resource);
        let response = controller.ask(request).await;
        controller.shutdown().await;
        ensure!(response.responses[0].error_code == 0, "{response:?}");
        Ok(())
    })
}

#[test]
fn a_single_node_deletes_a_key_store_that_is_gone() -> Result<()> {
    const LOCATION: &str = "listener.name.ssl.ssl.keystore.location";
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    assert_fails(node.delete_configs(&[LOCATION]), "no cluster metadata");
    node.start()?;
    let (security, renewed) = (pki.client("SSL", &[])?, pki.issue("renewed", "CN=node")?);
    let mut client = node.connect("SSL", &security)?;
    create(&mut client, "t", &[1])?;
    produce(&mut client, "t", "kept")?;
    alter(&mut client, &[(LOCATION, &renewed)])?;
    // Another port leaves only the lock to protect the running node.
    let listeners = node.list(&["SSL", "CONTROLLER"]);
    node.set(&[("listeners", &listeners.replace(&node.address("CONTROLLER"), "127.0.0.1:0"))]);
    assert_fails(node.delete_configs(&[LOCATION]), "in use by another process");
    node.set(&[("listeners", &listeners)]);
    node.stop()?;

    fs::remove_file(renewed)?;
    assert_fails(node.start(), &format!("static settings: {LOCATION}. Fix the cause, or delete"));
    assert_fails(node.delete_configs(&[LOCATION, "absent"]), "has no dynamic config absent");
    assert_fails(node.start(), "--delete-config");
    let printed = node.delete_configs(&[LOCATION])?;
    assert!(printed.contains(&format!("deleted dynamic config {LOCATION}")), "{printed}");
    node.await_audit(&[("event", "configs_deleted")])?;
    node.start()?;
    assert_eq!(consume(&mut node.connect("SSL", &security)?, "t")?, ["kept"]);
    Ok(())
}

#[test]
fn a_provider_reference_never_becomes_a_password() -> Result<()> {
    const JAAS: &str = "listener.name.sasl_plaintext.plain.sasl.jaas.config";
    const REFERENCE: &str = "${file:/etc/secrets:admin}";
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER"])?;
    let jaas = PLAIN_JAAS.replace(';', &format!(" user_admin=\"{REFERENCE}\";"));
    store(&mut node, "1", &[(JAAS, &jaas)])?;
    assert_fails(node.start(), &format!("{JAAS}: config providers work only in static settings"));
    node.delete_configs(&[JAAS])?;
    node.start()?;
    let admin =
        [("sasl.mechanism", "PLAIN"), ("sasl.username", "admin"), ("sasl.password", REFERENCE)];
    let admin = pki.client("SASL_PLAINTEXT", &admin)?;
    assert_fails(node.connect("SASL_PLAINTEXT", &admin), "Authentication failed");
    node.connect("SASL_PLAINTEXT", &pki.user("SASL_PLAINTEXT", "PLAIN", "alice")?).map(drop)
}

#[test]
fn only_an_explicit_name_deletes_a_cluster_wide_config() -> Result<()> {
    const BUILDER: &str = "listener.name.ssl.principal.builder.class";
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["SSL", "CONTROLLER"])?;
    store(&mut node, "", &[(BUILDER, "com.example.Builder"), ("log.retention.ms", "-1")])?;
    let default = format!("default:{BUILDER}");
    assert_fails(node.start(), &format!("static settings: {default}. "));
    for name in [BUILDER, "default:log.retention.ms"] {
        assert_fails(node.delete_configs(&[name]), "nothing was deleted");
    }
    node.delete_configs(&[&default])?;
    node.start()
}

#[test]
fn an_added_listener_never_opens_with_half_of_its_configs() -> Result<()> {
    const URL: &str = "listener.name.sasl_ssl.oauthbearer.sasl.oauthbearer.jwks.endpoint.url";
    let pki = Pki::new()?;
    let mut node = Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("sasl.oauthbearer.expected.issuer", "idp"),
        ("sasl.oauthbearer.expected.audience", "kafka"),
    ]);
    let listeners = node.list(&["PLAINTEXT", "SASL_SSL", "CONTROLLER"]);
    let configs = [
        ("listeners", &*listeners),
        ("listener.name.sasl_ssl.sasl.enabled.mechanisms", "OAUTHBEARER"),
        (
            "listener.name.sasl_ssl.oauthbearer.sasl.jaas.config",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required;",
        ),
        (
            "listener.name.sasl_ssl.oauthbearer.sasl.server.callback.handler.class",
            "org.apache.kafka.common.security.oauthbearer.OAuthBearerValidatorCallbackHandler",
        ),
        (URL, &format!("file:{}", pki.path("keys"))),
    ];
    store(&mut node, "1", &configs)?;
    assert_fails(node.start(), &format!("{URL}: it works only as a static setting"));
    // The listener does not fall back to unsigned tokens.
    node.delete_configs(&[URL])?;
    assert_fails(node.start(), "sasl.oauthbearer.jwks.endpoint.url: must be set");
    node.delete_configs(&["listeners"])?;
    node.start()?;
    assert!(node.raw("SASL_SSL", &Security::default()).is_err());
    Ok(())
}
