//! The queries about mirrors, their results, and the course of each command on a mirror.

mod operation;
mod status;

use std::collections::BTreeSet;

use bytes::Bytes;
use controller::mirror::{Difference, LinkSettings};
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

pub use self::operation::{Activity, Failure, Filter, Operation, Step};
pub use self::status::{
    BrokerProblem, Comparison, CopyState, MirrorStatus, PartitionStatus, ReturnLimit, TopicStatus,
};
use crate::client::{Client, ClientError};
use crate::report::MIRROR_TAG;

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// What a client or another broker asks in [`MIRROR_TAG`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
#[allow(missing_docs, reason = "the variants explain their fields")]
pub enum Query {
    /// A list of [`MirrorStatus`], for one link or for all. With `refresh`, the brokers compare the
    /// copy with its source without waiting for their intervals.
    Status {
        name: Option<String>,
        #[serde(default)]
        refresh: bool,
    },
    /// Between brokers: one broker's part of the status. With `refresh_at`, the broker compares
    /// again once it has this metadata offset.
    Report {
        name: String,
        #[serde(default, skip_serializing_if = "is_default")]
        refresh_at: Option<i64>,
    },
    /// Between brokers: the source's offsets for these local offsets of a translated return.
    Translate { name: String, offsets: Vec<(String, i32, i64)> },
    /// The [`Findings`] of one broker.
    Check { name: String, settings: LinkSettings },
}

impl Query {
    /// The request that carries the query.
    #[must_use]
    pub fn request(&self) -> DescribeClusterRequest {
        let json = Bytes::from(serde_json::to_vec(self).unwrap_or_default());
        DescribeClusterRequest::default().with_unknown_tagged_field(MIRROR_TAG, json)
    }

    /// `None` if the broker denies or does not know the query.
    #[must_use]
    pub fn result<T: DeserializeOwned>(response: &DescribeClusterResponse) -> Option<T> {
        serde_json::from_slice(response.unknown_tagged_fields.get(&MIRROR_TAG)?).ok()
    }

    /// Sends the query. See [`Self::result`].
    ///
    /// # Errors
    /// The request fails.
    pub fn ask<T: DeserializeOwned>(&self, client: &mut Client) -> Result<Option<T>, ClientError> {
        Ok(Self::result(&client.call(&self.request())?))
    }
}

/// What a link with some settings would find at its source.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Findings {
    /// The source's id.
    pub cluster_id: Option<String>,
    /// The source's brokers.
    pub brokers: usize,
    /// The selected topics.
    pub topics: usize,
    /// Their partitions.
    pub partitions: usize,
    /// The offsets between their log start offsets and high watermarks.
    pub records: i64,
    /// The selected groups.
    pub groups: BTreeSet<String>,
    /// The principals of the source's ACLs. No client can read their credentials.
    pub principals: BTreeSet<String>,
    /// The source has an authorizer, or may have one, and the settings leave the choice to that.
    #[serde(skip_serializing_if = "is_default")]
    pub needs_acls: bool,
    /// The link would not work.
    pub errors: BTreeSet<String>,
    /// They include the lines of the `differences` that need an operator.
    pub warnings: BTreeSet<String>,
    /// How the copy would differ from its source.
    #[serde(skip_serializing_if = "is_default")]
    pub differences: Vec<Difference>,
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Every value of the recorded message must come back. New fields may join it.
    fn contains(new: &Value, old: &Value) -> bool {
        match (new, old) {
            (Value::Object(new), Value::Object(old)) => {
                old.iter().all(|(key, old)| new.get(key).is_some_and(|new| contains(new, old)))
            }
            (Value::Array(new), Value::Array(old)) => {
                new.len() == old.len() && new.iter().zip(old).all(|(new, old)| contains(new, old))
            }
            _ => new == old,
        }
    }

    fn again<T: Serialize + DeserializeOwned>(json: &str) -> Value {
        serde_json::to_value(serde_json::from_str::<T>(json).expect(json)).expect("plain data")
    }

    #[test]
    fn the_messages_of_release_0_4_0_round_trip() {
        for line in include_str!("messages-0.4.0.txt").lines() {
            let (kind, json) = line.split_once(' ').expect("a kind");
            let new = match kind {
                "query" => again::<Query>(json),
                "findings" => again::<Findings>(json),
                _ => again::<Vec<MirrorStatus>>(json),
            };
            assert!(contains(&new, &serde_json::from_str(json).expect("JSON")), "{line}\n{new}");
        }
    }
}
