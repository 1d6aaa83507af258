//! Settings, logins and requests that the tests share.

use anyhow::{Result, ensure};
use bytes::Bytes;
use integration::harness::{Broker, Kind, eventually, free_port_pair};
use integration::wire::requests::text;
use integration::wire::{Client, unique};
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use kafka_protocol::messages::create_acls_request::AclCreation;
use kafka_protocol::messages::create_delegation_token_request::CreatableRenewers;
use kafka_protocol::messages::*;
use kelda_sasl::{ClientConfig, Mechanism, salted_password};

pub(crate) const SECRET_KEY: &str = "the key of all tokens";

/// Nodes and the tests' plaintext connections are anonymous.
pub(crate) const SECURED: [(&str, &str); 5] = [
    ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
    ("super.users", "User:ANONYMOUS"),
    ("delegation.token.secret.key", SECRET_KEY),
    ("delegation.token.expiry.time.ms", "3600000"),
    ("delegation.token.max.lifetime.ms", "36000000"),
];

/// A SASL_PLAINTEXT listener beside the plaintext one.
pub(crate) struct SaslListener(String);

impl SaslListener {
    fn settings(&self, plaintext: &str, controller: Option<&str>) -> Vec<(&'static str, String)> {
        let advertised = format!("PLAINTEXT://{plaintext},SASL://{}", self.0);
        let controller = controller.map(|it| format!(",CONTROLLER://{it}")).unwrap_or_default();
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT";
        let plain = r#"org.apache.kafka.common.security.plain.PlainLoginModule required user_ann="ann" user_bob="bob" user_eve="eve";"#;
        let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
        vec![
            ("listeners", format!("{advertised}{controller}")),
            ("advertised.listeners", advertised),
            ("listener.security.protocol.map", protocols.to_owned()),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512".to_owned()),
            ("listener.name.sasl.plain.sasl.jaas.config", plain.to_owned()),
            ("listener.name.sasl.scram-sha-256.sasl.jaas.config", scram.to_owned()),
            ("listener.name.sasl.scram-sha-512.sasl.jaas.config", scram.to_owned()),
        ]
    }

    /// Adds a listener to a node that is not running.
    pub(crate) fn add_to(node: &Broker, is_controller: bool) -> Self {
        let listener = Self(format!("127.0.0.1:{}", free_port_pair()));
        let controller = is_controller.then(|| node.controller());
        for (name, value) in listener.settings(&node.address(), controller.as_deref()) {
            node.set(name, &value);
        }
        listener
    }

    /// Starts a single node with such a listener.
    pub(crate) fn start(kind: Kind, settings: &[(&str, &str)]) -> (Broker, Self) {
        let mut broker = Broker::configured(kind, settings);
        let listener = Self::add_to(&broker, true);
        broker.start_again();
        (broker, listener)
    }

    /// As [`Self::start`], and the third value is a second controller listener with SCRAM.
    pub(crate) fn start_two(settings: &[(&str, &str)]) -> (Broker, Self, Self) {
        let mut broker = Broker::configured(Kind::Kelda, settings);
        let listener = Self::add_to(&broker, true);
        let second = Self(format!("127.0.0.1:{}", free_port_pair()));
        for (name, value) in listener.settings(&broker.address(), Some(&broker.controller())) {
            match name {
                "listeners" => broker.set(name, &format!("{value},SECOND://{}", second.0)),
                "listener.security.protocol.map" => {
                    broker.set(name, &format!("{value},SECOND:SASL_PLAINTEXT"));
                }
                _ => {}
            }
        }
        broker.set("controller.listener.names", "CONTROLLER,SECOND");
        broker.set("listener.name.second.sasl.enabled.mechanisms", "SCRAM-SHA-256");
        broker.start_again();
        (broker, listener, second)
    }

    /// Logs in as one of the PLAIN users.
    pub(crate) fn user(&self, name: &str) -> Client {
        let config = ClientConfig::with_password(Mechanism::Plain, name, name).expect("a login");
        eventually(|| self.log_in(&config)).expect("the user logs in")
    }

    pub(crate) fn scram_user(&self, mechanism: Mechanism, name: &str) -> Result<Client> {
        self.log_in(&ClientConfig::with_password(mechanism, name, name)?)
    }

    pub(crate) fn token(&self, token: &CreateDelegationTokenResponse) -> Result<Client> {
        use base64::Engine;
        let jaas = format!(
            r#"org.apache.kafka.common.security.scram.ScramLoginModule required username="{}" password="{}" tokenauth="true";"#,
            token.token_id.as_str(),
            base64::prelude::BASE64_STANDARD.encode(&token.hmac),
        );
        let get = |name: &str| match name {
            "sasl.mechanism" => Some("SCRAM-SHA-256".to_owned()),
            "sasl.jaas.config" => Some(jaas.clone()),
            _ => None,
        };
        self.log_in(&ClientConfig::new(&get, None)?)
    }

