//! Sets or deletes one config of a topic, a broker, all brokers or a group.

use controller::acl::AclOperation;
use kafka_protocol::messages::ApiKey;
use kelda_client::admin::{ConfigEntry, ConfigOwner};
use kelda_client::{escape, units};
use maud::{Markup, html};

use super::{Action, Plan, Planned, Question, check_seen, number, required, seen};
use crate::html::{self, topic_path};
use crate::pages::{Visit, configs};
use crate::problem::Problem;
use crate::query::{Query, link};
use crate::tickets::Done;
use crate::{Permission, form};

pub(super) const ALL: &[Action] = &[Action {
    path: "config",
    title: "Change config",
    subjects: &["topic", "group", "broker", "name"],
    origin,
    permit,
    form: Some(fields),
    plan: change,
    done: "The config is changed.",
}];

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

fn permit(visit: &Visit, input: &Query) -> Result<(), Problem> {
    let (api, operation) = (ApiKey::IncrementalAlterConfigs, AclOperation::AlterConfigs);
    visit.require(match owner(input)? {
        ConfigOwner::Topic(topic) => Permission::Topic(api, operation, topic),
        ConfigOwner::Group(id) => Permission::Group(api, operation, id),
        _ => Permission::Cluster(api, operation),
    })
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
        (seen(current))
        @if entry.config.is_sensitive { (form::secret("value", "New value", false)) }
        @else { (form::text(input, "value", "New value", "Durations and sizes take units, such as `7d` and `10GiB`")) }
        (html::checkbox(input, "reset", "Delete the value instead, so that the default applies"))
        @if input.has("broker") { (form::choice(input, "scope", "For", &[("", "This broker"), ("cluster", "All brokers")])) }
    })
}

fn change<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (page, name, entry) = (owner(input)?, input.get("name"), entry(visit, input)?);
    let is_of_broker = matches!(page, ConfigOwner::Broker(_));
    let owner =
        if is_of_broker && input.get("scope") == "cluster" { ConfigOwner::Cluster } else { page };
    check_seen(input, entry.config.value.as_deref().unwrap_or_default())?;
    let (is_reset, is_sensitive) = (!input.get("reset").is_empty(), entry.config.is_sensitive);
    let value = match input.get("value") {
        text if is_sensitive && is_reset != text.is_empty() => {
            return Err(Problem::invalid("Either enter a new value, or delete the value."));
        }
        _ if is_reset => None,
        text if is_sensitive => Some(text.to_owned()),
        text => Some(units::deliberate(name, text.trim()).map_err(Problem::invalid)?.to_string()),
    };
    let own = entry.config.value.as_ref().filter(|_| entry.is_own);
    let is_unchanged = owner == page && !is_sensitive && own == value.as_ref();
    let changes = [(name, value.as_deref())];
    let preview = visit.cluster.preview_configs(owner, &changes)?;
    if preview.is_dangerous() {
        visit.cluster.change_configs(owner, &changes, true)?;
    }
    let secrets: &[_] =
        if is_sensitive && !is_reset { &[("value", "New value again")] } else { &[] };
    Plan::if_dangerous(input, Question::from(preview).with_secrets(secrets), move |visit| {
        visit.cluster.change_configs(owner, &[(name, value.as_deref())], false)?;
        Done::unless(is_unchanged, origin(input))
    })
}

/// The owner's page, with the config.
fn origin(input: &Query) -> String {
    let name = input.get("name");
    match owner(input) {
        Ok(ConfigOwner::Topic(topic)) => link(&topic_path(topic, "/configs"), &[("q", name)]),
        Ok(ConfigOwner::Group(id)) => link("/console/groups/configs", &[("id", id), ("q", name)]),
        Ok(ConfigOwner::Broker(id)) => link(&format!("/console/brokers/{id}"), &[("q", name)]),
        _ => "/console".to_owned(),
    }
}
