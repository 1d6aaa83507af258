//! The shell of [`crate::replica::isr`]: tells the controller which replicas are in sync, many partitions at once.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use controller::MetadataImage;
use kafka_protocol::messages::alter_partition_request::TopicData;
use kafka_protocol::messages::alter_partition_response::PartitionData as Answer;
use kafka_protocol::messages::{AlterPartitionRequest, BrokerId as WireId};
use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_request::FetchPartition;
use protocol_compat::hot::replication::Place as Key;
use protocol_compat::ids::{BrokerEpoch, BrokerId, Offset};
use tokio::sync::Notify;

use crate::core::Core;
use crate::partition::{self, Partition, Place};
use crate::replica::controlled::{is_active, outcome, proposal, record_fetch};
use crate::replica::isr::{Assignment, Outcome};
use crate::runtime::tasks;

/// Partitions of a core that the controller is to hear of.
#[derive(Debug, Default)]
pub(crate) struct InSync {
    changed: RefCell<BTreeSet<Key>>,
    news: Notify,
}

/// A follower asks a leader of this core for what comes after its log.
///
/// # Errors
/// The broker is not a replica, or its broker epoch is not the registered one.
pub(crate) fn fetched(
    core: &Rc<Core>,
    partition: &Rc<Partition>,
    (id, epoch): (BrokerId, Option<BrokerEpoch>),
    asked: &FetchPartition,
) -> Result<(), ErrorCode> {
    {
        let mut replica = partition.replica.borrow_mut();
        let offsets = (Offset(asked.log_start_offset), asked.fetch_offset);
        if !record_fetch(&mut replica, &core.image(), (id, epoch), offsets, core.now()) {
            let is_replica = replica.isr().is_some_and(|isr| isr.has_follower(id));
            return Err(match asked.current_leader_epoch {
                // It may have heard earlier than this leader that it is to be one, and asks again.
                Some(_) if !is_replica => ErrorCode::UnknownLeaderEpoch,
                _ => ErrorCode::NotLeaderOrFollower,
            });
        }
        core.shared.contact.replicated(core.now());
        core.partitions.laggards.fetched(id, replica.isr().is_some_and(|it| it.is_copying(id)));
    }
    partition::progress(core, partition);
    look(core, partition);
    Ok(())
}

/// Brokers came or went.
pub(crate) fn brokers_changed(core: &Rc<Core>, image: &MetadataImage) {
    for partition in core.partitions.all() {
        let is_active = |id, epoch| is_active(image, id, epoch);
        let has_other_racks =
            partition.topic.min_insync_racks.get() > 1 && partition.update_min_racks(image);
        if partition.replica.borrow_mut().judge_followers(is_active) || has_other_racks {
            partition::progress(core, &partition);
            look(core, &partition);
        }
    }
}

/// Notes a partition whose replicas in sync may be others now.
fn look(core: &Rc<Core>, partition: &Rc<Partition>) {
    let lag_max = core.config().replica_lag_time_max;
    if partition.replica.borrow_mut().wants_isr_change(lag_max) {
        core.in_sync.changed.borrow_mut().insert((partition.topic.id, partition.index));
        core.in_sync.news.notify_one();
    } else if partition.replica.borrow().is_isr_at_rest() {
        return;
    }
    core.partitions.activate(partition);
}

/// Whether others may lead a partition by now: the controller is silent, and not all who are in sync follow this broker. Where they do,
/// nobody else leads, and the partition needs no controller.
#[must_use]
pub(crate) fn is_doubtful(core: &Core, partition: &Partition) -> bool {
    let session = Duration::from_millis(core.shared.session_timeout_ms());
    let since = core.now().checked_sub(session);
    core.shared.is_unheard()
        && since.is_some_and(|since| !partition.replica.borrow().is_followed_since(since))
}

/// Producers had better ask others about partitions that are doubtful.
pub(crate) fn give_up(core: &Rc<Core>) {
    for partition in core.partitions.active() {
        if is_doubtful(core, &partition) {
            let mut released = Vec::new();
            partition.replica.borrow_mut().give_up_commits(&mut released);
            partition::deliver(core, released);
        }
    }
}

/// Applies new facts about followers. Call every [`storage::journal::STEP`].
pub(crate) fn step(core: &Rc<Core>) {
    if core.partitions.laggards.step(core) {
        core.partitions.all().iter().for_each(|partition| check_lag(core, partition));
    }
}

/// Proposes to remove the followers that have fallen behind. Call about once a second.
pub(crate) fn check_lag(core: &Rc<Core>, partition: &Rc<Partition>) {
    if partition.replica.borrow_mut().tick_isr(core.now()) {
        // The next progress ranks the replicas by the current facts and metadata.
        partition.replica.borrow_mut().rank(None);
        // The high watermark no longer waits for a replica that was about to join.
        partition::progress(core, partition);
        look(core, partition);
    }
}

