//! Starts and cancels the reassignment of one partition.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::admin::{Partition, Place, Resource, partition_name};
use kelda_client::refusal::check;
use maud::{Markup, html};

use super::topics::{selected, subject};
use super::{Action, Outcome, Step, ask, confirmed, required};
use crate::pages::Visit;
use crate::problem::Problem;
use crate::query::Query;
use crate::{form, format, html};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "reassignment/start",
        title: "Reassign partition",
        subjects: &["topic", "partition"],
        form: Some(fields),
        run: start,
        done: "The reassignment has started. One that copies little is complete at once.",
    },
    Action {
        path: "reassignment/cancel",
        title: "Cancel reassignment",
        subjects: &["topic", "partition"],
        form: None,
        run: cancel,
        done: "The reassignment is cancelled.",
    },
];

fn partition(visit: &mut Visit, input: &Query) -> Result<(Place, Partition), Problem> {
    required(input, "partition")?;
    let (_, all) = subject(visit, input)?;
    let places = selected(input, &all)?;
    let found = all.into_iter().find(|(place, _)| places.len() == 1 && places.contains(place));
    found.ok_or_else(|| Problem::invalid("The link names no partition."))
}

fn fields(visit: &mut Visit, input: &Query) -> Result<Markup, Problem> {
    let (place, current) = partition(visit, input)?;
    let hint = format!(
        "Partition {} is on `{}`. The first broker is the preferred leader. These are running: {}.",
        place.1,
        format::list(&current.replicas),
        format::list(visit.live_brokers())
    );
    Ok(form::text(input, "replicas", "Brokers", &hint))
}

fn reassign(visit: &mut Visit, place: Place, target: Option<Vec<i32>>) -> Outcome {
    let rejected = visit.cluster.reassign(&BTreeMap::from([(place, target)]), true)?;
    rejected.values().try_for_each(|(code, reason)| check(*code, reason.as_deref()))?;
    Ok(Step::Done("/console/reassignments".to_owned()))
}

fn start(visit: &mut Visit, input: &Query) -> Outcome {
    let ((place, current), live) = (partition(visit, input)?, visit.live_brokers());
    let ids = required(input, "replicas")?.split([',', ' ']).filter(|it| !it.is_empty());
    let is_usable = |id: &i32| live.contains(id) || current.replicas.contains(id);
    let target: Option<Vec<i32>> = ids.map(|it| it.parse().ok().filter(is_usable)).collect();
    let target = target.filter(|it| !it.is_empty() && BTreeSet::from_iter(it).len() == it.len());
    let target = target.ok_or_else(|| {
        Problem::invalid("Enter the ids of running brokers, each once, such as `1, 2, 3`.")
    })?;
    let (name, from) = (partition_name(&place), format::list(&current.replicas));
    if confirmed(input, &name) == Some(&from) {
        return reassign(visit, place, Some(target));
    }
    let added = Vec::from_iter(target.iter().filter(|id| !current.replicas.contains(id)));
    let size = visit.leader_sizes(&[(place.clone(), current.clone())]).0.get(&place).copied();
    let stopped = Vec::from_iter(target.iter().filter(|id| !live.contains(id)));
    let configs = visit.cluster.configs(Resource::Topic(&place.0)).unwrap_or_default();
    let min_isr = configs.get("min.insync.replicas").and_then(|it| it.value.as_ref()?.parse().ok());
    let effect = html! {
        p { "The replicas of " (name) " move from brokers " (from) " to " (format::list(&target)) "." }
        @if !added.is_empty() {
            p.notice.warn {
                (html::prose(&format!(
                    "Broker {} will copy {} without a throttle. `kelda cluster rebalance` limits the rate.",
                    format::list(&added), format::size(size)
                )))
            }
        }
        @if target.len() < current.replicas.len() {
            p.notice.bad { "The replication factor falls from " (current.replicas.len()) " to " (target.len()) "." }
            @if min_isr.is_some_and(|it: usize| target.len() < it) {
                p.notice.bad { "That is below the topic's " code { "min.insync.replicas" } "." }
            }
        }
        @if !stopped.is_empty() {
            p.notice.bad { "Broker " (format::list(&stopped)) " is not running, so the move may not complete." }
        }
    };
    ask(&name, from, effect)
}

fn cancel(visit: &mut Visit, input: &Query) -> Outcome {
    let (place, _) = partition(visit, input)?;
    let (name, running) = (partition_name(&place), visit.cluster.reassignments()?.remove(&place));
    let running =
        running.ok_or_else(|| Problem::not_found(format!("{name} is not being reassigned.")))?;
    let added = format::list(&running.adding);
    if confirmed(input, &name) == Some(&added) {
        return reassign(visit, place, None);
    }
    let kept = format::list(running.replicas.iter().filter(|id| !running.adding.contains(id)));
    let effect = html! { p { (name) " stays on brokers " (kept) "."
    @if !running.adding.is_empty() { " Broker " (added) " deletes what it has copied." } } };
    ask(&name, added, effect)
}
