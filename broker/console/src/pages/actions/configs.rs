//! Sets or deletes one config of a topic, a broker, all brokers or a group.

use kelda_client::admin::{ConfigEntry, ConfigOwner, Way};
use kelda_client::clock::wall_clock;
use kelda_client::{escape, units};
use maud::{Markup, html};

use super::{Action, Outcome, Step, ask, confirmed, number, required};
use crate::form;
use crate::format::count;
use crate::html::{self, topic_path};
use crate::pages::{Visit, configs};
use crate::problem::Problem;
use crate::query::{Query, link};

pub(super) const ALL: &[Action] = &[Action {
    path: "config",
    title: "Change config",
    subjects: &["topic", "group", "broker", "name"],
    form: Some(fields),
    run: change,
    done: "The config is changed.",
}];

/// The configs of topics and groups with these words can lose records.
const RISKY_WORDS: [&str; 7] =
    ["retention", "cleanup.policy", "compaction", "remote.", "unclean", "min.insync", "durability"];

/// The parameter that names an owner in a link.
pub(in crate::pages) fn owner_parameters(owner: ConfigOwner<'_>) -> (&'static str, String) {
    match owner {
        ConfigOwner::Topic(name) => ("topic", name.to_owned()),
        ConfigOwner::Group(id) => ("group", id.to_owned()),
        ConfigOwner::Broker(id) => ("broker", id.to_string()),
        _ => ("", String::new()),
    }
}

/// The owner whose page has the config.
fn owner(input: &Query) -> Result<ConfigOwner<'_>, Problem> {
    match (input.get("topic"), input.get("group"), number(input, "broker")?) {
        ("", "", Some(id)) => Ok(ConfigOwner::Broker(id)),
        ("", _, None) => Ok(ConfigOwner::Group(required(input, "group")?)),
        (_, "", None) => Ok(ConfigOwner::Topic(required(input, "topic")?)),
        _ => Err(Problem::invalid("The link names several owners of the config.")),
    }
}

fn entry(visit: &mut Visit, input: &Query) -> Result<ConfigEntry, Problem> {
    let (owner, name) = (owner(input)?, required(input, "name")?);
    let entry = visit.cluster.config_entries(owner)?.remove(name);
    entry.ok_or_else(|| Problem::not_found(format!("`{name:.100}` is not a config of {owner}.")))
}

fn fields(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let (name, entry) = (input.get("name"), entry(visit, input)?);
    let current = entry.config.value.as_deref().unwrap_or_default();
    let exact = units::readable(name, current)
        .filter(|it| units::plain(name, it).as_deref() == Ok(current));
    let input = &input.or("value", exact.as_deref().unwrap_or(current));
    Ok(html! {
        h3.mono { (escape::line(name)) }
        p.muted { (html::prose(&entry.help)) }
        p { "Now " (configs::value(name, &entry)) ", from: " (configs::source(&entry)) }
        @if entry.config.is_sensitive { (form::password("value", "New value")) }
        @else { (form::text(input, "value", "New value", "Durations and sizes take units, such as `7d` and `10GiB`")) }
        (html::checkbox(input, "reset", "Delete the value instead, so that the default applies"))
        @if input.has("broker") { (form::choice(input, "scope", "For", &[("", "This broker"), ("cluster", "All brokers")])) }
    })
}

fn change(visit: &mut Visit, input: &Query) -> Outcome {
    let (page, name, entry) = (owner(input)?, input.get("name"), entry(visit, input)?);
    let is_of_broker = matches!(page, ConfigOwner::Broker(_));
    let owner =
        if is_of_broker && input.get("scope") == "cluster" { ConfigOwner::Cluster } else { page };
    let is_reset = !input.get("reset").is_empty();
    let value = match input.get("value") {
        _ if is_reset => None,
        text if entry.config.is_sensitive => Some(text.into()),
        text => Some(units::deliberate(name, text.trim()).map_err(Problem::invalid)?),
    };
    let changes = [(name, value.as_deref())];
    let subject = if owner == ConfigOwner::Cluster {
        "cluster".to_owned()
    } else {
        owner_parameters(owner).1
    };
    // A preview would have to send a secret back to the browser.
    let is_risky = !entry.config.is_sensitive
        && (is_of_broker || RISKY_WORDS.iter().any(|it| name.contains(it)));
    let is_preview = is_risky && confirmed(input, &subject).is_none();
    visit.cluster.change_configs(owner, &changes, is_preview)?;
    if !is_preview {
        return Ok(Step::Done(match page {
            ConfigOwner::Topic(topic) => link(&topic_path(topic, "/configs"), &[("q", name)]),
            ConfigOwner::Group(id) => link("/console/groups/configs", &[("id", id), ("q", name)]),
            _ => link(&format!("/console/brokers/{}", owner_parameters(page).1), &[("q", name)]),
        }));
    }
    let inherited = entry.inherited.clone().or_else(|| {
        let broker = *visit.live_brokers().first().filter(|_| is_reset && !is_of_broker)?;
        visit.cluster.topic_default(broker, name)
    });
    // The page's broker may have a value of its own, which is not the one that changes.
    let (old, new) = match owner {
        ConfigOwner::Cluster => {
            let old = visit.cluster.config_entries(owner)?.remove(name);
            (old.and_then(|it| it.config.value), value.as_deref())
        }
        _ => (entry.config.value.clone(), value.as_deref().or(inherited.as_deref())),
    };
    let expired = match (owner, name, new.and_then(|it| it.parse::<i64>().ok())) {
        (ConfigOwner::Topic(topic), "retention.ms", Some(ms @ 0..)) => older_than(visit, topic, ms),
        _ => None,
    };
    let shown = |value: Option<&str>| match value {
        Some(value) => configs::with_unit(name, value),
        None => html! { "its default" },
    };
    let effect = html! {
        p {
            "For " (escape::line(&owner.to_string())) ", " code { (escape::line(name)) } " changes from "
            (shown(old.as_deref())) " to " (shown(new)) "."
        }
        p.muted { (html::prose(&entry.help)) }
        @if owner == ConfigOwner::Cluster && entry.is_own {
            p.notice.warn { "A broker with a value of its own, such as this one, keeps that value." }
        }
        @if let Some(records @ 1..) = expired {
            p.notice.bad { (count(records)) " of the topic's records are older, and retention may delete them at once." }
        } @else if name.contains("retention") || name.contains("cleanup.policy") {
            p.notice.warn { "Records that the new value does not keep are deleted for good." }
        }
    };
    ask(&subject, "", effect)
}

fn older_than(visit: &mut Visit, topic: &str, age_ms: i64) -> Option<i64> {
    let places = visit.topic(topic).ok()?.into_iter().map(|(place, _)| place).collect();
    let way = Way::Time(wall_clock().0.saturating_sub(age_ms));
    let moves = visit.cluster.plan_trim(&places, way).ok()?;
    Some(moves.values().map(|it| it.to - it.start).sum())
}
