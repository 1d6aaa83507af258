//! Sends the same requests to Apache Kafka and to Kelda under the same ACLs, and compares the
//! responses: first for a matrix of all APIs and four kinds of user, then for random ACL sets.
//!
//! - `KELDA_TEST_ACL_SETS` selects the seeds of the random sets, such as `0-1000` (the end is
//!   excluded).
//! - `KELDA_TEST_ALLOW_EVERYONE=true` sets `allow.everyone.if.no.acl.found`, and skips the matrix.

use std::collections::BTreeMap;
use std::env;

use anyhow::{Context, Result, ensure};
use controller::acl::{AclOperation, ResourceType};
use integration::differences::{self, IntendedDifference};
use integration::harness::Kind;
use protocol_compat::access::{Access, Resource};
use protocol_compat::api_table::{APIS, Api, ApiSpec, ListenerKind};
use serde_json::Value;

use super::acls::{self, allow, deny};
use super::compare::compare;
use super::fixture::{self, DOOMED_TOPIC, Fixture};
use super::node::{CLOSED, Node, UNAUTHENTICATED, api, errors};
use super::normalise::{align_fetch, visit};
use super::probes::{DOOMED_ID, Expect, Probe, probes};
use super::{int, items};

const AUTHORIZATION_ERRORS: [i64; 5] = [29, 30, 31, 53, 65];
const RESOURCE_TYPES: [ResourceType; 6] = [
    ResourceType::Topic,
    ResourceType::Group,
    ResourceType::Cluster,
    ResourceType::TransactionalId,
    ResourceType::DelegationToken,
    ResourceType::User,
];
/// Has ALLOW and DENY entries for everything.
const DENIED: &str = "denied";
/// Has no ACL.
const STRANGER: &str = "stranger";
/// The user of the random ACL sets.
const ALICE: &str = "alice";

/// Whether ACLs change the API's successful responses too.
fn is_filtered(api: Api) -> bool {
    matches!(
        api,
        Api::Metadata
            | Api::OffsetFetch
            | Api::DescribeGroups
            | Api::ListGroups
            | Api::CreateTopics
            | Api::DeleteTopics
            | Api::DescribeLogDirs
            | Api::DescribeDelegationToken
            | Api::DescribeCluster
            | Api::DescribeTransactions
            | Api::ListTransactions
            | Api::ConsumerGroupDescribe
            | Api::DescribeTopicPartitions
            | Api::ShareGroupDescribe
            | Api::StreamsGroupDescribe
            | Api::DescribeShareGroupOffsets
            | Api::DeleteShareGroupOffsets
    )
}

fn is_denied(response: &Value) -> bool {
    errors(response).iter().any(|code| AUTHORIZATION_ERRORS.contains(code))
}

fn schema_name(spec: &ApiSpec) -> &'static str {
    if spec.api == Api::QuorumFetch { "Fetch" } else { spec.wire.name }
}

/// Each API on each listener that serves it.
fn routes() -> impl Iterator<Item = (&'static ApiSpec, ListenerKind)> {
    let both = APIS
        .iter()
        .flat_map(|spec| [(spec, ListenerKind::Broker), (spec, ListenerKind::Controller)]);
    both.filter(|(spec, listener)| spec.route.includes(*listener))
}

/// The versions that both brokers serve.
fn versions(spec: &ApiSpec) -> std::ops::RangeInclusive<i16> {
    let kafka = &api(schema_name(spec)).versions;
    spec.wire.min.max(*kafka.start())..=spec.wire.max.min(*kafka.end())
}

/// The user who has exactly the ACLs that the API table names for an API.
fn allowed_user(spec: &ApiSpec) -> String {
    format!("allowed{}", spec.wire.name)
}

fn acls_of(spec: &ApiSpec) -> Result<Vec<Value>> {
    let user = allowed_user(spec);
    let mut acls = Vec::new();
    match spec.access {
        Access::InterBroker => {
            acls.push(allow(&user, AclOperation::ClusterAction, ResourceType::Cluster, "*"));
        }
        Access::Needs(needs) => {
            for (operation, resource) in needs {
                let operation =
                    AclOperation::from_name(&format!("{operation:?}")).context("operation")?;
                let kinds = match resource {
                    Resource::Config => RESOURCE_TYPES[..3].to_vec(),
                    _ => vec![
                        ResourceType::from_name(&format!("{resource:?}")).context("resource")?,
                    ],
                };
                acls.extend(kinds.into_iter().map(|kind| allow(&user, operation, kind, "*")));
            }
        }
        _ => {}
    }
    Ok(acls)
}

