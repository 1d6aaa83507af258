//! Follows `_schemas`.

use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use controller::{MetadataImage, history};
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::{CreateTopicsRequest, TopicName};
use kelda_client::client::text;
use kelda_schema::TOPIC;
use protocol_compat::ErrorCode;
use protocol_compat::batch;
use protocol_compat::ids::Offset;
use storage::format::loss_record;
use tokio::time::{sleep, timeout};

use super::{PARTITION, Service, Source, View};
use crate::core::Core;
use crate::net::peer::check;
use crate::partition::Partition;
use crate::partition::each_partition::on_partition;
use crate::partition_client::{self, OnLeader, TailEvent, TopicTail};
use crate::runtime::clock::monotonic;
use crate::runtime::log_limiter::Quiet;
use crate::runtime::tasks::{self, Task};

/// Requests trigger their own reads. This interval bounds how long a deleted id is still served.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_BACKOFF: Duration = Duration::from_millis(50);
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(2);
/// A failover takes less, and is not worth a warning.
const WARN_AFTER: Duration = Duration::from_secs(10);
/// After a longer outage, compaction may have removed tombstones that this broker has not read.
const RELOAD_AFTER: Duration = Duration::from_secs(600);

impl Source {
    fn of(image: &MetadataImage) -> Self {
        let topic = image.topics().by_name(TOPIC);
        let topic = topic.and_then(|it| Some((it.id(), it.partition(PARTITION.1)?.leader_epoch)));
        Self { topic, losses: history::schema_losses(image) }
    }

    fn has_same_log(self, other: Self) -> bool {
        self.losses == other.losses && self.topic.map(|it| it.0) == other.topic.map(|it| it.0)
    }
}

struct Reader {
    service: Service,
    /// Requests use the last published view until this one has reached the end of the log.
    view: View,
    is_reloading: bool,
    /// The leader's high watermark is known to be current.
    is_confirmed: bool,
    last_read: Instant,
    warnings: Quiet,
}

impl Service {
    /// Runs for as long as the registry does, on its thread.
    pub(crate) async fn follow_topic(self) {
        tasks::supervise(Task::SchemaReader, || self.clone().read_topic()).await;
    }

    async fn read_topic(self) {
        let registry = Arc::clone(&self.registry);
        registry
            .service
            .get_or_init(|| (tokio::runtime::Handle::current(), Arc::downgrade(&self.shared)));
        let mut reader = Reader {
            service: self,
            view: View::default(),
            is_reloading: true,
            is_confirmed: false,
            last_read: monotonic(),
            warnings: Quiet::new(5, Duration::from_secs(60)),
        };
        let mut has_warned = false;
        loop {
            let (ticket, started) = (registry.tickets.load(Ordering::SeqCst), monotonic());
            let is_awaited = ticket > registry.published.borrow().ticket;
            let Err(code) = reader.read(is_awaited).await else {
                registry.published.send_modify(|it| (it.ticket, it.failure) = (ticket, None));
                if std::mem::take(&mut has_warned) {
                    tracing::info!("the schema registry can read {TOPIC} again");
                }
                let _ = timeout(POLL_INTERVAL, registry.wake_reader.notified()).await;
                continue;
            };
            let since = registry.published.borrow().failure.map_or(started, |(_, since)| since);
            registry.published.send_modify(|it| it.failure = Some((code, since)));
            if since.elapsed() > WARN_AFTER && !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    error = code.name(),
                    "the schema registry cannot read {TOPIC}: it serves the schemas that it has, and rejects changes"
                );
            }
            sleep(if has_warned { POLL_INTERVAL / 4 } else { RETRY_BACKOFF }).await;
        }
    }
}

impl Reader {
    fn restart(&mut self) {
        (self.view, self.is_reloading) =
            (View { source: self.view.source, ..View::default() }, true);
    }

    /// Publishes a view. Succeeds only if it has every committed record.
    async fn read(&mut self, is_awaited: bool) -> Result<(), ErrorCode> {
        let source =
            self.service.on_core(|core| async move { Ok(Source::of(&core.image())) }).await?;
        if !source.has_same_log(self.view.source) || self.last_read.elapsed() > RELOAD_AFTER {
            self.restart();
        }
        self.is_confirmed &= source == self.view.source;
        self.view.source = source;
        if source.topic.is_none() {
            self.publish();
            return if is_awaited { self.service.on_core(confirm_absence).await } else { Ok(()) };
        }
        let was_confirmed = self.is_confirmed;
        self.is_confirmed =
            match self.service.on_core(move |core| confirm_leader(core, was_confirmed)).await {
                Ok(()) => true,
                Err(ErrorCode::OffsetNotAvailable) => false,
                Err(code) => return Err(code),
            };
        self.read_to_end(source).await?;
        self.publish();
        if self.is_confirmed { Ok(()) } else { Err(ErrorCode::OffsetNotAvailable) }
    }

