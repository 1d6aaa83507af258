//! `kelda cluster features`: shows and raises the feature levels of a cluster.

use std::collections::BTreeMap;
use std::fmt;

use clap::Args;
use kafka_protocol::messages::update_features_request::FeatureUpdateKey;
use kafka_protocol::messages::{ApiVersionsRequest, UpdateFeaturesRequest};
use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::client::{CLIENT_ID, Client, text};
use kelda_client::connect::ConnectArgs;
use kelda_client::refusal::check;
use serde_json::{Value, json};

use crate::consent::{Consent, Plans};
use crate::group::table;
use crate::releases::{level_name, levels};
use crate::say;

/// The `upgrade_type` that only raises a level.
const UPGRADE: i8 = 1;

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("change"), mut_group("Plans", |it| it.requires("change")))]
pub(super) struct Features {
    /// Raise all features to the levels of this Kafka release, such as 4.4.
    #[arg(long, group = "change", value_name = "VERSION")]
    release: Option<String>,
    /// Raise one feature, such as kraft.version=1. Repeatable.
    #[arg(long, group = "change", value_name = "NAME=LEVEL", value_parser = feature)]
    set: Vec<(String, i16)>,
    #[command(flatten)]
    plans: Plans,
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

/// A feature whose level changes.
#[derive(Debug)]
struct Raise {
    name: String,
    from: i16,
    to: i16,
}

impl fmt::Display for Raise {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, from, to } = self;
        write!(formatter, "{name} from {} to {}", level_name(name, *from), level_name(name, *to))
    }
}

impl Features {
    pub(super) fn run(self) -> Result<(), CliError> {
        let of_release = self.release.as_deref().map(levels).transpose()?;
        let (connect, consent) = (self.connect.load()?, self.plans.consent());
        if of_release.is_none() && self.set.is_empty() {
            print(&describe(&mut connect.client()?)?, self.json);
            return Ok(());
        }
        // A connection may not outlast the wait for an answer, so each plan has its own.
        let plan = || {
            let mut client = connect.client()?;
            let current = describe(&mut client)?;
            let raise = |name: &str, to: i16| {
                let from = current.get(name).map_or(0, |[level, _]| *level);
                Raise { name: name.to_owned(), from, to }
            };
            let released = of_release.iter().flatten().map(|(name, to)| raise(name, *to));
            let named = self.set.iter().map(|(name, to)| raise(name, *to));
            let mut raises = Vec::from_iter(named.chain(released.filter(|it| it.to > it.from)));
            raises.retain(|it| it.to != it.from || !current.contains_key(&it.name));
            if consent != Consent::Given && !raises.is_empty() {
                update(&mut client, &raises, Consent::DryRun)?;
            }
            Ok((client, raises))
        };
        let (mut client, raises) = consent.confirm_plan(plan()?, plan, |(_, it)| preview(it))?;
        if raises.is_empty() {
            say!("no level needs to be raised");
            return Ok(());
        }
        if !consent.is_dry_run() {
            update(&mut client, &raises, consent)?;
        }
        raises.iter().for_each(|it| say!("{} {it}", consent.verb("raised", "would raise")));
        if consent.is_dry_run() {
            if raises.iter().any(|it| it.name == "kraft.version") {
                say!("kraft.version=1 makes the quorum dynamic, which cannot be undone");
            }
            say!(
                "dry run: add --execute to raise the levels. Older releases may then no longer start"
            );
        }
        Ok(())
    }
}

fn preview(raises: &[Raise]) -> Preview {
    let preview = Preview::new("features").depends_on(raises);
    if raises.is_empty() {
        return preview;
    }
    let warning =
        "Older releases may then no longer start, and some levels cannot be lowered again.";
    raises
        .iter()
        .fold(preview, |preview, it| preview.say(Weight::Plain, format!("Raise {it}.")))
        .say(Weight::Caution, warning)
}

/// In a dry run, the controller only validates the change.
fn update(client: &mut Client, raises: &[Raise], consent: Consent) -> Result<(), CliError> {
    let keys = raises.iter().map(|it| {
        let key = FeatureUpdateKey::default().with_feature(text(&it.name));
        key.with_max_version_level(it.to).with_upgrade_type(UPGRADE)
    });
    let request = UpdateFeaturesRequest::default().with_feature_updates(keys.collect());
    let response = client.call(&request.with_validate_only(consent.is_dry_run()))?;
    check(response.error_code, response.error_message.as_deref())?;
    let mut results = response.results.iter();
    Ok(results.try_for_each(|it| check(it.error_code, it.error_message.as_deref()))?)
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