/// Removes what differs between two runs of one broker, or does not depend on ACLs.
fn reduce(api: Api, response: &mut Value) {
    let mut keep = |list: &str, fields: &[&str]| {
        let items = response.get_mut(list).and_then(Value::as_array_mut).into_iter().flatten();
        for item in items.filter_map(Value::as_object_mut) {
            if item.get("ErrorCode").is_none_or(|code| code == 0) {
                item.retain(|name, _| fields.contains(&name.as_str()));
            }
        }
    };
    match api {
        Api::DescribeLogDirs => keep("Results", &["ErrorCode"]),
        Api::DescribeDelegationToken => keep("Tokens", &["PrincipalName"]),
        Api::DescribeCluster => keep("Brokers", &["BrokerId"]),
        Api::DescribeConfigs => keep("Results", &["ErrorCode", "ResourceType", "ResourceName"]),
        Api::ListGroups => keep("Groups", &["GroupId"]),
        Api::ConsumerGroupDescribe | Api::ShareGroupDescribe | Api::StreamsGroupDescribe => {
            keep("Groups", &["ErrorCode", "GroupId", "AuthorizedOperations"]);
        }
        // The order must not depend on ids, which Kelda hides from more principals.
        Api::AlterShareGroupOffsets => {
            if let Some(topics) = response.get_mut("Responses").and_then(Value::as_array_mut) {
                topics.sort_by_key(|topic| topic["TopicName"].to_string());
            }
        }
        Api::CreateTopics => {
            for topic in
                response.get_mut("Topics").and_then(Value::as_array_mut).into_iter().flatten()
            {
                topic["Configs"] = (!items(&topic["Configs"]).is_empty()).into();
                topic["TopicId"].take();
            }
        }
        _ => {}
    }
}

fn replace(message: &mut Value, from: &Value, to: &Value) {
    visit("", message, &mut |_, value| {
        if value == from {
            value.clone_from(to);
        }
    });
}

/// Renames the messages of authorization errors, so that no intended difference excuses them.
fn pin_messages(value: &mut Value) {
    match value {
        Value::Array(items) => items.iter_mut().for_each(pin_messages),
        Value::Object(fields) => {
            if fields.get("ErrorCode").is_some_and(|code| AUTHORIZATION_ERRORS.contains(&int(code)))
                && let Some(mut message) = fields.remove("ErrorMessage")
            {
                // Kafka prints its request object between "Request" and "needs".
                if let Some((_, needs)) = message.as_str().and_then(|it| it.rsplit_once(" needs "))
                {
                    message = needs.into();
                }
                fields.insert("Denial".to_owned(), message);
            }
            fields.values_mut().for_each(pin_messages);
        }
        _ => {}
    }
}

struct Pair {
    kafka: Node,
    kelda: Node,
    fixture: Fixture,
    /// On Kafka and on Kelda.
    doomed_ids: [Value; 2],
    intended: Vec<IntendedDifference>,
    /// An example of each kind of failure.
    failures: BTreeMap<String, String>,
    compared: usize,
    denials: usize,
}

impl Pair {
    fn start(allow_everyone: &str) -> Result<Self> {
        let allowed: Vec<_> = APIS.iter().map(allowed_user).collect();
        let users: Vec<_> =
            allowed.iter().map(String::as_str).chain([DENIED, STRANGER, ALICE]).collect();
        let lines = include_str!("../../interop/differential/broker.properties").lines();
        let mut settings: Vec<_> = lines
            .filter(|line| !line.starts_with('#'))
            .filter_map(|it| it.split_once('='))
            .collect();
        // The fixture's members send no heartbeats, and its transaction stays open.
        for (_, value) in
            settings.iter_mut().filter(|(name, _)| name.ends_with("session.timeout.ms"))
        {
            *value = "36000000";
        }
        settings.extend([
            ("transaction.max.timeout.ms", "36000000"),
            ("delegation.token.secret.key", "test-key"),
            ("allow.everyone.if.no.acl.found", allow_everyone),
        ]);
        let mut kafka = Node::start(Kind::Kafka, &users, &settings);
        settings.push(("kelda.cores", "3"));
        let mut kelda = Node::start(Kind::Kelda, &users, &settings);
        let fixture = Fixture::create(&mut kafka)?;
        ensure!(Fixture::create(&mut kelda)? == fixture);
        let doomed_ids = [
            fixture::create_topic(&mut kafka, DOOMED_TOPIC)?,
            fixture::create_topic(&mut kelda, DOOMED_TOPIC)?,
        ];
        let (intended, failures) = (differences::intended()?, BTreeMap::new());
        Ok(Self { kafka, kelda, fixture, doomed_ids, intended, failures, compared: 0, denials: 0 })
    }

