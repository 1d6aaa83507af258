//! `kelda acl`.

mod explain;
pub(crate) mod rules;

use std::collections::BTreeSet;

use clap::{Args, Subcommand};
use controller::acl::{
    AccessControlEntry, AclFilter, AclOperation, PatternType, Permission, ResourceType, WILDCARD,
    WILDCARD_PRINCIPAL, host_address, host_text,
};
pub(crate) use kelda_client::admin::acls as requests;
use kelda_client::admin::acls::{fields, parse_principal as principal};
use kelda_client::admin::preview::Preview;
use kelda_client::admin::{Cluster, acl_lint as lint};
use kelda_client::client::Client;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::escape;
use serde_json::{Value, json};

use self::rules::{Resource, filter_of, of_roles};
use crate::consent::{Acts, Consent};
use crate::group::table;
use crate::say;

#[derive(Debug, Args)]
pub(super) struct Acl {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
    /// Print a JSON array.
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all ACLs, or those that apply to a principal or to resources.
    List {
        /// A user name, or TYPE:NAME.
        #[arg(value_parser = principal)]
        principal: Option<String>,
        #[command(flatten)]
        resources: Resources,
    },
    /// Allow operations on resources.
    Allow(Rule),
    /// Deny operations on resources. A denial overrides every ACL that allows them.
    Deny(Rule),
    /// Remove ACLs of a principal. Without --operation or --host, those with any value match.
    Remove {
        /// Remove DENY ACLs instead of ALLOW ACLs.
        #[arg(long)]
        deny: bool,
        /// Match the principal's ACLs on every resource.
        #[arg(long, conflicts_with_all = ["Resources", "Operations", "prefixed"])]
        all: bool,
        #[command(flatten)]
        rule: Rule,
    },
    /// Show whether a principal may perform operations, and which ACL decides.
    Explain(explain::Explain),
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Resources (repeatable; '*' is every name)")]
struct Resources {
    /// A topic.
    #[arg(long, short, value_name = "NAME")]
    topic: Vec<String>,
    /// A group.
    #[arg(long, short, value_name = "NAME")]
    group: Vec<String>,
    /// A transactional id.
    #[arg(long, value_name = "NAME")]
    transactional_id: Vec<String>,
    /// The cluster.
    #[arg(long)]
    cluster: bool,
    /// A delegation token.
    #[arg(long, value_name = "ID")]
    delegation_token: Vec<String>,
    /// A user as the owner of delegation tokens.
    #[arg(long, value_name = "PRINCIPAL", value_parser = principal)]
    user_principal: Vec<String>,
}

#[derive(Debug, Args)]
#[command(next_help_heading = "Operations")]
struct Operations {
    /// Comma-separated operations, such as read,write,describe-configs or all.
    #[arg(long, short, value_delimiter = ',', value_parser = operation)]
    operation: Vec<AclOperation>,
    /// Write, create and describe the topics; write and describe the transactional ids.
    #[arg(long, conflicts_with = "operation", requires = "topic")]
    producer: bool,
    /// Read and describe the topics; read the groups.
    #[arg(long, conflicts_with = "operation", requires = "topic")]
    consumer: bool,
}

#[derive(Debug, Args)]
struct Rule {
    /// A user name, TYPE:NAME, or '*' for everyone.
    #[arg(value_parser = principal)]
    principal: String,
    /// A client's IP address or CIDR range. Repeatable. Default: every host.
    #[arg(long, value_parser = host)]
    host: Vec<String>,
    /// The resource names are prefixes.
    #[arg(long)]
    prefixed: bool,
    #[command(flatten)]
    resources: Resources,
    #[command(flatten)]
    operations: Operations,
    #[command(flatten)]
    mode: Acts,
}

/// Prints each doubt about these ACLs once, to standard error.
pub(crate) fn warn<'a>(acls: impl IntoIterator<Item = &'a AccessControlEntry>) {
    for doubt in BTreeSet::from_iter(acls.into_iter().flat_map(lint::doubts)) {
        errln!("kelda: {}", escape::line(&doubt));
    }
}

