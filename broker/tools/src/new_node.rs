//! Formats the log directories of a node that has none yet: which cluster, who votes first, which feature levels.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use clap::Args;
use controller::bootstrap::{BootstrapConfig, InitialController, ScramUser, would_format};
use controller::image::Endpoint;
use controller::{QuorumConfig, SUPPORTED_FEATURES};
use kelda_client::error::CliError;
use kelda_config::BrokerConfig;
use kelda_config::bootstrap::{bootstrap_config, format};
use protocol_compat::ids::{BrokerId, DirectoryId, from_base64};
use storage::disk::plain::PlainFs;
use storage::format::meta_properties::MetaProperties;
use storage::format::names::META_PROPERTIES;

use super::releases::{METADATA_VERSION, levels};
use crate::consent::{Acts, Consent};
use crate::node_config::load;
use crate::{say, scram, writable};

/// `metadata.version` 3.5-IV2.
const SCRAM_SINCE: i16 = 11;

/// Format log directories. A single node formats empty directories when it first starts.
#[derive(Debug, Args)]
pub(super) struct Format {
    /// The server.properties of the node.
    file: PathBuf,
    /// Cluster id, the same on all nodes. Default: a random id.
    #[arg(long, short = 't')]
    cluster_id: Option<String>,
    #[command(flatten)]
    how: NewNode,
    #[command(flatten)]
    acts: Acts,
}

impl Format {
    pub(super) fn run(self) -> Result<(), CliError> {
        self.how.run(Some(&self.file), self.cluster_id, self.acts.consent())
    }
}

/// What log directories are formatted for.
#[derive(Debug, Args)]
pub(super) struct NewNode {
    /// Skip directories that are already formatted.
    #[arg(long, short = 'g')]
    ignore_formatted: bool,
    #[command(flatten)]
    voters: FirstVoters,
    /// Kafka release that sets the initial feature levels, such as 4.0.
    #[arg(long, short)]
    release_version: Option<String>,
    /// Override the level of a feature. Repeatable.
    #[arg(long = "feature", short = 'f', value_name = "NAME=LEVEL", value_parser = feature)]
    features: Vec<(String, i16)>,
    /// Initial SCRAM credential, such as 'SCRAM-SHA-256=[name=alice,password=secret]'. Repeatable.
    #[arg(long = "add-scram", short = 'S', value_name = "USER", value_parser = scram::user)]
    users: Vec<ScramUser>,
}

fn feature(text: &str) -> Result<(String, i16), String> {
    let parsed = text.split_once('=').and_then(|(name, level)| {
        let level: i16 = level.trim().parse().ok()?;
        let is_it = |(known, min, max): &&(&str, i16, i16)| {
            // The voters say which level of this one there is.
            *known == name.trim() && *known != "kraft.version" && (*min..=*max).contains(&level)
        };
        SUPPORTED_FEATURES.iter().find(is_it).map(|(name, ..)| ((*name).to_owned(), level))
    });
    parsed.ok_or_else(|| {
        let known = SUPPORTED_FEATURES.iter().filter(|(name, ..)| *name != "kraft.version");
        let known = known.map(|(name, min, max)| format!("{name}={min} to {max}"));
        format!("expected one of {}", known.collect::<Vec<_>>().join(", "))
    })
}

/// Who votes first in the metadata quorum of a new cluster, where `controller.quorum.voters` does not say it.
#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub(super) struct FirstVoters {
    /// Make this controller the only initial voter.
    #[arg(long, short)]
    standalone: bool,
    /// Initial voters: a comma-separated list of ID@HOST:PORT:DIRECTORY-ID, the same on each.
    #[arg(long, short = 'I', value_delimiter = ',', value_parser = initial_controller)]
    initial_controllers: Option<Vec<InitialController>>,
    /// Join an existing quorum.
    #[arg(long, short = 'N')]
    no_initial_controllers: bool,
}

fn initial_controller(text: &str) -> Result<InitialController, String> {
    let parsed = || {
        let (id, rest) = text.split_once('@')?;
        let (rest, directory) = rest.rsplit_once(':')?;
        let (host, port) = rest.rsplit_once(':')?;
        Some(InitialController {
            id: BrokerId(id.parse().ok()?),
            directory: DirectoryId(from_base64(directory).ok()?),
            host: host.trim_start_matches('[').trim_end_matches(']').to_owned(),
            port: port.parse().ok()?,
        })
    };
    parsed().ok_or_else(|| {
        "expected ID@HOST:PORT:DIRECTORY-ID; `kelda cluster new-id` generates a directory id"
            .to_owned()
    })
}

