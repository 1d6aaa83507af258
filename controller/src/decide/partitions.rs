//! Partitions: new ones (placed or assigned by hand), CreatePartitions, and what a broker's coming or going does to them.

use std::collections::{BTreeMap, BTreeSet};

use crate::racks::LEADER_RACK;
use crate::records::metadata::{MetadataRecord, PartitionRecord};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::create_partitions_response::CreatePartitionsTopicResult;
use kafka_protocol::messages::{CreatePartitionsRequest, CreatePartitionsResponse};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId, TopicId};
use protocol_compat::system_topics::{self, Allow};

use super::partition_change::{PartitionChange, Rules};
use super::{Context, Decision, placement, text};
use crate::error::RequestError;
use crate::facts::Cause;
use crate::image::PartitionImage;
use crate::image::topics::is_directory;
use crate::log_report::sends_reports;

/// Most partitions that one request may add.
const PARTITIONS_MAX: usize = 10_000;

/// A partition that does not exist yet.
#[derive(Clone, Debug)]
pub(crate) struct NewPartition {
    pub(crate) replicas: Vec<BrokerId>,
    pub(crate) directories: Vec<DirectoryId>,
    pub(crate) isr: Vec<BrokerId>,
}

impl NewPartition {
    /// Its record; the first member of the ISR leads.
    pub(crate) fn record(&self, topic: TopicId, index: i32) -> PartitionRecord {
        PartitionRecord {
            partition_id: index,
            topic_id: topic.0,
            replicas: numbers(&self.replicas),
            isr: numbers(&self.isr),
            leader: self.isr.first().map_or(-1, |id| id.0),
            leader_epoch: 0,
            partition_epoch: 0,
            directories: self.directories.iter().map(|id| id.0).collect(),
            ..PartitionRecord::default()
        }
    }
}

fn numbers(ids: &[BrokerId]) -> Vec<i32> {
    ids.iter().map(|id| id.0).collect()
}

/// Places new partitions by the controller's own choice. The replicas in `leader_rack` come first.
pub(crate) fn place(
    context: &mut Context<'_>,
    (count, factor): (usize, usize),
    leader_rack: Option<&str>,
) -> Result<Vec<NewPartition>, RequestError> {
    let bad = |why: &str| RequestError::new(ErrorCode::InvalidReplicationFactor, why);
    let [a, b, c, d, ..] = *(context.new_id)().as_bytes();
    let start = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(0);
    let roomy =
        || context.image.brokers().filter(|it| !context.reported.has(it.id, Cause::LowSpace));
    let avoids_full =
        roomy().filter(|it| context.is_active(it.id) && !it.is_cordoned()).count() >= factor;
    let brokers = context
        .image
        .brokers()
        .filter(|it| !(avoids_full && context.reported.has(it.id, Cause::LowSpace)));
    let placed = placement::place(brokers, count, factor, start).map_err(|why| bad(&why))?;
    placed
        .into_iter()
        .map(|mut replicas| {
            if let Some(rack) = leader_rack.map(str::trim) {
                let is_first = |it: &crate::image::BrokerRegistration| {
                    it.is_active() && it.rack.as_deref() == Some(rack)
                };
                replicas.sort_by_key(|id| !context.image.broker(*id).is_some_and(is_first));
            }
            let partition = with_directories(context, replicas);
            if partition.isr.is_empty() {
                return Err(bad("All brokers are currently fenced or in controlled shutdown."));
            }
            Ok(partition)
        })
        .collect()
}

fn with_directories(context: &Context<'_>, replicas: Vec<BrokerId>) -> NewPartition {
    let mut isr: Vec<_> = replicas.iter().copied().filter(|&id| context.is_active(id)).collect();
    isr.sort_by_key(|&id| context.facts().rank(id));
    NewPartition {
        directories: replicas.iter().map(|&id| context.default_directory(id)).collect(),
        isr,
        replicas,
    }
}

