//! `kelda acl explain`: evaluates the cluster's ACLs with the broker's own decision function.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use controller::acl::{
    AccessControlEntry, AclOperation, CLUSTER_NAME, Decision, PatternType, Requester, ResourceType,
    WILDCARD, WILDCARD_PRINCIPAL, needs_cluster_action,
};
use controller::image::AclImage;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::{DescribeConfigsRequest, MetadataRequest};
use kelda_client::client::{Client, text};
use kelda_client::connect::{client_of, empty};
use kelda_client::error::CliError;
use kelda_client::properties;
use serde_json::{Value, json};

use super::rules::Resource;
use super::{Operations, Resources, applying, object, principal, warn_of_names};
use crate::gaps::Gaps;
use crate::group::table;
use crate::say;

const SUPER_USERS: &str = "super.users";
const ALLOW_EVERYONE: &str = "allow.everyone.if.no.acl.found";
const REGISTRY_LISTENER: &str = "kelda.schema.registry.listener";
/// The `resource_type` of a broker in DescribeConfigs.
const BROKER: i8 = 4;
/// The `config_source` of a value that nobody has set.
const SOURCE_DEFAULT: i8 = 5;
const TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Args)]
pub(super) struct Explain {
    /// A user name, or TYPE:NAME.
    #[arg(value_parser = principal)]
    principal: String,
    /// The client's IP address. Without it, ACLs for particular hosts do not apply.
    #[arg(long)]
    host: Option<IpAddr>,
    /// A broker's server.properties, for super.users and allow.everyone.if.no.acl.found. Brokers
    /// do not disclose these values.
    #[arg(long, value_name = "FILE")]
    server_config: Option<PathBuf>,
    #[command(flatten)]
    resources: Resources,
    #[command(flatten)]
    operations: Operations,
}

/// The authorizer's settings. `None` is a value that may be set, but is not disclosed.
#[derive(Default)]
struct Settings {
    super_users: Option<Vec<String>>,
    allows_everyone: Option<bool>,
    /// Of the optional owners of system topics, only the registry affects a decision.
    has_registry: Option<bool>,
}

struct Verdict<'a> {
    /// `None` if an undisclosed setting decides.
    is_allowed: Option<bool>,
    reason: String,
    acl: Option<&'a AccessControlEntry>,
}

impl Settings {
    /// `value` returns `None` for an undisclosed setting, and an empty text for an unset one.
    fn of<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Self {
        let users = |list: &str| list.split(';').map(|user| user.trim().to_owned()).collect();
        let is_true = |flag: &str| flag.trim().eq_ignore_ascii_case("true");
        Self {
            super_users: value(SUPER_USERS).map(users),
            allows_everyone: value(ALLOW_EVERYONE).map(is_true),
            has_registry: value(REGISTRY_LISTENER).map(|it| !it.trim().is_empty()),
        }
    }

    fn read(file: &Path) -> Result<Self, CliError> {
        let properties = properties::read(file)?;
        let value = |name: &str| properties.get(name).map_or("", String::as_str);
        // Only the broker can resolve a reference to a config provider.
        Ok(Self::of(|name| Some(value(name)).filter(|value| !value.contains("${"))))
    }

    /// Asks a broker, which tells at least whether the settings are set.
    fn describe(client: &mut Client) -> Result<Self, CliError> {
        let brokers = client.call(&MetadataRequest::default().with_topics(Some(Vec::new())))?;
        let broker = brokers.brokers.first().ok_or_else(empty)?;
        let resource = DescribeConfigsResource::default()
            .with_resource_type(BROKER)
            .with_resource_name(text(&broker.node_id.0.to_string()))
            .with_configuration_keys(Some(
                [SUPER_USERS, ALLOW_EVERYONE, REGISTRY_LISTENER].map(text).into(),
            ));
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let results = client_of(client, broker, TIMEOUT)?.call(&request)?.results;
        let Some(result) = results.first().filter(|result| result.error_code == 0) else {
            return Ok(Self::default());
        };
        Ok(Self::of(|name| {
            let mut set = result.configs.iter().filter(|it| it.config_source != SOURCE_DEFAULT);
            set.find(|it| it.name.as_str() == name).map_or(Some(""), |it| it.value.as_deref())
        }))
    }

