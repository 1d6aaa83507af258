//! The course of a run with two clusters: a mirror under faults on both sides, perhaps an unclean
//! election at the source, and then a promotion with a return, a failover with a resync of either
//! side, or a source that deletes records before they are copied.

pub(super) mod chain;
mod clients;
pub(super) mod coordinator;
mod reader;
mod site;

use std::rc::Rc;
use std::time::Duration;

use controller::mirror::{Cause, Change, Phase, Risk};
use kafka_protocol::messages::ElectLeadersRequest;
use kelda_client::mirror::{CopyState, MirrorStatus};
use protocol_compat::ids::PartitionIndex;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::sleep;

use self::clients::{Clients, INPUT, Ledger, OUTPUT, PARTITIONS};
use self::reader::Reader;
use self::site::Site;
use super::checks::{eventually, within};
use super::client::{Client, TIMEOUT_MS, ensure};
use super::cluster::Cluster;
use super::node::Stop;
use super::os::network::Partition;
use super::random;
use super::scenario::await_health;
use super::workload::UNCLEAN;

/// Longer than a copier waits for a shorter source to turn out as an outdated leader.
const STOP_LIMIT: Duration = Duration::from_secs(90);
const PATIENCE_MS: u64 = 30_000;

/// The standby's own reader has offsets that the source lacks.
fn promotion(timeout_ms: u64) -> Change {
    let accepts = [Risk::GroupOffsets, Risk::MissingRecords].into();
    Change::Promote { topics: None, quiet_ms: 1500, timeout_ms, allows_expiry: false, accepts }
}

struct Run {
    source: Rc<Site>,
    mirror: Rc<Site>,
    ledger: Rc<Ledger>,
}

/// Returns the number of acknowledged records.
pub(super) async fn two_clusters() -> usize {
    let run = Run::start().await;
    let mut clients = Clients::start(&run.source, &run.ledger);
    random::pause(0..2000).await;
    run.mirror.create_link().await;
    run.faults().await;
    if random::one_in(3) {
        clients.stop().await;
        run.unclean_election().await;
        clients = Clients::start(&run.source, &run.ledger);
    }
    run.heal().await;
    run.mirror.await_state(CopyState::Copying).await;
    run.faults().await;
    if random::one_in(8) {
        run.overtake(clients).await;
    } else if random::one_in(2) {
        run.promote(clients).await;
        run.go_back().await;
    } else {
        run.fail_over(clients).await;
        if random::one_in(2) {
            run.follow(&run.source, &run.mirror).await;
        } else {
            // The source's open transaction times out.
            sleep(Duration::from_secs(random::pick(&[0, 5]))).await;
            run.source.create_link().await;
            run.follow(&run.mirror, &run.source).await;
        }
    }
    run.ledger.len()
}

/// Runs `fault` on a cluster that copies its source, or that `writes_back`. Both must end up equal.
pub(super) async fn beside(writes_back: bool, fault: impl AsyncFnOnce(&Rc<Cluster>)) -> usize {
    let run = Run::start().await;
    let write = async |site| {
        eventually("no service", async || clients::write(site, &run.ledger, (OUTPUT, 0)).await)
            .await;
    };
    run.mirror.create_link().await;
    write(&run.source).await;
    run.await_copy(&run.source, &run.mirror).await;
    let (mut original, mut copy) = (&run.source, &run.mirror);
    if writes_back {
        run.mirror.insist(promotion(PATIENCE_MS)).await;
        run.mirror.await_state(CopyState::Writable).await;
        run.mirror
            .insist(Change::Return { is_final: false, topics: None, translates: false })
            .await;
        (original, copy) = (copy, original);
    }
    write(original).await;
    fault(&run.mirror.cluster).await;
    write(original).await;
    run.await_equal((original, copy)).await;
    run.ledger.len()
}

impl Run {
    async fn start() -> Rc<Self> {
        let run = Rc::new(Self {
            source: Site::start(0, 1),
            mirror: Site::start(1, 0),
            ledger: Rc::default(),
        });
        run.heal().await;
        run.source.create_topics().await;
        run
    }

    async fn heal(&self) {
        await_health(&self.source.cluster).await;
        await_health(&self.mirror.cluster).await;
    }

    fn disconnect(&self) -> Vec<Partition> {
        self.source.machines().map(|it| Partition::new(it, self.mirror.machines())).collect()
    }