/// Checks replicas that a client assigned; `factor` is that of the partitions before.
pub(crate) fn check_manual(
    context: &Context<'_>,
    replicas: &[BrokerId],
    factor: Option<usize>,
) -> Result<(), RequestError> {
    let bad =
        |message: String| Err(RequestError::new(ErrorCode::InvalidReplicaAssignment, message));
    if replicas.is_empty() {
        return bad("The manual partition assignment includes an empty replica list.".to_owned());
    }
    let mut sorted = replicas.to_vec();
    sorted.sort_unstable();
    let mut last = None;
    for id in sorted {
        if last == Some(id) {
            return bad(format!(
                "The manual partition assignment includes the broker {id} more than once."
            ));
        }
        last = Some(id);
        let objection = match context.image.broker(id) {
            None => "no such broker is registered",
            Some(broker) if broker.is_cordoned() => "all its log directories are cordoned",
            Some(_) => continue,
        };
        return bad(format!(
            "The manual partition assignment includes broker {id}, but {objection}."
        ));
    }
    if let Some(factor) = factor
        && factor != replicas.len()
    {
        return bad(format!(
            "The manual partition assignment includes a partition with {} replica(s), but this is not consistent \
             with previous partitions, which have {factor} replica(s).",
            replicas.len()
        ));
    }
    Ok(())
}

/// A partition of checked replicas.
pub(crate) fn manual(
    context: &Context<'_>,
    replicas: Vec<BrokerId>,
    index: i32,
) -> Result<NewPartition, RequestError> {
    let partition = with_directories(context, replicas);
    if partition.isr.is_empty() {
        return Err(RequestError::new(
            ErrorCode::InvalidReplicaAssignment,
            format!(
                "All brokers specified in the manual partition assignment for partition {index} are fenced or in \
                 controlled shutdown."
            ),
        ));
    }
    Ok(partition)
}

/// CreatePartitions: topics one by one.
pub(crate) fn create(
    context: &mut Context<'_>,
    request: &CreatePartitionsRequest,
) -> Decision<CreatePartitionsResponse> {
    let mut seen: BTreeMap<&str, usize> = BTreeMap::new();
    for topic in &request.topics {
        *seen.entry(topic.name.as_str()).or_default() += 1;
    }
    let too_many = additional(context, request) > PARTITIONS_MAX;
    let mut response = CreatePartitionsResponse::default();
    let mut records = Vec::new();
    for topic in &request.topics {
        let decided = match seen.get_mut(topic.name.as_str()) {
            Some(count) if *count > 1 => {
                // One row for all its mentions: the others are skipped below.
                *count = 0;
                Err(refusal(ErrorCode::InvalidRequest, "Duplicate topic name."))
            }
            Some(0) => continue,
            _ if too_many => Err(refusal(
                ErrorCode::PolicyViolation,
                "Excessively large number of additional partitions per request.",
            )),
            _ => create_one(context, topic),
        };
        let result = CreatePartitionsTopicResult::default().with_name(topic.name.clone());
        response.results.push(match decided {
            Ok(mut new) => {
                records.append(&mut new);
                result.with_error_code(0).with_error_message(None)
            }
            Err(error) => result
                .with_error_code(error.code().code())
                // Kafka gives no text for a topic that does not exist.
                .with_error_message((!error.message().is_empty()).then(|| text(error.message()))),
        });
    }
    if request.validate_only {
        records.clear();
    }
    Decision { records, response }
}

fn refusal(code: ErrorCode, message: impl Into<String>) -> RequestError {
    RequestError::new(code, message)
}

fn additional(context: &Context<'_>, request: &CreatePartitionsRequest) -> usize {
    request.topics.iter().fold(0, |sum: usize, topic| {
        let now = context
            .image
            .topics()
            .by_name(topic.name.as_str())
            .map_or(usize::MAX, |topic| topic.partition_count());
        sum.saturating_add(usize::try_from(topic.count).unwrap_or(0).saturating_sub(now))
    })
}

