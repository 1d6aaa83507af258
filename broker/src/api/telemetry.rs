//! GetTelemetrySubscriptions (71), PushTelemetry (72), v0. KIP-714.

use std::rc::Rc;

use kafka_protocol::messages::{
    GetTelemetrySubscriptionsRequest, GetTelemetrySubscriptionsResponse, PushTelemetryRequest,
    PushTelemetryResponse,
};
use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use protocol_compat::compression::Codec;

use crate::core::Core;
use crate::net::Connection;
use crate::net::context::Context;
use crate::telemetry::instances::Push;
use crate::telemetry::series::Source;
use crate::telemetry::subscriptions::Client;

/// The codecs that clients may push with, the best first.
const CODECS: [Codec; 4] = [Codec::Zstd, Codec::Lz4, Codec::Gzip, Codec::Snappy];

fn client<'a>(connection: &Connection, context: &'a Context) -> Client<'a> {
    Client {
        id: &context.client_id,
        software: connection.software(),
        address: context.peer.address,
    }
}

/// GetTelemetrySubscriptions v0.
pub(crate) fn subscriptions(
    core: &Rc<Core>,
    connection: &Connection,
    context: &Context,
    request: &GetTelemetrySubscriptionsRequest,
) -> GetTelemetrySubscriptionsResponse {
    let telemetry = &core.shared.telemetry;
    let asked = telemetry.ask(&client(connection, context), request.client_instance_id, core.now());
    let answer = GetTelemetrySubscriptionsResponse::default();
    match asked {
        Ok(plan) => answer
            .with_client_instance_id(plan.instance)
            .with_subscription_id(plan.id)
            .with_accepted_compression_types(CODECS.map(|codec| codec as i8).to_vec())
            .with_push_interval_ms(i32::try_from(plan.interval.as_millis()).unwrap_or(i32::MAX))
            .with_telemetry_max_bytes(i32::try_from(telemetry.push_bytes_max).unwrap_or(i32::MAX))
            // Whole sums: a push that is lost costs nothing.
            .with_delta_temporality(false)
            .with_requested_metrics(
                plan.metrics.iter().map(|name| StrBytes::from_string(name.to_string())).collect(),
            ),
        Err(code) => answer.with_error_code(code as i16),
    }
}

/// PushTelemetry v0.
pub(crate) async fn push(
    core: &Rc<Core>,
    connection: &Connection,
    context: &Context,
    request: PushTelemetryRequest,
) -> PushTelemetryResponse {
    let push = Push {
        instance: request.client_instance_id,
        plan: request.subscription_id,
        is_last: request.terminating,
        codec: request.compression_type,
        bytes: request.metrics.len(),
    };
    let now = core.now();
    let told = match core.shared.telemetry.accept(&client(connection, context), &push, now) {
        Ok(accepted) if !accepted.is_requested || request.metrics.is_empty() => Ok(()),
        Ok(accepted) => {
            let source = Source {
                instance: push.instance,
                client_id: context.client_id.to_string(),
                until: now + accepted.for_time,
            };
            let (shared, metrics) = (core.shared.clone(), request.metrics);
            let keep = move || {
                shared.telemetry.make_room(now);
                shared.telemetry.keep(source, accepted.codec, &metrics)
            };
            core.shared.pool.call_long(keep).await.unwrap_or(Err(ErrorCode::UnknownServerError))
        }
        Err(code) => Err(code),
    };
    let code = told.map_or_else(|code| code as i16, |()| 0);
    PushTelemetryResponse::default().with_error_code(code)
}
