//! Adds replicas to the system topics as brokers arrive, until they have their replication factor.
//!
//! The moves are ordinary reassignments. A topic does not grow once a client has given it fewer
//! replicas than the cluster had brokers for.
//!
//! The minimum ISR is limited to the number of replicas, so a new replica can raise it. Growth must
//! not stop writes: a topic keeps its old minimum until the moves end, and skips a factor at which
//! every replica would be needed.

use std::collections::BTreeMap;

use protocol_compat::ids::{BrokerId, TopicId};
use protocol_compat::system_topics::{self, TopicRules};

use super::{Context, eligibility, reassignments};
use crate::copies::{MIN_ISR, ReplicaCount};
use crate::history;
use crate::image::{BrokerRegistration, ConfigResource, TopicImage};
use crate::ranking::Rank;
use crate::records::MetadataRecord;
use crate::records::metadata::ConfigRecord;

/// The note holds the topic's id, so it does not apply to a later topic of the same name.
fn note_name(topic: &str) -> String {
    format!("kelda.chosen.factor.{topic}")
}

/// The record that keeps a system topic at a replication factor that a request has chosen.
pub(super) fn note_choice(
    context: &Context<'_>,
    (name, id): (&str, TopicId),
    factor: usize,
) -> Option<MetadataRecord> {
    let wanted = context.files().final_factor(system_topics::rules(name))?;
    let possible = wanted.min(context.image.brokers().count());
    (factor < possible).then(|| history::record(&note_name(name), &id))
}

/// The records that start the reassignments which are possible now.
pub(crate) fn grow(context: &Context<'_>) -> Vec<MetadataRecord> {
    // The file of a broker that does not register its settings may state a lower factor.
    if !context.files().are_all_known() {
        return Vec::new();
    }
    let is_fit =
        |it: &&BrokerRegistration| !it.is_cordoned() && context.facts().rank(it.id) == Rank::Can;
    let fit = Vec::from_iter(context.image.brokers().filter(is_fit));
    let mut records = Vec::new();
    for rules in system_topics::TABLE {
        let Some(topic) = context.image.topics().by_name(rules.name) else { continue };
        let note = context.image.configs().get(&history::resource(), &note_name(rules.name));
        if note.is_some_and(|id| id.parse().ok() == Some(topic.id())) {
            continue;
        }
        let Some(factor) = context.files().final_factor(rules) else { continue };
        let (held, lasting) = min_isr(context, rules);
        let minimum = lasting.or_else(|| cluster_min_isr(context)).unwrap_or(1);
        let moves = grow_topic(context, topic, (factor, minimum), &fit);
        if moves.is_empty() {
            let has_ended = || topic.partitions().all(|(_, it)| !it.is_reassigning());
            if let Some(held) = held.filter(|_| has_ended()) {
                // A value that a user has set meanwhile stays.
                let is_own = stored_min_isr(context, rules) == Some(held);
                records.extend(is_own.then(|| min_isr_record(rules, lasting)));
                records.push(history::removal(&hold_name(rules)));
            }
            continue;
        }
        let partitions = moves.len();
        tracing::info!(topic = rules.name, partitions, "adding replicas to an internal topic");
        if held.is_none() {
            records.extend(hold(context, (rules, topic), lasting));
        }
        records.extend(moves);
    }
    records
}

/// The reassignments towards `factor`, of a topic whose minimum ISR will be `minimum`.
fn grow_topic(
    context: &Context<'_>,
    topic: &TopicImage,
    (factor, minimum): (usize, usize),
    fit: &[&BrokerRegistration],
) -> Vec<MetadataRecord> {
    let mut loads: BTreeMap<BrokerId, usize> = BTreeMap::new();
    for id in topic.partitions().flat_map(|(_, it)| &it.replicas) {
        *loads.entry(*id).or_default() += 1;
    }
    let rack = |id: &BrokerId| context.image.broker(*id).and_then(|it| it.rack.as_deref());
    let mut records = Vec::new();
    for (index, partition) in topic.partitions() {
        if partition.is_reassigning() || partition.leader.is_none() {
            continue;
        }
        let mut target = partition.replicas.clone();
        while target.len() < factor {
            let others = fit.iter().map(|it| it.id).filter(|id| !target.contains(id));
            let in_rack = |id: &BrokerId| target.iter().filter(|it| rack(it) == rack(id)).count();
            let Some(id) = others.min_by_key(|id| (in_rack(id), loads.get(id).copied())) else {
                break;
            };
            *loads.entry(id).or_default() += 1;
            target.push(id);
        }
        let can_spare_one = target.len() > minimum || target.len() == factor;
        if target.len() > partition.replicas.len() && can_spare_one {
            let replicas = reassignments::towards(partition, &target);
            records.extend(reassignments::change(context, topic, (index, partition), replicas));
        }
    }
    records
}

/// During a growth, this note has the held minimum ISR, and the topic's own value for afterwards.
fn hold_name(rules: &TopicRules) -> String {
    format!("kelda.held.min.insync.replicas.{}", rules.name)
}

fn stored_min_isr(context: &Context<'_>, rules: &TopicRules) -> Option<usize> {
    context.image.configs().get(&ConfigResource::topic(rules.name), MIN_ISR)?.trim().parse().ok()
}

fn cluster_min_isr(context: &Context<'_>) -> Option<usize> {
    let stored = context.image.configs().get(&ConfigResource::broker_default(), MIN_ISR);
    stored.and_then(|it| it.trim().parse().ok()).or_else(|| context.files().highest(MIN_ISR))
}

/// The minimum that is being held, and the topic's own minimum after a growth. A topic that was
/// created on fewer brokers may have been given a minimum of 1 that nobody has stated.
fn min_isr(context: &Context<'_>, rules: &TopicRules) -> (Option<usize>, Option<usize>) {
    if let Some(note) = context.image.configs().get(&history::resource(), &hold_name(rules)) {
        let mut numbers = note.split(' ').flat_map(str::parse);
        return (numbers.next(), numbers.next());
    }
    let stated = || rules.min_isr_setting.and_then(|name| context.files().highest(name));
    match stored_min_isr(context, rules) {
        Some(1) => (None, stated()),
        stored => (None, stored),
    }
}

/// The records that keep a topic's effective minimum ISR during its moves, if it needs any.
fn hold(
    context: &Context<'_>,
    (rules, topic): (&TopicRules, &TopicImage),
    lasting: Option<usize>,
) -> Vec<MetadataRecord> {
    let (stored, replicas) = (stored_min_isr(context, rules), ReplicaCount::of_topic(topic).all);
    let current = stored.or_else(|| cluster_min_isr(context)).unwrap_or(1);
    if stored == lasting && current <= replicas {
        return Vec::new();
    }
    let held = current.min(replicas);
    let note = lasting.map_or_else(|| held.to_string(), |lasting| format!("{held} {lasting}"));
    let records =
        vec![history::record(&hold_name(rules), &note), min_isr_record(rules, Some(held))];
    match context.elr_enabled() {
        true => eligibility::with_cleared_elr(context.image, Some(rules.name), records),
        false => records,
    }
}

fn min_isr_record(rules: &TopicRules, value: Option<usize>) -> MetadataRecord {
    MetadataRecord::Config(ConfigRecord {
        resource_type: ConfigResource::topic(rules.name).kind as i8,
        resource_name: rules.name.to_owned(),
        name: MIN_ISR.to_owned(),
        value: value.map(|it| it.to_string()),
    })
}