fn create_one(
    context: &mut Context<'_>,
    request: &CreatePartitionsTopic,
) -> Result<Vec<MetadataRecord>, RequestError> {
    let name = request.name.as_str();
    let Some(topic) = context.image.topics().by_name(name).cloned() else {
        return Err(refusal(ErrorCode::UnknownTopicOrPartition, ""));
    };
    let now = topic.partition_count();
    let wanted = usize::try_from(request.count).unwrap_or(0);
    if wanted == now {
        return Err(refusal(
            ErrorCode::InvalidPartitions,
            format!("Topic already has {now} partition(s)."),
        ));
    }
    if wanted < now {
        return Err(refusal(
            ErrorCode::InvalidPartitions,
            format!(
                "The topic {name} currently has {now} partition(s); {} would not be an increase.",
                request.count
            ),
        ));
    }
    let rules = system_topics::rules(name);
    if rules.add_partitions == Allow::Nobody {
        return Err(refusal(
            if rules.is_internal {
                ErrorCode::InvalidTopicException
            } else {
                ErrorCode::InvalidPartitions
            },
            format!(
                "Cannot add partitions to {name}: brokers locate its records by hashing over the \
                 partition count, so the existing state would be lost."
            ),
        ));
    }
    super::mirrors::check_writable(context.image, name)?;
    // The records of a promoted topic's new partitions come after its cut.
    let leader_epoch = crate::mirror::topic(context.image, topic.id()).map_or(0, |it| it.epoch);
    let additional = wanted - now;
    context.charge_partitions(additional)?;
    let first = i32::try_from(now).unwrap_or(i32::MAX);
    let factor = topic
        .partitions()
        .next()
        .map_or(1, |(_, it)| it.replicas.len().saturating_sub(it.removing_replicas.len()).max(1));
    let partitions = match &request.assignments {
        None => {
            let leader_rack = context.topic_config(name, LEADER_RACK);
            place(context, (additional, factor), leader_rack.as_deref())?
        }
        Some(assignments) if assignments.len() != additional => {
            return Err(refusal(
                ErrorCode::InvalidReplicaAssignment,
                format!(
                    "Attempted to add {additional} additional partition(s), but only {} assignment(s) were specified.",
                    assignments.len()
                ),
            ));
        }
        Some(assignments) => {
            let mut partitions = Vec::with_capacity(additional);
            for (index, assignment) in (first..).zip(assignments) {
                let replicas: Vec<_> =
                    assignment.broker_ids.iter().map(|id| BrokerId(id.0)).collect();
                check_manual(context, &replicas, Some(factor))?;
                partitions.push(manual(context, replicas, index)?);
            }
            partitions
        }
    };
    Ok((first..)
        .zip(&partitions)
        .map(|(index, it)| PartitionRecord { leader_epoch, ..it.record(topic.id(), index) })
        .map(MetadataRecord::Partition)
        .collect())
}

/// What happens to a broker, as far as its partitions care.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum BrokerEvent<'a> {
    /// It is fenced or stops: out of every ISR.
    Leaves(BrokerId),
    /// It died without a clean stop: out of every ISR and ELR.
    UncleanShutdown(BrokerId),
    /// It is unfenced: may lead what has no leader.
    Returns(BrokerId),
    /// Several brokers leave every ISR in one change.
    Fenced(&'a [BrokerId]),
    /// The broker died without a clean stop, and stays in the ELR where its log was durable.
    Crashed { id: BrokerId, unflushed: &'a BTreeSet<TopicId>, lacks_directory: bool },
}

impl BrokerEvent<'_> {
    fn removes(self, broker: BrokerId) -> bool {
        match self {
            Self::Leaves(id) | Self::UncleanShutdown(id) | Self::Crashed { id, .. } => id == broker,
            Self::Fenced(ids) => ids.contains(&broker),
            Self::Returns(_) => false,
        }
    }

    /// The replica that may have lost committed records.
    fn disqualifies(self, topic: TopicId, partition: &PartitionImage) -> Option<BrokerId> {
        match self {
            Self::UncleanShutdown(id) => Some(id),
            Self::Crashed { id, unflushed, lacks_directory } => {
                // A replica that was not assigned yet may have been in the missing directory.
                let may_be_missing =
                    lacks_directory && !partition.directory(id).is_some_and(is_directory);
                (may_be_missing || unflushed.contains(&topic)).then_some(id)
            }
            Self::Leaves(_) | Self::Fenced(_) | Self::Returns(_) => None,
        }
    }
}

