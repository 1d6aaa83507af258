//! Requests for thousands of partitions at once.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use integration::harness::wait_for;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{
    fetch_request, list_offsets_request, produce_request, topic_name,
};
use integration::wire::router::{Router, create_request, success};
use integration::wire::{Client, unique};
use kafka_protocol::messages::fetch_request::FetchTopic;
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::{CreateTopicsRequest, FetchRequest, ProduceRequest};

/// Partition indexes by topic.
pub(crate) type Partitions = BTreeMap<String, Vec<i32>>;
/// Offsets by topic and partition index.
pub(crate) type Offsets = BTreeMap<String, BTreeMap<i32, i64>>;

/// How long a cluster may take for a change to many partitions.
pub(crate) const LIMIT: Duration = Duration::from_secs(300);
/// The most partitions in one CreateTopics request, and so in one topic.
pub(crate) const TOPIC_MAX: i32 = 1000;

pub(crate) fn one(topic: &str) -> Partitions {
    Partitions::from([(topic.to_owned(), vec![0])])
}

pub(crate) fn count(partitions: &Partitions) -> usize {
    partitions.values().map(Vec::len).sum()
}

/// Retries until [`LIMIT`], and then returns the error.
pub(crate) fn retry<T>(mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    wait_for(LIMIT, || attempt().ok()).map_or_else(attempt, Ok)
}

/// Creates `total` partitions in topics of `each`, which take the replica lists in turn. Returns
/// once the last partitions of every topic have replicated a record.
pub(crate) fn create(
    router: &Router,
    total: i32,
    each: i32,
    replicas: &[&[i32]],
) -> Result<Partitions> {
    let sizes = (0..total).step_by(each.try_into()?).map(|first| each.min(total - first));
    let topics: Vec<_> = sizes.map(|size| (unique("t"), Vec::from_iter(0..size))).collect();
    for topics in topics.chunks((TOPIC_MAX / each).try_into()?) {
        let mut request = CreateTopicsRequest::default().with_timeout_ms(120_000);
        let mut last = Partitions::new();
        for (name, indexes) in topics {
            let assignment: Vec<_> = replicas.iter().copied().cycle().take(indexes.len()).collect();
            request.topics.extend(create_request(name, &assignment, &[]).topics);
            last.insert(name.clone(), indexes.iter().rev().take(replicas.len()).copied().collect());
        }
        for topic in router.any()?.try_call(7, &request)?.topics {
            success("CreateTopics", topic.error_code)?;
        }
        write(router, last, -1)?;
    }
    Ok(topics.into_iter().collect())
}

/// A Produce request with the same batch for each partition.
pub(crate) fn produce(partitions: &Partitions, acks: i16, batch: Vec<u8>) -> ProduceRequest {
    let mut request = produce_request("", 0, acks, batch);
    let template: PartitionProduceData = request.topic_data.remove(0).partition_data.remove(0);
    request.topic_data.extend(partitions.iter().map(|(topic, indexes)| {
        let data = indexes.iter().map(|index| template.clone().with_index(*index));
        TopicProduceData::default().with_name(topic_name(topic)).with_partition_data(data.collect())
    }));
    request
}

/// Sends a Produce request, and returns the partitions that rejected it.
pub(crate) fn rejected(client: &mut Client, request: &ProduceRequest) -> Result<Partitions> {
    let mut rejected = Partitions::new();
    for topic in client.try_call(9, request)?.responses {
        for partition in topic.partition_responses.iter().filter(|it| it.error_code != 0) {
            rejected.entry(topic.name.to_string()).or_default().push(partition.index);
        }
    }
    Ok(rejected)
}