    /// Injects faults on both sides, while a consumer of the mirror looks at the pipeline's offset.
    async fn faults(self: &Rc<Self>) {
        let mut running = JoinSet::new();
        for _ in 0..random::within(1..5) {
            running.spawn_local(Rc::clone(self).fault());
        }
        while !running.is_empty() {
            random::pause(100..700).await;
            // A read may fail under the faults.
            let _ = clients::check_pipeline(&self.mirror, false).await;
            running.try_join_next();
        }
    }

    async fn fault(self: Rc<Self>) {
        random::pause(0..2000).await;
        let site = if random::one_in(2) { &self.source } else { &self.mirror };
        let (node, kind) = (random::pick(&site.cluster.nodes), random::within(0..8));
        let (machine, duration) = (node.machine.id, random::pause(100..5000));
        tracing::info!(machine, kind, "SIM mirror fault");
        let _held: Box<dyn std::any::Any> = match kind {
            0 | 1 => Box::new(
                node.stop(random::pick(&[Stop::Kill, Stop::Terminate, Stop::PowerLoss])).await,
            ),
            // The other cluster still reaches it, and gets outdated metadata.
            2 => Box::new(Partition::new(machine, site.machines())),
            3 | 4 => Box::new(Partition::new(
                machine,
                self.source
                    .machines()
                    .chain(self.mirror.machines())
                    .filter(|it| !site.machines().any(|own| own == *it)),
            )),
            5 => Box::new(node.machine.conditions.flaky_network.hold()),
            6 => Box::new(node.machine.conditions.slow_disk.hold()),
            _ => Box::new(self.disconnect()),
        };
        duration.await;
    }

    /// The source loses records that the mirror has, and may write others at their offsets.
    async fn unclean_election(&self) {
        tracing::info!("SIM unclean election");
        self.heal().await;
        let (cluster, index) = (&self.source.cluster, PartitionIndex(0));
        let partition = || {
            let image = cluster.metadata.image();
            image
                .topics()
                .by_name(UNCLEAN)
                .and_then(|it| it.partition(index))
                .cloned()
                .expect("a partition")
        };
        let leader = partition().leader.expect("a leader");
        let follower = *partition().replicas.iter().find(|id| **id != leader).expect("a follower");
        let absence = cluster.node(follower).stop(Stop::Kill).await;
        let write = async |count| {
            for _ in 0..count {
                eventually("no service", async || {
                    clients::write(&self.source, &Ledger::default(), (UNCLEAN, 0)).await
                })
                .await;
            }
        };
        write(random::within(1..30)).await;
        self.await_equal((&self.source, &self.mirror)).await;
        let copy = self.mirror.log((UNCLEAN, 0)).await;
        let cut = self.disconnect();
        let down = cluster.node(leader).stop(Stop::Kill).await;
        drop(absence);
        let request =
            ElectLeadersRequest::default().with_election_type(1).with_topic_partitions(None);
        eventually("an unclean election does not help", async || {
            Client::new(cluster).call_any(2, &request.clone().with_timeout_ms(TIMEOUT_MS)).await?;
            ensure!(partition().leader == Some(follower), "no election");
            Ok(())
        })
        .await;
        drop(down);
        write(random::pick(&[0, 40, 40, 40])).await;
        drop(cut);
        within(STOP_LIMIT, "the mirror does not stop", async || {
            let status = self.mirror.status().await?;
            assert!(
                self.mirror.try_log((UNCLEAN, 0)).await? == copy,
                "the copy is spliced or truncated"
            );
            ensure!(
                status.partitions().any(|(_, it)| it.state == CopyState::Stopped),
                "{status:?}"
            );
            Ok(())
        })
        .await;
        let reader = Reader::at_end(&self.mirror, (UNCLEAN, 0)).await;
        self.mirror.resync(&[UNCLEAN]).await;
        self.await_equal((&self.source, &self.mirror)).await;
        reader.check(&self.mirror).await;
    }

    /// Runs two faults, and returns when they have ended.
    async fn two_faults(self: &Rc<Self>) {
        let mut running = JoinSet::new();
        (0..2).for_each(|_| drop(running.spawn_local(Rc::clone(self).fault())));
        running.join_all().await;
    }

