//! Scripted runs in which a feature of the broker is the only reader of a log whose reads fail.

use std::rc::Rc;
use std::time::Duration;

use protocol_compat::ids::PartitionIndex;
use storage::disk::sim::{Call, Fault};
use tokio::task::spawn_local;

use super::site::{History, SCHEMAS, Site};
use crate::schema_registry::Service;
use crate::sim::checks::eventually;
use crate::sim::client::ensure;
use crate::sim::node::DiskFault;
use crate::sim::os::bucket::BUCKET;

const SETTINGS: [&str; 5] = [
    "kelda.scrub.bytes.per.second=0",
    "kelda.direct.io.min.bytes=0",
    "log.cleaner.enable=false",
    "min.insync.replicas=1",
    "rlmm.config.remote.log.metadata.topic.replication.factor=1",
];

#[derive(Clone, Copy, Debug)]
pub(in crate::sim) enum Feature {
    Registry,
    RemoteMetadata,
    Backup,
}

/// The read error must take the replica offline. Returns the number of records that were sent.
pub(in crate::sim) async fn failed_read(feature: Feature) -> usize {
    let tiered = [("remote.storage.enable", "true"), ("segment.ms", "700")];
    let (setting, topic, configs, read) = match feature {
        Feature::Registry => {
            ("kelda.schema.registry.listener=127.0.0.1:8081", SCHEMAS, &[][..], SCHEMAS)
        }
        Feature::RemoteMetadata => {
            ("kelda.backup.interval.ms=0", "tiered", &tiered[..], kelda_tiered::record::TOPIC)
        }
        Feature::Backup => (
            "kelda.backup.interval.ms=1000",
            "table",
            &[("cleanup.policy", "compact")][..],
            "table",
        ),
    };
    let settings = Vec::from_iter(SETTINGS.into_iter().chain([setting]).map(str::to_owned));
    let site = Site::new(&settings, None).await;
    BUCKET.with_borrow_mut(|bucket| bucket.owner = Some(site.number()));
    site.start().await;
    site.create(topic, &[1], configs).await;
    site.topics.borrow_mut().insert(topic, History::default());
    for node in site.cluster.nodes.iter().map(Rc::clone) {
        let (process, shared) = node.process().zip(node.running()).expect("a running node");
        if let Some(service) = Service::of(&shared).filter(|_| node.id.0 == 1) {
            process.spawn(service.follow_topic());
        }
        let path_part = format!("/{read}-0/0");
        let fault =
            Fault { call: Call::Read, path_part, after: 0, times: u32::MAX, errno: libc::EIO };
        node.machine.was_damaged.set(true);
        spawn_local(async move {
            node.suffer(DiskFault::Errors(fault), Duration::from_secs(600)).await
        });
    }
    site.set_writing(true);
    eventually("a read error is dropped", async || {
        let image = site.cluster.metadata.image();
        let key = (image.topics().by_name(read).ok_or("no topic")?.id(), PartitionIndex(0));
        let mut brokers = site.cluster.nodes.iter().filter_map(|node| node.running());
        ensure!(brokers.any(|it| it.replicas.offline(key).is_some()), "{feature:?}");
        Ok(())
    })
    .await;
    site.topics.borrow()[topic].sent.len()
}
