//! `kelda quota`: the limits of users, client ids and IP addresses.

use clap::{Args, Subcommand};
use kelda_client::CliError;
use kelda_client::admin::Cluster;
use kelda_client::admin::quotas::{self, DEFAULT_NAME, Entity};
use kelda_client::client::Client;
use kelda_client::connect::ConnectArgs;
use serde_json::{Value, json};

use crate::config::with_unit;
use crate::consent::{Acts, Consent};
use crate::group::table;
use crate::say;

/// `kelda quota`.
#[derive(Debug, Args)]
pub struct Quotas {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List all quotas.
    List {
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Set quotas. Each applies on every broker separately.
    Set {
        #[command(flatten)]
        who: Who,
        /// producer_byte_rate or consumer_byte_rate (such as 10MiB), request_percentage,
        /// controller_mutation_rate, or for an address connection_creation_rate.
        #[arg(required = true, value_name = "NAME=VALUE")]
        quotas: Vec<String>,
        #[command(flatten)]
        mode: Acts,
    },
    /// Remove quotas.
    Unset {
        #[command(flatten)]
        who: Who,
        /// Quota names.
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        mode: Acts,
    },
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct Who {
    /// A user.
    #[arg(long, short, value_name = "NAME")]
    user: Option<String>,
    /// Each user without a quota of its own.
    #[arg(long, conflicts_with = "user")]
    default_user: bool,
    /// A client id. It may be combined with a user.
    #[arg(long, short, value_name = "ID")]
    client: Option<String>,
    /// Each client id without a quota of its own.
    #[arg(long, conflicts_with = "client")]
    default_client: bool,
    /// An IP address.
    #[arg(long, value_name = "ADDRESS")]
    ip: Option<String>,
    /// Each IP address without a quota of its own.
    #[arg(long, conflicts_with = "ip")]
    default_ip: bool,
}

impl Who {
    fn entity(&self) -> Result<Entity, CliError> {
        let given = [
            (&self.user, self.default_user),
            (&self.client, self.default_client),
            (&self.ip, self.default_ip),
        ];
        let [user, client, ip] = given.map(|(name, is_default)| {
            name.as_deref().or_else(|| is_default.then_some(DEFAULT_NAME))
        });
        Entity::new(user, client, ip).map_err(CliError::Usage)
    }
}

impl Quotas {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        let connect = || self.connect.load()?.client();
        match &self.action {
            Action::List { json } => list(&mut connect()?, *json),
            Action::Set { who, quotas, mode } => {
                let (entity, mut changes) = (who.entity()?, Vec::new());
                for item in quotas {
                    let (name, value) = item.split_once('=').ok_or_else(|| {
                        let example = "producer_byte_rate=10MiB";
                        CliError::Usage(format!("{item}: expected NAME=VALUE, such as {example}"))
                    })?;
                    changes.push((
                        name,
                        Some(entity.parse_quota(name, value).map_err(CliError::Usage)?),
                    ));
                }
                let consent = mode.consent();
                quotas::alter(&mut connect()?, &entity, &changes, consent.is_dry_run())?;
                if entity.names().contains(&Some("default")) {
                    errln!(
                        "kelda: `default` is an ordinary name; see --default-user and --default-client"
                    );
                }
                let would = consent.verb("", "would ");
                for (name, value) in changes {
                    let value = with_unit(name, &value.unwrap_or_default().to_string());
                    say!("{would}set {name}={value} for {entity}");
                }
                Ok(())
            }
            Action::Unset { who, names, mode } => unset(
                &mut Cluster::connect(&self.connect.load()?)?,
                &who.entity()?,
                names,
                mode.consent(),
            ),
        }
    }
}

fn list(client: &mut Client, json: bool) -> Result<(), CliError> {
    let all = quotas::describe(client)?;
    if json {
        let objects = all.iter().map(|(entity, quotas)| {
            let [user, client, ip] = entity.names();
            json!({"user": user, "client_id": client, "ip": ip, "quotas": quotas})
        });
        say!("{}", objects.collect::<Value>());
        return Ok(());
    }
    let rows = all.iter().flat_map(|(entity, quotas)| {
        quotas.iter().map(move |(name, value)| {
            let names = entity.names().map(|name| name.unwrap_or("-").to_owned());
            Vec::from_iter(
                names.into_iter().chain([name.clone(), with_unit(name, &value.to_string())]),
            )
        })
    });
    table(&["USER", "CLIENT", "IP", "QUOTA", "VALUE"], &Vec::from_iter(rows));
    Ok(())
}

fn unset(
    cluster: &mut Cluster,
    entity: &Entity,
    names: &[String],
    consent: Consent,
) -> Result<(), CliError> {
    names.iter().try_for_each(|name| entity.check_quota(name)).map_err(CliError::Usage)?;
    let current = quotas::describe(cluster.bootstrap()?)?.remove(entity).unwrap_or_default();
    if let Some(name) = names.iter().find(|name| !current.contains_key(*name)) {
        return Err(CliError::NotFound(format!("{entity} has no {name}; see `kelda quota list`")));
    }
    let changes = Vec::from_iter(names.iter().map(|name| (&**name, None)));
    let acts = consent.obtain(|| cluster.preview_quotas(entity, &changes))?;
    quotas::alter(cluster.bootstrap()?, entity, &changes, !acts)?;
    names
        .iter()
        .for_each(|name| say!("{} {name} for {entity}", consent.verb("unset", "would unset")));
    Ok(())
}