    /// The source deletes records that the copy lacks, often with the marker of an open transaction.
    async fn overtake(self: &Rc<Self>, clients: Clients) {
        tracing::info!("SIM overtake");
        self.heal().await;
        clients.await_pipeline().await;
        random::pause(0..700).await;
        let cut = self.disconnect();
        clients.await_pipeline().await;
        self.mirror.expect_truncation();
        for place in [(OUTPUT, 0), (OUTPUT, 1)] {
            eventually("no service", async || {
                let start = self.source.delete_records(place).await?;
                for site in [&self.source, &self.mirror] {
                    site.starts.borrow_mut().insert(place, start);
                }
                Ok(())
            })
            .await;
        }
        drop(cut);
        self.two_faults().await;
        clients.stop().await;
        self.await_copy(&self.source, &self.mirror).await;
    }

    async fn await_copy(&self, original: &Site, copy: &Site) {
        self.heal().await;
        copy.await_state(CopyState::Copying).await;
        self.await_equal((original, copy)).await;
        copy.await_equal_replicas().await;
    }

    async fn await_equal(&self, (original, copy): (&Site, &Site)) {
        eventually("the copy differs", async || {
            for partition in PARTITIONS {
                let (ours, theirs) =
                    (copy.try_log(partition).await?, original.try_log(partition).await?);
                ensure!(
                    ours == theirs,
                    "{partition:?} has {} records in place of {}",
                    ours.len(),
                    theirs.len()
                );
            }
            Ok(())
        })
        .await;
    }

    async fn promote(self: &Rc<Self>, clients: Clients) {
        tracing::info!("SIM promotion");
        self.heal().await;
        // The copy lags when the promotion begins, and the clients stop only later.
        let cut = self.disconnect();
        random::pause(0..3000).await;
        let (required, run) = (self.ledger.len(), Rc::clone(self));
        drop(cut);
        let background = spawn_local(async move {
            random::pause(0..3000).await;
            clients.stop().await;
            run.faults().await;
        });
        within(STOP_LIMIT, "no promotion succeeds", async || {
            let status = self.mirror.status().await?;
            if status.topics.first().is_some_and(|it| it.phase == Phase::Promoted) {
                return Ok(());
            }
            self.mirror.change(&promotion(3000)).await?;
            Err(format!("{status:?}").into())
        })
        .await;
        background.await.expect("no panic");
        self.heal().await;
        let lost = self.ledger.missing_in(&self.mirror).await;
        assert!(lost.iter().all(|it| it.number >= required), "a promotion loses {lost:?}");
        // A client that was silent for the quiet time may have written later, which must be reported.
        eventually("late records are not reported", async || {
            let status = self.mirror.status().await?;
            for partition in PARTITIONS {
                let is_late =
                    self.source.try_log(partition).await? != self.mirror.try_log(partition).await?;
                let mut topic = status.topics.iter().filter(|it| it.name == partition.0);
                ensure!(!is_late || topic.any(|it| it.late_records.is_some()), "{status:?}");
            }
            Ok(())
        })
        .await;
    }

    /// Works on the promoted cluster, returns to the source, and works there again.
    async fn go_back(self: &Rc<Self>) {
        let status = self.mirror.await_state(CopyState::Writable).await;
        let has_late_records = status.topics.iter().any(|it| it.late_records.is_some());
        if has_late_records || self.source.ends().await != self.mirror.ends().await {
            return;
        }
        let clients = Clients::start(&self.mirror, &self.ledger);
        if random::one_in(2) {
            self.mirror
                .insist(Change::Return { is_final: false, topics: None, translates: false })
                .await;
        }
        self.faults().await;
        self.heal().await;
        clients.await_pipeline().await;
        clients.stop().await;
        tracing::info!("SIM return");
        self.mirror
            .insist(Change::Return { is_final: true, topics: None, translates: false })
            .await;
        self.faults().await;
        self.heal().await;
        if !self.await_return().await {
            return self.cancel_return().await;
        }
        self.await_equal((&self.mirror, &self.source)).await;
        let clients = Clients::start(&self.source, &self.ledger);
        clients.await_pipeline().await;
        clients.stop().await;
        self.await_equal((&self.source, &self.mirror)).await;
        eventually("no service", async || clients::check_pipeline(&self.source, true).await).await;
        assert_eq!(self.ledger.missing_in(&self.source).await, [], "a return loses records");
    }

    /// False if the return has stopped. That needs a marker which the source's coordinator has
    /// written twice after a failure, as Kafka's does.
    async fn await_return(&self) -> bool {
        let mut has_returned = false;
        eventually("the return neither ends nor has a reason to stop", async || {
            let status = self.mirror.status().await?;
            has_returned = status.partitions().all(|(_, it)| it.state == CopyState::Copying);
            let mut is_explained = has_returned;
            for (topic, it) in status.partitions().filter(|(_, it)| it.state == CopyState::Stopped)
            {
                let place = (OUTPUT, it.partition);
                is_explained = topic.name == OUTPUT
                    && self.source.has_double_marker(&self.mirror, place).await?;
                ensure!(is_explained, "{status:?}");
            }
            ensure!(is_explained, "{status:?}");
            Ok(())
        })
        .await;
        has_returned
    }