/// Tells the controller until the core ends. One request at a time: what changes meanwhile goes with the next.
pub(crate) async fn run(core: Rc<Core>) {
    loop {
        let changed = std::mem::take(&mut *core.in_sync.changed.borrow_mut());
        if changed.is_empty() {
            tasks::idle(core.in_sync.news.notified()).await;
            continue;
        }
        propose(&core, changed).await;
        tasks::cooperate().await;
    }
}

fn led(core: &Core, (topic, index): Key) -> Option<Rc<Partition>> {
    match core.partitions.topic_by_id(topic)?.place(index) {
        Place::Online(partition) => Some(partition),
        _ => None,
    }
}

async fn propose(core: &Rc<Core>, changed: BTreeSet<Key>) {
    let (lag_max, image) = (core.config().replica_lag_time_max, core.image());
    let (mut topics, mut asked) = (Vec::<TopicData>::new(), Vec::new());
    for key in changed {
        let Some(partition) = led(core, key) else { continue };
        let mut replica = partition.replica.borrow_mut();
        // One offline replica would have the controller refuse all that the proposal adds.
        let state = image.topics().partition(key.0, key.1);
        let is_admitted = |id| state.zip(image.broker(id)).is_some_and(|it| it.0.admits(it.1));
        replica.judge_followers(|id, epoch| is_active(&image, id, epoch) && is_admitted(id));
        let new = replica.propose_isr(lag_max);
        // The partition stays active until that replica is back or lags.
        replica.judge_followers(|id, epoch| is_active(&image, id, epoch));
        let Some(new) = new else { continue };
        let own = (core.shared.node_id(), BrokerEpoch(core.shared.broker_epoch()));
        let data = proposal(own, key.1, replica.leader_epoch(), &new);
        let before = replica.isr().map_or_else(Vec::new, |isr| isr.members().to_vec());
        asked.push((key, before, Vec::from_iter(new.members.iter().map(|(id, _)| *id))));
        match topics.last_mut().filter(|topic| topic.topic_id == key.0.0) {
            Some(topic) => topic.partitions.push(data),
            None => {
                topics.push(TopicData::default().with_topic_id(key.0.0).with_partitions(vec![data]))
            }
        }
    }
    if asked.is_empty() {
        return;
    }
    let request = AlterPartitionRequest::default()
        .with_broker_id(WireId(core.shared.node_id().0))
        .with_broker_epoch(core.shared.broker_epoch())
        .with_topics(topics);
    let response = core.shared.controller.ask(request).await;
    if response.error_code != 0 {
        tracing::warn!(code = response.error_code, "AlterPartition request failed");
    }
    let answers = response.topics.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| ((topic.topic_id, it.partition_index), it))
    });
    let answers: BTreeMap<_, _> = answers.collect();
    let (mut taken, mut removed, mut added) = (0, BTreeSet::new(), BTreeSet::new());
    for (key, before, after) in asked {
        let answer = answers.get(&(key.0.0, key.1.0)).copied();
        let counts = &core.counters.replication;
        let count = match answer.map(|answer| answer.error_code) {
            Some(0) if after.len() > before.len() => &counts.isr_expands,
            Some(0) => &counts.isr_shrinks,
            _ => &counts.isr_failures,
        };
        count.update(|count| count + 1);
        if answer.is_some_and(|answer| answer.error_code == 0) {
            taken += 1;
            removed.extend(before.iter().filter(|id| !after.contains(id)).map(|id| id.0));
            added.extend(after.iter().filter(|id| !before.contains(id)).map(|id| id.0));
        }
        settle(core, key, answer);
    }
    if taken > 0 {
        let [removed, added] = [removed, added].map(Vec::from_iter);
        tracing::info!(partitions = taken, ?removed, ?added, "ISR updated");
    }
}

fn settle(core: &Rc<Core>, key: Key, answer: Option<&Answer>) {
    let Some(partition) = led(core, key) else { return };
    let image = core.image();
    let known = image.topics().partition(key.0, key.1);
    let outcome = outcome(answer, known.map(|known| known.replicas.as_slice()).unwrap_or_default());
    match &outcome {
        Outcome::Taken(Assignment { isr, .. }) => {
            tracing::debug!(partition = %partition.name(), ?isr, "ISR updated");
            partition.isr_count.set(isr.len());
            let has_racks = partition.replica.borrow().min_racks().is_met_by(isr.iter().copied());
            partition.lacks_racks.set(!has_racks);
        }
        Outcome::Refused => {}
        Outcome::Unclear => {
            let code = answer.map(|answer| answer.error_code);
            tracing::debug!(partition = %partition.name(), ?code, "AlterPartition result unknown: waiting for metadata");
        }
    }
    partition.replica.borrow_mut().settle_isr(outcome, core.now());
    partition::progress(core, &partition);
}
