//! One of the two clusters, as its operator and its consumers see it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::path::Path;
use std::rc::Rc;

use bytes::Bytes;
use controller::mirror::{Change, SettingsChange};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::{
    CreateTopicsRequest, DeleteRecordsRequest, ListOffsetsRequest, TopicName,
};
use kelda_client::client::text;
use kelda_client::mirror::{CopyState, MirrorStatus, Query};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, LeaderEpoch, PartitionIndex, TopicId};
use storage::disk::{FileSystem, OpenMode};

use super::clients::{INPUT, OUTPUT, PARTITIONS};
use crate::sim::checks::eventually;
use crate::sim::client::{Client, Outcome, TIMEOUT_MS, check, ensure};
use crate::sim::cluster::{BROKER_PORT, Cluster};
use crate::sim::os::network::address;
use crate::sim::random;
use crate::sim::workload::UNCLEAN;

const LINK: &str = "other";

/// A topic and a partition.
pub(super) type Place = (&'static str, i32);

/// A record that is not a marker.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Entry {
    pub(super) offset: i64,
    pub(super) value: Bytes,
    pub(super) is_aborted: bool,
}

pub(super) struct Site {
    pub(super) cluster: Rc<Cluster>,
    number: u8,
    /// The offsets below which an operator has deleted records.
    pub(super) starts: RefCell<BTreeMap<Place, i64>>,
}

/// The timestamp with which ListOffsets asks for the end of a log.
pub(super) const LATEST: i64 = -1;

/// Fails while a new leader's Fetch responses may have an outdated high watermark.
pub(super) async fn list_offset(
    client: &mut Client,
    (leader, epoch): (BrokerId, LeaderEpoch),
    place: Place,
    (timestamp, isolation_level): (i64, i8),
) -> Outcome<i64> {
    let partition = ListOffsetsPartition::default()
        .with_partition_index(place.1)
        .with_current_leader_epoch(epoch.0)
        .with_timestamp(timestamp);
    let topic = ListOffsetsTopic::default()
        .with_name(TopicName(text(place.0)))
        .with_partitions(vec![partition]);
    let request =
        ListOffsetsRequest::default().with_replica_id((-1).into()).with_topics(vec![topic]);
    let response = client.call(leader, 7, &request.with_isolation_level(isolation_level)).await?;
    let partition = &response.topics[0].partitions[0];
    check(partition.error_code, &[])?;
    Ok(partition.offset)
}

impl Site {
    /// Its nodes have the file for a link to site `other`.
    pub(super) fn start(number: u8, other: u8) -> Rc<Self> {
        Self::start_with((number, other), &[LINK], false, &[])
    }

    /// As [`Self::start`], with a file for each of the `links`.
    pub(super) fn start_with(
        (number, other): (u8, u8),
        links: &[&str],
        is_tiered: bool,
        overrides: &[&str],
    ) -> Rc<Self> {
        let mut settings = vec![
            "kelda.mirror.dir=/".to_owned(),
            "share.coordinator.state.topic.num.partitions=1".to_owned(),
            format!("kelda.cluster.id={number}kU3OEVBNTcwNTJENDM2Qg"),
        ];
        settings.extend(overrides.iter().map(ToString::to_string));
        let cluster = match is_tiered {
            true => Cluster::site(number, &settings, None),
            false => Cluster::untiered_site(number, &settings),
        };
        let servers = [1, 2, 3].map(|id| address(other * 3 + id, BROKER_PORT).to_string());
        let content = Bytes::from(format!("bootstrap.servers={}\n", servers.join(",")));
        for link in links {
            for disk in cluster.nodes.iter().map(|node| node.disk()) {
                let file = disk
                    .open(Path::new(&format!("/{link}.properties")), OpenMode::Create)
                    .expect("a file");
                file.write_all_at(std::slice::from_ref(&content), 0).expect("a working disk");
                file.sync_data()
                    .and_then(|()| disk.sync_dir(Path::new("/")))
                    .expect("a working disk");
            }
        }
        Rc::new(Self { cluster, number, starts: RefCell::default() })
    }

    pub(super) fn machines(&self) -> RangeInclusive<u8> {
        self.number * 3 + 1..=self.number * 3 + 3
    }

