//! Starts and cancels the reassignment of one partition.

use std::collections::{BTreeMap, BTreeSet};

use controller::acl::AclOperation;
use kafka_protocol::messages::ApiKey;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::topics::topic_ids;
use kelda_client::admin::{Partition, Place, Resource, partition_name};
use kelda_client::refusal::check;
use maud::Markup;

use super::topics::{selected, subject};
use super::{Action, Plan, Planned, required, required_as};
use crate::html::topic_path;
use crate::pages::Visit;
use crate::problem::Problem;
use crate::query::Query;
use crate::tickets::{Done, Outcome};
use crate::{Permission, form, format};

pub(super) const ALL: &[Action] = &[
    Action {
        path: "reassignment/start",
        title: "Reassign partition",
        subjects: &["topic", "partition"],
        origin: |input| topic_path(input.get("topic"), ""),
        permit,
        form: Some(fields),
        plan: start,
        done: "The reassignment has started. One that copies little is complete at once.",
    },
    Action {
        path: "reassignment/cancel",
        title: "Cancel reassignment",
        subjects: &["topic", "partition"],
        origin: |_| "/console/reassignments".to_owned(),
        permit,
        form: None,
        plan: cancel,
        done: "The reassignment is cancelled.",
    },
];

fn permit(visit: &Visit, _: &Query) -> Result<(), Problem> {
    visit.require(Permission::Cluster(ApiKey::AlterPartitionReassignments, AclOperation::Alter))
}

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
    Done::at("/console/reassignments")
}

/// An empty preview, which is void once the topic is recreated.
fn begin_preview(visit: &mut Visit, place: &Place) -> Result<Preview, Problem> {
    let id = topic_ids(visit.cluster.bootstrap()?, [place.0.as_str()])?;
    Ok(Preview::new(&partition_name(place)).depends_on(id))
}

fn start<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let ((place, current), live) = (partition(visit, input)?, visit.live_brokers());
    let ids =
        required_as(input, "replicas", "brokers")?.split([',', ' ']).filter(|it| !it.is_empty());
    let is_usable = |id: &i32| live.contains(id) || current.replicas.contains(id);
    let target: Option<Vec<i32>> = ids.map(|it| it.parse().ok().filter(is_usable)).collect();
    let target = target.filter(|it| !it.is_empty() && BTreeSet::from_iter(it).len() == it.len());
    let target = target.ok_or_else(|| {
        Problem::invalid("Enter the ids of running brokers, each once, such as `1, 2, 3`.")
    })?;
    let is_unchanged =
        target == current.replicas && !visit.cluster.reassignments()?.contains_key(&place);
    let preview = preview_start(visit, &(place.clone(), current), &target)?;
    Plan::confirmed(preview, move |visit| {
        Done::unless(is_unchanged, reassign(visit, place, Some(target))?.page)
    })
}

fn preview_start(
    visit: &mut Visit,
    partition @ (place, current): &(Place, Partition),
    target: &[i32],
) -> Result<Preview, Problem> {
    let live = visit.live_brokers();
    let added = Vec::from_iter(target.iter().filter(|id| !current.replicas.contains(id)));
    let size = visit.leader_sizes(std::slice::from_ref(partition)).0.get(place).copied();
    let stopped = Vec::from_iter(target.iter().filter(|id| !live.contains(id)));
    let configs = visit.cluster.configs(Resource::Topic(&place.0)).unwrap_or_default();
    let min_isr = configs.get("min.insync.replicas").and_then(|it| it.value.as_ref()?.parse().ok());
    let is_below_min_isr = min_isr.is_some_and(|it: usize| target.len() < it);
    let (name, from, to) =
        (partition_name(place), format::list(&current.replicas), format::list(target));
    let mut preview = begin_preview(visit, place)?
        .depends_on((&current.replicas, target, &stopped, is_below_min_isr))
        .say(Weight::Plain, format!("The replicas of {name} move from brokers {from} to {to}."));
    if !added.is_empty() {
        let (added, size) = (format::list(&added), format::size(size));
        let text = format!(
            "Broker {added} will copy {size} without a throttle. `kelda cluster rebalance` limits the rate."
        );
        preview = preview.say(Weight::Caution, text);
    }
    if target.len() < current.replicas.len() {
        let (from, to) = (current.replicas.len(), target.len());
        preview =
            preview.say(Weight::Loss, format!("The replication factor falls from {from} to {to}."));
        if is_below_min_isr {
            preview = preview.say(Weight::Loss, "That is below the topic's `min.insync.replicas`.");
        }
    }
    if !stopped.is_empty() {
        let stopped = format::list(&stopped);
        let text = format!("Broker {stopped} is not running, so the move may not complete.");
        preview = preview.say(Weight::Loss, text);
    }
    Ok(preview)
}

fn cancel<'a>(visit: &mut Visit, input: &'a Query) -> Planned<'a> {
    let (place, _) = partition(visit, input)?;
    let (name, running) = (partition_name(&place), visit.cluster.reassignments()?.remove(&place));
    let running =
        running.ok_or_else(|| Problem::not_found(format!("{name} is not being reassigned.")))?;
    let kept = format::list(running.replicas.iter().filter(|id| !running.adding.contains(id)));
    let mut preview = begin_preview(visit, &place)?
        .depends_on((&running.replicas, &running.adding, &running.removing))
        .say(Weight::Plain, format!("{name} stays on brokers {kept}."));
    if !running.adding.is_empty() {
        let added = format::list(&running.adding);
        preview =
            preview.say(Weight::Caution, format!("Broker {added} deletes what it has copied."));
    }
    Plan::confirmed(preview, move |visit| reassign(visit, place, None))
}