    fn install(&mut self, acls: &[Value]) -> Result<()> {
        acls::install(&mut self.kafka, acls)?;
        acls::install(&mut self.kelda, acls)
    }

    /// Compares the responses to one probe, and returns Kelda's.
    fn compare(
        &mut self,
        case: &str,
        user: &str,
        (spec, listener): (&ApiSpec, ListenerKind),
        version: i16,
        probe: &Probe,
    ) -> Result<Value> {
        let name = schema_name(spec);
        let call = |node: &mut Node, doomed_id: &Value| -> Result<Value> {
            if let Some(request) = &probe.session {
                node.call(user, listener, "ShareFetch", version, request)?;
            }
            let mut request = probe.request.clone();
            replace(&mut request, &DOOMED_ID.into(), doomed_id);
            let mut response = node.call(user, listener, name, version, &request)?;
            replace(&mut response, doomed_id, &DOOMED_ID.into());
            reduce(spec.api, &mut response);
            pin_messages(&mut response);
            Ok(response)
        };
        let place = format!("{case}, {listener:?} listener, {name} v{version}");
        // A response that cannot be decoded differs from any other.
        let failed = |error: anyhow::Error| Value::from(format!("{error:#}"));
        let mut kafka = call(&mut self.kafka, &self.doomed_ids[0]).unwrap_or_else(failed);
        let mut kelda = call(&mut self.kelda, &self.doomed_ids[1]).unwrap_or_else(failed);
        if let Some(error) = [&kafka, &kelda].into_iter().find(|it| it.is_string() && *it != CLOSED)
        {
            self.fail(format!("{name} failed"), format!("{place}: {error}"));
            return Ok(kelda.clone());
        }
        // Kafka's controllers advertise these two APIs, but have no handler for them.
        if listener == ListenerKind::Controller
            && matches!(spec.api, Api::DescribeDelegationToken | Api::DescribeUserScramCredentials)
            && kafka["ErrorCode"] == -1
        {
            return Ok(kelda);
        }
        if spec.api == Api::Fetch {
            align_fetch(&probe.request, &mut kafka, &mut kelda);
        }
        // The differential test compares the responses that authorization has no part in.
        let mut found = Vec::new();
        if is_filtered(spec.api) || [&kafka, &kelda].iter().any(|it| is_denied(it) || *it == CLOSED)
        {
            compare(name, &kafka, &kelda, &mut found);
        }
        found.retain(|it| {
            !self.intended.iter().any(|row| row.matches(&it.path, &it.kafka, &it.kelda))
        });
        for it in found {
            self.fail(
                it.kind(),
                format!("{place}\n  Kafka {:.300}\n  Kelda {:.300}", it.kafka, it.kelda),
            );
        }
        self.compared += 1;
        self.denials += usize::from(is_denied(&kafka));
        if spec.api == Api::DeleteTopics {
            let nodes = [(&mut self.kafka, &kafka), (&mut self.kelda, &kelda)];
            for ((node, response), id) in nodes.into_iter().zip(&mut self.doomed_ids) {
                if items(&response["Responses"]).iter().any(|topic| topic["ErrorCode"] == 0) {
                    *id = fixture::create_topic(node, DOOMED_TOPIC)?;
                }
            }
        }
        Ok(kelda)
    }

    fn fail(&mut self, kind: String, example: String) {
        self.failures.entry(kind).or_insert(example);
    }

    fn run_matrix(&mut self) -> Result<()> {
        let mut acls = Vec::new();
        for kind in RESOURCE_TYPES {
            acls.extend([allow, deny].map(|entry| entry(DENIED, AclOperation::All, kind, "*")));
        }
        for spec in APIS {
            acls.extend(acls_of(spec)?);
        }
        self.install(&acls)?;
        for route @ (spec, listener) in routes() {
            let allowed = allowed_user(spec);
            for user in [&allowed, DENIED, STRANGER, UNAUTHENTICATED] {
                let mut versions = versions(spec);
                if user == UNAUTHENTICATED {
                    versions = *versions.end()..=*versions.end();
                }
                for version in versions {
                    for probe in probes(spec.api, listener, version, &self.fixture) {
                        let case = format!("user {user:?}");
                        let response = self.compare(&case, user, route, version, &probe)?;
                        let is_expected = match probe.expect {
                            _ if user == UNAUTHENTICATED => {
                                (response == CLOSED) == (spec.access != Access::Open)
                            }
                            Expect::OtherAcls => is_denied(&response),
                            Expect::Error if user != allowed => is_denied(&response),
                            // CreateTopics needs DESCRIBE_CONFIGS only to return the configs.
                            _ => spec.api == Api::CreateTopics || !is_denied(&response),
                        };
                        if !is_expected {
                            let example =
                                format!("{case}, {listener:?} listener, v{version}: {response}");
                            self.fail(
                                format!("{} contradicts the API table", spec.wire.name),
                                example,
                            );
                        }
                    }
                }
            }
            self.kafka.log_out(&allowed);
            self.kelda.log_out(&allowed);
        }
        Ok(())
    }