fn operation(text: &str) -> Result<AclOperation, String> {
    let known = || AclOperation::ALL.iter().filter(|known| **known >= AclOperation::All);
    let found = AclOperation::from_name(text).filter(|found| *found >= AclOperation::All);
    found.ok_or_else(|| format!("expected one of {}", names(known())))
}

fn names<'a>(operations: impl Iterator<Item = &'a AclOperation>) -> String {
    let names = operations.map(|operation| operation.name().to_lowercase().replace('_', "-"));
    names.collect::<Vec<_>>().join(", ")
}

/// An address gets Java's spelling, which every version of Kafka matches.
fn host(text: &str) -> Result<String, String> {
    match host_address(text) {
        Some(address) => Ok(host_text(address)),
        None if text.contains(',') => Err("repeat --host for each address or range".into()),
        None if text == WILDCARD || text.contains('/') => Ok(text.to_owned()),
        None => Err("expected an IP address or a CIDR range; ACLs do not match host names".into()),
    }
}

impl Resources {
    fn list(&self, pattern: PatternType) -> Vec<Resource> {
        let named = [
            (ResourceType::Topic, &self.topic),
            (ResourceType::Group, &self.group),
            (ResourceType::TransactionalId, &self.transactional_id),
            (ResourceType::DelegationToken, &self.delegation_token),
            (ResourceType::User, &self.user_principal),
        ];
        let named = named.into_iter().flat_map(|(kind, names)| {
            names.iter().map(move |name| Resource { kind, name: name.clone(), pattern })
        });
        named.chain(self.cluster.then(Resource::cluster)).collect()
    }

    fn required(&self, pattern: PatternType) -> Result<Vec<Resource>, CliError> {
        let resources = self.list(pattern);
        if resources.is_empty() {
            return Err(usage("name a resource, such as --topic NAME, --group NAME or --cluster"));
        }
        Ok(resources)
    }
}

impl Operations {
    fn has_role(&self) -> bool {
        self.producer || self.consumer
    }

    /// The selected operations on a resource. Empty if the command selects none.
    fn on(&self, resource: &Resource) -> Result<Vec<AclOperation>, CliError> {
        let kind = resource.kind;
        if self.has_role() {
            let operations = of_roles(kind, self.producer, self.consumer);
            if operations.is_empty() {
                return Err(usage(format!("the role does not use a {kind}; use --operation")));
            }
            return Ok(operations);
        }
        match self.operation.iter().find(|operation| !resource.supports(**operation)) {
            None => Ok(self.operation.clone()),
            Some(other) => Err(usage(format!(
                "{other} does not apply to a {kind}; expected all, {}",
                names(kind.operations().iter())
            ))),
        }
    }
}

impl Rule {
    fn pattern(&self) -> PatternType {
        if self.prefixed { PatternType::Prefixed } else { PatternType::Literal }
    }

    fn acls(&self, permission: Permission) -> Result<Vec<AccessControlEntry>, CliError> {
        if permission == Permission::Deny && self.operations.has_role() {
            return Err(usage("roles share operations, so a denial needs --operation"));
        }
        self.check_principal_type()?;
        let every_host = [WILDCARD.to_owned()];
        let hosts = if self.host.is_empty() { &every_host[..] } else { &self.host };
        let mut acls = BTreeSet::new();
        for resource in self.resources.required(self.pattern())? {
            if resource.name != WILDCARD && resource.name.contains(WILDCARD) {
                return Err(usage(
                    "'*' is a wildcard only on its own; for a prefix use --prefixed",
                ));
            }
            if resource.name == WILDCARD && self.prefixed {
                return Err(usage("'*' is not a wildcard with --prefixed"));
            }
            if let Some(reason) = resource.impossible() {
                return Err(usage(reason));
            }
            let operations = self.operations.on(&resource)?;
            if operations.is_empty() {
                return Err(usage("select --operation, --producer or --consumer"));
            }
            for operation in operations {
                let acl =
                    |host: &String| resource.acl(permission, &self.principal, host, operation);
                acls.extend(hosts.iter().map(acl));
            }
        }
        Ok(acls.into_iter().collect())
    }

