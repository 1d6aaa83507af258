//! Metrics that clients push (KIP-714): who is asked for which, and what they said, for `/metrics`.
//!
//! ```text
//!   subscriptions.rs   whom the cluster's subscriptions are for, and what they ask
//!   instances.rs       when a client may ask and push: a machine            otlp.rs     reads what is pushed
//!   series.rs          the last values of each client, bounded              mod.rs      the three together, for all cores
//! ```

pub(crate) mod instances;
pub(crate) mod otlp;
pub(crate) mod series;
pub(crate) mod subscriptions;

use std::sync::Mutex;
use std::time::Instant;

use bytes::Bytes;
use controller::image::ConfigsImage;
use kelda_config::Settings;
use kelda_exposition::text::Text;
use protocol_compat::ErrorCode;
use protocol_compat::compression::{Codec, CompressionError, decompress};
use protocol_compat::ids::Uuid;

use crate::runtime::lock;

use instances::{Accepted, Instances, Push};
use series::{Series, Source};
use subscriptions::{Client, Plan, Subscriptions};

/// What a push may decompress to.
const PAYLOAD_BYTES_MAX: usize = 8 << 20;

/// What clients are asked for and what they told.
#[derive(Debug)]
pub(crate) struct Telemetry {
    /// `telemetry.max.bytes`.
    pub push_bytes_max: usize,
    /// Held for moments only: the cores take it.
    instances: Mutex<Instances>,
    /// Held while a push is read and while a page is written: never on a core.
    series: Mutex<Series>,
}

impl Telemetry {
    /// Without subscriptions.
    #[must_use]
    pub(crate) fn new(settings: &Settings) -> Self {
        Self {
            push_bytes_max: usize::try_from(settings.int("telemetry.max.bytes")).unwrap_or(0),
            instances: Mutex::default(),
            series: Mutex::default(),
        }
    }

    /// Takes the cluster's subscriptions. Compiles expressions: not for a core.
    pub(crate) fn configure(&self, configs: &ConfigsImage) {
        let subscriptions = Subscriptions::read(configs);
        lock(&self.instances).subscribe(subscriptions);
    }

    /// A client asks what to push.
    ///
    /// # Errors
    /// It asks too often.
    pub(crate) fn ask(
        &self,
        client: &Client<'_>,
        id: Uuid,
        now: Instant,
    ) -> Result<Plan, ErrorCode> {
        lock(&self.instances).ask(client, id, now)
    }

    /// Whether a client may push this now.
    ///
    /// # Errors
    /// Kafka's code for why not.
    pub(crate) fn accept(
        &self,
        client: &Client<'_>,
        push: &Push,
        now: Instant,
    ) -> Result<Accepted, ErrorCode> {
        lock(&self.instances).push(client, push, self.push_bytes_max, now)
    }

    /// Frees expired values on a broker that nothing scrapes.
    pub(crate) fn make_room(&self, now: Instant) {
        lock(&self.series).make_room(now);
    }

    /// Keeps what an accepted push says. Takes its time: for the pool.
    ///
    /// # Errors
    /// INVALID_RECORD for what cannot be read, TELEMETRY_TOO_LARGE for what unfolds to too much.
    pub(crate) fn keep(
        &self,
        source: Source,
        codec: Codec,
        payload: &Bytes,
    ) -> Result<(), ErrorCode> {
        let payload = decompress(codec, payload, PAYLOAD_BYTES_MAX).map_err(|error| {
            tracing::debug!(client = %source.client_id, %error, "failed to decompress client telemetry");
            match error {
                CompressionError::TooLarge { .. } => ErrorCode::TelemetryTooLarge,
                CompressionError::Corrupt { .. } | CompressionError::Level { .. } => {
                    ErrorCode::InvalidRecord
                }
            }
        })?;
        lock(&self.series).replace(&source, &payload).map_err(|error| {
            tracing::debug!(client = %source.client_id, %error, "failed to decode client telemetry");
            ErrorCode::InvalidRecord
        })
    }

    /// Writes what clients have told.
    pub(crate) fn write(&self, text: &mut Text, now: Instant) {
        let instances = lock(&self.instances).count(now);
        text.gauge(
            "kelda_client_telemetry_instances",
            "Clients that requested a telemetry subscription.",
            instances,
        );
        let mut series = lock(&self.series);
        series.write(text, now);
        let dropped = series.dropped();
        text.counter(
            "kelda_client_telemetry_dropped_total",
            "Client metric values dropped because a limit was reached.",
            dropped,
        );
    }
}
