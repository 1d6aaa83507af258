//! `kafka-acls`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Parser;
use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, PatternType, Permission, ResourceType, WILDCARD,
};
use kafka_protocol::messages::DescribeClusterRequest;
use kelda_client::client::Client;
use kelda_client::error::CliError;

use super::properties::Properties;
use super::{KAFKA_VERSION, TIMEOUT, exception, failed};
use crate::acl::requests;
use crate::acl::rules::{Resource, filter_of, of_roles};
use crate::refusal::{Refusal, check};
use crate::say;

/// The `endpoint_type` of controllers in DescribeCluster.
const CONTROLLERS: i8 = 2;

/// Add, remove and list ACLs.
#[derive(Debug, Parser)]
#[command(name = "kafka-acls", version = KAFKA_VERSION, infer_long_args = true)]
pub(super) struct Acls {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: Option<String>,
    /// Comma-separated controllers.
    #[arg(long)]
    bootstrap_controller: Option<String>,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    /// Add ACLs.
    #[arg(long)]
    add: bool,
    /// Remove ACLs.
    #[arg(long)]
    remove: bool,
    /// List ACLs.
    #[arg(long)]
    list: bool,
    /// A topic, or '*' for all.
    #[arg(long)]
    topic: Vec<String>,
    /// The cluster.
    #[arg(long)]
    cluster: bool,
    /// A group, or '*' for all.
    #[arg(long)]
    group: Vec<String>,
    /// A transactional id, or '*' for all.
    #[arg(long)]
    transactional_id: Vec<String>,
    /// A delegation token, or '*' for all.
    #[arg(long)]
    delegation_token: Vec<String>,
    /// A user as the owner of delegation tokens.
    #[arg(long)]
    user_principal: Vec<String>,
    /// literal or prefixed; to list or remove, also any or match.
    #[arg(long, default_value = "literal", value_parser = pattern_type)]
    resource_pattern_type: PatternType,
    /// An operation, such as Read or DescribeConfigs. Default: All.
    #[arg(long)]
    operation: Vec<String>,
    /// A principal to allow, such as User:alice.
    #[arg(long)]
    allow_principal: Vec<String>,
    /// A principal to deny.
    #[arg(long)]
    deny_principal: Vec<String>,
    /// An IP address of the allowed principals. Default: '*'.
    #[arg(long)]
    allow_host: Vec<String>,
    /// An IP address of the denied principals. Default: '*'.
    #[arg(long)]
    deny_host: Vec<String>,
    /// List the ACLs of this principal.
    #[arg(long)]
    principal: Vec<String>,
    /// Write, describe and create the topics; write and describe the transactional ids.
    #[arg(long)]
    producer: bool,
    /// With --producer: also IdempotentWrite on the cluster.
    #[arg(long)]
    idempotent: bool,
    /// Read and describe the topics; read the groups.
    #[arg(long)]
    consumer: bool,
    /// Do not ask for confirmation.
    #[arg(long)]
    force: bool,
}

type ByResource = BTreeMap<Resource, BTreeSet<AccessControlEntry>>;

fn pattern_type(name: &str) -> Result<PatternType, &'static str> {
    let known = PatternType::from_name(name).filter(|known| *known != PatternType::Unknown);
    known.ok_or("expected literal, prefixed, any or match")
}

/// Kafka's names have no separators.
fn operation(name: &str) -> AclOperation {
    let known = AclOperation::from_name(name.trim()).filter(|_| !name.contains(['_', '-']));
    known.unwrap_or(AclOperation::Unknown)
}

/// Reports an exception as Kafka's tool does: on standard output, with its class on a second line.
fn thrown(class: &str, message: &str) -> CliError {
    say!("Error while executing ACL command: {message}");
    say!("{class}: {message}");
    CliError::Said
}

fn execution(refusal: Refusal) -> CliError {
    thrown("java.util.concurrent.ExecutionException", &exception(refusal).to_string())
}

fn principals(given: &[String]) -> Result<BTreeSet<&str>, CliError> {
    let principals: BTreeSet<_> = given.iter().map(|principal| principal.trim()).collect();
    match principals.iter().find(|principal| !principal.contains(':')) {
        None => Ok(principals),
        Some(other) => Err(thrown(
            "java.lang.IllegalArgumentException",
            &format!("expected a string in format principalType:principalName but got {other}"),
        )),
    }
}

