//! `kelda profile`: edits and shows named connection profiles.

use std::fmt;
use std::io::{self, IsTerminal};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::lines::Lines;
use kelda_client::properties::{self, Properties};
use kelda_client::{CliError, profiles};
use serde_json::{Value, json};

use crate::consent::{Acts, Consent};
use crate::group::print::table;
use crate::say;

/// The endings of the names whose values are printed. Any other property may be a secret.
const PUBLIC: &str = ".algorithm .class .controllers .id .location .mechanism .mechanisms .ms .name \
    .protocol .protocols .providers .servers .source .type .url .username";

const HIDDEN: &str = "(hidden)";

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
        #[command(flatten)]
        acts: Acts,
    },
    /// Delete a profile.
    Delete {
        /// Profile name.
        name: String,
        #[command(flatten)]
        acts: Acts,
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
    #[command(flatten)]
    acts: Acts,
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
                let shown = profile
                    .iter()
                    .map(|(name, value)| (shown_name(name, value), public(name, value)));
                if json {
                    say!("{}", shown.collect::<Value>());
                } else {
                    shown.for_each(|(name, value)| say!("{name}={}", value.unwrap_or(HIDDEN)));
                }
            }
            Action::Use { name, acts, .. } => select(name.as_deref(), acts.consent())?,
            Action::Delete { name, acts } => delete(&name, acts.consent())?,
        }
        Ok(())
    }
}

fn select(name: Option<&str>, consent: Consent) -> Result<(), CliError> {
    if !consent.is_dry_run() {
        profiles::set_default(name)?;
    } else if let Some(name) = name {
        profiles::check_complete(name, &profiles::read(name)?)?;
    }
    let verb = consent.verb("is", "would be");
    match name {
        Some(name) => say!("profile {name} {verb} the default"),
        None => say!("no profile {verb} the default"),
    }
    Ok(())
}

fn delete(name: &str, consent: Consent) -> Result<(), CliError> {
    let preview = || {
        // A profile that cannot be parsed can still be deleted.
        let stored = match profiles::read(name) {
            Err(error) if !profiles::names()?.contains(name) => return Err(error),
            stored => stored.ok(),
        };
        let is_default = profiles::default()?.as_deref() == Some(name);
        let text = format!("Profile {name} is deleted, with any password or key in it.");
        let preview = Preview::new(name).depends_on((stored, is_default)).say(Weight::Loss, text);
        let text = "It is the default, so commands that select no cluster will use no profile.";
        Ok(if is_default { preview.say(Weight::Caution, text) } else { preview })
    };
    if consent.obtain(preview)? {
        profiles::delete(name)?;
    }
    say!("{} profile {name}", consent.verb("deleted", "would delete"));
    Ok(())
}

/// A profile before and after `kelda profile set`.
struct Edit {
    /// `None` for a new profile.
    before: Option<Properties>,
    after: Properties,
}

impl Edit {
    /// Only a secret cannot be looked up and set again.
    fn preview(&self, profile: &str) -> Preview {
        let stored = self.before.iter().flatten();
        let lost = stored.filter(|(name, value)| {
            public(name, value).is_none() && self.after.get(*name) != Some(value)
        });
        lost.fold(Preview::new(profile).depends_on(&self.before), |preview, (name, value)| {
            let text = format!("Profile {profile} loses its value of {}.", shown_name(name, value));
            preview.say(Weight::Loss, text)
        })
    }

    fn print(&self) {
        let before = |name: &String| self.before.as_ref()?.get(name);
        for (name, value) in self.after.iter().filter(|(name, it)| before(name) != Some(it)) {
            say!("  set {}={}", shown_name(name, value), public(name, value).unwrap_or(HIDDEN));
        }
        for (name, value) in
            self.before.iter().flatten().filter(|it| !self.after.contains_key(it.0))
        {
            say!("  unset {}", shown_name(name, value));
        }
    }
}

/// A damaged file may have a secret in place of a name.
fn shown_name<'a>(name: &'a str, value: &str) -> &'a str {
    if properties::is_repeatable(name, value) { name } else { HIDDEN }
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
        let servers = if properties::is_server_list(&servers) { servers } else { HIDDEN.into() };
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
        let (name, consent) = (&self.name, self.acts.consent());
        let stored = self.stored()?;
        if self.secret.iter().chain(&self.unset).any(|name| name.contains('=')) {
            return Err(CliError::Usage("--secret and --unset take only a name".to_owned()));
        }
        if self.command_property.iter().any(|item| !item.contains('=')) {
            return Err(CliError::Usage("--command-property: expected NAME=VALUE".to_owned()));
        }
        let file = self.command_config.as_deref().map(properties::read).transpose()?;
        let layers = [file.unwrap_or_default(), self.arguments()?].map(anchored);
        let edit = consent.confirm_plan(
            self.edit(stored, &layers)?,
            || self.edit(self.stored()?, &layers),
            |it| it.preview(name),
        )?;
        let verb = match edit.before {
            Some(_) => consent.verb("updated", "would update"),
            None => consent.verb("created", "would create"),
        };
        if consent.is_dry_run() {
            say!("{verb} profile {name}");
            edit.print();
        } else {
            say!("{verb} profile {name} in {}", profiles::write(name, &edit.after)?.display());
        }
        Ok(())
    }

    fn stored(&self) -> Result<Option<Properties>, CliError> {
        match profiles::read(&self.name) {
            Err(CliError::NotFound(_)) => Ok(None),
            stored => stored.map(Some),
        }
    }

    fn edit(&self, before: Option<Properties>, layers: &[Properties]) -> Result<Edit, CliError> {
        let (name, mut after) = (&self.name, before.clone().unwrap_or_default());
        for layer in layers {
            properties::overlay(&mut after, layer.clone());
        }
        if let Some(absent) = self.unset.iter().find(|it| after.remove(*it).is_none()) {
            return Err(CliError::NotFound(format!("profile {name} has no property {absent}")));
        }
        profiles::check_complete(name, &after)?;
        Ok(Edit { before, after })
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
