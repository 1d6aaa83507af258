//! Resets the offsets of a group, and deletes a group.

use std::collections::BTreeSet;

use axum::http::StatusCode;
use kelda_client::admin::topics::topic_ids;
use kelda_client::admin::{Group, SHARE, Way, partition_name};
use kelda_client::refusal::check;
use kelda_client::{CliError, escape, time};
use maud::{Markup, html};

use super::topics::selected;
use super::{
    Action, Outcome, Step, ask, confirmed, excerpt, number, read_offsets, required, write_offsets,
};
use crate::form;
use crate::format::{count, plural};
use crate::html::group_path;
use crate::pages::{Visit, groups};
use crate::problem::Problem;
use crate::query::Query;

pub(super) const ALL: &[Action] = &[
    Action {
        path: "group/reset",
        title: "Reset offsets",
        subjects: &["group"],
        form: Some(reset_form),
        run: reset,
        done: "The offsets are reset.",
    },
    Action {
        path: "group/delete",
        title: "Delete group",
        subjects: &["group"],
        form: None,
        run: delete,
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

fn reset(visit: &mut Visit, input: &Query) -> Outcome {
    let group = stopped(visit, input)?;
    let (id, is_share) = (&*group.id, group.kind == SHARE);
    if let Some((ids, planned)) = confirmed(input, id).and_then(|it| it.split_once('/'))
        && let offsets = read_offsets(planned)?
        && ids == topic_ids(visit.cluster.bootstrap()?, offsets.keys().map(|it| &*it.0))?
    {
        let rejected = visit.cluster.set_positions(id, is_share, &offsets)?;
        let Some((place, reason)) = rejected.first() else { return Ok(Step::Done(group_path(id))) };
        let (name, done, all) =
            (partition_name(place), offsets.len().saturating_sub(rejected.len()), offsets.len());
        return Err(CliError::Failed(format!(
            "{name}: {reason} ({done} of {all} offsets are reset)"
        ))
        .into());
    }
    let (way, current) = (way(input)?, visit.cluster.positions(id, is_share)?);
    let places: BTreeSet<_> = match input.get("topic").trim() {
        "" if !input.get("partition").trim().is_empty() => {
            return Err(Problem::invalid("A partition needs its topic."));
        }
        "" => current.keys().cloned().collect(),
        topic => selected(input, &visit.topic(topic)?)?,
    };
    let ids = topic_ids(visit.cluster.bootstrap()?, places.iter().map(|it| &*it.0))?;
    let moves = visit.cluster.plan_moves(&places, &current, way)?;
    if moves.is_empty() || (matches!(way, Way::ShiftBy(_)) && moves.values().any(|it| !it.is_found))
    {
        return Err(Problem::invalid(
            "The group has no offsets there. Name a topic, and choose a fixed position.",
        ));
    }
    let shifts = || {
        moves.values().filter_map(|it| Some(it.to - it.from?.clamp(it.start, it.end.max(it.start))))
    };
    let [skipped, repeated] =
        [1, -1].map(|sign| shifts().map(|it| (it * sign).max(0)).sum::<i64>());
    let rows = moves.iter().map(|((topic, index), it)| {
        html! {
            td.wrap { (escape::line(topic)) }
            @for number in [i64::from(*index), it.from.unwrap_or(-1), it.to, it.end - it.to] { td.number { (count(number)) } }
        }
    });
    let records = |number: i64| plural(number.try_into().unwrap_or(0), "record");
    let effect = html! {
        p.notice.warn { "The group will skip " (records(skipped)) ", and read " (records(repeated)) " again." }
        (excerpt(&["Topic", ">Partition", ">Committed", ">New offset", ">New lag"], rows))
    };
    let offsets = write_offsets(&moves.iter().map(|(place, it)| (place.clone(), it.to)).collect());
    ask(id, format!("{ids}/{offsets}"), effect)
}

fn delete(visit: &mut Visit, input: &Query) -> Outcome {
    let group = stopped(visit, input)?;
    if confirmed(input, &group.id).is_some() {
        check(visit.cluster.delete(&group.id)?, None)?;
        return Ok(Step::Done("/console/groups".to_owned()));
    }
    let offsets = visit.cluster.positions(&group.id, group.kind == SHARE)?;
    let rows = offsets.iter().map(|((topic, index), offset)| {
        html! { td.wrap { (escape::line(topic)) } td.number { (index) } td.number { (count(*offset)) } }
    });
    let effect = html! {
        p.notice.bad {
            "This deletes " (plural(offsets.len(), "offset")) ". A consumer that joins the group later \
             starts where its offset reset policy says, and so skips or repeats records."
        }
        @if !offsets.is_empty() { (excerpt(&["Topic", ">Partition", ">Committed"], rows)) }
    };
    ask(&group.id, "", effect)
}