    /// Kelda's principals all have the type `User`. Kafka's can have others, with a plug-in.
    fn check_principal_type(&self) -> Result<(), CliError> {
        match self.principal.split_once(':') {
            Some((kind, name)) if kind != "User" && kind.eq_ignore_ascii_case("User") => {
                let name = escape::line(name);
                Err(usage(format!("principal types are case-sensitive: use User:{name}")))
            }
            _ => Ok(()),
        }
    }

    /// The filters of a removal. Without `resources` they match every resource.
    fn filters<'a>(
        &'a self,
        resources: &'a [Resource],
        permission: Permission,
    ) -> Result<Vec<AclFilter<'a>>, CliError> {
        let mut filters = if resources.is_empty() { vec![AclFilter::ANY] } else { Vec::new() };
        for resource in resources {
            let mut operations = self.operations.on(resource)?;
            if operations.is_empty() {
                operations.push(AclOperation::Any);
            }
            let filter = |operation| AclFilter { operation, ..resource.filter() };
            filters.extend(operations.into_iter().map(filter));
        }
        let mut hosts: Vec<_> = self.host.iter().map(|host| Some(host.as_str())).collect();
        if hosts.is_empty() {
            hosts.push(None);
        }
        let principal = Some(self.principal.as_str());
        let of_host =
            |host| filters.iter().map(move |it| AclFilter { host, principal, permission, ..*it });
        Ok(hosts.into_iter().flat_map(of_host).collect())
    }
}

impl Acl {
    pub(super) fn run(self) -> Result<(), CliError> {
        let client = || self.connect.load()?.client();
        let cluster = || Cluster::connect(&self.connect.load()?);
        let create = |rule: &Rule, permission| {
            let (acls, consent) = (rule.acls(permission)?, rule.mode.consent());
            add(&mut cluster()?, &acls, consent)?;
            Ok::<_, CliError>((consent.verb("added", "would add"), BTreeSet::from_iter(acls)))
        };
        let (verb, acls) = match &self.action {
            Action::Explain(explain) => return explain.run(client, self.json),
            Action::Allow(rule) => create(rule, Permission::Allow)?,
            Action::Deny(rule) => create(rule, Permission::Deny)?,
            Action::List { principal, resources } => {
                let resources = resources.list(PatternType::Match);
                warn_of_names(&resources);
                let mut acls = applying(&mut client()?, &resources)?;
                if let Some(principal) = principal {
                    acls.retain(|acl| {
                        [principal.as_str(), WILDCARD_PRINCIPAL].contains(&&*acl.principal)
                    });
                }
                ("", acls)
            }
            Action::Remove { rule, deny, all } => {
                let permission = if *deny { Permission::Deny } else { Permission::Allow };
                let resources =
                    if *all { Vec::new() } else { rule.resources.required(rule.pattern())? };
                // An ACL with an impossible name may exist, and must be removable.
                warn_of_names(&resources);
                let filters = rule.filters(&resources, permission)?;
                let consent = rule.mode.consent();
                let acls = remove(&mut cluster()?, &filters, consent)?;
                if acls.is_empty() {
                    return Err(CliError::NotFound(format!(
                        "no {permission} ACL matches; see `kelda acl list {}`",
                        rule.principal
                    )));
                }
                (consent.verb("removed", "would remove"), acls)
            }
        };
        if self.json {
            say!("{}", acls.iter().map(object).collect::<Value>());
        } else if verb.is_empty() {
            let head = ["PERMISSION", "PRINCIPAL", "OPERATION", "TYPE", "PATTERN", "NAME", "HOST"];
            table(&head, &acls.iter().map(|acl| fields(acl).to_vec()).collect::<Vec<_>>());
        } else {
            acls.iter().for_each(|acl| say!("{verb} {acl}"));
        }
        Ok(())
    }
}