impl Acls {
    pub(super) fn run(self) -> Result<(), CliError> {
        self.check().map_err(failed)?;
        if self.list {
            return self.list();
        }
        let pattern = self.resource_pattern_type;
        if self.add && !matches!(pattern, PatternType::Literal | PatternType::Prefixed) {
            return Err(failed(format!(
                "A '--resource-pattern-type' value of '{pattern}' is not valid when adding acls."
            )));
        }
        let selected = self.selected()?;
        if self.add && selected.values().any(BTreeSet::is_empty) {
            return Err(failed(
                "You must specify one of: --allow-principal, --deny-principal when trying to add ACLs.",
            ));
        }
        let client = &mut self.connect()?;
        for (resource, acls) in &selected {
            if self.add {
                add(client, resource, acls.clone()).map_err(execution)?;
            } else if self.force || confirm(resource, acls)? {
                let mut filters: Vec<_> = acls.iter().map(filter_of).collect();
                if filters.is_empty() {
                    filters.push(resource.filter());
                }
                requests::delete(client, &filters).map_err(execution)?;
            }
        }
        if self.add {
            // Kafka's tool adds such ACLs, so scripts must not fail.
            crate::acl::warn(selected.values().flatten());
        }
        Ok(())
    }

    fn check(&self) -> Result<(), String> {
        let has = |values: &[String]| !values.is_empty();
        let servers = [&self.bootstrap_server, &self.bootstrap_controller];
        let servers = servers.into_iter().flatten().count();
        if servers != 1 {
            let count = if servers == 0 { "One" } else { "Only one" };
            return Err(format!(
                "{count} of --bootstrap-server or --bootstrap-controller must be specified"
            ));
        }
        if [self.add, self.remove, self.list].into_iter().filter(|is_given| *is_given).count() != 1
        {
            return Err("Command must include exactly one action: --list, --add, --remove. ".into());
        }
        let (producer, consumer) = (("producer", self.producer), ("consumer", self.consumer));
        let deny_principal = ("deny-principal", has(&self.deny_principal));
        let deny_host = ("deny-host", has(&self.deny_host));
        let not_listed = [
            producer,
            consumer,
            ("allow-host", has(&self.allow_host)),
            ("allow-principal", has(&self.allow_principal)),
            deny_host,
            deny_principal,
        ];
        let implied = [("operation", has(&self.operation)), deny_principal, deny_host];
        let conflicts: [(_, &[_]); 3] =
            [(("list", self.list), &not_listed), (producer, &implied), (consumer, &implied)];
        for ((option, is_given), others) in conflicts {
            if let Some((other, _)) = others.iter().find(|(_, is_too)| is_given && *is_too) {
                return Err(format!(
                    "Option \"[{option}]\" can't be used with option \"[{other}]\""
                ));
            }
        }
        let is_for_producers = !self.producer && (self.cluster || has(&self.transactional_id));
        Err(if has(&self.principal) && !self.list {
            "The --principal option is only available if --list is set"
        } else if self.producer && !has(&self.topic) {
            "With --producer you must specify a --topic"
        } else if self.idempotent && !self.producer {
            "The --idempotent option is only available if --producer is set"
        } else if self.consumer && (!has(&self.topic) || !has(&self.group) || is_for_producers) {
            "With --consumer you must specify a --topic and a --group and no --cluster or --transactional-id option should be specified."
        } else {
            return Ok(());
        }
        .to_owned())
    }

    /// Connects to a broker, or to the active controller.
    fn connect(&self) -> Result<Client, CliError> {
        let servers = self.bootstrap_server.as_ref().or(self.bootstrap_controller.as_ref());
        let properties = Properties::of_client(self.command_config.as_deref(), &[])?;
        let connect = properties.connect(servers.map_or("", String::as_str), "adminclient-1")?;
        let mut client = connect.client()?;
        if self.bootstrap_controller.is_none() {
            return Ok(client);
        }
        let request = DescribeClusterRequest::default().with_endpoint_type(CONTROLLERS);
        let cluster = client.call(&request)?;
        check(cluster.error_code, cluster.error_message.as_deref()).map_err(execution)?;
        let active = cluster.brokers.iter().find(|node| node.broker_id == cluster.controller_id);
        let Some(active) = active else { return Ok(client) };
        Ok(client.connect_to(&format!("{}:{}", active.host.as_str(), active.port), TIMEOUT)?)
    }

    fn resources(&self) -> BTreeSet<Resource> {
        let pattern = self.resource_pattern_type;
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let named = named.into_iter().flat_map(|(kind, names)| {
            names.iter().map(move |name| {
                let name = if kind == ResourceType::TransactionalId { name } else { name.trim() };
                Resource { kind, name: name.to_owned(), pattern }
            })
        });
        named
            .chain((self.cluster && pattern == PatternType::Literal).then(Resource::cluster))
            .collect()
    }

