//! A topic as a client reads it, and its comparison with what that client expects.

use std::collections::BTreeMap;

use bytes::Bytes;
use kafka_protocol::messages::DescribeConfigsRequest;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kelda_client::client::text;
use kelda_client::clock::wall_clock;

use super::groups;
use super::topics::{self, EVENTS, GROUPS, RETENTION_MS, TOPIC_RESOURCE, Topic, USERS};
use crate::sim::checks::eventually;
use crate::sim::client::{Client, Outcome, check, ensure};
use crate::sim::mirror::site::{LATEST, Place, Site, list_offset};

const EARLIEST: i64 = -2;
const CONFIGS: [&str; 6] = [
    "cleanup.policy",
    "delete.retention.ms",
    "max.message.bytes",
    "min.insync.replicas",
    "retention.ms",
    "segment.ms",
];

/// A committed record. Its value is unique, and ends with its timestamp.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Record {
    pub offset: i64,
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
}

impl Record {
    fn has_expired(&self, topic: Topic) -> bool {
        let value = String::from_utf8_lossy(self.value.as_deref().unwrap_or_default());
        let time = value.rsplit(' ').next().and_then(|it| it.parse::<i64>().ok());
        topic == EVENTS && time.is_some_and(|it| it + RETENTION_MS <= wall_clock().0)
    }
}

#[derive(Clone, Debug)]
pub(super) struct Log {
    /// Of a compacted topic, only the values of the live keys.
    pub records: Vec<Record>,
    pub start: i64,
    pub stable: i64,
    pub end: i64,
}

#[derive(Clone, Debug)]
pub(super) struct Contents {
    topic: Topic,
    pub logs: Vec<Log>,
    pub configs: BTreeMap<String, String>,
    /// By group and partition.
    pub offsets: BTreeMap<(&'static str, usize), i64>,
}

async fn read_log(site: &Site, client: &mut Client, place: Place) -> Outcome<Log> {
    let (leader, key, epoch) = site.leader(place)?;
    let mut list = async |what| list_offset(client, (leader, epoch), place, what).await;
    let (start, end) = (list((EARLIEST, 0)).await?, list((LATEST, 0)).await?);
    // In this order, an append in between does not look like an open transaction.
    let stable = list((LATEST, 1)).await?;
    let end = end.max(stable);
    let (mut records, mut offset) = (Vec::<Record>::new(), start);
    while offset < stable {
        let fetched = client.fetch(leader, key, epoch, offset).await?;
        ensure!(fetched.end > offset, "{place:?} is not readable at offset {offset}");
        offset = fetched.end;
        for it in fetched.records.into_iter().filter(|it| !it.is_aborted && it.offset < stable) {
            records.retain(|earlier| place.0 != USERS || earlier.key != it.key);
            records.push(Record { offset: it.offset, key: it.key, value: it.value });
        }
    }
    records.retain(|it| it.value.is_some());
    Ok(Log { records, start, stable, end })
}

/// Fails until all brokers agree.
pub(super) async fn read_configs(
    site: &Site,
    client: &mut Client,
    (kind, name): (i8, &str),
    keys: &[&str],
) -> Outcome<BTreeMap<String, String>> {
    let resource = DescribeConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(name))
        .with_configuration_keys(Some(keys.iter().map(|it| text(it)).collect()));
    let (request, mut all) =
        (DescribeConfigsRequest::default().with_resources(vec![resource]), Vec::new());
    for node in &site.cluster.nodes {
        let result = client.call(node.id, 4, &request).await?.results.remove(0);
        check(result.error_code, &[])?;
        let configs = result.configs.into_iter();
        all.push(BTreeMap::from_iter(
            configs.map(|it| (it.name.to_string(), it.value.unwrap_or_default().to_string())),
        ));
    }
    all.dedup();
    ensure!(all.len() == 1, "the brokers have different configs: {all:?}");
    Ok(all.remove(0))
}

impl Contents {
    pub(super) async fn try_read(site: &Site, topic: Topic) -> Outcome<Self> {
        let (mut client, mut logs, mut offsets) = (site.client(), Vec::new(), BTreeMap::new());
        for (group, _) in GROUPS.iter().filter(|it| it.1.contains(&topic)) {
            let own = groups::offsets(&mut client, group, topic).await?;
            offsets
                .extend(own.into_iter().map(|(index, offset)| ((*group, index as usize), offset)));
        }
        for index in 0..topics::partition_count(site, topic) {
            logs.push(read_log(site, &mut client, (topic, index)).await?);
        }
        let configs = read_configs(site, &mut client, (TOPIC_RESOURCE, topic), &CONFIGS).await?;
        Ok(Self { topic, logs, configs, offsets })
    }

    async fn read_when(site: &Site, topic: Topic, is_ready: fn(&Self) -> bool) -> Option<Self> {
        let mut contents = None;
        eventually(&format!("{topic} cannot be read"), async || {
            if topics::exists(site, topic) {
                let read = Self::try_read(site, topic).await?;
                ensure!(is_ready(&read), "a transaction stays open");
                contents = Some(read);
            }
            Ok(())
        })
        .await;
        contents
    }

