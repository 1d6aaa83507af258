//! Background jobs as parties. A client gives each job more work than usual.

use std::time::Duration;

use anyhow::Result;
use kafka_protocol::messages::DeleteTopicsRequest;

use super::rig::PARTY_TOPIC;
use super::{Cell, Needs, Party, batch_of, cell};
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::requests::{produce_request, topic_name};

const PAUSE: Duration = Duration::from_millis(50);
const OFTEN: Needs = Needs::Kelda(&[
    ("log.cleaner.backoff.ms", "200"),
    ("log.retention.check.interval.ms", "200"),
    ("log.segment.delete.delay.ms", "0"),
    ("remote.log.manager.task.interval.ms", "200"),
]);
const SEGMENT: (&str, &str) = ("segment.bytes", "8000000");

const fn job(name: &'static str, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { needs: OFTEN, is_busy: true, ..cell(name, 1, act) }
}

pub(super) const CELLS: &[Cell] = &[
    job("job/deletion", create_and_delete),
    job("job/compaction", |party| {
        let records = (0..70_000).map(|key| Record::keyed(&key.to_string(), "v").at(now_ms()));
        let configs = [("cleanup.policy", "compact"), ("min.cleanable.dirty.ratio", "0.01")];
        feed(party, &configs, &Batch::of(records.collect()).bytes())
    }),
    job("job/retention", |party| feed(party, &[("retention.bytes", "1")], &batch_of(1_000_000))),
    job("job/upload", |party| {
        let configs = [("remote.storage.enable", "true"), ("local.retention.bytes", "1")];
        feed(party, &configs, &batch_of(1_000_000))
    }),
    Cell {
        needs: Needs::Kelda(&[("kelda.scrub.interval.ms", "1000")]),
        ..job("job/scrub", |party| feed(party, &[], &batch_of(1_000_000)))
    },
    Cell {
        needs: Needs::Kelda(&[("kelda.backup.interval.ms", "1000")]),
        ..job("job/backup", |party| feed(party, &[("cleanup.policy", "compact")], &keyed_batch()))
    },
];

fn keyed_batch() -> Vec<u8> {
    Batch::of(vec![Record::keyed("k", &"v".repeat(1_000_000)).at(now_ms())]).bytes()
}

/// Writes a batch again and again to a topic with small segments.
fn feed(party: &Party<'_>, configs: &[(&str, &str)], batch: &[u8]) -> Result<()> {
    party.rig.create(1, &[configs, &[SEGMENT]].concat())?;
    let mut client = party.connect(&party.rig.address)?;
    party.repeat(PAUSE, || client.try_produce(9, PARTY_TOPIC, 0, -1, batch.to_vec()))
}

fn create_and_delete(party: &Party<'_>) -> Result<()> {
    const PARTITIONS: i32 = 100;
    let mut write = produce_request(PARTY_TOPIC, 0, -1, batch_of(10_000));
    let first = write.topic_data[0].partition_data[0].clone();
    write.topic_data[0].partition_data =
        (0..PARTITIONS).map(|at| first.clone().with_index(at)).collect();
    let delete = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(PARTY_TOPIC)]);
    let mut client = party.connect(&party.rig.address)?;
    party.repeat(20 * PAUSE, || {
        party.rig.create(PARTITIONS, &[])?;
        client.try_call(9, &write)?;
        client.try_call(5, &delete.clone().with_timeout_ms(30_000))
    })
}