    /// The ACLs to add or remove. In a removal, an empty set stands for all ACLs of its resource.
    fn selected(&self) -> Result<ByResource, CliError> {
        let hosts = |given: &[String]| -> Vec<String> {
            let hosts = given.iter().map(|host| host.trim().to_owned());
            hosts.chain(given.is_empty().then(|| WILDCARD.to_owned())).collect()
        };
        let parties = [
            (Permission::Allow, principals(&self.allow_principal)?, hosts(&self.allow_host)),
            (Permission::Deny, principals(&self.deny_principal)?, hosts(&self.deny_host)),
        ];
        let mut resources = self.resources();
        if resources.is_empty() {
            return Err(failed(
                "You must provide at least one resource: --topic <topic> or --cluster or --group <group> or --delegation-token <Delegation Token ID>",
            ));
        }
        resources.extend(self.idempotent.then(Resource::cluster));
        let mut selected = ByResource::new();
        for resource in resources {
            let operations = self.operations(resource.kind);
            if operations.is_empty() {
                continue;
            }
            let mut acls = BTreeSet::new();
            for (permission, principals, hosts) in &parties {
                for (principal, host) in
                    principals.iter().flat_map(|it| hosts.iter().map(move |host| (it, host)))
                {
                    let acl = |it: &AclOperation| resource.acl(*permission, principal, host, *it);
                    acls.extend(operations.iter().map(acl));
                }
            }
            if !acls.is_empty() && !operations.iter().all(|it| resource.supports(*it)) {
                let valid = resource.kind.operations().iter().chain(&[AclOperation::All]);
                let valid = valid.map(|it| it.name()).collect::<Vec<_>>().join(", ");
                let kind = resource.kind;
                return Err(failed(format!(
                    "ResourceType {kind} only supports operations [{valid}]"
                )));
            }
            selected.insert(resource, acls);
        }
        Ok(selected)
    }

    fn operations(&self, kind: ResourceType) -> Vec<AclOperation> {
        if self.idempotent && kind == ResourceType::Cluster {
            vec![AclOperation::IdempotentWrite]
        } else if self.producer || self.consumer {
            of_roles(kind, self.producer, self.consumer)
        } else if self.operation.is_empty() {
            vec![AclOperation::All]
        } else {
            self.operation.iter().map(|name| operation(name)).collect()
        }
    }

    fn list(&self) -> Result<(), CliError> {
        let (principals, resources) = (principals(&self.principal)?, self.resources());
        let mut filters: Vec<_> = resources.iter().map(Resource::filter).collect();
        if filters.is_empty() {
            filters.push(AclFilter::ANY);
        }
        let (client, mut acls) = (&mut self.connect()?, Vec::new());
        for filter in &filters {
            acls.extend(requests::describe(client, filter).map_err(execution)?);
        }
        if principals.is_empty() {
            print_current(acls.iter());
        }
        for principal in principals {
            say!("ACLs for principal `{principal}`");
            print_current(acls.iter().filter(|acl| acl.principal == principal));
        }
        Ok(())
    }
}

fn add(
    client: &mut Client,
    resource: &Resource,
    acls: BTreeSet<AccessControlEntry>,
) -> Result<(), Refusal> {
    let existing = requests::describe(client, &resource.filter())?;
    let (old, new): (Vec<_>, Vec<_>) = acls.into_iter().partition(|acl| existing.contains(acl));
    for acl in &old {
        say!("Acl (pattern={}, entry={}) already exists.", pattern(resource), entry(acl));
    }
    if new.is_empty() {
        return Ok(());
    }
    say!("Adding ACLs for resource `{}`: ", pattern(resource));
    print_entries(" ", &new);
    say!("");
    requests::create(client, &new)
}

/// Unlike Kafka's tool, this also reads the answer from a pipe.
fn confirm(resource: &Resource, acls: &BTreeSet<AccessControlEntry>) -> Result<bool, CliError> {
    let filter = pattern(resource);
    if acls.is_empty() {
        say!("Are you sure you want to delete all ACLs for resource filter `{filter}`? (y/n)");
    } else {
        say!("Are you sure you want to remove ACLs: ");
        print_entries(" ", acls);
        say!(" from resource filter `{filter}`? (y/n)");
    }
    let answer = kelda_client::lines::read_answer();
    let answer = answer.ok_or_else(|| failed("No answer on standard input; use --force"))?;
    Ok(answer.trim().eq_ignore_ascii_case("y"))
}

fn print_current<'a>(acls: impl Iterator<Item = &'a AccessControlEntry>) {
    let mut by_resource = ByResource::new();
    for acl in acls {
        by_resource.entry(Resource::of(acl)).or_default().insert(acl.clone());
    }
    for (resource, acls) in &by_resource {
        say!("Current ACLs for resource `{}`:", pattern(resource));
        print_entries("", acls);
        say!("");
    }
}

/// `indent` precedes the first line only.
fn print_entries<'a>(mut indent: &str, acls: impl IntoIterator<Item = &'a AccessControlEntry>) {
    for acl in acls {
        say!("{}\t{}", std::mem::take(&mut indent), entry(acl));
    }
}

fn pattern(Resource { kind, name, pattern }: &Resource) -> String {
    format!("ResourcePattern(resourceType={kind}, name={name}, patternType={pattern})")
}

fn entry(acl: &AccessControlEntry) -> String {
    format!(
        "(principal={}, host={}, operation={}, permissionType={})",
        acl.principal,
        acl.host,
        AclOperation::from_code(acl.operation),
        Permission::from_code(acl.permission_type),
    )
}
