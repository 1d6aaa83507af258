//! A connection ends with the SCRAM credential or the delegation token of its login.

use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::{Broker, Kind};
use integration::wire::requests::{fetch_request, text};
use integration::wire::{Client, create_topic};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialDeletion;
use kafka_protocol::messages::*;
use kelda_sasl::Mechanism::{self, ScramSha256, ScramSha512};

use super::support::*;

const TOKENS: [(&str, &str); 1] = [("delegation.token.secret.key", SECRET_KEY)];
const LIMIT: Duration = Duration::from_secs(30);

fn store(node: &Broker, user: &str, mechanism: Mechanism, iterations: i32) {
    let upsertions = vec![credential(user, mechanism).with_iterations(iterations)];
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions);
    assert_eq!(node.connect().call(0, &request).results[0].error_code, 0);
}

fn delete(client: &mut Client, user: &str, mechanism: i8) {
    let deletion = ScramCredentialDeletion::default().with_name(text(user));
    let request = AlterUserScramCredentialsRequest::default()
        .with_deletions(vec![deletion.with_mechanism(mechanism)]);
    assert_eq!(client.call(0, &request).results[0].error_code, 0);
}

fn is_served(client: &mut Client) -> bool {
    client.try_call(0, &ApiVersionsRequest::default()).is_ok()
}

#[test]
fn a_deletion_closes_the_connections_of_its_credential_and_a_new_password_none() -> Result<()> {
    let (node, sasl, controller) = SaslListener::start_two(&TOKENS);
    let topic = create_topic(&mut node.connect(), "t", 1);
    for (user, mechanism) in [("leaver", ScramSha256), ("leaver", ScramSha512), ("x", ScramSha256)]
    {
        store(&node, user, mechanism, 4096);
    }
    let log_in = |listener: &SaslListener| listener.scram_user(ScramSha256, "leaver");
    let mut ended = [log_in(&sasl)?, log_in(&sasl)?, log_in(&controller)?];
    let mut last = sasl.scram_user(ScramSha512, "leaver")?;
    let token = last.call(3, &token_for("User", "bob"));
    let mut kept = [sasl.token(&token)?, sasl.scram_user(ScramSha256, "x")?];

    store(&node, "leaver", ScramSha256, 8192);
    ensure!(ended.iter_mut().all(is_served), "a new password has closed a connection");
    ended[0].send(12, &fetch_request(&topic, 0, 0).with_max_wait_ms(600_000))?;
    delete(&mut node.connect(), "leaver", 1);
    store(&node, "leaver", ScramSha256, 4096);
    for client in &mut ended {
        ensure!(client.is_closed_within(LIMIT)?);
    }
    ensure!(is_served(&mut last) && kept.iter_mut().all(is_served));
    ensure!(is_served(&mut log_in(&sasl)?), "the new user of that name is not served");

    // The user's own request still gets its response.
    delete(&mut node.connect(), "leaver", 1);
    delete(&mut last, "leaver", 2);
    let [of_token, of_other] = &mut kept;
    ensure!(last.is_closed_within(LIMIT)? && of_token.is_closed_within(LIMIT)?);
    ensure!(sasl.token(&token).is_err() && is_served(of_other));
    Ok(())
}

/// The PLAIN login stands for a request that has left its broker before the deletion.
#[test]
fn a_deleted_user_gets_no_last_token() {
    let (node, sasl) = SaslListener::start(Kind::Kelda, &TOKENS);
    let mut ann = sasl.user("ann");
    store(&node, "ann", ScramSha256, 4096);
    delete(&mut node.connect(), "ann", 1);
    let not_allowed = 64;
    assert_eq!(ann.call(3, &token_for("User", "bob")).error_code, not_allowed);
    store(&node, "ann", ScramSha256, 4096);
    assert_eq!(ann.call(3, &token_for("User", "bob")).error_code, 0);
}

#[test]
fn a_connection_follows_the_expiry_of_its_token() -> Result<()> {
    let (_node, sasl) = SaslListener::start(Kind::Kelda, &TOKENS);
    let mut ann = sasl.user("ann");
    let tokens = [(); 3].map(|()| ann.call(3, &token_for("User", "bob")));
    let [renewed, timed, removed] = tokens.each_ref().map(|it| sasl.token(it));
    let (mut renewed, mut timed, mut removed) = (renewed?, timed?, removed?);
    ensure!(ann.call(2, &expiring(&tokens[2].hmac, -1)).error_code == 0);
    ensure!(removed.is_closed_within(LIMIT)?);

    ensure!(ann.call(2, &expiring(&tokens[0].hmac, 3_000)).error_code == 0);
    ensure!(ann.call(2, &renewing(&tokens[0].hmac, -1)).error_code == 0);
    ensure!(ann.call(2, &expiring(&tokens[1].hmac, 3_000)).error_code == 0);
    ensure!(timed.is_closed_within(LIMIT)? && is_served(&mut renewed));
    Ok(())
}