    fn log_in(&self, config: &ClientConfig) -> Result<Client> {
        let mut client = Client::connect(&self.0)?;
        let handshake =
            SaslHandshakeRequest::default().with_mechanism(text(config.mechanism().name()));
        ensure!(client.try_call(1, &handshake)?.error_code == 0, "the handshake failed");
        let (mut session, mut challenge) = (config.start("127.0.0.1"), Bytes::new());
        while let Some(message) = session.step(&challenge)? {
            let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
            let response = client.try_call(2, &request)?;
            ensure!(response.error_code == 0, "{:?}", response.error_message);
            challenge = response.auth_bytes;
        }
        Ok(client)
    }
}

/// Waits until a node has applied all earlier metadata. Kafka responds before that, and applies a
/// batch in steps, so only a second change proves that the batch of the first is complete.
pub(crate) fn catch_up(client: &mut Client) {
    for _ in 0..2 {
        let name = Some(text(&unique("marker")));
        let entity = EntityData::default().with_entity_type(text("client-id"));
        let rate = OpData::default().with_key(text("producer_byte_rate")).with_value(1e9);
        let entry = EntryData::default().with_entity(vec![entity.with_entity_name(name.clone())]);
        let request =
            AlterClientQuotasRequest::default().with_entries(vec![entry.with_ops(vec![rate])]);
        assert_eq!(client.call(1, &request).entries[0].error_code, 0);
        let component = describe_client_quotas_request::ComponentData::default()
            .with_entity_type(text("client-id"))
            .with_match(name);
        let request = DescribeClientQuotasRequest::default().with_components(vec![component]);
        let is_applied = || {
            ensure!(client.try_call(1, &request)?.entries.is_some_and(|it| !it.is_empty()));
            Ok(())
        };
        eventually(is_applied).expect("the node applies the marker");
    }
}

/// An ACL that allows READ on a literal topic.
pub(crate) fn acl(topic: &str, principal: &str, host: &str) -> AclCreation {
    AclCreation::default()
        .with_resource_type(2)
        .with_resource_name(text(topic))
        .with_resource_pattern_type(3)
        .with_principal(text(principal))
        .with_host(text(host))
        .with_operation(3)
        .with_permission_type(3)
}

pub(crate) fn all_acls() -> DescribeAclsRequest {
    DescribeAclsRequest::default()
        .with_resource_type_filter(1)
        .with_resource_name_filter(None)
        .with_pattern_type_filter(1)
        .with_principal_filter(None)
        .with_host_filter(None)
        .with_operation(1)
        .with_permission_type(1)
}

/// Deletes what the filters describe.
pub(crate) fn deleting(filters: &[DescribeAclsRequest]) -> DeleteAclsRequest {
    let filters = filters.iter().cloned().map(|filter| {
        delete_acls_request::DeleteAclsFilter::default()
            .with_resource_type_filter(filter.resource_type_filter)
            .with_resource_name_filter(filter.resource_name_filter)
            .with_pattern_type_filter(filter.pattern_type_filter)
            .with_principal_filter(filter.principal_filter)
            .with_host_filter(filter.host_filter)
            .with_operation(filter.operation)
            .with_permission_type(filter.permission_type)
    });
    DeleteAclsRequest::default().with_filters(filters.collect())
}

/// A credential whose password is the user's name.
pub(crate) fn credential(user: &str, mechanism: Mechanism) -> ScramCredentialUpsertion {
    let salted = salted_password(mechanism, user, b"salt", 4096).expect("a SCRAM mechanism");
    ScramCredentialUpsertion::default()
        .with_name(text(user))
        .with_mechanism(if mechanism == Mechanism::ScramSha256 { 1 } else { 2 })
        .with_iterations(4096)
        .with_salt(Bytes::from_static(b"salt"))
        .with_salted_password(salted.into())
}

pub(crate) fn token_for(renewer_type: &str, renewer: &str) -> CreateDelegationTokenRequest {
    let renewer = CreatableRenewers::default()
        .with_principal_type(text(renewer_type))
        .with_principal_name(text(renewer));
    CreateDelegationTokenRequest::default().with_renewers(vec![renewer]).with_max_lifetime_ms(-1)
}

pub(crate) fn all_tokens() -> DescribeDelegationTokenRequest {
    DescribeDelegationTokenRequest::default().with_owners(None)
}

pub(crate) fn renewing(hmac: &Bytes, period_ms: i64) -> RenewDelegationTokenRequest {
    RenewDelegationTokenRequest::default().with_hmac(hmac.clone()).with_renew_period_ms(period_ms)
}

pub(crate) fn expiring(hmac: &Bytes, period_ms: i64) -> ExpireDelegationTokenRequest {
    let request = ExpireDelegationTokenRequest::default().with_hmac(hmac.clone());
    request.with_expiry_time_period_ms(period_ms)
}
