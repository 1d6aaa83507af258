//! Resets the offsets of a group, and deletes a group.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;
use controller::acl::AclOperation;
use kafka_protocol::messages::ApiKey;
use kelda_client::admin::{Cluster, Group, Place, SHARE, Way, partition_name};
use kelda_client::refusal::check;
use kelda_client::{CliError, time};
use maud::{Markup, html};

use super::topics::selected;
use super::{Action, Plan, Planned, Question, number, required};
use crate::format::plural;
use crate::html::group_path;
use crate::pages::{Visit, groups};
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::Done;
use crate::{Permission, form};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "group/reset",
        title: "Reset offsets",
        subjects: &["group"],
        origin: |input| group_path(input.get("group")),
        permit: |visit, input| {
            visit.require(Permission::Group(
                ApiKey::OffsetCommit,
                AclOperation::Read,
                required(input, "group")?,
            ))
        },
        form: Some(reset_form),
        plan: reset,
        done: "The offsets are reset.",
    },
    Action {
        path: "group/delete",
        title: "Delete group",
        subjects: &["group"],
        origin: |input| group_path(input.get("group")),
        permit: |visit, input| {
            visit.require(Permission::Group(
                ApiKey::DeleteGroups,
                AclOperation::Delete,
                required(input, "group")?,
            ))
        },
        form: None,
        plan: delete,
        done: "The group is deleted.",
    },
];

/// The group that the field `group` names, which must have no members.
fn stopped(visit: &mut Visit, input: &Query) -> Result<Group, Problem> {
    let group = groups::describe(visit, required(input, "group")?)?;
    if !group.is_live() {
        return Ok(group);
    }
    let clients =
        BTreeSet::from_iter(group.members.iter().map(|it| format!("{}@{}", it.client, it.host)));
    let detail = format!(
        "Stop its {} first: {}.",
        plural(group.members.len(), "member"),
        kelda_client::admin::examples(clients)
    );
    Err(Problem::new(StatusCode::CONFLICT, "The group is running", detail))
}

fn reset_form(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    stopped(visit, input)?;
    let ways = [
        ("earliest", "The oldest record"),
        ("latest", "The end of the log"),
        ("time", "A time"),
        ("offset", "An offset"),
        ("shift", "The current offset plus a number"),
    ];
    Ok(html! {
        (form::row(&html! {
            (form::choice(input, "way", "Reset to", &ways))
            (form::text(input, "at", "Time or number", "`2026-12-17 06:21` in UTC, an age such as `2h`, or `-100`"))
        }))
        (form::row(&html! {
            (form::text(input, "topic", "Topic", "Empty: all topics of the group"))
            (form::text(input, "partition", "Partition", "Empty: all partitions"))
        }))
    })
}

fn way(input: &Query) -> Result<Way, Problem> {
    let at = input.get("at").trim();
    let no_number = || Problem::invalid("Enter a number.");
    match input.get("way") {
        "earliest" | "latest" if !at.is_empty() => {
            Err(Problem::invalid("This choice takes no time or number."))
        }
        "earliest" => Ok(Way::Earliest),
        "latest" => Ok(Way::Latest),
        "time" => time::parse_instant(at).map(Way::Time).map_err(Problem::invalid),
        "offset" => number(input, "at")?.map(Way::Offset).ok_or_else(no_number),
        "shift" => at.parse().map(Way::ShiftBy).map_err(|_| no_number()),
        _ => Err(Problem::invalid("Choose the new offsets.")),
    }
}

fn new_offsets(
    visit: &mut Visit,
    input: &Query,
    group: &Group,
) -> Result<BTreeMap<Place, i64>, Problem> {
    let (way, current) = (way(input)?, visit.cluster.positions(&group.id, group.kind == SHARE)?);
    let places: BTreeSet<_> = match input.get("topic").trim() {
        "" if !input.get("partition").trim().is_empty() => {
            return Err(Problem::invalid("A partition needs its topic."));
        }
        "" => current.keys().cloned().collect(),
        topic => selected(input, &visit.topic(topic)?)?,
    };
    for topic in BTreeSet::from_iter(places.iter().map(|(topic, _)| topic)) {
        visit.require(Permission::Topic(ApiKey::OffsetCommit, AclOperation::Read, topic))?;
    }
    let moves = visit.cluster.plan_moves(&places, &current, way)?;
    if moves.is_empty() || (matches!(way, Way::ShiftBy(_)) && moves.values().any(|it| !it.is_found))
    {
        return Err(Problem::invalid(
            "The group has no offsets there. Name a topic, and choose a fixed position.",
        ));
    }
    Ok(moves.into_iter().map(|(place, it)| (place, it.to)).collect())
}

fn reset<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let group = stopped(visit, input)?;
    let (id, is_share) = (input.get("group"), group.kind == SHARE);
    let preview = |cluster: &mut Cluster, offsets: &_| cluster.preview_reset(id, is_share, offsets);
    let find = |visit: &mut Visit| new_offsets(visit, input, &group);
    let (question, offsets) = Question::about_offsets(visit, input, preview, find)?;
    Plan::confirmed(question, move |visit| {
        let before = visit.cluster.positions(id, is_share).unwrap_or_default();
        let is_unchanged = offsets.iter().all(|(place, offset)| before.get(place) == Some(offset));
        let rejected = visit.cluster.set_positions(id, is_share, &offsets)?;
        let Some((place, reason)) = rejected.first() else {
            return Done::unless(is_unchanged, group_path(id));
        };
        let (name, all) = (partition_name(place), offsets.len());
        let done = all.saturating_sub(rejected.len());
        Err(CliError::Failed(format!("{name}: {reason} ({done} of {all} offsets are reset)"))
            .into())
    })
}

fn delete<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let group = stopped(visit, input)?;
    let preview = visit.cluster.preview_group_deletion(&group.id, group.kind == SHARE)?;
    Plan::confirmed(preview, move |visit| {
        check(visit.cluster.delete(&group.id)?, None)?;
        Done::at("/console/groups")
    })
}
