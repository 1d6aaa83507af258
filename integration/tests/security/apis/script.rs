//! Scripted requests whose responses are recorded without ids, clock readings and hash order.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use controller::token::TokenSecret;
use integration::harness::{Broker, wait_for};
use integration::wire::Client;
use integration::wire::batch::now_ms;
use integration::wire::requests::text;
use kafka_protocol::messages::alter_user_scram_credentials_request::{
    ScramCredentialDeletion, ScramCredentialUpsertion,
};
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::describe_delegation_token_request::DescribeDelegationTokenOwner;
use kafka_protocol::messages::describe_user_scram_credentials_request::UserName;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::{Request, StrBytes};
use kelda_sasl::Mechanism::{ScramSha256, ScramSha512};

use super::support::*;

const HOUR_MS: i64 = 3_600_000;

/// A response that can be made comparable.
trait Comparable: Debug {
    fn normalize(&mut self) {}
}

fn sort<T: Debug>(items: &mut [T]) {
    items.sort_by_cached_key(|item| format!("{item:?}"));
}

/// Replaces a time with its distance from now in half hours, plus 1,000. Error values stay.
fn round(time_ms: &mut i64) {
    if *time_ms > 0 {
        *time_ms = 1_000 + (*time_ms - now_ms() + HOUR_MS / 4).div_euclid(HOUR_MS / 2);
    }
}

fn check_hmac(id: &mut StrBytes, hmac: &mut Bytes) {
    if !id.is_empty() {
        assert_eq!(hmac[..], TokenSecret::new(SECRET_KEY).hmac(id));
        (*id, *hmac) = (text(&id.len().to_string()), Bytes::new());
    }
}

/// Shortens "Request ... needs ALTER permission", in which Kafka prints its request object.
fn without_request(response: &str) -> String {
    let parts = response.split("\"Request ");
    parts.map(|part| part.split_once(" needs ").map_or(part, |(_, rest)| rest)).collect()
}

impl Comparable for CreateAclsResponse {}

impl Comparable for DescribeAclsResponse {
    fn normalize(&mut self) {
        self.resources.iter_mut().for_each(|resource| sort(&mut resource.acls));
        sort(&mut self.resources);
    }
}

impl Comparable for DeleteAclsResponse {
    fn normalize(&mut self) {
        self.filter_results.iter_mut().for_each(|result| sort(&mut result.matching_acls));
    }
}

impl Comparable for AlterUserScramCredentialsResponse {
    fn normalize(&mut self) {
        sort(&mut self.results);
    }
}

impl Comparable for DescribeUserScramCredentialsResponse {
    fn normalize(&mut self) {
        self.results.iter_mut().for_each(|result| sort(&mut result.credential_infos));
        sort(&mut self.results);
    }
}

impl Comparable for CreateDelegationTokenResponse {
    fn normalize(&mut self) {
        check_hmac(&mut self.token_id, &mut self.hmac);
        [&mut self.issue_timestamp_ms, &mut self.expiry_timestamp_ms, &mut self.max_timestamp_ms]
            .into_iter()
            .for_each(round);
    }
}

impl Comparable for RenewDelegationTokenResponse {
    fn normalize(&mut self) {
        round(&mut self.expiry_timestamp_ms);
    }
}

impl Comparable for ExpireDelegationTokenResponse {
    fn normalize(&mut self) {
        round(&mut self.expiry_timestamp_ms);
    }
}

impl Comparable for DescribeDelegationTokenResponse {
    fn normalize(&mut self) {
        for token in &mut self.tokens {
            check_hmac(&mut token.token_id, &mut token.hmac);
            [&mut token.issue_timestamp, &mut token.expiry_timestamp, &mut token.max_timestamp]
                .into_iter()
                .for_each(round);
        }
        sort(&mut self.tokens);
    }
}

/// The conversation with one node.
pub(crate) struct Script<'a> {
    /// The last node gets the requests.
    nodes: &'a [Broker],
    broker: &'a Broker,
    sasl: &'a SaslListener,
    /// Each request with its response, or with `closed`.
    pub(crate) steps: Vec<(String, String)>,
}

impl<'a> Script<'a> {
    pub(crate) fn new(nodes: &'a [Broker], sasl: &'a SaslListener) -> Self {
        Self { nodes, broker: nodes.last().expect("a node"), sasl, steps: Vec::new() }
    }

