//! The topics of the two applications.

use anyhow::Result;

use crate::harness::retry_write;
use crate::wire::router::Router;

/// The `application.id` of the Streams application, from which its topics take their names.
pub(super) const STREAMS_GROUP: &str = "words";
pub(super) const PIPELINE_GROUP: &str = "pipeline";

#[derive(Clone, Copy)]
pub(super) struct Topic {
    pub(super) name: &'static str,
    pub(super) partitions: i32,
}

pub(super) const LINES: Topic = Topic { name: "words-lines", partitions: 3 };
/// The application subscribes to this topic, which stays empty.
const REPLIES: Topic = Topic { name: "words-replies", partitions: 3 };
pub(super) const COUNTS: Topic = Topic { name: "words-results", partitions: 3 };
pub(super) const PAYMENTS: Topic = Topic { name: "payments", partitions: 3 };
pub(super) const TIERED_COPY: Topic = Topic { name: "audit", partitions: 1 };
/// The pipeline's outputs. Each has another preferred leader.
pub(super) const COPIES: [Topic; 3] = [
    Topic { name: "debits", partitions: 1 },
    Topic { name: "credits", partitions: 1 },
    TIERED_COPY,
];
pub(super) const INPUTS: [Topic; 2] = [LINES, PAYMENTS];

const REPLICAS: [&[i32]; 3] = [&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]];
const TIERED: [(&str, &str); 2] =
    [("remote.storage.enable", "true"), ("local.retention.ms", "5000")];

pub(super) fn create(router: &Router) -> Result<()> {
    for topic in [LINES, REPLIES, COUNTS, PAYMENTS] {
        retry_write(|| router.create(topic.name, &REPLICAS, &[]))?;
    }
    for (topic, replicas) in COPIES.into_iter().zip(REPLICAS) {
        let configs = if topic.name == TIERED_COPY.name { &TIERED[..] } else { &[] };
        retry_write(|| router.create(topic.name, &[replicas], configs))?;
    }
    Ok(())
}
