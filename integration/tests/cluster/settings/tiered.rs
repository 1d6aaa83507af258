//! Tiered storage, with the default directory as the store.

use anyhow::Result;
use integration::wire::requests::list_offsets_request;

use super::rig::{Rig, equal, record, stays, takes_at_least, until};
use super::{Case, Probe, case};

const TOPIC: (i8, &str) = (2, "t");
const EARLIEST: i64 = -2;
const EARLIEST_LOCAL: i64 = -4;
const LATEST_TIERED: i64 = -5;

const SYSTEM: &str = "remote.log.storage.system.enable=true";
const ENABLED: &str = "topic:remote.storage.enable=true";
const FREQUENT: &str = "remote.log.manager.task.interval.ms=100";
const SMALL: &str = "topic:internal.segment.bytes=1024
    rlmm.config.remote.log.metadata.topic.num.partitions=1";

fn tiered(tested: &str, probe: Probe) -> Case {
    let others = [SYSTEM, ENABLED, FREQUENT, SMALL].into_iter().filter(|it| !tested.contains(it));
    others.fold(case(tested, probe), Case::given)
}

fn offset(rig: &Rig, query: i64) -> Option<i64> {
    let response = rig.call(10, &list_offsets_request("t", 0, query));
    let found = &response.topics[0].partitions[0];
    (found.error_code == 0).then_some(found.offset)
}

/// Each record fills a segment.
fn write(rig: &Rig, count: usize) -> Result<()> {
    rig.write(vec![record(700); count])
}

fn uploads(rig: &mut Rig) -> Result<()> {
    write(rig, 3)?;
    until(|| offset(rig, LATEST_TIERED) >= Some(0))
}

fn waits(rig: &mut Rig) -> Result<()> {
    write(rig, 2)?;
    until(|| offset(rig, LATEST_TIERED).is_some())?;
    stays(2000, || offset(rig, LATEST_TIERED) < Some(0))
}

fn frees_the_disk(rig: &mut Rig) -> Result<()> {
    write(rig, 3)?;
    until(|| offset(rig, EARLIEST_LOCAL) > Some(0))?;
    equal(offset(rig, EARLIEST), Some(0))
}

pub(super) fn cases() -> Vec<Case> {
    vec![
        tiered(&format!("{SYSTEM} {ENABLED}"), uploads),
        tiered("kelda.remote.storage.url=file://$DATA-bucket", |rig| {
            uploads(rig)?;
            equal(std::fs::exists(format!("{}-bucket", rig.node().data().display()))?, true)
        }),
        tiered(FREQUENT, |rig| {
            frees_the_disk(rig)?;
            equal(rig.alter(TOPIC, "retention.ms", "5000"), 0)?;
            until(|| offset(rig, EARLIEST) > Some(0))
        })
        .given("topic:local.retention.bytes=1"),
        tiered("topic:local.retention.bytes=1", frees_the_disk),
        tiered("topic:local.retention.ms=1", frees_the_disk),
        tiered("topic:remote.copy.lag.ms=3000", |rig| takes_at_least(2900, || uploads(rig)))
            .given("topic:remote.copy.lag.bytes=1000000"),
        tiered("topic:remote.copy.lag.bytes=2000", |rig| waits(rig).and_then(|()| uploads(rig)))
            .given("topic:remote.copy.lag.ms=3600000"),
        tiered("topic:remote.log.copy.disable=true", waits),
        tiered("topic:remote.log.delete.on.disable=true", |rig| {
            frees_the_disk(rig)?;
            equal(rig.alter(TOPIC, "remote.storage.enable", "false"), 0)?;
            until(|| offset(rig, EARLIEST) > Some(0))
        })
        .given("topic:local.retention.bytes=1"),
        tiered("remote.log.metadata.manager.impl.prefix=own.", |rig| {
            uploads(rig)?;
            let response = rig.client().metadata(12, &["__remote_log_metadata"], false);
            equal(response.topics[0].partitions.len(), 2)
        })
        .given("own.remote.log.metadata.topic.num.partitions=2"),
    ]
}