    async fn read_to_end(&mut self, source: Source) -> Result<(), ErrorCode> {
        let (service, mut tail) =
            (self.service.clone(), TopicTail { position: self.view.position });
        let fetch = |position| {
            service.on_core(move |core| async move {
                let fetched = partition_client::fetch_unconfirmed(&core, PARTITION, position).await;
                if Source::of(&core.image()) == source {
                    fetched
                } else {
                    Err(ErrorCode::FencedLeaderEpoch)
                }
            })
        };
        let read = tail.read_to_end(fetch, |event| {
            self.last_read = monotonic();
            match event {
                TailEvent::Records(records, end) => {
                    records.for_each(|it| self.apply_record(&it, end))
                }
                TailEvent::Gap(gap) => self.view.state.note_gap(gap.end.0),
                TailEvent::Truncated(_) => self.restart(),
            }
        });
        let result = read.await;
        self.view.position = tail.position;
        result.inspect(|()| self.last_read = monotonic())
    }

    fn apply_record(&mut self, record: &batch::Record, batch_end: Offset) {
        let (key, offset) = (record.key.as_deref().unwrap_or_default(), record.offset.0);
        let (timestamp, value) = (Some(record.timestamp.0), record.value.as_deref());
        if key == loss_record::KEY {
            self.view.state.note_gap(batch_end.0);
        } else if let Err(error) = self.view.state.apply_at(offset, timestamp, key, value) {
            self.service.registry.skipped_records.fetch_add(1, Ordering::Relaxed);
            if let Some(held_back) = self.warnings.line(monotonic()) {
                let error = &error[..error.floor_char_boundary(200)];
                tracing::warn!(offset, error, held_back, "skipped an invalid record of {TOPIC}");
            }
        }
    }

    fn publish(&mut self) {
        let (registry, view) = (&self.service.registry, &self.view);
        let is_reloaded = std::mem::take(&mut self.is_reloading);
        let old = registry.view().unwrap_or_default();
        if !is_reloaded && (old.position, old.source) == (view.position, view.source) {
            return;
        }
        registry.published.send_modify(|it| it.view = Some(Arc::new(view.clone())));
        if is_reloaded || old.state.removals() != view.state.removals() {
            registry.generation.fetch_add(1, Ordering::Release);
        }
        if is_reloaded && view.source.topic.is_some() {
            let (versions, possible_losses) = (view.state.version_count(), view.source.losses.0);
            tracing::info!(versions, possible_losses, "the schema registry has loaded {TOPIC}");
        }
    }
}

/// Fails with OFFSET_NOT_AVAILABLE while the leader may not know of every committed record: it is
/// new, or the controller may have replaced it without this broker's knowledge.
async fn confirm_leader(core: Rc<Core>, was_confirmed: bool) -> Result<(), ErrorCode> {
    fn here(_: Rc<Core>, partition: Rc<Partition>, (): ()) -> OnLeader<()> {
        Box::pin(async move { partition.high_watermark_known().await })
    }
    if core.shared.is_unheard() {
        return Err(ErrorCode::OffsetNotAvailable);
    }
    let (leader, partition) = partition_client::leader(&core, PARTITION)?;
    if was_confirmed {
        Ok(())
    } else if leader == core.shared.node_id() {
        on_partition(&core, TOPIC, PARTITION.1, (), here).await
    } else {
        partition_client::high_watermark_on(&core, leader, &partition).await.map(drop)
    }
}

/// Fails unless the controller agrees that the topic does not exist. This broker's metadata may lag.
async fn confirm_absence(core: Rc<Core>) -> Result<(), ErrorCode> {
    let topic = CreatableTopic::default().with_name(TopicName(text(TOPIC)));
    let topics = vec![topic.with_num_partitions(1).with_replication_factor(1)];
    let request = CreateTopicsRequest::default().with_topics(topics).with_validate_only(true);
    let response = timeout(CONTROLLER_TIMEOUT, core.shared.controller.ask(request)).await;
    let result = response.ok().and_then(|mut it| it.topics.pop());
    match check(result.ok_or(ErrorCode::RequestTimedOut)?.error_code) {
        Err(code @ (ErrorCode::TopicAlreadyExists | ErrorCode::NotController)) => Err(code),
        _ => Ok(()),
    }
}
