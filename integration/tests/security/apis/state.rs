//! ACLs, users and tokens outlive the process and the controller that stored them.

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, Kind, eventually};
use integration::wire::Client;
use kafka_protocol::messages::*;
use kelda_sasl::Mechanism::ScramSha512;

use super::support::*;

/// An ACL and a user with one name, and a token of ann.
pub(crate) struct Stored {
    name: &'static str,
    token: CreateDelegationTokenResponse,
}

impl Stored {
    pub(crate) fn new(name: &'static str, node: &Broker, sasl: &SaslListener) -> Self {
        let mut client = node.connect();
        let creations = vec![acl(name, "User:ann", "127.0.0.0/8")];
        let created = client.call(3, &CreateAclsRequest::default().with_creations(creations));
        assert_eq!(created.results[0].error_code, 0);
        let upsertions = vec![credential(name, ScramSha512)];
        let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions);
        assert_eq!(client.call(0, &request).results[0].error_code, 0);
        let token = sasl.user("ann").call(3, &token_for("User", "bob"));
        assert_eq!(token.error_code, 0);
        Self { name, token }
    }

    /// Describes all three, logs in with the user and the token, and renews the token.
    pub(crate) fn check(&self, node: &Broker, sasl: &SaslListener) -> Result<()> {
        eventually(|| {
            let acls = Client::connect(&node.address())?.try_call(3, &all_acls())?.resources;
            let acl = acls.iter().find(|acl| acl.resource_name.as_str() == self.name);
            ensure!(acl.is_some_and(|it| it.acls[0].host.as_str() == "127.0.0.0/8"), "{acls:?}");
            sasl.scram_user(ScramSha512, self.name)?;
            sasl.token(&self.token)?;
            let mut bob = sasl.user("bob");
            let tokens = bob.try_call(3, &all_tokens())?.tokens;
            ensure!(tokens.iter().any(|it| it.hmac == self.token.hmac
                && it.principal_name.as_str() == "ann"
                && it.max_timestamp == self.token.max_timestamp_ms));
            ensure!(bob.try_call(2, &renewing(&self.token.hmac, -1))?.error_code == 0);
            Ok(())
        })
    }
}

#[test]
fn security_state_survives_failover_snapshots_and_restarts() -> Result<()> {
    let snapshots = [("metadata.log.max.record.bytes.between.snapshots", "1")];
    let mut cluster = Cluster::unstarted(3, &[&SECURED[..], &snapshots].concat());
    let sasl: Vec<_> = cluster.nodes.iter().map(|node| SaslListener::add_to(node, true)).collect();
    cluster.start_all();
    let leader = usize::try_from(cluster.controller() - 1)?;
    let follower = (leader + 1) % 3;
    let before = Stored::new("before", &cluster.nodes[follower], &sasl[follower]);
    cluster.nodes[leader].kill();
    before.check(&cluster.nodes[follower], &sasl[follower])?;
    let after = Stored::new("after", &cluster.nodes[follower], &sasl[follower]);
    cluster.nodes[leader].start_again();
    for (node, sasl) in cluster.nodes.iter().zip(&sasl) {
        after.check(node, sasl)?;
        // The first snapshot from now on may have started earlier.
        for _ in 0..2 {
            node.clear_log();
            eventually(|| {
                node.has_logged("metadata snapshot written").then_some(()).context("no snapshot")
            })?;
        }
    }
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.start_all();
    for (node, sasl) in cluster.nodes.iter().zip(&sasl) {
        before.check(node, sasl)?;
        after.check(node, sasl)?;
    }
    Ok(())
}

#[test]
fn a_token_has_the_configured_key_and_lifetimes() {
    let settings = [
        ("delegation.token.secret.key", "key"),
        ("delegation.token.expiry.time.ms", "70000"),
        ("delegation.token.max.lifetime.ms", "90000"),
    ];
    let (_broker, sasl) = SaslListener::start(Kind::selected(), &settings);
    let token = sasl.user("ann").call(3, &token_for("User", "bob"));
    assert_eq!(token.hmac, kelda_sasl::token_hmac("key", &token.token_id));
    let ends = [token.expiry_timestamp_ms, token.max_timestamp_ms];
    assert_eq!(ends.map(|end| end - token.issue_timestamp_ms), [70_000, 90_000]);
}

