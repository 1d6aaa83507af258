//! Metrics that clients push (KIP-714): what they are asked for, and when they may push. Apache Kafka answers these requests without
//! a plug-in, too, though it does not offer them then.

use integration::wire::requests::text;
use integration::wire::{Client, unique};
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse,
    IncrementalAlterConfigsRequest, PushTelemetryRequest,
};
use uuid::Uuid;

use super::connect;

const CLIENT_METRICS: i8 = 16;

/// Asks clients with this id for metrics; an interval in which no test ends.
fn subscribe(client_id: &str, metrics: &str) {
    let selector = format!("client_id={client_id}");
    let values = [("match", &*selector), ("metrics", metrics), ("interval.ms", "200000")];
    let configs = values.map(|(name, value)| {
        AlterableConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    let resource = AlterConfigsResource::default()
        .with_resource_type(CLIENT_METRICS)
        .with_resource_name(text(client_id))
        .with_configs(configs.to_vec());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    let answer = connect().call(1, &request);
    assert_eq!(answer.responses[0].error_code, 0, "{answer:?}");
}

fn ask(client: &mut Client, instance: Uuid) -> GetTelemetrySubscriptionsResponse {
    let request = GetTelemetrySubscriptionsRequest::default().with_client_instance_id(instance);
    client.call(0, &request)
}

/// Asks for the first time, until the subscription is known: Apache Kafka answers its change before that.
fn asked_for(client: &mut Client, metrics: &[&str]) -> GetTelemetrySubscriptionsResponse {
    let asked = (0..10_000).map(|_| ask(client, Uuid::nil())).find(|answer| {
        assert_eq!(answer.error_code, 0, "{answer:?}");
        let mut names: Vec<_> = answer.requested_metrics.iter().map(|name| &**name).collect();
        names.sort_unstable();
        names == metrics
    });
    asked.expect("the subscription is known soon")
}

fn push_for(plan: &GetTelemetrySubscriptionsResponse) -> PushTelemetryRequest {
    PushTelemetryRequest::default()
        .with_client_instance_id(plan.client_instance_id)
        .with_subscription_id(plan.subscription_id)
}

#[test]
fn a_client_is_asked_for_what_fits_it() {
    let name = unique("telemetry");
    subscribe(&name, "org.apache.kafka.producer.,org.apache.kafka.consumer.");
    let mut client = connect().named(&name);
    let plan =
        asked_for(&mut client, &["org.apache.kafka.consumer.", "org.apache.kafka.producer."]);
    assert!(!plan.client_instance_id.is_nil());
    assert_eq!((plan.push_interval_ms, plan.telemetry_max_bytes), (200_000, 1 << 20));
    assert_eq!(plan.accepted_compression_types, [4, 3, 1, 2]);
    assert_eq!(ask(&mut client, plan.client_instance_id).error_code, 89, "it has just asked");
    let mut other = connect().named(&format!("{name}-2"));
    let plan = asked_for(&mut other, &[]);
    assert_eq!(plan.push_interval_ms, 300_000);
}

#[test]
fn a_client_pushes_once_each_interval_and_a_last_time() {
    let name = unique("telemetry");
    subscribe(&name, "*");
    let mut client = connect().named(&name);
    let plan = asked_for(&mut client, &["*"]);
    let push = push_for(&plan);
    let last = push.clone().with_terminating(true);
    let codes = [&push, &push, &last, &last, &push].map(|push| client.call(0, push).error_code);
    assert_eq!(codes, [0, 89, 0, 42, 42]);
}

#[test]
fn pushes_that_are_not_taken() {
    let name = unique("telemetry");
    subscribe(&name, "*");
    let mut client = connect().named(&name);
    let mut told = |change: &dyn Fn(PushTelemetryRequest) -> PushTelemetryRequest| {
        // Each by a client of its own: no other push is due for minutes.
        let plan = asked_for(&mut client, &["*"]);
        let code = client.call(0, &change(push_for(&plan))).error_code;
        (code, ask(&mut client, plan.client_instance_id).error_code)
    };
    assert_eq!(told(&|push| push.with_subscription_id(1)), (117, 0), "it asks again at once");
    assert_eq!(told(&|push| push.with_compression_type(9)), (76, 0));
    assert_eq!(told(&|push| push.with_metrics(vec![0; (1 << 20) + 1].into())), (118, 89));
    let no_zstd = |push: PushTelemetryRequest| {
        push.with_compression_type(4).with_metrics(vec![7; 100].into())
    };
    assert_eq!(told(&no_zstd), (87, 89));
    for nobody in [Uuid::nil(), Uuid::from_u128(1)] {
        assert_eq!(told(&|push| push.with_client_instance_id(nobody)), (42, 89));
    }
}
