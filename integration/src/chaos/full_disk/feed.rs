//! A topic that reaches a small disk through a follower or a mirror, which no rejection slows down.

use std::fs;

use anyhow::Result;
use tempfile::TempDir;

use super::background::Actor;
use super::filling::LARGE_RECORD_BYTES;
use super::{Producer, SmallCluster};
use crate::harness::{Broker, Kind, is_retriable, retry_write};
use crate::wire::router::Router;

const TOPIC: &str = "fed";
const MIRROR: &str = "source";

/// The topic and its producer.
pub(super) struct Feed {
    producer: Producer,
    /// The cluster that the producer writes to.
    router: Router,
    /// The source of a mirror, and the directory of the mirror's file.
    _source: Option<(Broker, TempDir)>,
}

impl Feed {
    /// Starts the nodes with a topic that the first one leads.
    pub(super) fn replicated(nodes: &mut SmallCluster) -> Result<Self> {
        nodes.cluster().start_all();
        nodes.create(TOPIC, &[&nodes.ids()], &[])?;
        let producer = Producer::new(TOPIC, 0, LARGE_RECORD_BYTES);
        Ok(Self { producer, router: nodes.cluster().router(), _source: None })
    }

    /// Starts the nodes with a mirror of another broker's topic.
    pub(super) fn mirrored(nodes: &mut SmallCluster) -> Result<Self> {
        let (source, files) = (Broker::start_kind(Kind::Kelda, &[]), TempDir::new()?);
        let properties = format!("bootstrap.servers={}\n", source.address());
        fs::write(files.path().join(format!("{MIRROR}.properties")), properties)?;
        nodes.configure(&[("kelda.mirror.dir", &files.path().to_string_lossy())]);
        nodes.cluster().start_all();
        let router = Router::new(vec![source.address()]);
        router.create(TOPIC, &[&[1]], &[])?;
        let mut producer = Producer::new(TOPIC, 0, LARGE_RECORD_BYTES);
        retry_write(|| producer.send(&router))?;
        nodes.kelda(&format!("mirror create {MIRROR} --topics {TOPIC}"))?;
        nodes.kelda(&format!("mirror status {MIRROR} --wait"))?;
        Ok(Self { producer, router, _source: Some((source, files)) })
    }

    /// Makes one attempt to add a record.
    pub(super) fn add(&mut self) -> Result<()> {
        self.producer
            .send(&self.router)
            .or_else(|it| if is_retriable(&it) { Ok(()) } else { Err(it) })
    }

    /// Reads all records from the small cluster, where a mirror keeps their offsets.
    pub(super) fn verify(&self, router: &Router) -> Result<u64> {
        self.producer.verify(router)
    }
}
