//! `kelda cluster features`: shows and raises the feature levels of a cluster.

use std::collections::BTreeMap;

use clap::Args;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use kelda_client::CliError;
use kelda_client::client::{CLIENT_ID, Client, text};
use kelda_client::connect::ConnectArgs;
use kelda_client::refusal::check;
use serde_json::{Value, json};

use crate::group::table;
use crate::releases::{level_name, levels};
use crate::say;

/// The `upgrade_type` that only raises a level.
const UPGRADE: i8 = 1;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change"))]
pub(super) struct Features {
    /// Raise all features to the levels of this Kafka release, such as 4.4.
    #[arg(long, group = "change", value_name = "VERSION")]
    release: Option<String>,
    /// Raise one feature, such as kraft.version=1. Repeatable.
    #[arg(long, group = "change", value_name = "NAME=LEVEL", value_parser = feature)]
    set: Vec<(String, i16)>,
    /// Raise the levels. Without this flag, the controller only validates the change.
    #[arg(long, requires = "change")]
    execute: bool,
    /// Print the levels as a JSON array.
    #[arg(long, conflicts_with = "change")]
    json: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn feature(text: &str) -> Result<(String, i16), &'static str> {
    let pair =
        text.split_once('=').and_then(|(name, it)| Some((name.to_owned(), it.parse().ok()?)));
    pair.ok_or("expected a name and a number, such as kraft.version=1; --release takes a version")
}

/// The finalized and the highest supported level of each feature.
fn describe(client: &mut Client) -> Result<BTreeMap<String, [i16; 2]>, CliError> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text(CLIENT_ID))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")));
    let response = client.call(&request)?;
    check(response.error_code, None)?;
    let features = response.supported_features.iter().map(|it| {
        let finalized = response.finalized_features.iter().find(|other| other.name == it.name);
        (it.name.to_string(), [finalized.map_or(0, |it| it.max_version_level), it.max_version])
    });
    Ok(features.collect())
}

impl Features {
    pub(super) fn run(self) -> Result<(), CliError> {
        let of_release = self.release.as_deref().map(levels).transpose()?;
        let client = &mut self.connect.load()?.client()?;
        let current = describe(client)?;
        let level = |name: &str| current.get(name).map_or(0, |[level, _]| *level);
        let mut wanted = self.set;
        if of_release.is_none() && wanted.is_empty() {
            print(&current, self.json);
            return Ok(());
        }
        let raised = of_release.into_iter().flatten().filter(|(name, to)| *to > level(name));
        wanted.extend(raised.map(|(name, to)| (name.to_owned(), to)));
        wanted.retain(|(name, to)| *to != level(name) || !current.contains_key(name));
        if wanted.is_empty() {
            say!("no level needs to be raised");
            return Ok(());
        }
        let keys = wanted.iter().map(|(name, to)| {
            let key = FeatureUpdateKey::default().with_feature(text(name));
            key.with_max_version_level(*to).with_upgrade_type(UPGRADE)
        });
        let request = UpdateFeaturesRequest::default().with_feature_updates(keys.collect());
        let response = client.call(&request.with_validate_only(!self.execute))?;
        check(response.error_code, response.error_message.as_deref())?;
        response
            .results
            .iter()
            .try_for_each(|it| check(it.error_code, it.error_message.as_deref()))?;
        let verb = if self.execute { "raised" } else { "would raise" };
        for (name, to) in &wanted {
            say!(
                "{verb} {name} from {} to {}",
                level_name(name, level(name)),
                level_name(name, *to)
            );
        }
        if !self.execute {
            if wanted.iter().any(|(name, _)| name == "kraft.version") {
                say!("kraft.version=1 makes the quorum dynamic, which cannot be undone");
            }
            say!(
                "dry run: add --execute to raise the levels. Older releases may then no longer start"
            );
        }
        Ok(())
    }
}

fn print(features: &BTreeMap<String, [i16; 2]>, json: bool) {
    if json {
        let objects = features.iter().map(|(name, [level, highest])| {
            json!({"feature": name, "level": level, "highest_supported": highest})
        });
        return say!("{}", objects.collect::<Value>());
    }
    let rows = features.iter().map(|(name, [level, highest])| {
        vec![name.clone(), level_name(name, *level), level_name(name, *highest)]
    });
    table(&["FEATURE", "LEVEL", "HIGHEST SUPPORTED"], &Vec::from_iter(rows));
}