fn add(
    cluster: &mut Cluster,
    acls: &[AccessControlEntry],
    consent: Consent,
) -> Result<(), CliError> {
    // CreateAcls cannot only validate. This request fails too if the cluster has no authorizer.
    if let Some(first) = acls.first().filter(|_| consent != Consent::Given) {
        requests::describe(cluster.bootstrap()?, &filter_of(first))?;
    }
    if consent.obtain(|| cluster.preview_acl_creation(acls))? {
        requests::create(cluster.bootstrap()?, acls)?;
    }
    if consent == Consent::Given {
        warn(acls);
    }
    Ok(())
}

/// Returns the ACLs that were removed, or that would be.
fn remove(
    cluster: &mut Cluster,
    filters: &[AclFilter<'_>],
    consent: Consent,
) -> Result<BTreeSet<AccessControlEntry>, CliError> {
    // A broker compares a filter's host as text, and another tool may have spelled it otherwise.
    let mut spellings = Vec::new();
    for filter in filters {
        let Some(address) = filter.host.and_then(host_address) else { continue };
        let all = requests::describe(cluster.bootstrap()?, &AclFilter { host: None, ..*filter })?;
        let hosts = BTreeSet::from_iter(all.into_iter().map(|acl| acl.host));
        let equal = hosts.into_iter().filter(|host| host_address(host) == Some(address));
        spellings.extend(equal.map(|host| (filter, host)));
    }
    let others = spellings.iter().map(|(it, host)| AclFilter { host: Some(host), ..**it });
    let filters = &Vec::from_iter(filters.iter().copied().chain(others));
    let mut found = BTreeSet::new();
    let acts = consent.obtain(|| {
        found = matching(cluster.bootstrap()?, filters)?;
        match found.is_empty() {
            true => Ok(Preview::new("")),
            false => cluster.preview_acl_deletion(&Vec::from_iter(found.iter().cloned())),
        }
    })?;
    Ok(if acts {
        requests::delete(cluster.bootstrap()?, filters)?.into_iter().collect()
    } else {
        found
    })
}

fn warn_of_names(resources: &[Resource]) {
    for doubt in resources.iter().filter_map(|it| lint::doubtful(it.kind, &it.name, it.pattern)) {
        errln!("kelda: {}", escape::line(&doubt));
    }
}

fn matching(
    client: &mut Client,
    filters: &[AclFilter<'_>],
) -> Result<BTreeSet<AccessControlEntry>, CliError> {
    let mut acls = BTreeSet::new();
    for filter in filters {
        acls.extend(requests::describe(client, filter)?);
    }
    Ok(acls)
}

/// The ACLs of these resources, or all ACLs if there are no resources.
fn applying(
    client: &mut Client,
    resources: &[Resource],
) -> Result<BTreeSet<AccessControlEntry>, CliError> {
    let filter =
        |resource| AclFilter { pattern_type: PatternType::Match, ..Resource::filter(resource) };
    let filters: Vec<_> = resources.iter().map(filter).collect();
    matching(client, if filters.is_empty() { &[AclFilter::ANY] } else { &filters })
}

fn object(acl: &AccessControlEntry) -> Value {
    let [permission, principal, operation, kind, pattern, name, host] = fields(acl);
    json!({
        "permission": permission,
        "principal": principal,
        "operation": operation,
        "resource_type": kind,
        "pattern_type": pattern,
        "resource_name": name,
        "host": host,
    })
}

fn usage(text: impl Into<String>) -> CliError {
    CliError::Usage(text.into())
}