    /// The empty name is the anonymous super user.
    fn connect(&self, user: &str) -> Client {
        if user.is_empty() { self.broker.connect() } else { self.sasl.user(user) }
    }

    #[track_caller]
    fn send<R>(&mut self, mut client: Client, version: i16, request: &R) -> Option<R::Response>
    where
        R: Request<Response: Comparable + Clone> + Debug,
    {
        let response = client.try_call(version, request).ok();
        let recorded = response.clone().map_or_else(
            || "closed".to_owned(),
            |mut response| {
                response.normalize();
                without_request(&format!("{response:?}"))
            },
        );
        let step = format!("{} v{version} {request:?}", std::panic::Location::caller());
        self.steps.push((step, recorded));
        response
    }

    #[track_caller]
    fn read<R>(&mut self, user: &str, version: i16, request: &R) -> Option<R::Response>
    where
        R: Request<Response: Comparable + Clone> + Debug,
    {
        self.send(self.connect(user), version, request)
    }

    #[track_caller]
    fn change<R>(&mut self, user: &str, version: i16, request: &R) -> Option<R::Response>
    where
        R: Request<Response: Comparable + Clone> + Debug,
    {
        let response = self.read(user, version, request);
        // Kafka's controller also applies ACLs and tokens after it has responded.
        self.nodes.iter().for_each(|node| catch_up(&mut node.connect()));
        response
    }

    #[track_caller]
    fn create(&mut self, user: &str, creations: &[AclCreation]) {
        self.change(user, 3, &CreateAclsRequest::default().with_creations(creations.to_vec()));
    }

    pub(crate) fn acl_validation(&mut self) {
        let valid = || acl("t", "User:ann", "*");
        let hosts = [
            "",
            "host",
            "::1",
            "10.0.0.0/8",
            "010.0.0.1/00",
            "10.0.0.0/33",
            "10.0.0.256/8",
            "10.0/8",
            "10.0.0.0/",
            "10.0.0.0/008",
            "1.2.3.4.5/8",
            "/",
            "*/8",
            "2001:db8::/32",
            "[::1]/+128",
            "::/129",
            "::/-1",
            "::/x",
            "::ffff:1.2.3.4/120",
            "1::2::3/8",
        ];
        self.create("", &hosts.map(|host| acl("t", "User:ann", host)));
        self.create("", &["", "ann", ":", "Group:*"].map(|principal| acl("t", principal, "*")));
        self.create("", &["", "no topic!", "*"].map(|name| acl(name, "User:ann", "*")));
        self.create(
            "",
            &["", "t", "kafka-cluster"].map(|it| acl(it, "User:x", "*").with_resource_type(4)),
        );
        self.create("", &[valid(), valid()]);
        self.create("", &[]);
        for code in [0, 1, 2, 99] {
            let other = acl(&format!("beside-{code}"), "User:ann", "*");
            self.create("", &[other.clone(), valid().with_resource_type(code)]);
            self.create("", &[other.clone(), valid().with_resource_pattern_type(code)]);
            self.create("", &[other.clone(), valid().with_operation(code)]);
            self.create("", &[other, valid().with_permission_type(code)]);
        }
        for code in [0, 99] {
            for filter in [
                all_acls().with_resource_type_filter(code),
                all_acls().with_pattern_type_filter(code),
                all_acls().with_operation(code),
                all_acls().with_permission_type(code),
            ] {
                self.read("", 3, &filter);
                self.read("", 3, &deleting(&[filter]));
            }
        }
    }

    pub(crate) fn acls(&mut self) {
        for version in 1..=3 {
            let prefixed =
                acl(&format!("v{version}"), "User:bob", "*").with_resource_pattern_type(4);
            self.change("", version, &CreateAclsRequest::default().with_creations(vec![prefixed]));
            self.read("", version, &all_acls());
            let filter = all_acls().with_principal_filter(Some(text("User:bob")));
            self.change("", version, &deleting(&[filter.clone(), filter]));
        }
        self.create("eve", &[acl("t", "User:eve", "*")]);
        self.read("eve", 3, &all_acls());
        self.read("eve", 3, &deleting(&[all_acls()]));
        self.change("", 3, &deleting(&[all_acls()]));
        self.read("", 3, &all_acls());
    }

