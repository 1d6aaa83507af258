//! `kafka-features`.

use std::collections::BTreeMap;

use clap::{Args, Parser, Subcommand};
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use kelda_client::client::{CLIENT_ID, text};
use kelda_client::error::CliError;

use super::exceptions::message;
use super::target::Target;
use super::{exception, failed};
use crate::refusal::check;
use crate::releases::{
    DEFAULT_RELEASE, METADATA_VERSION, dependency, level_name, levels, newest_level, release_name,
};
use crate::say;

/// The values of `upgrade_type`.
const UPGRADE: i8 = 1;
const SAFE_DOWNGRADE: i8 = 2;
const UNSAFE_DOWNGRADE: i8 = 3;

/// Describe and change the feature levels of a cluster.
#[derive(Debug, Parser)]
#[command(name = "kafka-features", infer_long_args = true)]
pub(super) struct Features {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show the supported and the finalized level of each feature.
    Describe {
        /// The node whose supported levels are shown. Default: any.
        #[arg(long, allow_negative_numbers = true)]
        node_id: Option<i32>,
    },
    /// Raise feature levels.
    Upgrade(Change),
    /// Lower feature levels.
    Downgrade {
        #[command(flatten)]
        change: Change,
        /// Downgrade even if metadata may be lost.
        #[arg(long = "unsafe")]
        is_unsafe: bool,
    },
    /// Lower features to level 0.
    Disable {
        /// The name of a feature. Repeatable.
        #[arg(long)]
        feature: Vec<String>,
        /// Disable even if metadata may be lost.
        #[arg(long = "unsafe")]
        is_unsafe: bool,
        /// Validate the change without applying it.
        #[arg(long)]
        dry_run: bool,
    },
    /// Show the feature levels of a release.
    VersionMapping {
        /// A release, such as 3.9 or 4.0-IV1.
        #[arg(long, default_value = DEFAULT_RELEASE)]
        release_version: String,
    },
    /// Show what a feature level requires.
    FeatureDependencies {
        /// A feature with a level. Repeatable.
        #[arg(long, required = true, value_name = "NAME=LEVEL")]
        feature: Vec<String>,
    },
}

#[derive(Debug, Args)]
struct Change {
    /// Deprecated: the release whose metadata.version is set.
    #[arg(long)]
    metadata: Option<String>,
    /// Set all features to the levels of this release, such as 4.1.
    #[arg(long)]
    release_version: Option<String>,
    /// A feature with its new level. Repeatable.
    #[arg(long, value_name = "NAME=LEVEL")]
    feature: Vec<String>,
    /// Validate the change without applying it.
    #[arg(long)]
    dry_run: bool,
}

/// The new level of each feature.
type Updates = BTreeMap<String, i16>;

impl Features {
    pub(super) fn run(self) -> Result<(), CliError> {
        let downgrade = |is_unsafe| if is_unsafe { UNSAFE_DOWNGRADE } else { SAFE_DOWNGRADE };
        match &self.action {
            Action::Describe { node_id } => self.describe(*node_id),
            Action::Upgrade(change) => {
                self.update("upgrade", UPGRADE, &change.updates(true)?, change.dry_run)
            }
            Action::Downgrade { change, is_unsafe } => {
                let updates = change.updates(false)?;
                self.update("downgrade", downgrade(*is_unsafe), &updates, change.dry_run)
            }
            Action::Disable { feature, is_unsafe, dry_run } => {
                let mut updates = Updates::new();
                feature.iter().try_for_each(|name| add(&mut updates, name, 0))?;
                self.update("disable", downgrade(*is_unsafe), &updates, *dry_run)
            }
            Action::VersionMapping { release_version } => {
                for (name, level) in levels(release_version)? {
                    match name {
                        METADATA_VERSION => say!("{name}={level} ({release_version})"),
                        _ => say!("{name}={level}"),
                    }
                }
                Ok(())
            }
            Action::FeatureDependencies { feature } => {
                feature.iter().try_for_each(|item| print_dependencies(item))
            }
        }
    }

    fn describe(&self, node_id: Option<i32>) -> Result<(), CliError> {
        if let Some(id @ ..0) = node_id {
            return Err(failed(format!("Invalid node id {id}: must be non-negative.")));
        }
        let mut cluster = self.target.connect("adminclient-1")?;
        let request = ApiVersionsRequest::default()
            .with_client_software_name(text(CLIENT_ID))
            .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
        let response = match node_id {
            None => cluster.call_any(&request)?,
            Some(id) => {
                let nodes = self.target.nodes(&mut cluster).map_err(exception)?;
                let node = nodes.iter().find(|node| node.id == id);
                let node = node.ok_or_else(|| failed(format!("Node {id} is not available.")))?;
                cluster.call(&node.address, &request)?
            }
        };
        check(response.error_code, None).map_err(exception)?;
        let epoch = match response.finalized_features_epoch {
            epoch @ 0.. => epoch.to_string(),
            _ => "-".to_owned(),
        };
        let mut supported = response.supported_features;
        supported.sort_by(|a, b| a.name.cmp(&b.name));
        for feature in supported {
            let name = feature.name.as_str();
            let finalized = response.finalized_features.iter().find(|it| it.name == feature.name);
            let finalized = finalized.map_or(0, |it| it.max_version_level);
            let [min, max, finalized] = [feature.min_version, feature.max_version, finalized]
                .map(|it| level_name(name, it));
            say!(
                "Feature: {name:<40}  SupportedMinVersion: {min:<15}  SupportedMaxVersion: {max:<15}  FinalizedVersionLevel: {finalized:<15}  Epoch: {epoch}"
            );
        }
        Ok(())
    }

