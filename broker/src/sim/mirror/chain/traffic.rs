//! Producers and groups. They work in bursts, so each command has fixed contents to account for.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use kelda_client::clock::wall_clock;
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord, ProducerStamp};
use tokio::time::{Instant, sleep};

use super::Chain;
use super::contents::{Contents, Record};
use super::groups;
use super::topics::{self, DELETE_RETENTION_MS, EVENTS, EXTRA, GROUPS, Names, Topic, USERS};
use crate::sim::checks::eventually;
use crate::sim::client::Outcome;
use crate::sim::mirror::clients::{end_transaction, init_producer, send_batch};
use crate::sim::mirror::site::{Place, Site};
use crate::sim::random;

/// The key of the records that only this site has, outside of the mirror's account.
const STRAY: &[u8] = b"stray";
/// After a failover the cleaner waits for `delete.retention.ms`, and then keeps a tombstone that long.
const AGING_TIME: Duration = Duration::from_millis(2 * DELETE_RETENTION_MS as u64 + 3500);
const OLD_AGE_MS: i64 = 3 * 3_600_000;
const TRANSACTION_TIMEOUT_MS: i32 = 600_000;

pub(super) fn is_stray(record: &Record) -> bool {
    record.key.as_deref() == Some(STRAY)
}

impl Chain {
    /// Writes one batch. Each key comes with whether it gets a value.
    async fn write(
        &mut self,
        (site, place): (&Site, Place),
        producer: Option<ProducerStamp>,
        keys: &[(Bytes, bool)],
    ) -> Outcome {
        let transactional = producer.is_some();
        let mut builder =
            BatchBuilder::new(BatchOptions { producer, transactional, ..BatchOptions::default() });
        for (key, has_value) in keys {
            self.sent += 1;
            let mut timestamp = wall_clock();
            timestamp.0 -= if place.0 == EXTRA { OLD_AGE_MS } else { 0 };
            let value = format!("{} {}", self.sent, timestamp.0);
            let (key, value) = (Some(&key[..]), has_value.then_some(value.as_bytes()));
            builder.push(NewRecord { timestamp, key, value, ..NewRecord::default() })?;
        }
        let batch = builder.build()?;
        send_batch((site, &mut site.client()), place, batch, transactional).await.map(drop)
    }

    async fn append(&mut self, to: (&Site, Place), keys: &[(Bytes, bool)]) {
        eventually("a producer gets no service", async || self.write(to, None, keys).await).await;
    }

    pub(super) async fn write_stray(&mut self, site: &Site, topic: Topic) {
        self.append((site, (topic, 0)), &[(Bytes::from_static(STRAY), true)]).await;
    }

    /// Leaves a transaction open in all partitions of a topic.
    pub(super) async fn begin(&mut self, topic: Topic) -> ProducerStamp {
        let (site, mut open) = (self.site_of(topic), None);
        eventually("no transaction begins", async || {
            let producer = init_producer(&mut site.client(), TRANSACTION_TIMEOUT_MS).await?;
            for index in 0..topics::partition_count(&site, topic) {
                self.write((&site, (topic, index)), Some(producer), &random_keys(topic)).await?;
            }
            open = Some(producer);
            Ok(())
        })
        .await;
        open.expect("a transaction")
    }

    pub(super) async fn end(&self, topic: Topic, producer: ProducerStamp) {
        let mut client = self.site_of(topic).client();
        if end_transaction(&mut client, producer, !random::one_in(3)).await.is_err() {
            eventually("a transaction does not end", async || {
                init_producer(&mut client, TRANSACTION_TIMEOUT_MS).await.map(drop)
            })
            .await;
        }
    }

    /// No command may have changed what the clients have on their sites.
    pub(super) async fn check_clients_sites(&self) {
        for (topic, expected) in &self.expected {
            let found = Contents::read(&self.site_of(topic), topic).await.expect("the topic");
            if let Err(reason) = found.equals(expected) {
                panic!("{topic} has changed under its clients: {reason}");
            }
        }
    }

    /// One burst of all clients.
    pub(super) async fn work(&mut self) {
        self.produce().await;
        self.commit_offsets(false).await;
    }

    /// As [`Self::work`], while a mirror cannot reach its source to release a group.
    pub(super) async fn work_apart(&mut self) {
        self.produce().await;
        self.commit_offsets(true).await;
    }

    async fn produce(&mut self) {
        self.check_clients_sites().await;
        let all = Names::from_iter(self.expected.keys().copied());
        tracing::info!(moved = ?self.moved, "SIM clients work");
        for &topic in &all {
            self.write_burst(topic).await;
        }
        for &topic in &all {
            self.observe(topic).await;
        }
    }

    pub(super) async fn write_burst(&mut self, topic: Topic) {
        let site = self.site_of(topic);
        if topics::has_transactions(topic) && !random::one_in(4) {
            let producer = self.begin(topic).await;
            self.end(topic, producer).await;
        } else {
            for index in 0..topics::partition_count(&site, topic) {
                self.append((&site, (topic, index)), &random_keys(topic)).await;
            }
        }
    }

    /// A group rests while its topics are on different sites.
    async fn commit_offsets(&mut self, is_apart: bool) {
        for (group, topics) in GROUPS {
            let site = self.site_of(topics[0]);
            if topics.iter().any(|it| !Rc::ptr_eq(&site, &self.site_of(it)))
                || is_apart && topics::is_held(&site, group)
            {
                continue;
            }
            for (topic, contents) in self.expected.iter_mut().filter(|it| topics.contains(it.0)) {
                for (index, log) in contents.logs.iter().enumerate() {
                    let offset = contents.offsets.entry((group, index)).or_default();
                    *offset = (*offset).max(log.end - random::within(0..4) as i64);
                    let (place, offset) = ((*topic, index as i32), *offset);
                    eventually(&format!("group {group} cannot commit"), async || {
                        groups::commit(&mut site.client(), group, place, offset).await
                    })
                    .await;
                }
            }
        }
    }

    /// Deletes a key, and keeps writing until retention and the cleaner have passed the present.
    pub(super) async fn outlast_retentions(&mut self) {
        tracing::info!("SIM retentions pass");
        let users = self.expected.get(USERS).and_then(|it| it.logs[0].records.first());
        if let Some(key) = users.and_then(|it| it.key.clone()) {
            self.append((&self.site_of(USERS), (USERS, 0)), &[(key, false)]).await;
        }
        let deadline = Instant::now() + AGING_TIME;
        let aging =
            Vec::from_iter([USERS, EVENTS].into_iter().filter(|it| self.expected.contains_key(it)));
        while Instant::now() < deadline {
            sleep(Duration::from_millis(800)).await;
            for &topic in &aging {
                let tick = [(Bytes::from_static(b"tick"), true)];
                self.append((&self.site_of(topic), (topic, 0)), &tick).await;
            }
        }
        for topic in aging {
            self.observe(topic).await;
        }
    }
}

fn random_keys(topic: Topic) -> Vec<(Bytes, bool)> {
    let key = |_| {
        (Bytes::from(format!("key{}", random::within(0..12))), topic != USERS || !random::one_in(5))
    };
    (0..random::within(2..5)).map(key).collect()
}
