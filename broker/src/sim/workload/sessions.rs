//! A consumer with a fetch session, which checks that the session misses no change.
//!
//! Each incremental request runs between two requests without a session. If those agree on a
//! partition's offsets, the session must have reported the same offsets.

use std::collections::BTreeMap;

use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::{FetchRequest, FetchResponse};
use protocol_compat::ids::{BrokerId, Uuid};

use super::{Actor, Workload};
use crate::sim::client::{Client, Outcome, ensure};
use crate::sim::random;

const VERSION: i16 = 13;

type Key = (Uuid, i32);
/// The high watermark and the log start offset, or `None` for an error. As in Kafka, a session
/// does not report a change of the last stable offset alone, which reopening a log can cause.
type Offsets = Option<[i64; 2]>;

struct Session {
    broker: BrokerId,
    id: i32,
    epoch: i32,
    fetch_offsets: BTreeMap<Key, i64>,
    reported: BTreeMap<Key, Offsets>,
}

#[derive(Default)]
pub(super) struct SessionReader(Option<Session>);

fn request(fetch_offsets: &BTreeMap<Key, i64>, id: i32, epoch: i32) -> FetchRequest {
    let topics = fetch_offsets.iter().map(|((topic, index), offset)| {
        let partition = FetchPartition::default().with_partition(*index).with_fetch_offset(*offset);
        FetchTopic::default().with_topic_id(*topic).with_partitions(vec![partition])
    });
    FetchRequest::default()
        .with_session_id(id)
        .with_session_epoch(epoch)
        .with_topics(topics.collect())
}

fn offsets(response: &FetchResponse) -> BTreeMap<Key, Offsets> {
    let all = response.responses.iter().flat_map(|topic| {
        topic.partitions.iter().map(|it| {
            let offsets = [it.high_watermark, it.log_start_offset];
            ((topic.topic_id, it.partition_index), (it.error_code == 0).then_some(offsets))
        })
    });
    all.collect()
}

impl Actor for SessionReader {
    const NAME: &str = "session reader";
    const PAUSE_MS: u64 = 700;

    async fn step(&mut self, workload: &Workload, client: &mut Client) -> Outcome {
        let mut session = self.0.take().unwrap_or_else(|| {
            let (fetch_offsets, reported) = Default::default();
            Session { broker: client.any_broker(), id: 0, epoch: 0, fetch_offsets, reported }
        });
        // The consumer skips to the end of each partition, and sometimes drops one for a step.
        let logs = workload.logs().into_iter().filter(|_| !random::one_in(30));
        let wanted = logs.map(|log| {
            let key = (log.topic_id.0, log.index.0);
            let end = session.reported.get(&key).copied().flatten().map(|[end, _]| end);
            (key, end.unwrap_or_else(|| log.last_offset().map_or(0, |last| last + 1)))
        });
        let wanted: BTreeMap<Key, i64> = wanted.collect();
        let mut changed = wanted.clone();
        changed.retain(|key, offset| session.fetch_offsets.get(key) != Some(offset));
        let forgotten = session.fetch_offsets.keys().filter(|key| !wanted.contains_key(key));
        let forgotten = forgotten.map(|(topic, index)| {
            ForgottenTopic::default().with_topic_id(*topic).with_partitions(vec![*index])
        });
        let incremental = request(&changed, session.id, session.epoch)
            .with_forgotten_topics_data(forgotten.collect())
            .with_min_bytes(1)
            .with_max_wait_ms(random::pick(&[0, 0, 200]));

        let (broker, full) = (session.broker, request(&wanted, 0, -1));
        let before = offsets(&client.call(broker, VERSION, &full).await?);
        let response = client.call(broker, VERSION, &incremental).await?;
        ensure!(response.error_code == 0, "the session has ended");
        let after = offsets(&client.call(broker, VERSION, &full).await?);

        let listed = offsets(&response);
        for (key, actual) in before.iter().filter(|(key, _)| !listed.contains_key(key)) {
            let reported = session.reported.get(key).copied().flatten();
            assert!(
                actual.is_none() || after.get(key) != Some(actual) || *actual == reported,
                "a session has missed a change: {key:?} on node {broker} has {actual:?}, not {reported:?}"
            );
        }
        session.reported.extend(listed);
        session.reported.retain(|key, _| wanted.contains_key(key));
        (session.id, session.epoch) = (response.session_id, session.epoch + 1);
        session.fetch_offsets = wanted;
        self.0 = Some(session).filter(|it| it.id != 0);
        Ok(())
    }
}