/// The changes of all partitions that a broker's event touches.
pub(crate) fn broker_changes(
    context: &Context<'_>,
    event: BrokerEvent<'_>,
    records: &mut Vec<MetadataRecord>,
) {
    let facts = &context.reported.clone().with_metadata(context.image);
    for topic in context.image.topics().iter() {
        // Looked up once a topic and only where a partition of it is touched.
        let mut rules = None;
        for (index, partition) in topic.partitions() {
            let disqualified = event.disqualifies(topic.id(), partition);
            let touched = match event {
                BrokerEvent::Returns(_) => partition.leader.is_none(),
                _ => {
                    partition.isr.iter().any(|id| event.removes(*id))
                        || disqualified.is_some_and(|id| partition.elr.contains(&id))
                }
            };
            if !touched {
                continue;
            }
            let rules = *rules.get_or_insert_with(|| Rules { facts, ..Rules::of(context, topic) });
            let mut change = PartitionChange::new(topic.id(), (index, partition), rules, |id| {
                acceptable(context, event, partition, id)
            });
            change.isr =
                Some(partition.isr.iter().copied().filter(|id| !event.removes(*id)).collect());
            change.unclean_shutdown = disqualified;
            change.remembers_unclean =
                disqualified.is_some_and(|id| is_compared(context, partition, id));
            records.extend(change.build().map(MetadataRecord::PartitionChange));
        }
    }
}

/// Whether a broker may lead a partition now.
pub(crate) fn may_lead(context: &Context<'_>, partition: &PartitionImage, id: BrokerId) -> bool {
    is_available(context, partition, id) && !awaits_comparison(context, partition, id)
}

/// Whether a replica's broker is active and its directory online.
pub(crate) fn is_available(
    context: &Context<'_>,
    partition: &PartitionImage,
    id: BrokerId,
) -> bool {
    context.is_active(id) && directory_online(context, partition, id)
}

/// Whether a replica takes part in [`super::recovery`].
pub(super) fn is_compared(context: &Context<'_>, partition: &PartitionImage, id: BrokerId) -> bool {
    partition.replicas.len() > 1 && context.image.broker(id).is_some_and(sends_reports)
}

/// Whether only [`super::recovery`] may elect this replica.
fn awaits_comparison(context: &Context<'_>, partition: &PartitionImage, id: BrokerId) -> bool {
    !partition.isr.contains(&id) && is_compared(context, partition, id)
}

/// Whether a broker may lead a partition once the event has happened.
fn acceptable(
    context: &Context<'_>,
    event: BrokerEvent<'_>,
    partition: &PartitionImage,
    id: BrokerId,
) -> bool {
    let alive = event == BrokerEvent::Returns(id) || !event.removes(id) && context.is_active(id);
    alive && directory_online(context, partition, id) && !awaits_comparison(context, partition, id)
}

/// Whether the replica's directory is one that its broker has online (or is not known yet).
fn directory_online(context: &Context<'_>, partition: &PartitionImage, id: BrokerId) -> bool {
    context.image.broker(id).is_some_and(|broker| partition.is_directory_online(broker))
}

#[cfg(test)]
#[path = "partitions_tests.rs"]
mod tests;
