//! Creates, widens, trims and deletes topics.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kelda_client::admin::topics::{add_partitions, create_topic, delete_topics, topic_ids};
use kelda_client::admin::{Partition, Place, Way};
use kelda_client::client::text;
use kelda_client::refusal::check;
use kelda_client::{time, units};
use maud::{Markup, html};
use protocol_compat::system_topics;

use super::{
    Action, Outcome, Step, TIMEOUT_MS, ask, confirmed, excerpt, number, pairs, read_offsets,
    required, write_offsets,
};
use crate::form;
use crate::format::{self, count, plural};
use crate::html::{self, stat, topic_path};
use crate::pages::{Visit, consumers, topics};
use crate::problem::Problem;
use crate::query::Query;

pub(super) const ALL: &[Action] = &[
    Action {
        path: "topic/create",
        title: "Create topic",
        subjects: &[],
        form: Some(create_form),
        run: create,
        done: "The topic is created.",
    },
    Action {
        path: "topic/partitions",
        title: "Add partitions",
        subjects: &["topic"],
        form: Some(widen_form),
        run: widen,
        done: "The partitions are added.",
    },
    Action {
        path: "topic/trim",
        title: "Delete records",
        subjects: &["topic"],
        form: Some(trim_form),
        run: trim,
        done: "The records are deleted.",
    },
    Action {
        path: "topic/delete",
        title: "Delete topic",
        subjects: &["topic"],
        form: None,
        run: delete,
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

fn create(visit: &mut Visit, input: &Query) -> Outcome {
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
    let configs = configs.iter().map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(number(input, "partitions")?.unwrap_or(-1))
        .with_replication_factor(number(input, "replicas")?.unwrap_or(-1))
        .with_configs(configs.collect());
    let result = create_topic(visit.cluster.bootstrap()?, topic, TIMEOUT_MS)?;
    check(result.error_code, result.error_message.as_deref())?;
    Ok(Step::Done(topic_path(name, "")))
}

fn widen_form(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let hint = format!("The topic has {}.", plural(subject(visit, input)?.1.len(), "partition"));
    Ok(form::text(input, "count", "New number of partitions", &hint))
}

fn widen(visit: &mut Visit, input: &Query) -> Outcome {
    let (topic, partitions) = subject(visit, input)?;
    required(input, "count")?;
    let wanted = number(input, "count")?.unwrap_or_default();
    let is_confirmed = confirmed(input, topic).is_some();
    add_partitions(visit.cluster.bootstrap()?, (topic, wanted), TIMEOUT_MS, !is_confirmed)?;
    if is_confirmed {
        return Ok(Step::Done(topic_path(topic, "")));
    }
    let effect = html! {
        p { "The topic grows from " (count(partitions.len())) " to " (count(wanted)) " partitions." }
        p.notice.warn {
            "Partitions cannot be removed again. Most keys move to another partition, so their \
             new records are not ordered after their old ones, and compaction keeps both."
        }
    };
    ask(topic, "", effect)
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

fn trim(visit: &mut Visit, input: &Query) -> Outcome {
    let (topic, partitions) = subject(visit, input)?;
    let id = topic_ids(visit.cluster.bootstrap()?, [topic])?;
    if let Some(planned) = confirmed(input, topic).and_then(|it| it.strip_prefix(&id)) {
        let mut offsets = read_offsets(planned)?;
        offsets.retain(|(name, _), _| name == topic);
        visit.cluster.trim(&offsets)?;
        return Ok(Step::Done(topic_path(topic, "")));
    }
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
    let mut moves = visit.cluster.plan_trim(&selected(input, &partitions)?, way)?;
    moves.retain(|_, it| it.to > it.start);
    if moves.is_empty() {
        return Err(Problem::invalid("The topic has no records before that."));
    }
    let rows = moves.iter().map(|((_, index), it)| {
        html! { @for number in [i64::from(*index), it.start, it.to, it.end, it.to - it.start] { td.number { (count(number)) } } }
    });
    let (deleted, bounds) = (
        moves.values().map(|it| it.to - it.start).sum::<i64>(),
        topics::bounds(visit, &partitions),
    );
    let effect = html! {
        p.notice.bad {
            "This deletes " (plural(deleted.try_into().unwrap_or(0), "record")) " in "
            (plural(moves.len(), "partition")) " for good. Records that arrive from now on stay."
        }
        (excerpt(&[">Partition", ">Start offset", ">New start", ">End offset", ">Deleted"], rows))
        (consumers::affected(visit, topic, &partitions, &bounds))
    };
    let offsets = moves.iter().map(|(place, it)| (place.clone(), it.to)).collect();
    ask(topic, id + &write_offsets(&offsets), effect)
}

fn delete(visit: &mut Visit, input: &Query) -> Outcome {
    let (topic, partitions) = subject(visit, input)?;
    let id = topic_ids(visit.cluster.bootstrap()?, [topic])?;
    if confirmed(input, topic) == Some(&id) {
        let results = delete_topics(visit.cluster.bootstrap()?, &[topic.to_owned()], TIMEOUT_MS)?;
        results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))?;
        return Ok(Step::Done("/console/topics".to_owned()));
    }
    let ((local, remote), bounds) =
        (visit.leader_sizes(&partitions), topics::bounds(visit, &partitions));
    let loss = format!("Deleting the topic loses {}.", system_topics::rules(topic).deletion_loses);
    let effect = html! {
        p.notice.bad { (html::prose(&loss)) }
        dl.stats {
            (stat("Partitions", &count(partitions.len()), ""))
            (stat("Records", &topics::records(&partitions, &bounds), ""))
            (stat("Size of one replica", &format::size(topics::total(&partitions, &local)), ""))
            @if !remote.is_empty() { (stat("Remote size", &format::size(topics::total(&partitions, &remote)), "")) }
        }
        (consumers::affected(visit, topic, &partitions, &bounds))
    };
    ask(topic, id, effect)
}