    /// The operator stays, and has lost nothing.
    async fn cancel_return(&self) {
        tracing::info!("SIM cancelled return");
        self.mirror.insist(Change::CancelReturn { topics: None }).await;
        // The topics that have not stopped may have returned already.
        eventually("returned topics are not promoted again", async || {
            let status = self.mirror.status().await?;
            if status.topics.iter().any(|it| it.phase == Phase::Mirroring) {
                self.mirror.change(&promotion(PATIENCE_MS)).await?;
            }
            ensure!(status.topics.iter().all(|it| it.phase == Phase::Promoted), "{status:?}");
            Ok(())
        })
        .await;
        self.mirror.await_state(CopyState::Writable).await;
        let clients = Clients::start(&self.mirror, &self.ledger);
        clients.await_pipeline().await;
        clients.stop().await;
        eventually("no service", async || clients::check_pipeline(&self.mirror, true).await).await;
        assert_eq!(self.ledger.missing_in(&self.mirror).await, [], "a return loses records");
    }

    async fn fail_over(self: &Rc<Self>, clients: Clients) {
        tracing::info!("SIM failover");
        self.heal().await;
        // One leader lags more than the others.
        let lagging = Partition::new(
            random::pick(&self.mirror.cluster.nodes).machine.id,
            self.source.machines(),
        );
        random::pause(0..4000).await;
        let cut = self.disconnect();
        random::pause(0..2000).await;
        clients.stop().await;
        let mut report = MirrorStatus::default();
        eventually("no report", async || {
            report = self.mirror.status().await?;
            ensure!(
                report.partitions().all(|(_, it)| it.state != CopyState::Offline),
                "{report:?}"
            );
            Ok(())
        })
        .await;
        self.mirror.insist(Change::Failover).await;
        self.mirror.await_state(CopyState::Writable).await;
        for lost in self.ledger.missing_in(&self.mirror).await {
            let mut reported = report.partitions().filter(|(topic, it)| {
                topic.name == lost.partition.0 && it.partition == lost.partition.1
            });
            let cut = reported.next().map(|(_, it)| it.high_watermark);
            assert!(cut <= Some(lost.offset), "the failover's report hides the loss of {lost:?}");
        }
        for partition in PARTITIONS {
            let (copy, original) =
                (self.mirror.log(partition).await, self.source.log(partition).await);
            let is_prefix = copy
                .iter()
                .zip(&original)
                .all(|(a, b)| (a.offset, &a.value) == (b.offset, &b.value));
            assert!(is_prefix, "the copy of {partition:?} is no prefix of its source");
        }
        // Only the report still names an output that the offsets have passed over.
        let is_awaited = !report.topics_with(|it| *it == Cause::Unawaited).contains(OUTPUT);
        let check_pipeline = async || match is_awaited {
            true => clients::check_pipeline(&self.mirror, false).await,
            false => Ok(()),
        };
        eventually("no service", &check_pipeline).await;
        let ledger = Rc::default();
        let clients = Clients::start(&self.mirror, &ledger);
        clients.await_pipeline().await;
        clients.stop().await;
        eventually("no service", &check_pipeline).await;
        assert_eq!(
            ledger.missing_in(&self.mirror).await,
            [],
            "records are dropped after a failover"
        );
        drop((lagging, cut));
    }

    /// After a failover, `copy` sets its tail aside and follows `original`.
    async fn follow(self: &Rc<Self>, original: &Rc<Site>, copy: &Site) {
        tracing::info!("SIM resync");
        let reader = Reader::at_end(copy, (INPUT, 0)).await;
        copy.resync(&[INPUT, OUTPUT, UNCLEAN]).await;
        let clients = Clients::start(original, &Rc::default());
        if random::one_in(4) {
            // The operator changes their mind at any step of the resync.
            random::pause(0..3000).await;
            copy.insist(Change::Failover).await;
            copy.await_state(CopyState::Writable).await;
            reader.check(copy).await;
            copy.resync(&[INPUT, OUTPUT, UNCLEAN]).await;
        }
        self.two_faults().await;
        clients.stop().await;
        self.await_copy(original, copy).await;
        reader.check(copy).await;
    }
}