    fn run_random_set(&mut self, seed: u64) -> Result<()> {
        let mut rng = fastrand::Rng::with_seed(seed);
        let acls: Vec<_> = (0..rng.usize(1..24)).map(|_| random_acl(&mut rng)).collect();
        self.install(&acls)?;
        for route @ (spec, listener) in routes() {
            // The cluster's operations have few outcomes, which Metadata shows at once.
            let needs_cluster = matches!(
                spec.access,
                Access::InterBroker | Access::Needs([(_, Resource::Cluster)])
            );
            if spec.api != Api::Metadata && rng.u8(..if needs_cluster { 8 } else { 2 }) != 0 {
                continue;
            }
            let version =
                if spec.api == Api::Metadata && rng.bool() { 10 } else { rng.i16(versions(spec)) };
            for probe in probes(spec.api, listener, version, &self.fixture) {
                self.compare(&format!("ACL set {seed}"), ALICE, route, version, &probe)?;
            }
        }
        Ok(())
    }
}

fn random_acl(rng: &mut fastrand::Rng) -> Value {
    fn pick<T: Copy>(rng: &mut fastrand::Rng, choices: &[T]) -> T {
        choices[rng.usize(..choices.len())]
    }
    let kind = RESOURCE_TYPES[pick(rng, &[0, 0, 0, 0, 0, 1, 1, 1, 2, 2, 3, 3, 4, 5])];
    let names: &[&str] = match kind {
        ResourceType::Topic => &[
            "*",
            "orders",
            "orders*",
            "orders-*",
            "o*",
            "orders-eu",
            "audit",
            "audit-*",
            "orders-doomed",
            "__*",
        ],
        ResourceType::Group => {
            &["*", "app-*", "app-s*", "app-offsets", "app-missing", "queue", "q*"]
        }
        ResourceType::TransactionalId => &["*", "txn-*", "txn-open", "missing"],
        ResourceType::User => &["*", "User:owner", "User:*", "owner"],
        _ => &["*"],
    };
    let operation = if rng.u8(..5) == 0 { AclOperation::All } else { pick(rng, kind.operations()) };
    let (user, name) = (pick(rng, &[ALICE, ALICE, ALICE, "*", "bob"]), pick(rng, names));
    let mut acl = if rng.u8(..5) == 0 {
        deny(user, operation, kind, name)
    } else {
        allow(user, operation, kind, name)
    };
    acl["Host"] = pick(rng, &["*", "*", "*", "*", "127.0.0.1", "127.0.0.2", "127.0.0.0/24"]).into();
    acl
}

#[test]
fn kelda_authorizes_as_kafka_does() -> Result<()> {
    let seeds = env::var("KELDA_TEST_ACL_SETS").unwrap_or_else(|_| "0-40".to_owned());
    let (first, end) = seeds.split_once('-').context("KELDA_TEST_ACL_SETS is FIRST-END")?;
    let allow_everyone =
        env::var("KELDA_TEST_ALLOW_EVERYONE").unwrap_or_else(|_| "false".to_owned());
    let mut pair = Pair::start(&allow_everyone)?;
    let mut outcome = if allow_everyone == "true" { Ok(()) } else { pair.run_matrix() };
    for seed in first.parse()?..end.parse()? {
        outcome = outcome.and_then(|()| pair.run_random_set(seed));
    }
    for (kind, example) in &pair.failures {
        println!("DIFFERENT {kind}: {example:.900}");
    }
    println!("{} responses compared, {} of them with a denial", pair.compared, pair.denials);
    outcome?;
    ensure!(pair.failures.is_empty(), "{} kinds of difference", pair.failures.len());
    ensure!(pair.denials > 0 && pair.denials < pair.compared, "the ACLs had no effect");
    Ok(())
}
