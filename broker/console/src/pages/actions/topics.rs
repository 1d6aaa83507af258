//! Creates, widens, trims and deletes topics.

use std::collections::{BTreeMap, BTreeSet};

use controller::acl::AclOperation;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{ApiKey, TopicName};
use kelda_client::admin::preview::topic_creation;
use kelda_client::admin::topics::{add_partitions, create_topic, delete_topics};
use kelda_client::admin::{Cluster, Partition, Place, Way};
use kelda_client::client::text;
use kelda_client::refusal::check;
use kelda_client::{time, units};
use maud::{Markup, html};
use protocol_compat::system_topics;

use super::{Action, Plan, Planned, Question, TIMEOUT_MS, number, pairs, required};
use crate::format::plural;
use crate::html::topic_path;
use crate::pages::Visit;
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::Done;
use crate::{Permission, form};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "topic/create",
        title: "Create topic",
        subjects: &[],
        origin: |_| "/console/topics".to_owned(),
        permit: |visit, input| match input.get("name").trim() {
            // The form has yet to name the topic.
            "" => Ok(()),
            name => {
                visit.require(Permission::Topic(ApiKey::CreateTopics, AclOperation::Create, name))
            }
        },
        form: Some(create_form),
        plan: create,
        done: "The topic is created.",
    },
    Action {
        path: "topic/partitions",
        title: "Add partitions",
        subjects: &["topic"],
        origin: |input| topic_path(input.get("topic"), ""),
        permit: |visit, input| {
            visit.require(Permission::Topic(
                ApiKey::CreatePartitions,
                AclOperation::Alter,
                required(input, "topic")?,
            ))
        },
        form: Some(widen_form),
        plan: widen,
        done: "The partitions are added.",
    },
    Action {
        path: "topic/trim",
        title: "Delete records",
        subjects: &["topic"],
        origin: |input| topic_path(input.get("topic"), ""),
        permit: |visit, input| {
            visit.require(Permission::Topic(
                ApiKey::DeleteRecords,
                AclOperation::Delete,
                required(input, "topic")?,
            ))
        },
        form: Some(trim_form),
        plan: trim,
        done: "The records are deleted.",
    },
    Action {
        path: "topic/delete",
        title: "Delete topic",
        subjects: &["topic"],
        origin: |input| topic_path(input.get("topic"), ""),
        permit: |visit, input| {
            visit.require(Permission::Topic(
                ApiKey::DeleteTopics,
                AclOperation::Delete,
                required(input, "topic")?,
            ))
        },
        form: None,
        plan: delete,
        done: "The topic is deleted.",
    },
];

type Partitions = Vec<(Place, Partition)>;

/// The topic that the field `topic` names, with its partitions.
pub(super) fn subject<'a>(
    visit: &mut Visit,
    input: &'a Query,
) -> Result<(&'a str, Partitions), Problem> {
    let topic = required(input, "topic")?;
    Ok((topic, visit.topic(topic)?))
}

fn create_form(_: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    const DEFAULT: &str = "Empty: the broker's default";
    let policies = [
        ("", "The broker's default"),
        ("delete", "Delete old records"),
        ("compact", "Keep the last value of each key"),
        ("compact,delete", "Both"),
    ];
    Ok(html! {
        (form::text(input, "name", "Name", ""))
        (form::row(&html! {
            (form::text(input, "partitions", "Partitions", DEFAULT))
            (form::text(input, "replicas", "Replication factor", DEFAULT))
        }))
        (form::row(&html! {
            (form::text(input, "retention.ms", "Retention", "Such as `12h`, `7d` or `forever`"))
            (form::choice(input, "cleanup.policy", "Cleanup", &policies))
        }))
        (form::area(input, "configs", "Other configs", "One on each line, such as `retention.bytes=10GiB`", 3))
    })
}

fn create<'a>(_: &mut Visit, input: &'a Query) -> Planned<'a> {
    let name = required(input, "name")?.trim();
    let named = ["retention.ms", "cleanup.policy"].map(|name| (name, input.get(name).trim()));
    let mut configs = BTreeMap::new();
    for (name, value) in
        named.into_iter().filter(|it| !it.1.is_empty()).chain(pairs(input, "configs")?)
    {
        if configs.insert(name, units::deliberate(name, value).map_err(Problem::invalid)?).is_some()
        {
            return Err(Problem::invalid(format!("`{name}` is given twice.")));
        }
    }
    let preview = topic_creation(name, configs.iter().map(|(name, value)| (*name, &**value)));
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(number(input, "partitions")?.unwrap_or(-1))
        .with_replication_factor(number(input, "replicas")?.unwrap_or(-1))
        .with_configs(configs.collect());
    Plan::if_dangerous(input, Question::from(preview), move |visit| {
        let result = create_topic(visit.cluster.bootstrap()?, topic, TIMEOUT_MS)?;
        check(result.error_code, result.error_message.as_deref())?;
        Done::at(topic_path(name, ""))
    })
}

