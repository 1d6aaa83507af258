//! Topics that accept only registered schema ids.

use std::io::Write;

use anyhow::Result;
use flate2::write::GzEncoder;
use integration::harness::registry::{Registry, TOPIC};
use integration::harness::{eventually, retry_write};
use integration::wire::Client;
use integration::wire::batch::{Batch, Record};
use integration::wire::set_topic_config;
use kafka_protocol::ResponseError::{InvalidRecord, NotEnoughReplicas};

use super::api::{erase, schema};

const VALUES: (&str, &str) = ("confluent.value.schema.validation", "true");

fn record(id: i32, bytes: usize) -> Record {
    Record {
        value: Some([&kelda_serdes::prefix(id), &vec![0; bytes][..]].concat()),
        ..Record::value("")
    }
}

/// The error code, and the indexes of the rejected records.
fn produce(
    client: &mut Client,
    records: Vec<Record>,
    is_compressed: bool,
) -> Result<(i16, Vec<i32>)> {
    let mut batch = Batch::of(records);
    if is_compressed {
        let mut encoder = GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&batch.records_bytes())?;
        (batch.attributes, batch.payload) = (1, Some(encoder.finish()?));
    }
    let response = client.try_produce(9, "t", 0, -1, batch.bytes())?;
    Ok((response.error_code, response.record_errors.iter().map(|it| it.batch_index).collect()))
}

fn leader(registry: &Registry) -> Result<Client> {
    eventually(|| {
        let mut client = registry.router().leader("t", 0)?;
        client.try_offset("t", 0, -1).map(|_| client)
    })
}

#[test]
fn only_ids_of_the_topics_subject_are_accepted() -> Result<()> {
    let mut registry = Registry::start(1, &[("kelda.cores", "2")])?;
    registry.router().create("t", &[&[1]], &[VALUES])?;
    let (mut http, client) = (registry.http(1), &mut leader(&registry)?);
    let invalid = |index| (InvalidRecord.code(), vec![index]);
    assert_eq!(produce(client, vec![record(1, 1)], false)?, invalid(0));
    let (own, key) =
        (http.register("t-value", &schema("a"))?, http.register("t-key", &schema("b"))?);
    // Large compressed batches are validated on the pool.
    for (bytes, is_compressed) in [(1, false), (1, true), (300_000, false), (300_000, true)] {
        let mut after_valid = |next| produce(client, vec![record(own, bytes), next], is_compressed);
        assert_eq!(after_valid(Record { value: None, ..Record::keyed("tombstone", "") })?.0, 0);
        for wrong in [record(key, 1), Record::value("plain text"), Record::value("")] {
            assert_eq!(after_valid(wrong)?, invalid(1));
        }
    }
    assert_eq!(client.try_offset("t", 0, -1)?, 8);

    set_topic_config(client, "t", "confluent.key.schema.validation", "true");
    registry.cluster.await_metadata()?;
    let keyed = |id| vec![Record { key: record(id, 1).value, ..record(own, 1) }];
    assert_eq!(produce(client, keyed(key), false)?.0, 0);
    assert_eq!(produce(client, keyed(own), false)?, invalid(0));
    erase(&mut http, "t-key")?;
    assert_eq!(produce(client, keyed(key), false)?, invalid(0));

    let node = registry.cluster.node(1);
    node.stop();
    node.set("kelda.schema.registry.listener", "");
    node.start_again();
    assert_eq!(produce(&mut leader(&registry)?, vec![record(own, 1)], false)?, invalid(0));
    Ok(())
}

#[test]
fn known_schemas_keep_working_while_the_topic_is_offline() -> Result<()> {
    let mut registry = Registry::start(3, &[])?;
    registry.router().create(TOPIC, &[&[3]], &[("cleanup.policy", "compact")])?;
    registry.router().create("t", &[&[1]], &[VALUES])?;
    let (mut http, client) = (registry.http(1), &mut leader(&registry)?);
    let id = registry.http(2).register("t-value", &schema("a"))?;
    assert_eq!(produce(client, vec![record(id, 1)], false)?.0, 0);
    registry.cluster.node(3).kill();
    assert_eq!(produce(client, vec![record(id + 1, 1)], false)?.0, NotEnoughReplicas.code());
    assert_eq!(produce(client, vec![record(id, 1)], false)?.0, 0);
    assert_eq!(http.register("t-value", &schema("a"))?, id);
    assert_eq!(http.send("GET", "/schemas/ids/2", "")?.0, 503);
    assert_eq!(registry.cluster.metric(1, "kelda_schema_registry_current")?, 0.0);
    registry.cluster.node(3).start_again();
    assert_eq!(retry_write(|| http.register("t-value", &schema("b")))?, id + 1);
    Ok(())
}