    pub(super) fn client(&self) -> Client {
        Client::new(&self.cluster)
    }

    pub(super) async fn create_topics(&self) {
        for (name, partitions, replicas, min_isr) in
            [(INPUT, 1, 3, "2"), (OUTPUT, 2, 3, "2"), (UNCLEAN, 1, 2, "1")]
        {
            let config = CreatableTopicConfig::default()
                .with_name(text("min.insync.replicas"))
                .with_value(Some(text(min_isr)));
            let topic = CreatableTopic::default()
                .with_name(TopicName(text(name)))
                .with_configs(vec![config]);
            let topic = topic.with_num_partitions(partitions).with_replication_factor(replicas);
            let request =
                CreateTopicsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
            eventually("no topic", async || {
                let code = self.client().call_any(7, &request).await?.topics[0].error_code;
                ensure!(code == ErrorCode::TopicAlreadyExists.code(), "not created yet");
                Ok(())
            })
            .await;
        }
    }

    pub(super) async fn change_link(&self, link: &str, change: &Change) -> Outcome {
        let response = self.client().call_any(1, &change.request(link)).await?;
        let row = &response.responses[0];
        check(row.error_code, &[ErrorCode::InvalidRequest, ErrorCode::ResourceNotFound])
            .map_err(|code| format!("{code}: {:?}", row.error_message).into())
    }

    pub(super) async fn change(&self, change: &Change) -> Outcome {
        self.change_link(LINK, change).await
    }

    pub(super) async fn insist(&self, change: Change) {
        eventually("a change fails", async || self.change(&change).await).await;
    }

    pub(super) async fn create_link(&self) {
        let mut settings = SettingsChange {
            topics: Some(".*".to_owned()),
            rate: Some(random::pick(&[None, None, Some(1_000_000)])),
            ..SettingsChange::default()
        };
        settings.configs.insert("internal.segment.bytes".to_owned(), "400000".to_owned());
        self.create_named_link(LINK, settings).await;
    }

    /// By default, the link selects all groups.
    pub(super) async fn create_named_link(&self, link: &str, mut settings: SettingsChange) {
        settings.groups.get_or_insert_with(|| ".*".to_owned());
        let change = Change::Create { settings };
        eventually("no link", async || {
            let created = self.change_link(link, &change).await;
            let exists = controller::mirror::link(&self.cluster.metadata.image(), link).is_some();
            if exists { Ok(()) } else { created }
        })
        .await;
    }

    /// The followers report the truncation of committed records.
    pub(super) fn expect_truncation(&self) {
        self.cluster.nodes.iter().for_each(|node| node.machine.was_damaged.set(true));
    }

    /// Deletes all records of a partition, and returns its new log start offset.
    pub(super) async fn delete_records(&self, place: Place) -> Outcome<i64> {
        let partition = DeleteRecordsPartition::default().with_partition_index(place.1);
        let topic = DeleteRecordsTopic::default()
            .with_name(TopicName(text(place.0)))
            .with_partitions(vec![partition.with_offset(-1)]);
        let request =
            DeleteRecordsRequest::default().with_topics(vec![topic]).with_timeout_ms(TIMEOUT_MS);
        let response = self.client().call(self.leader(place)?.0, 2, &request).await?;
        let response = &response.topics[0].partitions[0];
        check(response.error_code, &[])?;
        Ok(response.low_watermark)
    }

    pub(super) async fn resync(&self, topics: &[&str]) {
        self.expect_truncation();
        self.insist(Change::Resync { topics: topics.iter().map(ToString::to_string).collect() })
            .await;
    }

    pub(super) async fn ask(&self, query: &Query) -> Outcome<MirrorStatus> {
        let response = self.client().call_any(1, &query.request()).await?;
        let mut all: Vec<MirrorStatus> = Query::result(&response).ok_or("no status")?;
        Ok(all.pop().ok_or("no link")?)
    }

    pub(super) async fn status(&self) -> Outcome<MirrorStatus> {
        self.ask(&Query::Status { name: Some(LINK.to_owned()), refresh: false }).await
    }

