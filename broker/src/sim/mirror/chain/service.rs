//! Makes the source respond as hosted services do. Each run draws its habits.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::{self as m, ApiKey};
use kafka_protocol::protocol::{Decodable, Encodable};
use kelda_client::client::text;
use protocol_compat::batch::BatchHeader;

use super::extremes;
use super::topics::{EXTRA, GROUPS, NOISE};
use crate::sim::os::proxy::{Api, Rewrite};
use crate::sim::random;

const OLD_VERSIONS: [(ApiKey, i16); 2] = [(ApiKey::Fetch, 11), (ApiKey::Metadata, 8)];
/// What [`Episode::RetentionByArrival`] shows as `retention.ms`.
pub(super) const SHOWN_RETENTION_MS: &str = "60000";

/// Lasts for the whole run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Habit {
    /// Without topic ids.
    OldVersions,
    EmptyFetches,
    LateResponses,
    /// The high watermark in a Fetch response is one short.
    ShortEnd,
    /// A Fetch response has no log start offset.
    NoLogStart,
    /// ListGroups has only the consumer groups with members.
    UnlistedGroups,
    /// The cleaner moves the timestamps of the records that it keeps.
    MovedTimestamps,
}

/// Lasts for one incident.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Episode {
    /// No Fetch response has records.
    NoRecords,
    /// Each Fetch response takes longer than a mirror's first timeout.
    Throttle,
    /// The source keeps records of [`EXTRA`] that have expired by its configs.
    RetentionByArrival,
    ExtremeResponses,
    /// In [`NOISE`].
    ExtremeBatches,
}

pub(super) struct Service {
    habits: Vec<Habit>,
    pub episode: Cell<Option<Episode>>,
    /// An extreme value has asked for a pause.
    pub has_throttled: Cell<bool>,
    /// An extreme value may have looked like a group's commit.
    pub has_misreported_offsets: Cell<bool>,
}

fn change<R: Decodable + Encodable>(
    version: i16,
    mut body: Bytes,
    change: impl FnOnce(&mut R),
) -> Bytes {
    let (mut response, mut changed) = (R::decode(&mut body, version).expect("valid"), Vec::new());
    change(&mut response);
    response.encode(&mut changed, version).expect("valid");
    changed.into()
}

fn move_timestamps(batch: &mut [u8]) {
    let mut header = BatchHeader::parse(batch).expect("a batch");
    if header.records_count <= header.last_offset_delta && header.delete_horizon().is_none() {
        header.base_timestamp.0 += 1;
        header.max_timestamp.0 += 1;
        let bytes = header.to_bytes();
        batch[..bytes.len()].copy_from_slice(&bytes);
    }
}

impl Service {
    pub(super) fn random() -> Self {
        use Habit::*;
        let mut habits = vec![
            OldVersions,
            EmptyFetches,
            LateResponses,
            ShortEnd,
            NoLogStart,
            UnlistedGroups,
            MovedTimestamps,
        ];
        habits.retain(|_| random::one_in(4));
        tracing::info!(?habits, "SIM service");
        Self {
            habits,
            episode: Cell::default(),
            has_throttled: Cell::default(),
            has_misreported_offsets: Cell::default(),
        }
    }

    fn has(&self, habit: Habit) -> bool {
        self.habits.contains(&habit)
    }

    fn is_in(&self, episode: Episode) -> bool {
        self.episode.get() == Some(episode)
    }

    pub(super) fn has_topic_ids(&self) -> bool {
        !self.has(Habit::OldVersions)
    }

    /// The `--groups` that the manual asks for.
    pub(super) fn group_selection(&self) -> String {
        match self.has(Habit::UnlistedGroups) {
            true => GROUPS.map(|it| it.0).join("|"),
            false => ".*".to_owned(),
        }
    }

    fn change_partition(&self, topic: &str, data: &mut PartitionData) {
        if self.has(Habit::ShortEnd) && data.high_watermark > data.log_start_offset.max(0) {
            data.high_watermark -= 1;
        }
        if self.has(Habit::NoLogStart) {
            data.log_start_offset = -1;
        }
        let Some(records) = &mut data.records else { return };
        if self.is_in(Episode::NoRecords) || self.has(Habit::EmptyFetches) && random::one_in(4) {
            records.clear();
        }
        if self.has(Habit::MovedTimestamps) {
            *records = extremes::change_batches(records, move_timestamps);
        }
        if self.is_in(Episode::ExtremeBatches) && topic == NOISE {
            *records = extremes::change_batches(records, |batch| {
                if random::one_in(3) {
                    extremes::in_batch(batch);
                }
            });
        }
    }

    fn change_configs(&self, response: &mut m::DescribeConfigsResponse) {
        for result in &mut response.results {
            let is_kept =
                self.is_in(Episode::RetentionByArrival) && result.resource_name.as_str() == EXTRA;
            for config in &mut result.configs {
                let is_number = config.value.as_ref().is_some_and(|it| it.parse::<i64>().is_ok());
                if is_kept && config.name.as_str() == "retention.ms" {
                    config.value = Some(text(SHOWN_RETENTION_MS));
                } else if self.is_in(Episode::ExtremeResponses) && is_number && random::one_in(30) {
                    let value = extremes::value(random::pick(&[4, 8]));
                    tracing::info!(name = config.name.as_str(), value, "SIM extreme config");
                    config.value = Some(text(&value.to_string()));
                }
            }
        }
    }

    fn change(&self, (key, version): Api, body: Bytes) -> Bytes {
        match ApiKey::try_from(key).expect("a known API") {
            ApiKey::Fetch => change(version, body, |it: &mut m::FetchResponse| {
                for topic in &mut it.responses {
                    let name = topic.topic.as_str();
                    topic.partitions.iter_mut().for_each(|it| self.change_partition(name, it));
                }
            }),
            ApiKey::DescribeConfigs => change(version, body, |it| self.change_configs(it)),
            ApiKey::ListGroups if self.has(Habit::UnlistedGroups) => {
                change(version, body, |it: &mut m::ListGroupsResponse| {
                    it.groups.retain(|it| it.protocol_type.as_str() == "share")
                })
            }
            ApiKey::ApiVersions if self.has(Habit::OldVersions) => {
                change(version, body, |it: &mut m::ApiVersionsResponse| {
                    for api in &mut it.api_keys {
                        let old = OLD_VERSIONS.iter().find(|it| it.0 as i16 == api.api_key);
                        api.max_version = old.map_or(api.max_version, |it| it.1);
                    }
                })
            }
            _ => body,
        }
    }
}

impl Rewrite for Service {
    fn response(&self, api: Api, body: Bytes) -> (Bytes, Duration) {
        let mut body = self.change(api, body);
        if self.is_in(Episode::ExtremeResponses) && random::one_in(5) {
            body = extremes::in_response(api, &body);
            let has_offsets = [ApiKey::OffsetFetch, ApiKey::DescribeShareGroupOffsets];
            self.has_misreported_offsets
                .update(|it| it || has_offsets.map(|it| it as i16).contains(&api.0));
            self.has_throttled.update(|it| it || api.0 == ApiKey::Fetch as i16 && body[0] == 0x7f);
        }
        let delay = if self.is_in(Episode::Throttle) && api.0 == ApiKey::Fetch as i16 {
            16_000..20_000
        } else if self.has(Habit::LateResponses) && random::one_in(8) {
            0..300
        } else {
            0..1
        };
        (body, random::millis(delay))
    }
}