    fn verdict<'a>(&self, decision: Decision<'a>) -> Verdict<'a> {
        let (is_allowed, reason) = match (decision, self.allows_everyone) {
            (Decision::Allowed(acl), _) => (Some(true), acl.to_string()),
            (Decision::Denied(acl), _) => (Some(false), acl.to_string()),
            (Decision::NoMatch, _) => (Some(false), "no ACL allows it".to_owned()),
            (Decision::NoAcls, Some(false)) => (Some(false), "the resource has no ACLs".to_owned()),
            (Decision::NoAcls, allows) => {
                let effect = if allows.is_some() { "is true" } else { "decides" };
                (allows, format!("the resource has no ACLs, and {ALLOW_EVERYONE} {effect}"))
            }
        };
        Verdict { is_allowed, reason, acl: decision.entry() }
    }

    fn judge<'a>(
        &self,
        acls: &'a AclImage,
        requester: Requester<'_>,
        operation: AclOperation,
        resource: &Resource,
    ) -> Verdict<'a> {
        if self.super_users.iter().flatten().any(|user| user == requester.principal) {
            let reason = format!("the principal is in {SUPER_USERS}");
            return Verdict { is_allowed: Some(true), reason, acl: None };
        }
        let decision = acls.decide(requester, operation, resource.kind, &resource.name);
        let mut own = self.verdict(decision);
        let needs = |is_enabled| {
            needs_cluster_action(operation, resource.kind, &resource.name, |_| is_enabled)
        };
        let action = AclOperation::ClusterAction;
        if decision == Decision::NoAcls
            && own.is_allowed != Some(false)
            && needs(self.has_registry != Some(false))
            && !acls.decide(requester, action, ResourceType::Cluster, CLUSTER_NAME).is_allowed(true)
        {
            own.is_allowed = needs(self.has_registry == Some(true)).then_some(false);
            "Kelda requires an ACL on this system topic, or CLUSTER_ACTION"
                .clone_into(&mut own.reason);
        }
        // Brokers accept either of two permissions for these operations.
        let (other, permission) = match (operation, resource.kind) {
            (AclOperation::Create, ResourceType::Topic) => (
                acls.decide(requester, operation, ResourceType::Cluster, CLUSTER_NAME),
                "CREATE on the cluster",
            ),
            (AclOperation::IdempotentWrite, _) => (
                acls.decide_by_resource_type(
                    requester,
                    AclOperation::Write,
                    ResourceType::Topic,
                    self.allows_everyone == Some(true),
                ),
                "WRITE on a topic",
            ),
            _ => return own,
        };
        let other = self.verdict(other);
        match (own.is_allowed, other.is_allowed) {
            (Some(true), _) | (_, Some(false)) | (None, None) => own,
            _ => Verdict { reason: format!("{permission} suffices: {}", other.reason), ..other },
        }
    }
}

impl Explain {
    pub(super) fn run(
        &self,
        connect: impl FnOnce() -> Result<Client, CliError>,
        json: bool,
    ) -> Result<(), CliError> {
        let mut questions = Vec::new();
        let resources = self.resources.required(PatternType::Literal)?;
        if let Some(reason) = resources.iter().find_map(|it| it.impossible()) {
            return Err(CliError::Usage(reason));
        }
        warn_of_names(&resources);
        for resource in &resources {
            let mut operations = self.operations.on(resource)?;
            if operations.is_empty() || operations.contains(&AclOperation::All) {
                operations = resource.kind.operations().to_vec();
            }
            questions.extend(operations.into_iter().map(|operation| (operation, resource)));
        }
        let mut client = connect()?;
        let acls = applying(&mut client, &[])?;
        let settings = match &self.server_config {
            Some(file) => Settings::read(file)?,
            None => Settings::describe(&mut client)?,
        };
        let depends_on_host = acls.iter().any(|acl| {
            acl.host != WILDCARD
                && [self.principal.as_str(), WILDCARD_PRINCIPAL].contains(&&*acl.principal)
        });
        // Without a host, an ACL for some hosts must still count as an ACL of its resource.
        let known = acls.into_iter().map(|acl| match self.host {
            None if acl.host != WILDCARD => AccessControlEntry { principal: "None:".into(), ..acl },
            _ => acl,
        });
        let image: AclImage = known.collect();
        let host = self.host.unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
        let requester = Requester { principal: &self.principal, host };
        let judge = |(operation, resource)| {
            (operation, resource, settings.judge(&image, requester, operation, resource))
        };
        let answers: Vec<_> = questions.into_iter().map(judge).collect();
        print(&answers, json);
        let gaps = Gaps::default();
        if self.host.is_none() && depends_on_host {
            gaps.report("the principal has ACLs for particular hosts; --host applies them");
        }
        let is_allowed = answers.iter().all(|(.., verdict)| verdict.is_allowed == Some(true));
        if !is_allowed && settings.super_users.is_none() {
            errln!(
                "kelda: a principal in {SUPER_USERS} is allowed everything; --server-config FILE \
                 applies that setting and {ALLOW_EVERYONE}"
            );
        }
        let is_check = self.operations.has_role() || !self.operations.operation.is_empty();
        if is_check && !is_allowed { Err(CliError::Said) } else { gaps.check() }
    }
}

fn print(answers: &[(AclOperation, &Resource, Verdict<'_>)], json: bool) {
    if json {
        let objects = answers.iter().map(|(operation, resource, verdict)| {
            json!({
                "operation": operation.name(),
                "resource_type": resource.kind.name(),
                "resource_name": resource.name,
                "allowed": verdict.is_allowed,
                "reason": verdict.reason,
                "acl": verdict.acl.map(object),
            })
        });
        say!("{}", objects.collect::<Value>());
        return;
    }
    let rows = answers.iter().map(|(operation, resource, verdict)| {
        let result =
            verdict.is_allowed.map_or("unknown", |it| if it { "allowed" } else { "denied" });
        let resource = format!("{} {}", resource.kind, resource.name);
        vec![operation.to_string(), resource, result.to_owned(), verdict.reason.clone()]
    });
    table(&["OPERATION", "RESOURCE", "RESULT", "DECIDED BY"], &rows.collect::<Vec<_>>());
}