/// Groups partitions by the address of their leader; `None` has those without one.
pub(crate) fn by_leader(
    router: &Router,
    partitions: &Partitions,
) -> Result<BTreeMap<Option<String>, Partitions>> {
    let names: Vec<_> = partitions.keys().map(String::as_str).collect();
    let metadata = router.any()?.try_metadata(12, &names)?;
    let brokers =
        metadata.brokers.iter().map(|it| (it.node_id, format!("{}:{}", it.host, it.port)));
    let brokers: BTreeMap<_, _> = brokers.collect();
    let mut groups = BTreeMap::<_, Partitions>::new();
    for topic in metadata.topics {
        let name = topic.name.context("a topic has no name")?.to_string();
        let leaders = topic.partitions.iter().map(|it| (it.partition_index, it.leader_id));
        let leaders: BTreeMap<_, _> = leaders.collect();
        for index in &partitions[&name] {
            let address = leaders.get(index).and_then(|id| brokers.get(id)).cloned();
            groups.entry(address).or_default().entry(name.clone()).or_default().push(*index);
        }
    }
    Ok(groups)
}

/// Writes a record to each partition as a producer does: to all leaders at once, with retries.
pub(crate) fn write(router: &Router, mut pending: Partitions, acks: i16) -> Result<()> {
    let send = |address: Option<String>, partitions: Partitions| {
        let attempt = || {
            let mut client = Client::connect(&address.context("no leader")?)?;
            client = client.with_patience(LIMIT)?;
            let batch = Batch::of(vec![Record::value("v").at(now_ms())]).bytes();
            rejected(&mut client, &produce(&partitions, acks, batch))
        };
        attempt().unwrap_or(partitions)
    };
    retry(|| {
        let groups = by_leader(router, &pending)?;
        pending.clear();
        thread::scope(|scope| {
            let start = |(address, partitions)| scope.spawn(move || send(address, partitions));
            for sender in groups.into_iter().map(start).collect::<Vec<_>>() {
                for (topic, indexes) in sender.join().expect("a sender does not panic") {
                    pending.entry(topic).or_default().extend(indexes);
                }
            }
        });
        let left = count(&pending);
        if left == 0 { Ok(()) } else { Err(anyhow!("{left} partitions reject writes")) }
    })
}

/// The end offsets of partitions that this connection's broker leads.
pub(crate) fn end_offsets(client: &mut Client, partitions: &Partitions) -> Result<Offsets> {
    let mut request = list_offsets_request("", 0, -1);
    let template = request.topics.remove(0);
    request.topics.extend(partitions.iter().map(|(topic, indexes)| {
        let of = |index: &i32| template.partitions[0].clone().with_partition_index(*index);
        let partitions = indexes.iter().map(of).collect();
        template.clone().with_name(topic_name(topic)).with_partitions(partitions)
    }));
    retry(|| {
        let mut offsets = Offsets::new();
        for topic in client.try_call(7, &request)?.topics {
            let offsets = offsets.entry(topic.name.to_string()).or_default();
            for partition in topic.partitions {
                success("ListOffsets", partition.error_code)?;
                offsets.insert(partition.partition_index, partition.offset);
            }
        }
        Ok(offsets)
    })
}

pub(crate) fn start_offsets(partitions: &Partitions) -> Offsets {
    let zeros = |indexes: &[i32]| indexes.iter().map(|index| (*index, 0)).collect();
    partitions.iter().map(|(topic, indexes)| (topic.clone(), zeros(indexes))).collect()
}

/// A Fetch request without a session, with a consumer's default limits.
pub(crate) fn fetch(offsets: &Offsets) -> FetchRequest {
    let mut request = fetch_request("", 0, 0);
    let template = request.topics.remove(0).partitions.remove(0);
    request.topics.extend(offsets.iter().map(|(topic, offsets)| {
        let of = |(index, offset): (&i32, &i64)| {
            template.clone().with_partition(*index).with_fetch_offset(*offset)
        };
        let partitions = offsets.iter().map(of).collect();
        FetchTopic::default().with_topic(topic_name(topic)).with_partitions(partitions)
    }));
    request
}
