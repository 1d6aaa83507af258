//! `kelda profile`: edits and shows named connection profiles.

use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kelda_client::lines::Lines;
use kelda_client::properties::{self, Properties};
use kelda_client::{CliError, profiles};
use serde_json::{Value, json};

use crate::group::print::table;
use crate::say;

/// The endings of the names whose values are printed. Any other property may be a secret.
const PUBLIC: &str = ".algorithm .class .controllers .id .location .mechanism .mechanisms .ms .name \
    .protocol .protocols .providers .servers .source .type .url .username";

/// `kelda profile`.
#[derive(Debug, Args)]
pub struct Profiles {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a profile, or change some of its properties.
    Set(Set),
    /// List the profiles and their brokers.
    List {
        /// Print a JSON array.
        #[arg(long)]
        json: bool,
    },
    /// Show the properties of a profile, without its secrets.
    #[command(visible_alias = "describe")]
    Show {
        /// Profile name.
        name: String,
        /// Print a JSON object, in which secrets are null.
        #[arg(long)]
        json: bool,
    },
    /// Make a profile the default, for commands that select no cluster.
    Use {
        /// Profile name.
        #[arg(required_unless_present = "none")]
        name: Option<String>,
        /// Use no profile by default.
        #[arg(long, conflicts_with = "name")]
        none: bool,
    },
    /// Delete a profile.
    Delete {
        /// Profile name.
        name: String,
    },
}

#[derive(Args)]
struct Set {
    /// Profile name.
    name: String,
    /// Comma-separated bootstrap servers.
    #[arg(long, short, visible_alias = "bootstrap")]
    bootstrap_server: Option<String>,
    /// Comma-separated URLs of a schema registry.
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Copy the client properties of this file.
    #[arg(long, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// A client property, such as security.protocol=SSL. Repeatable.
    #[arg(long, short = 'X', value_name = "NAME=VALUE")]
    command_property: Vec<String>,
    /// Read a property, such as sasl.password, from a prompt or a line of standard input. Repeatable.
    #[arg(long, value_name = "NAME")]
    secret: Vec<String>,
    /// Remove a property. Repeatable.
    #[arg(long, value_name = "NAME")]
    unset: Vec<String>,
}

impl fmt::Debug for Set {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Set").field("name", &self.name).finish_non_exhaustive()
    }
}

impl Profiles {
    /// Runs the command.
    ///
    /// # Errors
    /// The reason for the failure, with its exit code.
    pub fn run(self) -> Result<(), CliError> {
        match self.action {
            Action::Set(set) => set.run()?,
            Action::List { json } => list(json)?,
            Action::Show { name, json } => {
                let profile = profiles::read(&name)?;
                let shown = profile.iter().map(|(name, value)| {
                    let is_name = properties::is_repeatable(name, value);
                    (if is_name { &**name } else { "(hidden)" }, public(name, value))
                });
                if json {
                    say!("{}", shown.collect::<Value>());
                } else {
                    shown.for_each(|(name, value)| say!("{name}={}", value.unwrap_or("(hidden)")));
                }
            }
            Action::Use { name, .. } => {
                profiles::set_default(name.as_deref())?;
                match name {
                    Some(name) => say!("profile {name} is the default"),
                    None => say!("no profile is the default"),
                }
            }
            Action::Delete { name } => {
                profiles::delete(&name)?;
                say!("deleted profile {name}");
            }
        }
        Ok(())
    }
}

fn public<'a>(name: &str, value: &'a str) -> Option<&'a str> {
    let may_have_login = name.ends_with(".url") && value.contains(['@', '?']);
    (PUBLIC.split(' ').any(|ending| name.ends_with(ending)) && !may_have_login)
        .then_some(value)
        .filter(|value| properties::is_plain(name, value))
}

fn list(json: bool) -> Result<(), CliError> {
    let selected = std::env::var(profiles::VARIABLE).ok().filter(|it| !it.is_empty());
    let selected = selected.or(profiles::default()?).unwrap_or_default();
    let (mut objects, mut rows) = (Vec::new(), Vec::new());
    for name in profiles::names()? {
        let servers = profiles::read(&name)?.remove("bootstrap.servers").unwrap_or_default();
        let servers =
            if properties::is_server_list(&servers) { servers } else { "(hidden)".into() };
        let is_selected = name == selected;
        objects.push(json!({"name": name, "bootstrap_servers": servers, "selected": is_selected}));
        rows.push(vec![name, servers, if is_selected { "yes" } else { "no" }.to_owned()]);
    }
    if json {
        say!("{}", Value::from(objects));
    } else {
        table(&["PROFILE", "BROKERS", "SELECTED"], &rows);
    }
    Ok(())
}

impl Set {
    fn run(self) -> Result<(), CliError> {
        let name = &self.name;
        let (verb, mut profile) = match profiles::read(name) {
            Err(CliError::NotFound(_)) => ("created", Properties::new()),
            stored => ("updated", stored?),
        };
        if self.secret.iter().chain(&self.unset).any(|name| name.contains('=')) {
            return Err(CliError::Usage("--secret and --unset take only a name".to_owned()));
        }
        if self.command_property.iter().any(|item| !item.contains('=')) {
            return Err(CliError::Usage("--command-property: expected NAME=VALUE".to_owned()));
        }
        if let Some(file) = &self.command_config {
            properties::overlay(&mut profile, anchored(properties::read(file)?));
        }
        properties::overlay(&mut profile, anchored(self.arguments()?));
        if let Some(absent) = self.unset.iter().find(|it| profile.remove(*it).is_none()) {
            return Err(CliError::NotFound(format!("profile {name} has no property {absent}")));
        }
        say!("{verb} profile {name} in {}", profiles::write(name, &profile)?.display());
        Ok(())
    }

    fn arguments(&self) -> Result<Properties, CliError> {
        let mut given = properties::of_arguments(&self.command_property);
        given.extend(self.bootstrap_server.clone().map(|it| ("bootstrap.servers".into(), it)));
        given.extend(self.schema_registry.clone().map(|it| ("schema.registry.url".into(), it)));
        let mut lines = Lines::text(io::stdin()).within(1);
        for name in &self.secret {
            let value = if io::stdin().is_terminal() {
                rpassword::prompt_password(format!("{name}: "))
            } else {
                let line = lines.next().transpose().map(Option::unwrap_or_default);
                line.and_then(|line| String::from_utf8(line).map_err(io::Error::other))
            };
            let value = value.map_err(|error| CliError::Failed(format!("{name}: {error}")))?;
            if value.is_empty() {
                return Err(CliError::Usage(format!("{name}: the secret is empty")));
            }
            given.insert(name.clone(), value);
        }
        Ok(given)
    }
}

/// Makes the paths of key stores absolute, so that the profile works in any directory.
fn anchored(mut properties: Properties) -> Properties {
    for (name, value) in &mut properties {
        let is_path = name.ends_with(".location") && !value.contains("${") && value != "probe";
        if is_path && let Ok(path) = std::path::absolute(value.trim()) {
            *value = path.display().to_string();
        }
    }
    properties
}