#[test]
fn the_controller_removes_expired_tokens() -> Result<()> {
    let interval = [("delegation.token.expiry.check.interval.ms", "1")];
    let (_broker, sasl) =
        SaslListener::start(Kind::selected(), &[&SECURED[..], &interval].concat());
    let mut ann = sasl.user("ann");
    assert_eq!(ann.call(3, &token_for("User", "bob").with_max_lifetime_ms(1)).error_code, 0);
    let kept = ann.call(3, &token_for("User", "bob"));
    eventually(|| {
        let tokens = ann.try_call(3, &all_tokens())?.tokens;
        ensure!(tokens.iter().map(|token| &token.token_id).eq([&kept.token_id]), "{tokens:?}");
        Ok(())
    })
}

#[test]
fn records_that_are_too_large_for_the_metadata_log_are_rejected() {
    let (mut broker, sasl) = SaslListener::start(Kind::Kelda, &SECURED);
    let mut request = token_for("User", &"n".repeat(32_767));
    assert_eq!(sasl.user("ann").call(3, &request).error_code, 42);
    request.renewers = vec![token_for("User", &"n".repeat(30_000)).renewers.remove(0); 40];
    assert_eq!(sasl.user("ann").call(3, &request).error_code, 42);
    let upsertions = vec![credential("sam", ScramSha512).with_salt(vec![0; 40_000].into())];
    let request = AlterUserScramCredentialsRequest::default().with_upsertions(upsertions);
    assert_eq!(broker.connect().call(0, &request).results[0].error_code, 93);
    let longest = format!("User:{}", "n".repeat(32_762));
    let creations = vec![acl(&longest, &longest, &longest)];
    let created = broker.connect().call(3, &CreateAclsRequest::default().with_creations(creations));
    assert_eq!(created.results[0].error_code, 0);
    broker.stop();
    broker.start_again();
    assert_eq!(broker.connect().call(1, &all_acls()).resources[0].resource_name.as_str(), longest);
}

#[test]
fn version_0_has_only_literal_patterns() -> Result<()> {
    let broker = Broker::start_kind(Kind::Kelda, &SECURED);
    let mut client = broker.connect();
    let prefixed = vec![acl("t", "User:b", "*").with_resource_pattern_type(4)];
    client.call(3, &CreateAclsRequest::default().with_creations(prefixed));
    let mut call = |key, body: &[&[u8]]| -> Result<Vec<u8>> {
        client.send_body(key, 0, 1, &body.concat())?;
        // The correlation id and the throttle time come first.
        Ok(client.read_frame()?[8..].to_vec())
    };
    let (one, topic, entry): (&[u8], &[u8], &[u8]) =
        (b"\0\0\0\x01", b"\x02\0\x01t", b"\0\x06User:a\0\x01*\x03\x03");
    let (any, null): (&[u8], &[u8]) = (b"\x01\xff\xff\xff\xff\xff\xff\x01\x01", b"\0\0\xff\xff");
    assert_eq!(call(30, &[one, topic, entry])?, [one, &[0; 4]].concat());
    assert_eq!(call(29, &[any])?, [&[0; 4], one, topic, one, entry].concat());
    assert_eq!(call(31, &[one, any])?, [one, null, one, null, topic, entry].concat());
    assert_eq!(client.call(3, &all_acls()).resources[0].pattern_type, 4);
    Ok(())
}

#[test]
fn the_owner_of_a_token_must_be_a_user() {
    let (_broker, sasl) = SaslListener::start(Kind::Kelda, &SECURED[2..]);
    for (kind, code) in [(Some("User"), 0), (Some("Group"), 67), (Some("User:x"), 67), (None, 67)] {
        let request = token_for("User", "bob")
            .with_owner_principal_type(kind.map(Into::into))
            .with_owner_principal_name(Some("admin".into()));
        assert_eq!(sasl.user("eve").call(3, &request).error_code, code, "{kind:?}");
    }
}

/// Kafka returns the same codes, but takes quadratic time for such requests.
#[test]
fn a_request_creates_or_deletes_at_most_10_000_acls() {
    let broker = Broker::start_kind(Kind::Kelda, &SECURED);
    let mut client = broker.connect();
    let acls: Vec<_> = (0..=10_000).map(|n| acl(&n.to_string(), "User:x", "*")).collect();
    for (creations, code) in [(&acls[..], 44), (&acls[1..], 0), (&acls[..], 0)] {
        let request = CreateAclsRequest::default().with_creations(creations.to_vec());
        let results = client.call(3, &request).results;
        assert!(results.len() == creations.len() && results.iter().all(|it| it.error_code == code));
    }
    let first = all_acls().with_resource_name_filter(Some("0".into()));
    for (filter, expected) in [(all_acls(), (42, 0)), (first, (0, 1)), (all_acls(), (0, 10_000))] {
        let result = client.call(3, &deleting(&[filter])).filter_results.remove(0);
        assert_eq!((result.error_code, result.matching_acls.len()), expected);
    }
}