impl FirstVoters {
    /// As the log directories get them; `None` is this node alone, or as `controller.quorum.voters` says.
    pub(super) fn of(
        self,
        config: &BrokerConfig,
    ) -> Result<Option<Vec<InitialController>>, CliError> {
        let is_given =
            self.standalone || self.no_initial_controllers || self.initial_controllers.is_some();
        let is_fixed = matches!(config.quorum, QuorumConfig::Static(_));
        let refuse = |why: &str| Err(CliError::Usage(why.to_owned()));
        if is_fixed && is_given {
            return refuse(
                "controller.quorum.voters cannot be combined with --standalone, --initial-controllers or --no-initial-controllers",
            );
        }
        if is_fixed {
            return Ok(None);
        }
        if !config.roles.controller {
            return if is_given {
                refuse("this node is not a controller")
            } else {
                Ok(Some(Vec::new()))
            };
        }
        if !is_given && config.bootstrap_controllers.len() > 1 {
            return refuse(
                "controller.quorum.voters is not set: specify one of --standalone, --initial-controllers and --no-initial-controllers",
            );
        }
        if self.no_initial_controllers {
            return Ok(Some(Vec::new()));
        }
        let own = |voters: &Vec<InitialController>| voters.iter().any(|it| it.id == config.node_id);
        if self.initial_controllers.as_ref().is_some_and(|voters| !own(voters)) {
            return refuse(
                "--initial-controllers does not include this node; use --no-initial-controllers to join an existing quorum",
            );
        }
        Ok(self.initial_controllers)
    }
}

impl NewNode {
    pub(super) fn format(
        self,
        file: Option<&Path>,
        cluster_id: Option<String>,
    ) -> Result<(), CliError> {
        self.run(file, cluster_id, Consent::Given)
    }

    /// Only empty directories are formatted, so a terminal is not asked.
    fn run(
        self,
        file: Option<&Path>,
        cluster_id: Option<String>,
        consent: Consent,
    ) -> Result<(), CliError> {
        // Scripts format with an id of their own where the start is told another: it would be refused then.
        let meant = std::env::var("CLUSTER_ID").ok().filter(|id| !id.is_empty());
        let id = meant.or(cluster_id).map(|id| format!("kelda.cluster.id={id}"));
        let config = load(file, id.as_slice())?;
        let voters = self.voters.of(&config)?;
        let mut chosen = BTreeMap::new();
        if let Some(release) = &self.release_version {
            chosen
                .extend(levels(release)?.into_iter().map(|(name, level)| (name.to_owned(), level)));
        }
        chosen.extend(self.features);
        if !self.users.is_empty()
            && chosen.get(METADATA_VERSION).is_some_and(|level| *level < SCRAM_SINCE)
        {
            return Err(CliError::Usage(
                "SCRAM is only supported in metadata.version 3.5-IV2 or later.".to_owned(),
            ));
        }
        let is_formatted = |dir: &PathBuf| dir.join(META_PROPERTIES).exists();
        if let Some(dir) = config.log_dirs.iter().find(|dir| is_formatted(dir))
            && crate::owner::is_shared_by(&config.log_dirs)
        {
            crate::owner::switch_to(dir)?;
        }
        let mut new_dirs = config.log_dirs.clone();
        new_dirs.retain(|dir| !is_formatted(dir));
        // A replaced disk is formatted beside the directories that hold data.
        let formatted = if consent.is_dry_run() {
            dry_run(&config, voters, &mut new_dirs)?
        } else {
            let formatted = format(&config, voters, chosen, self.users)
                .map_err(|error| CliError::Failed(error.to_string()))?;
            new_dirs.retain(is_formatted);
            formatted
        };
        let formatted = formatted || !new_dirs.is_empty();
        let dirs = if new_dirs.is_empty() { &config.log_dirs } else { &new_dirs };
        let paths: Vec<_> = dirs.iter().map(|path| path.display().to_string()).collect();
        if !formatted && !self.ignore_formatted {
            return Err(CliError::Failed(format!(
                "Log directory {} is already formatted. Use --ignore-formatted to ignore this directory and format the others.",
                paths.join(", ")
            )));
        }
        let what = if formatted {
            consent.verb("Formatted", "Would format")
        } else {
            "All of the log directories are already formatted:"
        };
        say!("{what} {}", paths.join(", "));
        Ok(())
    }
}

/// Whether the metadata directory would be formatted. Keeps those of `new_dirs` that would be.
fn dry_run(
    config: &BrokerConfig,
    initial_controllers: Option<Vec<InitialController>>,
    new_dirs: &mut Vec<PathBuf>,
) -> Result<bool, CliError> {
    let node = BootstrapConfig { initial_controllers, ..bootstrap_config(config) };
    let formats =
        would_format(&node, &PlainFs).map_err(|error| CliError::Failed(error.to_string()))?;
    node.metadata_dir().filter(|_| formats).map_or(Ok(()), writable::check)?;
    // A new node needs all of its directories. One that has data tolerates a failed disk.
    if formats && new_dirs.len() == config.log_dirs.len() {
        new_dirs.iter().try_for_each(|dir| writable::check(dir))?;
    }
    new_dirs.retain(|dir| writable::check(dir).is_ok());
    Ok(formats)
}

/// Where this node's controller is among the voters: its directory, once that is formatted, and its endpoints.
pub(crate) fn own_place(config: &BrokerConfig) -> Option<(DirectoryId, Vec<Endpoint>)> {
    let bootstrap = bootstrap_config(config);
    let meta = std::fs::read(bootstrap.metadata_dir()?.join(META_PROPERTIES)).ok()?;
    Some((MetaProperties::parse(&meta).ok()?.directory_id?, bootstrap.controller_endpoints))
}