    /// `None` if the site lacks the topic.
    pub(super) async fn read(site: &Site, topic: Topic) -> Option<Self> {
        Self::read_when(site, topic, |_| true).await
    }

    /// As [`Self::read`], once the markers of all transactions are written.
    pub(super) async fn settled(site: &Site, topic: Topic) -> Option<Self> {
        Self::read_when(site, topic, |it| !it.has_open_transaction()).await
    }

    pub(super) fn has_open_transaction(&self) -> bool {
        self.logs.iter().any(|it| it.stable < it.end)
    }

    /// Has the same records as `expected` below an offset of one partition.
    pub(super) fn equals_below(&self, expected: &Self, index: usize, bound: i64) -> Outcome {
        let (topic, ours) = (self.topic, &self.logs[index]);
        let theirs = expected.logs.get(index).ok_or("it has an extra partition")?;
        ensure!(bound <= theirs.end, "{topic}-{index} ends at {bound}, not at {}", theirs.end);
        // The cleaner may have removed a record for one that the copy does not have yet.
        if topic == USERS && bound < theirs.end {
            return Ok(());
        }
        for it in ours.records.iter().filter(|it| it.offset < bound) {
            let is_deleted = theirs.records.iter().all(|other| other.key != it.key);
            ensure!(topic != USERS || !is_deleted, "a deleted key is back: {it:?}");
            let is_expected =
                theirs.records.contains(it) || it.offset < theirs.start && it.has_expired(topic);
            ensure!(is_expected, "{topic}-{index} has the foreign {it:?}");
        }
        for it in theirs.records.iter().filter(|it| it.offset < bound) {
            let is_there =
                ours.records.contains(it) || it.offset < ours.start && it.has_expired(topic);
            ensure!(is_there, "{topic}-{index} lacks {it:?}, and starts at {}", ours.start);
        }
        Ok(())
    }

    /// May lag, but has no other records than `expected`.
    pub(super) fn is_prefix_of(&self, expected: &Self) -> Outcome {
        let mut logs = self.logs.iter().enumerate();
        logs.try_for_each(|(index, it)| self.equals_below(expected, index, it.stable))
    }

    pub(super) fn has_partitions_of(&self, expected: &Self) -> Outcome {
        let (ours, theirs) = (self.logs.len(), expected.logs.len());
        ensure!(ours == theirs, "it has {ours} partitions in place of {theirs}");
        Ok(())
    }

    pub(super) fn has_configs_of(&self, expected: &Self) -> Outcome {
        let (ours, theirs) = (&self.configs, &expected.configs);
        ensure!(ours == theirs, "it has the configs {ours:?} in place of {theirs:?}");
        Ok(())
    }

    pub(super) fn has_offsets_of(&self, expected: &Self) -> Outcome {
        for (key, theirs) in &expected.offsets {
            let ours = self.offsets.get(key);
            ensure!(ours == Some(theirs), "{key:?} has the offset {ours:?} in place of {theirs}");
        }
        Ok(())
    }

    /// Has the partitions, the records and the group offsets of `expected`.
    pub(super) fn equals(&self, expected: &Self) -> Outcome {
        self.has_partitions_of(expected)?;
        for (index, (ours, theirs)) in self.logs.iter().zip(&expected.logs).enumerate() {
            let (ends, end) = ((ours.stable, ours.end), theirs.end);
            ensure!(ends == (end, end), "partition {index} ends at {ends:?} in place of {end}");
            self.equals_below(expected, index, end)?;
        }
        self.has_offsets_of(expected)
    }

    /// Has each record of `expected` once and in order, and no group skips one. Only `is_late` may
    /// be there besides.
    pub(super) fn translates(&self, expected: &Self, is_late: fn(&Record) -> bool) -> Outcome {
        self.has_partitions_of(expected)?;
        ensure!(!self.has_open_transaction(), "a transaction is open");
        for (index, (ours, theirs)) in self.logs.iter().zip(&expected.logs).enumerate() {
            for it in ours.records.iter().filter(|it| !is_late(it) && !it.has_expired(self.topic)) {
                let is_expected = theirs.records.iter().any(|other| other.value == it.value);
                ensure!(is_expected, "partition {index} has an aborted or deleted {it:?}");
            }
            let mut previous = -1;
            for it in &theirs.records {
                let found = ours.records.iter().filter(|own| own.value == it.value);
                let found = Vec::from_iter(found.map(|own| own.offset));
                let is_once = matches!(found[..], [offset] if offset > previous);
                ensure!(is_once || it.has_expired(self.topic), "{it:?} is at {found:?}");
                let Some(&last) = found.last() else { continue };
                previous = last;
                for (key, next) in expected.offsets.iter().filter(|(key, _)| key.1 == index) {
                    let ours = self.offsets.get(key);
                    let is_kept = ours.is_some_and(|ours| it.offset < *next || *ours <= last);
                    ensure!(is_kept, "{key:?} at {ours:?} skips {it:?}, which is now at {last}");
                }
            }
        }
        Ok(())
    }
}
