//! The preview of config changes.

use std::collections::BTreeMap;

use kelda_config::definition;
use kelda_config::valid::ConfigType;

use super::config_values::{Lookup, Values};
use super::{Preview, Weight, config_rules, retention};
use crate::admin::{Cluster, ConfigEntry, ConfigOwner};
use crate::error::CliError;
use crate::units;

/// The topic config for which a broker's config is the default, or else the name itself.
fn topic_name<'a>(owner: ConfigOwner<'_>, name: &'a str) -> &'a str {
    let is_default = matches!(owner, ConfigOwner::Broker(_) | ConfigOwner::Cluster);
    let mut all = definition::topic().iter().filter(|_| is_default);
    all.find(|it| it.synonyms.first().is_some_and(|it| it.name == name)).map_or(name, |it| it.name)
}

/// Whether the value of a config must not be shown. A name that neither the broker nor Kelda
/// knows may be a secret too.
#[must_use]
pub fn is_secret(name: &str, described: Option<&ConfigEntry>) -> bool {
    let mut of_resources = definition::topic().iter().chain(definition::group());
    described.map_or_else(
        || {
            !of_resources.any(|it| it.name == name)
                && definition::find_prefixed(name).is_none_or(|it| it.kind == ConfigType::Password)
        },
        |it| it.config.is_sensitive,
    )
}

/// The preview of creating a topic with these configs.
pub fn topic_creation<'a>(
    name: &str,
    configs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Preview {
    let mut configs = configs.into_iter();
    match configs.find(|(name, value)| config_rules::keeps_nothing(name, Some(value))) {
        Some(_) => Preview::new(name).say(Weight::Caution, config_rules::KEEPS_NOTHING),
        None => Preview::new(name),
    }
}

/// The risk of changing a config of topics whose records are not counted. `None` is an inherited value.
#[must_use]
pub fn topic_config_risk(
    name: &str,
    old: Option<&str>,
    new: Option<&str>,
) -> Option<(Weight, &'static str)> {
    if old != new && retention::KEYS.contains(&name) {
        return Some((Weight::Loss, "That may delete records."));
    }
    config_rules::caution(name, old, new).map(|text| (Weight::Caution, text))
}

fn shown(name: &str, value: Option<&str>) -> String {
    match value.map(|it| (it, units::readable(name, it))) {
        None => "its default".to_owned(),
        Some(("", _)) => "an empty value".to_owned(),
        Some((value, Some(readable))) => format!("`{value}` ({readable})"),
        Some((value, None)) => format!("`{value}`"),
    }
}

impl Cluster {
    /// The preview of setting configs, and of deleting those whose value is `None`. It contains no
    /// sensitive value.
    pub fn preview_configs(
        &mut self,
        owner: ConfigOwner<'_>,
        changes: &[(&str, Option<&str>)],
    ) -> Result<Preview, CliError> {
        let (mut preview, topic) = match owner {
            // ALTER_CONFIGS allows the change, but not the topic's description.
            ConfigOwner::Topic(topic) => (
                self.begin_preview(topic).map_or_else(|_| Preview::new(topic), |it| it.0),
                Some(topic),
            ),
            ConfigOwner::Group(name) | ConfigOwner::ClientMetrics(name) => {
                (Preview::new(name), None)
            }
            ConfigOwner::Broker(id) | ConfigOwner::Loggers(id) => {
                (Preview::new(&id.to_string()), None)
            }
            ConfigOwner::Cluster => (Preview::new("cluster"), None),
        };
        let entries = match self.config_entries(owner) {
            // A broker that is down cannot describe its configs, but the controller can change them.
            Err(_) if matches!(owner, ConfigOwner::Broker(_)) => BTreeMap::new(),
            entries => entries?,
        };
        let mut limits = BTreeMap::new();
        for &(name, value) in changes {
            let entry = entries.get(name);
            if is_secret(name, entry) {
                let text = format!("For {owner}, `{name}` changes. Its value is hidden.");
                preview = preview.depends_on((owner, name)).say(Weight::Plain, text);
                continue;
            }
            let Values { old, is_old_certain, inherited, .. } = self.values(owner, name, entry);
            let new = value.map(str::to_owned).or(inherited);
            let (from, to) = (shown(name, old.as_deref()), shown(name, new.as_deref()));
            preview = preview
                .depends_on((owner, name, &old, &new, value.is_some()))
                .say(Weight::Plain, format!("For {owner}, `{name}` changes from {from} to {to}."));
            let name = topic_name(owner, name);
            if let Some(text) = config_rules::caution(name, old.as_deref(), new.as_deref()) {
                preview = preview.say(Weight::Caution, text);
            }
            let is_unset = value.is_none() && entry.is_some_and(|it| !it.is_own);
            if retention::KEYS.contains(&name) && !is_unset {
                let is_limit = retention::LIMITS.contains(&name);
                let old = if is_limit && !is_old_certain { Some("-1".to_owned()) } else { old };
                limits.insert(name, (old, new));
            }
        }
        if owner == ConfigOwner::Cluster {
            preview = preview
                .say(Weight::Plain, "A broker or topic with a value of its own keeps that value.");
        }
        limits.retain(|_, (old, new)| old != new || new.is_none());
        if limits.is_empty() {
            return Ok(preview);
        }
        if topic.is_none() {
            let text = "This changes every topic without a value of its own. The preview covers \
                        those that you may describe.";
            preview = preview.say(Weight::Caution, text);
        }
        let limits = limits.into_iter().map(|(name, (old, new))| Some((name, (old, new?))));
        let counted = match limits.collect::<Option<BTreeMap<_, _>>>() {
            Some(limits) => self.add_retention(preview.clone(), topic, &limits),
            None => Err(CliError::Failed("the broker did not report its default".to_owned())),
        };
        Ok(counted.unwrap_or_else(|error| {
            let text =
                format!("The change may delete records, which could not be counted: {error}");
            preview.depends_on("uncounted").say(Weight::Loss, text)
        }))
    }

    /// The values of a config, with the brokers' defaults where they apply.
    fn values(
        &mut self,
        owner: ConfigOwner<'_>,
        name: &str,
        entry: Option<&ConfigEntry>,
    ) -> Values {
        let values = Values::described(owner, name, entry);
        let Some(lookup) = Lookup::of(owner, name) else { return values };
        let brokers = match owner {
            ConfigOwner::Broker(id) => vec![id],
            _ => Vec::from_iter(
                self.brokers().into_iter().flatten().filter(|it| !it.is_fenced).map(|it| it.id),
            ),
        };
        let is_limit = retention::LIMITS.contains(&topic_name(owner, name));
        let asked = brokers.iter().take(if is_limit { usize::MAX } else { 1 });
        match asked.map(|id| self.broker_values(*id, lookup.name)).collect::<Result<Vec<_>, _>>() {
            Ok(all) => values.with_defaults(&lookup, &all),
            Err(_) => values.without_defaults(brokers.len()),
        }
    }
}