    fn update(
        &self,
        verb: &str,
        kind: i8,
        updates: &Updates,
        dry_run: bool,
    ) -> Result<(), CliError> {
        match updates.values().min() {
            None => return Err(failed(format!("You must specify at least one feature to {verb}"))),
            Some(..0) => return Err(failed("Cannot specify a negative version level.")),
            Some(0) if kind == UPGRADE => {
                return Err(failed(
                    "The upgradeType flag should be set to SAFE_DOWNGRADE or UNSAFE_DOWNGRADE when the provided maxVersionLevel:0 is < 1.",
                ));
            }
            Some(_) => {}
        }
        let keys = updates.iter().map(|(name, level)| {
            let key = FeatureUpdateKey::default().with_feature(text(name));
            key.with_max_version_level(*level).with_upgrade_type(kind)
        });
        let request = UpdateFeaturesRequest::default()
            .with_feature_updates(keys.collect())
            .with_validate_only(dry_run);
        let response = self.target.connect("adminclient-1")?.call_any(&request)?;
        let (passed, rejected) = if dry_run { ("can be", "Can not") } else { ("was", "Could not") };
        let mut failures = 0;
        for (name, level) in updates {
            // Versions before 2 have a result for each feature.
            let own = response.results.iter().find(|result| result.feature.as_str() == name);
            let (code, reason) = match own {
                Some(own) if response.error_code == 0 => (own.error_code, &own.error_message),
                _ => (response.error_code, &response.error_message),
            };
            let to = if verb == "disable" { String::new() } else { format!(" to {level}") };
            if code == 0 {
                say!("{name} {passed} {verb}d{to}.");
            } else {
                say!("{rejected} {verb} {name}{to}. {}", message(code, reason.as_deref()));
                failures += 1;
            }
        }
        match failures {
            0 => Ok(()),
            _ => Err(failed(format!("{failures} out of {} operation(s) failed.", updates.len()))),
        }
    }
}

impl Change {
    fn updates(&self, is_upgrade: bool) -> Result<Updates, CliError> {
        let mut updates = Updates::new();
        let mut wanted = Vec::new();
        if let Some(release) = &self.release_version {
            if self.metadata.is_some() || !self.feature.is_empty() {
                return Err(failed("Can not specify `release-version` with other feature flags."));
            }
            wanted.extend(levels(release)?.into_iter().filter(|it| !is_upgrade || it.1 > 0));
        }
        if let Some(release) = &self.metadata {
            say!(" `metadata` flag is deprecated and may be removed in a future release.");
            wanted.extend(levels(release)?.into_iter().filter(|it| it.0 == METADATA_VERSION));
        }
        for item in &self.feature {
            wanted.push(name_and_level(item)?);
        }
        wanted.into_iter().try_for_each(|(name, level)| add(&mut updates, name, level))?;
        Ok(updates)
    }
}

fn add(updates: &mut Updates, name: &str, level: i16) -> Result<(), CliError> {
    match updates.insert(name.to_owned(), level) {
        None => Ok(()),
        Some(_) => Err(failed(format!("Feature {name} was specified more than once."))),
    }
}

fn name_and_level(item: &str) -> Result<(&str, i16), CliError> {
    let invalid = |why: &str| failed(format!("Can't parse feature=level string {item}: {why}."));
    let (name, level) = item.split_once('=').ok_or_else(|| invalid("equals sign not found"))?;
    let level = level.trim();
    let number = level.parse().map_err(|_| invalid(&format!("unable to parse {level} as a short")));
    Ok((name.trim(), number?))
}

fn print_dependencies(item: &str) -> Result<(), CliError> {
    let (name, level) = name_and_level(item)?;
    if name == METADATA_VERSION {
        let release =
            release_name(level).ok_or_else(|| failed(format!("Unknown {name} {level}")))?;
        say!("{name}={level} ({release}) has no dependencies.");
        return Ok(());
    }
    let newest = newest_level(name).ok_or_else(|| failed(format!("Unknown feature: {name}")))?;
    if !(0..=newest).contains(&level) {
        return Err(failed(format!("No feature:{name} with feature level {level}")));
    }
    match dependency(name, level) {
        None => say!("{name}={level} has no dependencies."),
        Some(required) => {
            say!("{name}={level} requires:");
            say!("    {METADATA_VERSION}={required} ({})", level_name(METADATA_VERSION, required));
        }
    }
    Ok(())
}