    /// Waits until all partitions are in one state.
    pub(super) async fn await_state(&self, state: CopyState) -> MirrorStatus {
        let mut status = MirrorStatus::default();
        eventually(&format!("the mirror is not {state}"), async || {
            status = self.status().await?;
            let count = status.partitions().filter(|(_, it)| it.state == state).count();
            ensure!(count == PARTITIONS.len(), "{status:?}");
            Ok(())
        })
        .await;
        status
    }

    pub(super) fn leader(
        &self,
        (topic, index): Place,
    ) -> Outcome<(BrokerId, (TopicId, PartitionIndex), LeaderEpoch)> {
        let (image, index) = (self.cluster.metadata.image(), PartitionIndex(index));
        let topic = image.topics().by_name(topic).ok_or("no topic")?;
        let partition = topic.partition(index).ok_or("no partition")?;
        Ok((partition.leader.ok_or("no leader")?, (topic.id(), index), partition.leader_epoch))
    }

    /// The records of one replica below its last stable offset, that offset, and its high watermark.
    async fn read(&self, place: Place, from: Option<BrokerId>) -> Outcome<(Vec<Entry>, i64, i64)> {
        let (leader, key, epoch) = self.leader(place)?;
        let (mut client, mut entries) = (self.client(), Vec::new());
        list_offset(&mut client, (leader, epoch), place, (LATEST, 0)).await?;
        let mut offset = self.starts.borrow().get(&place).copied().unwrap_or(0);
        loop {
            let fetched = client.fetch(from.unwrap_or(leader), key, epoch, offset).await?;
            let records = fetched.records.into_iter();
            entries.extend(records.map(|it| Entry {
                offset: it.offset,
                value: it.value.unwrap_or_default(),
                is_aborted: it.is_aborted,
            }));
            if fetched.end == offset {
                return Ok((entries, offset, fetched.high_watermark));
            }
            offset = fetched.end;
        }
    }

    /// The records below the last stable offset.
    pub(super) async fn stable_log(&self, place: Place) -> Outcome<Vec<Entry>> {
        Ok(self.read(place, None).await?.0)
    }

    /// Fails while a transaction is open.
    pub(super) async fn try_log(&self, place: Place) -> Outcome<Vec<Entry>> {
        let (entries, stable, high_watermark) = self.read(place, None).await?;
        ensure!(stable == high_watermark, "a transaction is open in {place:?} at offset {stable}");
        Ok(entries)
    }

    pub(super) async fn log(&self, place: Place) -> Vec<Entry> {
        let mut log = Vec::new();
        eventually("a log cannot be read", async || self.try_log(place).await.map(|it| log = it))
            .await;
        log
    }

    /// Whether this log first differs from that of `original` by a marker that follows another.
    pub(super) async fn has_double_marker(&self, original: &Self, place: Place) -> Outcome<bool> {
        let (entries, end, _) = self.read(place, None).await?;
        let (expected, expected_end, _) = original.read(place, None).await?;
        let has_record = |log: &[Entry], offset| log.iter().any(|it| it.offset == offset);
        let differs = |offset: &i64| {
            *offset >= expected_end
                || has_record(&entries, *offset) != has_record(&expected, *offset)
        };
        let is_marker = |offset| !has_record(&entries, offset);
        Ok((1..end).find(differs).is_some_and(|it| is_marker(it - 1) && is_marker(it)))
    }

    pub(super) async fn ends(&self) -> Vec<i64> {
        let mut ends = Vec::new();
        for place in PARTITIONS {
            eventually("no service", async || {
                self.read(place, None).await.map(|it| ends.push(it.2))
            })
            .await;
        }
        ends
    }

    pub(super) async fn await_equal_replicas(&self) {
        eventually("replicas are wrong", async || {
            for place in PARTITIONS {
                let (expected, (_, (id, index), _)) =
                    (self.read(place, None).await?, self.leader(place)?);
                let image = self.cluster.metadata.image();
                for replica in &image.topics().partition(id, index).ok_or("no partition")?.replicas
                {
                    ensure!(
                        self.read(place, Some(*replica)).await? == expected,
                        "{place:?} differs on node {replica}"
                    );
                }
            }
            Ok(())
        })
        .await;
    }
}
