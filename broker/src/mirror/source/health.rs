//! What a broker's jobs say about a link, apart from its partitions.

use std::collections::BTreeMap;

use controller::mirror::Difference;
use serde::{Deserialize, Serialize};

/// A job that has at most one problem at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Job {
    Source,
    Topics,
    Groups,
    Rewinds,
    HandBack,
    /// One of another release.
    #[serde(other)]
    Other,
}

impl Job {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// The id of a rewind, and the partitions of the offsets topic whose groups have moved back.
type Rewound = (i64, Vec<i32>);

/// One job's part of the comparison.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Compared {
    /// When it began.
    pub(crate) time_ms: i64,
    /// The broker's metadata at that time.
    pub(crate) metadata_offset: i64,
    pub(crate) differences: Vec<Difference>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct LinkHealth {
    /// When the broker asked for the source's metadata that it has.
    pub(crate) contact_ms: Option<i64>,
    /// When the last complete round of group offsets began.
    pub(crate) round_ms: Option<i64>,
    /// The promotion that was in progress at that time, if the round has passed none of its topics.
    pub(crate) round_promotion: Option<i64>,
    /// The promotion that was in progress when the last census that has ended began.
    #[serde(skip)]
    pub(crate) census_promotion: Option<i64>,
    /// In a report: the broker is still reading the groups for the current promotion.
    pub(crate) is_reading_groups: bool,
    /// This round has covered the topics that had begun to be copied by this time.
    pub(crate) round_topics_ms: Option<i64>,
    /// The partitions of the offsets topic whose groups this round has covered, if it has read any.
    pub(crate) round_shards: Option<Vec<i32>>,
    /// The topics that this round has passed over.
    pub(crate) passed: Vec<String>,
    /// The partitions of the offsets topic whose groups have returned with these topics and epochs.
    pub(crate) handed_back: Option<(Vec<i32>, BTreeMap<String, i32>)>,
    pub(crate) rewound_shards: Option<Rewound>,
    /// The same, except in the topics in which a group with members has not.
    pub(crate) partly_rewound: Option<(Rewound, Vec<String>)>,
    pub(crate) problems: BTreeMap<Job, String>,
    pub(crate) waits: BTreeMap<Job, String>,
    /// What the current promotion or return waits for.
    pub(crate) awaited: Option<String>,
    /// Only the manager compares the topics.
    pub(crate) topics: Option<Compared>,
    pub(crate) groups: Option<Compared>,
    /// Only in the manager's report, and only with a registry outside the source.
    pub(crate) schemas: Option<Compared>,
    /// Selected topics of the source that exist here as topics of their own. Earlier releases read
    /// and write this and `late_records` in place of the comparison.
    pub(crate) conflicts: Vec<String>,
    /// The records that the source has beyond the cut, by topic.
    pub(crate) late_records: BTreeMap<String, i64>,
    pub(crate) copied_bytes: u64,
    pub(crate) skipped_offsets: u64,
    pub(crate) throttled_ms: u64,
}

impl LinkHealth {
    pub(crate) fn differences(&self) -> impl Iterator<Item = &Difference> {
        self.topics.iter().chain(&self.groups).chain(&self.schemas).flat_map(|it| &it.differences)
    }
}
