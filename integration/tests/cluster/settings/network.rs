//! Listeners, connection limits, request limits and quotas.

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::run;
use integration::wire::batch::{Batch, read};
use integration::wire::requests::{fetch_request, produce_request, text};
use integration::wire::router::create_request;
use integration::wire::{Client, create_named};
use kafka_protocol::ResponseError::TelemetryTooLarge;
use kafka_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use kafka_protocol::messages::{
    AlterClientQuotasRequest, ApiVersionsRequest, DescribeTopicPartitionsRequest,
    GetTelemetrySubscriptionsRequest, PushTelemetryRequest,
};

use super::rig::{Rig, TIMEOUT, equal, record, rejected, takes_at_least, until};
use super::{Case, case};

/// A listener that brokers do not use among themselves.
const EXTRA_LISTENER: &str = "listeners=$LISTENERS,EXTRA://$SPARE
    listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,EXTRA:PLAINTEXT";

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("max.connection.creation.rate=10", accepts_slowly).given(EXTRA_LISTENER),
        case("listener.name.extra.max.connection.creation.rate=10", accepts_slowly)
            .given(EXTRA_LISTENER),
        case("max.connections=5", queues_a_connection).given(EXTRA_LISTENER),
        case("listener.name.extra.max.connections=4", queues_a_connection).given(EXTRA_LISTENER),
        case("max.connections.per.ip=8", admits_eight_per_address),
        case("max.connections.per.ip.overrides=127.0.0.2:8", admits_eight_per_address),
        case("connections.max.idle.ms=500", |rig| {
            rig.cluster.start_all();
            equal(rig.client().is_closed_within(TIMEOUT)?, true)
        })
        .unstarted(),
        case(EXTRA_LISTENER, |rig| served(Client::connect(&rig.spare)).map(drop)),
        case("advertised.listeners=PLAINTEXT://$SPARE", |rig| {
            let broker = rig.client().metadata(12, &[], false).brokers.remove(0);
            equal(&format!("{}:{}", broker.host, broker.port), &rig.spare)
        }),
        case(
            "socket.listen.backlog.size=1077 socket.receive.buffer.bytes=30000
             socket.send.buffer.bytes=40000",
            |rig| {
                let sockets = |flags| {
                    run(Command::new("ss").args([flags, "src", &rig.node().address()]), TIMEOUT)
                };
                equal(sockets("-Htnl")?.split_whitespace().nth(2), Some("1077"))?;
                // Linux doubles the requested sizes.
                let memory = sockets("-Htnm")?;
                ensure!(memory.contains("rb60000,") && memory.contains("tb80000,"), "{memory}");
                Ok(())
            },
        ),
        case(
            "fetch.max.bytes=1024 max.incremental.fetch.session.cache.slots=0
             socket.request.max.bytes=2000",
            |rig| {
                rig.write(vec![record(400); 3])?;
                let response = rig.call(12, &fetch_request("t", 0, 0).with_session_epoch(0));
                let records = response.responses[0].partitions[0].records.as_deref();
                equal((read(records.unwrap_or_default()).0.len(), response.session_id), (2, 0))?;
                rig.client().send_bytes(&2001_i32.to_be_bytes())?;
                equal(rig.client().is_closed_within(TIMEOUT)?, true)
            },
        )
        .given("queued.max.request.bytes=0"),
        case("max.partitions.per.fetch.session=1", |rig| {
            create_named(&mut rig.client(), "u", 1, &[]);
            let mut request = fetch_request("t", 0, 0).with_session_epoch(0);
            until(|| {
                rig.call(12, &fetch_request("u", 0, 0)).responses[0].partitions[0].error_code == 0
            })?;
            ensure!(rig.call(12, &request).session_id != 0);
            request.topics.extend(fetch_request("u", 0, 0).topics);
            equal(rig.call(12, &request).session_id, 0)
        }),
        case("kelda.memory.bytes=50000000", |rig| {
            rig.write(vec![record(400_000); 2])?;
            equal(rig.metric("kelda_memory_budget_bytes"), 50e6)?;
            rig.client().send_bytes(&10_000_001_i32.to_be_bytes())?;
            equal(rig.client().is_closed_within(TIMEOUT)?, true)
        }),
        case("max.request.partition.size.limit=2", |rig| {
            create_named(&mut rig.client(), "a", 3, &[]);
            let response = rig.call(0, &DescribeTopicPartitionsRequest::default());
            equal((response.topics[0].partitions.len(), response.next_cursor.is_some()), (2, true))
        }),
        case("telemetry.max.bytes=10", |rig| {
            let subscription = rig.call(0, &GetTelemetrySubscriptionsRequest::default());
            let push = PushTelemetryRequest::default()
                .with_client_instance_id(subscription.client_instance_id)
                .with_subscription_id(subscription.subscription_id)
                .with_metrics(vec![0; 11].into());
            rejected(rig.call(0, &push).error_code, TelemetryTooLarge)
        }),
        // 500 s of quota, less two windows.
        case("quota.window.num=3 quota.window.size.seconds=100", |rig| {
            let request = produce_request("t", 0, 1, Batch::of(vec![record(50_000)]).bytes());
            let throttle =
                limited(rig, "producer_byte_rate", 100.0)?.call(9, &request).throttle_time_ms;
            ensure!((270_000..310_000).contains(&throttle), "{throttle} ms");
            Ok(())
        }),
        // 400 s of quota, less three windows.
        case("controller.quota.window.num=3 controller.quota.window.size.seconds=100", |rig| {
            let request = create_request("u", &[&[1][..]; 4], &[]);
            let throttle =
                limited(rig, "controller_mutation_rate", 0.01)?.call(5, &request).throttle_time_ms;
            ensure!((70_000..110_000).contains(&throttle), "{throttle} ms");
            Ok(())
        }),
    ]
}

fn served(client: Result<Client>) -> Result<Client> {
    let mut client = client?;
    client.try_call(0, &ApiVersionsRequest::default())?;
    Ok(client)
}

fn accepts_slowly(rig: &mut Rig) -> Result<()> {
    takes_at_least(1000, || (0..23).try_for_each(|_| served(Client::connect(&rig.spare)).map(drop)))
}

/// The rig holds one more connection, to the main listener.
fn queues_a_connection(rig: &mut Rig) -> Result<()> {
    let open = (0..4).map(|_| served(Client::connect(&rig.spare))).collect::<Result<Vec<_>>>()?;
    let mut queued = Client::connect(&rig.spare)?;
    queued.send(0, &ApiVersionsRequest::default())?;
    ensure!(!queued.is_closed_within(Duration::from_millis(500))?);
    drop(open);
    queued.read_frame().map(drop)
}

fn admits_eight_per_address(rig: &mut Rig) -> Result<()> {
    let connect = |_| served(Client::connect_from([127, 0, 0, 2].into(), &rig.node().address()));
    let open: Vec<_> = (0..10).flat_map(connect).collect();
    equal(open.len(), 8)
}

fn limited(rig: &Rig, quota: &str, value: f64) -> Result<Client> {
    let entity = EntityData::default()
        .with_entity_type(text("client-id"))
        .with_entity_name(Some(text("limited")));
    let operation = OpData::default().with_key(text(quota)).with_value(value);
    let entry = EntryData::default().with_entity(vec![entity]).with_ops(vec![operation]);
    let response = rig.call(1, &AlterClientQuotasRequest::default().with_entries(vec![entry]));
    equal(response.entries[0].error_code, 0)?;
    Ok(rig.node().connect().named("limited"))
}