    /// Creates, describes and deletes ACLs by random filters.
    pub(crate) fn random_acls(&mut self, rounds: u64) {
        for seed in 0..rounds {
            let mut random = fastrand::Rng::with_seed(seed);
            let mut draw = || {
                let mut pick = |from: &[&'static str]| from[random.usize(..from.len())];
                let name = pick(&["*", "a", "ab", "abc", "b"]);
                acl(name, pick(&["User:*", "User:x", "User:y"]), pick(&["*", "10.0.0.1"]))
                    .with_resource_type(random.i8(2..=3))
                    .with_resource_pattern_type(random.i8(3..=4))
                    .with_operation(random.i8(2..=4))
                    .with_permission_type(random.i8(2..=3))
            };
            let acls: Vec<_> = (0..32).map(|_| draw()).collect();
            self.create("", &acls[..20]);
            let filters = acls[20..].iter().cloned().map(|acl| {
                let mut code = |code| if random.u8(..3) == 0 { code } else { 1 };
                let filter = all_acls()
                    .with_resource_type_filter(code(acl.resource_type))
                    .with_operation(code(acl.operation))
                    .with_permission_type(code(acl.permission_type));
                filter
                    .with_pattern_type_filter(random.i8(1..=4))
                    .with_resource_name_filter(
                        Some(acl.resource_name).filter(|_| random.u8(..4) > 0),
                    )
                    .with_principal_filter(Some(acl.principal).filter(|_| random.bool()))
                    .with_host_filter(Some(acl.host).filter(|_| random.u8(..4) == 0))
            });
            let filters: Vec<_> = filters.collect();
            for filter in &filters {
                self.read("", 3, filter);
            }
            self.change("", 3, &deleting(&filters[..3]));
        }
        self.change("", 3, &deleting(&[all_acls()]));
    }

    #[track_caller]
    fn alter(&mut self, user: &str, deleted: &[(&str, i8)], stored: &[ScramCredentialUpsertion]) {
        let deletions = deleted.iter().map(|(name, mechanism)| {
            ScramCredentialDeletion::default().with_name(text(name)).with_mechanism(*mechanism)
        });
        let request = AlterUserScramCredentialsRequest::default()
            .with_deletions(deletions.collect())
            .with_upsertions(stored.to_vec());
        self.change(user, 0, &request);
    }

    pub(crate) fn users(&mut self) {
        let describe = |names: &[&str]| {
            let users = names.iter().map(|name| UserName::default().with_name(text(name)));
            DescribeUserScramCredentialsRequest::default().with_users(Some(users.collect()))
        };
        let valid = credential("sam", ScramSha256);
        let named = |name| valid.clone().with_name(text(name));
        self.read("", 0, &describe(&[]));
        self.alter("", &[], &[valid.clone(), named("tom").with_iterations(16_384)]);
        self.alter("", &[], &[credential("sam", ScramSha512)]);
        let invalid = [
            named(""),
            named("few").with_iterations(4095),
            named("many").with_iterations(16_385),
            named("none").with_mechanism(0),
            named("third").with_mechanism(3),
            named("no-salt").with_salt(Bytes::new()),
            named("no-password").with_salted_password(Bytes::new()),
            named("twice"),
            named("twice").with_mechanism(2),
            named("few"),
        ];
        self.alter("", &[("", 1), ("nobody", 1), ("tom", 2), ("sam", 7)], &invalid);
        self.alter("", &[("sam", 1), ("sam", 2), ("tom", 1)], &[named("tom")]);
        self.read("", 0, &describe(&[]).with_users(None));
        self.read("", 0, &describe(&["sam", "tom", "nobody", "tom", ""]));
        self.alter("eve", &[("tom", 1)], &[named("eve")]);
        self.read("eve", 0, &describe(&["sam"]));
        self.scram_logins();
        self.alter("", &[("sam", 1), ("tom", 1), ("no-salt", 1)], &[]);
        self.read("", 0, &describe(&[]));
        self.scram_logins();
    }

    fn scram_logins(&mut self) {
        let logins = [ScramSha256, ScramSha512].map(|it| self.sasl.scram_user(it, "sam").is_ok());
        self.steps.push(("SCRAM logins".to_owned(), format!("{logins:?}")));
    }

    pub(crate) fn tokens(&mut self) {
        let own = token_for("User", "bob");
        let of_bob = CreateDelegationTokenRequest::default()
            .with_owner_principal_type(Some(text("User")))
            .with_owner_principal_name(Some(text("bob")))
            .with_max_lifetime_ms(HOUR_MS / 2);
        let token = self.change("ann", 3, &own).expect("a response");
        let hmac = &token.hmac;
        self.read("ann", 3, &token_for("Group", "bob"));
        self.read("eve", 3, &of_bob);
        self.read("", 3, &of_bob);
        for version in 1..=2 {
            self.change("bob", version, &own.clone().with_max_lifetime_ms(i64::MAX));
            self.read("bob", version, &all_tokens());
            for user in ["", "eve", "bob", "ann"] {
                self.change(user, version, &renewing(hmac, HOUR_MS / 2));
                self.change(user, version, &expiring(hmac, 3 * HOUR_MS));
            }
        }
        for period_ms in [i64::MAX, -1] {
            self.change("ann", 2, &expiring(hmac, period_ms.max(HOUR_MS)));
            self.change("ann", 2, &renewing(hmac, period_ms));
        }
        for unknown in [Bytes::new(), hmac.slice(..hmac.len() / 2), vec![0; 64].into()] {
            self.read("ann", 2, &renewing(&unknown, -1));
            self.read("ann", 2, &expiring(&unknown, -1));
        }
        if let Ok(client) = self.sasl.token(&token) {
            self.send(client, 3, &own);
            self.send(self.sasl.token(&token).expect("a login"), 3, &all_tokens());
            self.send(self.sasl.token(&token).expect("a login"), 2, &renewing(hmac, -1));
            self.send(self.sasl.token(&token).expect("a login"), 2, &expiring(hmac, -1));
        }
        let on_bob = acl("User:bob", "User:eve", "*").with_resource_type(7);
        self.create("", &[on_bob.clone().with_operation(13)]);
        let requested = self.change("eve", 3, &of_bob).expect("a response");
        self.read("eve", 2, &renewing(&requested.hmac, -1));
        self.read("eve", 3, &all_tokens());
        self.create("", &[on_bob.with_operation(14)]);
        self.read("eve", 3, &all_tokens());
        let id = if token.token_id.is_empty() { "none" } else { &token.token_id };
        self.create("", &[acl(id, "User:eve", "*").with_resource_type(6).with_operation(8)]);
        for owners in [&[][..], &["ann"], &["bob"], &["eve", "nobody"]] {
            let owners = owners.iter().map(|name| {
                DescribeDelegationTokenOwner::default()
                    .with_principal_type(text("User"))
                    .with_principal_name(text(name))
            });
            self.read("eve", 3, &all_tokens().with_owners(Some(owners.collect())));
        }
        self.read("", 3, &all_tokens());
        let end =
            self.change("ann", 2, &expiring(hmac, 0)).expect("a response").expiry_timestamp_ms;
        assert!(wait_for(Duration::from_secs(9), || (now_ms() > end).then_some(())).is_some());
        for user in ["ann", "eve"] {
            self.read(user, 2, &renewing(hmac, -1));
            self.read(user, 2, &expiring(hmac, HOUR_MS));
        }
        self.read("ann", 3, &all_tokens());
        self.change("bob", 2, &expiring(hmac, -1));
        self.read("ann", 2, &renewing(hmac, -1));
        self.read("ann", 3, &all_tokens());
        self.steps.push(("token login".to_owned(), self.sasl.token(&token).is_ok().to_string()));
    }

    /// The requests that Kafka's controller listener serves.
    pub(crate) fn on_controller(&mut self) {
        let connect = || Client::connect(&self.broker.controller()).expect("a controller listener");
        let create = CreateAclsRequest::default().with_creations(vec![acl("c", "User:x", "*")]);
        let stored = vec![credential("carl", ScramSha512)];
        let filter = all_acls().with_resource_name_filter(Some(text("c")));
        self.send(connect(), 3, &create);
        self.send(
            connect(),
            0,
            &AlterUserScramCredentialsRequest::default().with_upsertions(stored),
        );
        catch_up(&mut self.broker.connect());
        self.send(connect(), 3, &filter);
        self.send(connect(), 3, &deleting(&[filter]));
        self.send(connect(), 3, &token_for("User", "bob"));
        self.send(connect(), 2, &renewing(&Bytes::new(), -1));
        self.send(connect(), 2, &expiring(&Bytes::new(), -1));
    }
}
