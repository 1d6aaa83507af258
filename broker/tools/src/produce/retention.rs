//! What a topic's configs would do to replayed records, which keep their timestamps.

use std::collections::BTreeMap;

use kelda_client::CliError;
use kelda_client::admin::{Cluster, Resource};
use kelda_client::clock::wall_clock;
use kelda_client::connect::{Connect, Failure, retry};
use kelda_client::refusal::Refusal;
use kelda_client::time;
use protocol_compat::ErrorCode;

use crate::config::with_unit;

/// The retention that is assumed for a topic whose configs are hidden.
const ASSUMED_RETENTION_MS: i64 = 3_600_000;
const ADVICE: &str = "or pass --new-timestamps; --accept-expired writes the record anyway";

/// The default keeps every record.
#[derive(Default)]
pub(super) struct Retention {
    /// Ages count from this time, so that no record expires between its check and its sending.
    began_ms: i64,
    is_hidden: bool,
    replaces_timestamps: bool,
    ms: Option<i64>,
    /// A partition with more bytes loses its first segment.
    bytes: Option<i64>,
    /// How far a timestamp may be from the broker's clock.
    before_max_ms: Option<i64>,
    after_max_ms: Option<i64>,
}

impl Retention {
    pub(super) fn new(configs: &BTreeMap<String, Option<String>>) -> Self {
        let get = |name: &str| configs.get(name)?.as_deref();
        let number = |name| get(name)?.parse::<i64>().ok().filter(|it| *it >= 0);
        let deletes = get("cleanup.policy").is_some_and(|it| it.contains("delete"));
        let bytes = number("retention.bytes").zip(number("segment.bytes"));
        Self {
            began_ms: wall_clock().0,
            is_hidden: false,
            replaces_timestamps: get("message.timestamp.type") == Some("LogAppendTime"),
            ms: number("retention.ms").filter(|_| deletes),
            bytes: bytes.map(|(kept, segment)| kept.saturating_add(segment)).filter(|_| deletes),
            before_max_ms: number("message.timestamp.before.max.ms"),
            after_max_ms: number("message.timestamp.after.max.ms"),
        }
    }

    /// That of a topic that exists, although some brokers may not know it yet.
    pub(super) fn of(
        connect: &Connect,
        cluster: &mut Cluster,
        topic: &str,
    ) -> Result<Self, CliError> {
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        retry(connect.patience(), || match cluster.configs(Resource::Topic(topic)) {
            Ok(configs) => {
                Ok(Self::new(&configs.into_iter().map(|(name, it)| (name, it.value)).collect()))
            }
            Err(Refusal::Broker(code, _)) if code == unknown => {
                Err(Failure::Passing(format!("topic {topic} has no configs yet")))
            }
            Err(Refusal::Broker(..)) => Ok(Self {
                is_hidden: true,
                ms: Some(ASSUMED_RETENTION_MS),
                ..Self::new(&BTreeMap::new())
            }),
            Err(error) => Err(Failure::Lasting(error.into())),
        })
    }

    /// Fails unless the topic would take a record with this timestamp, and keep both.
    pub(super) fn check_timestamp(
        &self,
        timestamp: i64,
        accepts_expired: bool,
    ) -> Result<(), String> {
        let (age, lead) =
            (self.began_ms.saturating_sub(timestamp), timestamp.saturating_sub(wall_clock().0));
        let record = || format!("the record of {} UTC", time::format(timestamp));
        let exceeds = |limit: Option<i64>, ms: i64| limit.is_some_and(|limit| ms > limit);
        if self.replaces_timestamps {
            Err("the topic would replace the timestamp, because it has \
                 message.timestamp.type=LogAppendTime; change that, or pass --new-timestamps"
                .to_owned())
        } else if exceeds(self.before_max_ms, age) || exceeds(self.after_max_ms, lead) {
            let side = if age > 0 { "before" } else { "after" };
            Err(format!(
                "INVALID_TIMESTAMP: {} exceeds the topic's message.timestamp.{side}.max.ms; raise \
                 that, or pass --new-timestamps",
                record()
            ))
        } else if accepts_expired || !exceeds(self.ms, age) {
            Ok(())
        } else if self.is_hidden {
            Err(format!(
                "{} may expire at once, and the topic's retention.ms is hidden; get \
                 DESCRIBE_CONFIGS on the topic, {ADVICE}",
                record()
            ))
        } else {
            let ms = with_unit("retention.ms", &self.ms.unwrap_or_default().to_string());
            Err(format!(
                "{} would expire at once, because the topic has retention.ms={ms}; raise that, {ADVICE}",
                record()
            ))
        }
    }

    /// Fails if these bytes alone make a partition delete some of them.
    pub(super) fn check_size(&self, bytes: i64) -> Result<(), String> {
        match self.bytes.filter(|limit| bytes > *limit) {
            Some(_) => {
                Err("the records exceed the topic's retention.bytes, so the first ones would \
                            expire at once; raise that, or pass --accept-expired"
                    .to_owned())
            }
            None => Ok(()),
        }
    }
}
