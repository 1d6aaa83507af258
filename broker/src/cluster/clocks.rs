//! Asks other brokers for their wall clocks, for [`crate::runtime::cluster_clock`].
//!
//! The clock is a tagged field of ApiVersions, which needs no ACL and which Kafka ignores.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::{ApiVersionsRequest, ApiVersionsResponse};
use kelda_client::client::text;
use kelda_client::clock::wall_clock;
use protocol_compat::api_table::API_VERSIONS;
use protocol_compat::ids::{BrokerId, Timestamp};
use protocol_compat::private_tags;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::core::Core;
use crate::net::nodes;
use crate::runtime::clock::monotonic;
use crate::runtime::cluster_clock::Poll;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::tasks::{self, Task};

const TAG: i32 = private_tags::CLOCK.number;
/// The most brokers that one poll asks.
const PEERS_MAX: usize = 4;
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// The interval while this node's clock is wrong or unconfirmed.
const RETRY: Duration = Duration::from_secs(1);
/// A slower response does not tell the time precisely enough.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a clock may stay unconfirmed before the log says so.
const UNCONFIRMED_WARNING_AFTER: Duration = Duration::from_secs(60);

/// Whether a request asks for this node's clock.
pub(crate) fn is_poll(request: &ApiVersionsRequest) -> bool {
    request.unknown_tagged_fields.contains_key(&TAG)
}

/// Adds this node's uncorrected clock to a response.
pub(crate) fn with_clock(response: ApiVersionsResponse) -> ApiVersionsResponse {
    response.with_unknown_tagged_field(TAG, Bytes::copy_from_slice(&wall_clock().0.to_be_bytes()))
}

/// Runs on the first core until the broker stops.
pub(crate) async fn run(core: Rc<Core>) {
    let clock = &core.shared.clock;
    let lines = Quiet::new(1, Duration::from_secs(60));
    let (mut due, mut confirmed_at) = (monotonic(), monotonic());
    let error_ms = || clock.error_ms(monotonic(), wall_clock());
    while !core.shared.is_stopping() {
        if monotonic() >= due || !clock.is_confirmed() || error_ms() != 0 {
            let poll = poll(&core).await;
            // A second broker may register at any moment.
            let is_alone = poll == Poll::Alone;
            due = monotonic() + if is_alone { RETRY } else { POLL_INTERVAL };
            clock.update(clock.offset(monotonic(), wall_clock()), poll);
        }
        let (now, ahead_ms) = (monotonic(), error_ms());
        if clock.is_confirmed() {
            confirmed_at = now;
        }
        if ahead_ms != 0 && lines.line(now).is_some() {
            tracing::warn!(
                ahead_ms,
                "the wall clock differs from that of the other brokers: using their time, so \
                 that nothing is deleted by retention too early; check time synchronisation"
            );
        } else if now - confirmed_at >= UNCONFIRMED_WARNING_AFTER && lines.line(now).is_some() {
            tracing::warn!(
                "no other broker has confirmed the wall clock: time-based retention of \
                 replicated partitions waits for a second clock"
            );
        }
        sleep(RETRY).await;
    }
}

async fn poll(core: &Rc<Core>) -> Poll {
    let (image, me) = (core.image(), core.shared.node_id());
    let mut others: Vec<_> = image.brokers().filter(|broker| broker.id != me).collect();
    if others.is_empty() {
        return Poll::Alone;
    }
    // Each broker asks those that follow it, so that the load is even.
    others.sort_unstable_by_key(|broker| (broker.id < me, broker.id));
    let mut requests = JoinSet::new();
    for broker in others.into_iter().filter(|broker| !broker.fenced).take(PEERS_MAX) {
        tasks::spawn_in(
            &mut requests,
            Task::Step,
            timeout(RESPONSE_TIMEOUT, ask(Rc::clone(core), broker.id)),
        );
    }
    let responses: Vec<_> = requests.join_all().await.into_iter().flatten().flatten().collect();
    if !responses.is_empty() && responses.iter().all(Option::is_none) {
        return Poll::Unsupported;
    }
    Poll::Offsets(responses.into_iter().flatten().collect())
}

/// The offset of a broker's clock. The inner `None` is a response without a clock.
async fn ask(core: Rc<Core>, broker: BrokerId) -> Option<Option<i64>> {
    let request = ApiVersionsRequest::default()
        .with_client_software_name(text("kelda"))
        .with_client_software_version(text(env!("CARGO_PKG_VERSION")))
        .with_unknown_tagged_field(TAG, Bytes::new());
    let sent = monotonic();
    let response: ApiVersionsResponse =
        nodes::ask(&core, broker, (API_VERSIONS, 3), &request).await?;
    let read_at = sent + (monotonic() - sent) / 2;
    let field = response.unknown_tagged_fields.get(&TAG);
    let wall = field.and_then(|bytes| bytes[..].try_into().ok()).map(i64::from_be_bytes);
    Some(wall.filter(|wall| *wall >= 0).map(|it| core.shared.clock.offset(read_at, Timestamp(it))))
}
