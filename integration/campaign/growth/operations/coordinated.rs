//! Operations of the group and transaction coordinators.

use anyhow::{Result, ensure};
use integration::load;
use integration::wire::router::success;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, unique};
use kafka_protocol::messages::ConsumerGroupHeartbeatRequest;

use crate::growth::counts::{Count, Counts, divided};
use crate::growth::groups::{CLASSIC, consumer_join};
use crate::growth::rig::{Rig, TOPIC, WIDE};
use crate::growth::sampler::Sampler;

const LEAVE_EPOCH: i32 = -1;

pub(super) fn transaction(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    let mut producer = Transactional::new(&mut client, "transaction", Generation::Second);
    sampler.measure(|| {
        producer.write(&mut client, TOPIC, 0, "v");
        producer.end(&mut client, true);
        Ok(())
    })
}

fn commit_once(rig: &Rig, client: &mut Client) -> Result<()> {
    let response = client.try_call(8, &rig.classic.commit_request(TOPIC))?;
    success("OffsetCommit", response.topics[0].partitions[0].error_code)
}

pub(super) fn commit(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| commit_once(rig, &mut client))
}

pub(super) fn committed(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    commit_once(rig, &mut client)?;
    sampler.measure(|| {
        ensure!(load::committed(&mut client, CLASSIC, TOPIC) >= 0, "no offset is committed");
        Ok(())
    })
}

pub(super) fn heartbeat(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, request) = (rig.connect()?, rig.classic.heartbeat_request());
    sampler.measure(|| success("Heartbeat", client.try_call(4, &request)?.error_code))
}

pub(super) fn rebalance(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let whole = sampler.measure(|| rig.classic.rebalance())?;
    let mut cost = divided(&whole, rig.classic.size() as f64);
    cost.insert(Count::MemoryKib, whole[&Count::MemoryKib]);
    Ok(cost)
}

/// Sends a heartbeat, and turns the request into the member's next one.
fn beat(client: &mut Client, request: &mut ConsumerGroupHeartbeatRequest) -> Result<()> {
    let response = client.try_call(1, request)?;
    request.member_epoch = response.member_epoch;
    request.rebalance_timeout_ms = -1;
    (request.subscribed_topic_names, request.topic_partitions) = (None, None);
    success("ConsumerGroupHeartbeat", response.error_code)
}

pub(super) fn consumer_heartbeat(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let (mut client, mut request) = (rig.connect()?, consumer_join(&unique("member"), WIDE));
    beat(&mut client, &mut request)?;
    let cost = sampler.measure(|| beat(&mut client, &mut request))?;
    beat(&mut client, &mut request.with_member_epoch(LEAVE_EPOCH))?;
    Ok(cost)
}

pub(super) fn consumer_churn(rig: &mut Rig, sampler: &mut Sampler) -> Result<Counts> {
    let mut client = rig.connect()?;
    sampler.measure(|| {
        let mut request = consumer_join(&unique("member"), WIDE);
        beat(&mut client, &mut request)?;
        beat(&mut client, &mut request.with_member_epoch(LEAVE_EPOCH))
    })
}
