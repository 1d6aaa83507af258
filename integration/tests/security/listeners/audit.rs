//! The growth of the audit log, and what a client without credentials learns about users.

use std::collections::BTreeSet;
use std::fs;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use integration::harness::eventually;
use integration::wire::requests::text;
use integration::wire::router::success;
use kafka_protocol::messages as m;
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use serde_json::Value;

use super::node::{Node, Pki, create};

fn start(pki: &Pki) -> Result<Node> {
    let mut node = Node::new(1, pki, &["SASL_PLAINTEXT", "SSL", "CONTROLLER"])?;
    node.set(&[
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("super.users", "User:node;User:alice"),
        ("security.inter.broker.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512"),
    ]);
    node.start()?;
    Ok(node)
}

/// Stops the node, which flushes the log, and returns the events.
fn events(mut node: Node) -> Result<Vec<Value>> {
    node.stop()?;
    let log = fs::read_to_string(node.file("audit.log"))?;
    Ok(log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?)
}

#[test]
fn clients_without_permissions_get_a_budget_and_every_event_is_counted() -> Result<()> {
    const REPEATS: u64 = 500;
    let pki = Pki::new()?;
    let (node, began) = (start(&pki)?, Instant::now());
    let (bob, anonymous) = (pki.user("SASL_PLAINTEXT", "PLAIN", "bob")?, pki.client("SSL", &[])?);
    for _ in 0..REPEATS {
        node.connect("SSL", &anonymous)?;
        let mut client = node.connect("SASL_PLAINTEXT", &bob)?;
        assert_ne!(client.call(&m::ExpireDelegationTokenRequest::default())?.error_code, 0);
        assert_ne!(client.call(&m::ListPartitionReassignmentsRequest::default())?.error_code, 0);
    }
    let alice = pki.user("SASL_PLAINTEXT", "PLAIN", "alice")?;
    create(&mut node.connect("SASL_PLAINTEXT", &alice)?, "after", &[1])?;

    let events = events(node)?;
    let budget = (65 << 10) + 512 * (usize::try_from(began.elapsed().as_secs())? + 1);
    let mut counted = 0;
    for (kind, principal) in [
        ("authentication", "User:ANONYMOUS"),
        ("authentication", "User:bob"),
        ("change", "User:bob"),
        ("authorization", "User:bob"),
    ] {
        let lines = events.iter().filter(|it| it["event"] == kind && it["principal"] == principal);
        let bytes: usize = lines.clone().map(|it| it.to_string().len()).sum();
        assert!(bytes <= budget, "{kind} of {principal}: {bytes} bytes");
        counted += lines.map(|it| 1 + it["suppressed"].as_u64().unwrap_or(0)).sum::<u64>();
    }
    let dropped: u64 = events.iter().filter_map(|it| it["count"].as_u64()).sum();
    assert_eq!(counted + dropped, 4 * REPEATS);
    assert!(events.iter().any(|it| it["changes"][0]["topic"] == "after"));
    Ok(())
}

#[test]
fn unknown_users_get_the_salts_and_iterations_of_real_users() -> Result<()> {
    let pki = Pki::new()?;
    let node = start(&pki)?;
    let mut admin =
        node.connect("SASL_PLAINTEXT", &pki.user("SASL_PLAINTEXT", "PLAIN", "alice")?)?;
    let challenge = |user: String| -> Result<(usize, i32)> {
        let mut raw = node.raw("SASL_PLAINTEXT", &kelda_client::Security::default())?;
        raw.call(1, &m::SaslHandshakeRequest::default().with_mechanism(text("SCRAM-SHA-512")))?;
        let first = format!("n,,n={user},r=nonce");
        let first = m::SaslAuthenticateRequest::default().with_auth_bytes(first.into());
        let response = String::from_utf8(raw.call(2, &first)?.auth_bytes.into())?;
        let (_, rest) = response.split_once(",s=").context("no salt")?;
        let (salt, iterations) = rest.split_once(",i=").context("no iterations")?;
        Ok((BASE64_STANDARD.decode(salt)?.len(), iterations.parse()?))
    };
    let mut real = BTreeSet::new();
    for (user, length, iterations) in [("ann", 64, 4_096), ("bob", 24, 8_192)] {
        let credential = ScramCredentialUpsertion::default()
            .with_name(text(user))
            .with_mechanism(2)
            .with_iterations(iterations)
            .with_salt(vec![0xf0; length].into())
            .with_salted_password(vec![1; 64].into());
        let request = m::AlterUserScramCredentialsRequest::default();
        let response = admin.call(&request.with_upsertions(vec![credential]))?;
        success("AlterUserScramCredentials", response.results[0].error_code)?;
        real.insert((length, iterations));
        eventually(|| {
            let unknown = (0..40).map(|index| challenge(format!("unknown-{index}")));
            let unknown = unknown.collect::<Result<BTreeSet<_>>>()?;
            ensure!(unknown == real, "{unknown:?}");
            Ok(())
        })?;
    }
    Ok(())
}
