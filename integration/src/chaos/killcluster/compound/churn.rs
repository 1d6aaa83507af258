//! Changes metadata beside the load: recreates a topic, reassigns a partition, commits offsets.

use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::time::Duration;

use anyhow::{Result, ensure};
use fastrand::Rng;
use protocol_compat::ids::Uuid;

use super::{ALL_NODES, REASSIGNED};
use crate::harness::{eventually, retry_write};
use crate::wire::batch::{Batch, Record, now_ms, read};
use crate::wire::requests::{fetch_request, produce_request};
use crate::wire::router::{Router, success};
use crate::wire::unique;

const RECREATED: &str = "recreated";
const WITNESS: &str = "witness";
const PACE: Duration = Duration::from_millis(150);

/// The changes that the cluster acknowledged. Requests that failed may or may not have taken effect.
#[derive(Default)]
pub(super) struct Acknowledged {
    topics: Vec<(String, Uuid)>,
    groups: Vec<(String, i64)>,
}

/// Makes changes until the sender of `stop` is dropped.
pub(super) fn run(
    router: &Router,
    topic: &str,
    mut random: Rng,
    stop: &Receiver<()>,
) -> Result<Acknowledged> {
    let mut acknowledged = Acknowledged::default();
    while stop.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
        match random.u8(..5) {
            0 => {
                let name = unique(WITNESS);
                let id = router.create(&name, &[ALL_NODES], &[]);
                acknowledged.topics.extend(id.map(|id| (name, id)));
            }
            1 => {
                let (group, offset) = (unique("group"), random.i64(0..1_000));
                let committed = router.commit(&group, topic, offset);
                acknowledged.groups.extend(committed.map(|()| (group, offset)));
            }
            2 => {
                let mut replicas = ALL_NODES.to_vec();
                random.shuffle(&mut replicas);
                router.reassign(topic, REASSIGNED, &replicas[..random.usize(2..=3)]).ok();
            }
            _ => {
                let Ok((id, records)) = recreate(router) else { continue };
                let own = Some(id.to_string().into_bytes());
                ensure!(
                    records.iter().all(|record| record.value == own),
                    "topic {id} serves records of a deleted topic: {records:?}"
                );
            }
        }
    }
    Ok(acknowledged)
}

/// Recreates a topic, writes the new topic id to it and reads it. Both requests name the topic by
/// id, so a delayed request cannot reach a later topic.
fn recreate(router: &Router) -> Result<(Uuid, Vec<Record>)> {
    router.delete(RECREATED)?;
    let id = router.create(RECREATED, &[ALL_NODES], &[])?;
    let mut leader = router.leader(RECREATED, 0)?;
    let batch = Batch::of(vec![Record::value(&id.to_string()).at(now_ms())]);
    let mut produce = produce_request("", 0, -1, batch.bytes());
    produce.topic_data[0].topic_id = id;
    let response = leader.try_call(13, &produce)?;
    success("Produce", response.responses[0].partition_responses[0].error_code)?;
    let mut fetch = fetch_request("", 0, 0);
    fetch.topics[0].topic_id = id;
    Ok((id, read(&leader.try_fetch(13, &fetch)?.records.unwrap_or_default()).1))
}

impl Acknowledged {
    /// Checks that every change survived, then deletes the topics. Returns the number of changes.
    pub(super) fn verify(&self, router: &Router) -> Result<usize> {
        for (group, offset) in &self.groups {
            let found = eventually(|| router.committed(group))?;
            ensure!(found == Some(*offset), "{group} committed {offset} and now has {found:?}");
        }
        let topics = eventually(|| {
            let topics = router.metadata()?.topics;
            for (name, id) in &self.topics {
                ensure!(topics.iter().any(|it| it.topic_id == *id), "topic {name} is lost");
            }
            Ok(topics)
        })?;
        let names = topics.into_iter().filter_map(|topic| topic.name);
        for name in names.filter(|name| name.starts_with(WITNESS)) {
            retry_write(|| router.delete(&name))?;
        }
        Ok(self.groups.len() + self.topics.len())
    }
}