fn widen_form(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let hint = format!("The topic has {}.", plural(subject(visit, input)?.1.len(), "partition"));
    Ok(form::text(input, "count", "New number of partitions", &hint))
}

fn widen<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (topic, _) = subject(visit, input)?;
    let wanted = number(input, "count")?.ok_or_else(|| Problem::invalid("Enter a number."))?;
    add_partitions(visit.cluster.bootstrap()?, (topic, wanted), TIMEOUT_MS, true)?;
    Plan::confirmed(visit.cluster.preview_partitions(topic, wanted)?, move |visit| {
        add_partitions(visit.cluster.bootstrap()?, (topic, wanted), TIMEOUT_MS, false)?;
        Done::at(topic_path(topic, ""))
    })
}

fn trim_form(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    subject(visit, input)?;
    let ways = [("time", "Before a time"), ("offset", "Before an offset"), ("all", "All records")];
    Ok(html! {
        (form::row(&html! {
            (form::choice(input, "way", "Delete", &ways))
            (form::text(input, "at", "Time or offset", "`2026-12-17 06:21` in UTC, an age such as `7d`, or an offset"))
        }))
        (form::text(input, "partition", "Partition", "Empty: all partitions"))
    })
}

/// The partitions that the field `partition` selects.
pub(super) fn selected(
    input: &Query,
    all: &[(Place, Partition)],
) -> Result<BTreeSet<Place>, Problem> {
    let wanted: Option<i32> = number(input, "partition")?;
    let places =
        all.iter().map(|(place, _)| place).filter(|place| wanted.is_none_or(|it| it == place.1));
    let last = all.len().saturating_sub(1);
    let places = Some(BTreeSet::from_iter(places.cloned())).filter(|it| !it.is_empty());
    places.ok_or_else(|| Problem::invalid(format!("The topic's partitions are 0 to {last}.")))
}

fn trim<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (topic, partitions) = subject(visit, input)?;
    let way = match (input.get("way"), input.get("at").trim()) {
        ("all", "") => Way::Latest,
        ("all", _) => {
            return Err(Problem::invalid("To delete all records, leave the time or offset empty."));
        }
        ("offset", _) => {
            Way::Offset(number(input, "at")?.ok_or_else(|| Problem::invalid("Enter an offset."))?)
        }
        (_, at) => Way::Time(time::parse_cutoff(at).map_err(Problem::invalid)?),
    };
    let find = |visit: &mut Visit| {
        let mut moves = visit.cluster.plan_trim(&selected(input, &partitions)?, way)?;
        moves.retain(|_, it| it.to > it.start);
        if moves.is_empty() {
            return Err(Problem::invalid("The topic has no records before that."));
        }
        Ok(moves.into_iter().map(|(place, it)| (place, it.to)).collect())
    };
    let preview = |cluster: &mut Cluster, offsets: &_| cluster.preview_trim(topic, offsets);
    let (question, mut offsets) = Question::about_offsets(visit, input, preview, find)?;
    offsets.retain(|(name, _), _| name == topic);
    Plan::confirmed(question, move |visit| {
        Done::with_warning(topic_path(topic, ""), visit.cluster.trim(&offsets)?)
    })
}

fn delete<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let rules = system_topics::rules(input.get("topic"));
    if rules.owner.is_some() {
        return Err(Problem::invalid(format!(
            "`{}` is a system topic: deleting it loses {}. The console does not do that. \
             Use `kelda topic delete --allow-internal`.",
            rules.name, rules.deletion_loses
        )));
    }
    let (topic, _) = subject(visit, input)?;
    Plan::confirmed(visit.cluster.preview_topic_deletion(topic)?, move |visit| {
        let results = delete_topics(visit.cluster.bootstrap()?, &[topic.to_owned()], TIMEOUT_MS)?;
        results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))?;
        let warning =
            results.iter().find_map(|it| it.error_message.as_deref().filter(|it| !it.is_empty()));
        Done::with_warning("/console/topics", warning.map(str::to_owned))
    })
}
