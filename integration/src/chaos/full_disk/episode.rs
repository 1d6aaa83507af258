//! The steps and checks of a cell.
//!
//! The disks fill twice. The first round has no restart, which could hide a state that does not
//! heal. The second kills the full nodes, and depends on the reserves that the first must restore.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use super::background::{Actor, Background};
use super::cause::Cause;
use super::feed::Feed;
use super::filling::Filling;
use super::load::{Load, progress};
use super::small_cluster::LIMIT;
use super::transactor::Transactor;
use super::{Figures, Producer, RESUME_LIMIT, SmallCluster};
use crate::harness::wait_for;
use crate::wire::router::Router;

/// A debug build on a busy machine fills a disk slowly.
const FILL_LIMIT: Duration = Duration::from_secs(180);
/// How long the disks stay full before the checks, so that the brokers' periodic writes meet them.
const FULL_FOR: Duration = Duration::from_secs(3);
/// How long the cause may stay just above the low-space mark before a foreign file takes the rest.
const STUCK_FOR: Duration = Duration::from_secs(2);
/// The longest time for which a partition may be unreadable while its nodes run.
const READ_PAUSE_MAX: Duration = Duration::from_secs(10);
/// A full follower delays acks=all for this long at most. The default would only lengthen a cell.
const SETTINGS: [(&str, &str); 1] = [("replica.lag.time.max.ms", "4000")];
const RECORD_BYTES: usize = 100;

/// A cell in progress.
pub(super) struct Episode<'a> {
    nodes: &'a mut SmallCluster,
    cause: Cause,
    load: Load,
    feed: Option<Feed>,
    /// Has a transaction open while the disks fill.
    open: Transactor,
    /// The stopped floods of earlier rounds.
    floods: Vec<Background>,
    figures: Figures,
}

impl Episode<'_> {
    /// Starts the nodes and runs both rounds.
    pub(super) fn run(mut nodes: SmallCluster, cause: Cause) -> Result<Figures> {
        let figures = Episode::start(&mut nodes, cause).and_then(|mut episode| {
            episode.round(1, false).context("without a restart")?;
            episode.round(2, true).context("with kill -9")?;
            episode.verify_replicas().context("at the end")
        });
        figures.or_else(|error| bail!("{error:#}; {}", nodes.evidence()))
    }

    fn start(nodes: &mut SmallCluster, cause: Cause) -> Result<Episode<'_>> {
        nodes.configure(&SETTINGS);
        let feed = if cause == Cause::Replication {
            Some(Feed::replicated(nodes)?)
        } else if cause == Cause::Mirror {
            Some(Feed::mirrored(nodes)?)
        } else {
            nodes.cluster().start_all();
            None
        };
        let load = Load::start(nodes)?;
        {
            let has_progressed = progress(load.all());
            nodes.observe(LIMIT, |_| has_progressed())?;
        }
        let (open, figures) = (Transactor::new(1), Figures::default());
        Ok(Episode { nodes, cause, load, feed, open, floods: Vec::new(), figures })
    }

    fn round(&mut self, round: i32, kills: bool) -> Result<()> {
        let (spare, late) = (format!("spare{round}"), format!("late{round}"));
        self.nodes.create(&spare, &[&self.nodes.ids()], &[])?;
        let mut producer = Producer::new(&spare, 0, RECORD_BYTES);
        self.nodes.write(LIMIT, |router| producer.send(router))?;
        while !self.open.is_open() {
            let step = self.nodes.write(LIMIT, |router| self.open.step(router));
            step.context("opening a transaction")?;
        }

        let mut filling = Filling::start(self.nodes, self.cause, round)?;
        self.await_full(&filling)?;
        if let Some(error) = wait_for(FULL_FOR, || self.check(&filling).err()) {
            return Err(error);
        }
        self.check_service().context("while full")?;
        if kills {
            self.kill(&filling)?;
        }
        self.end_transaction_while_full().context("ending a transaction while full")?;
        self.nodes.kelda(&format!("topic delete {spare}")).context("deleting a topic")?;
        match self.cause {
            Cause::GreedyProgram => self.nodes.await_no_segments(&spare)?,
            _ => self.nodes.await_removal(&spare)?,
        }
        self.nodes.create(&late, &[&self.nodes.ids()], &[])?;
        self.await_full(&filling)?;
        self.figures.acknowledged += filling.stop(self.nodes).context("reading the bulk topic")?;

        filling.remedy(self.nodes).context("the remedy")?;
        self.await_resumption(&late).context("after the remedy")?;
        self.floods.extend(filling.into_flood());
        self.recover().context("after the clients resumed")
    }

    /// Fails if a node exited, or a client got an error that is not retriable.
    fn check(&mut self, filling: &Filling) -> Result<()> {
        self.nodes.check_running()?;
        self.load.all().chain(filling.flood()).try_for_each(Background::check)
    }

    /// Waits until the cause can take no more, and a producer gets KAFKA_STORAGE_ERROR.
    fn await_full(&mut self, filling: &Filling) -> Result<()> {
        let is_rejected = |load: &Load| load.local.iter().any(Background::has_storage_error);
        let mut near_since = None;
        let mut attempt = || {
            self.check(filling)?;
            filling.refill(self.nodes)?;
            if is_rejected(&self.load) {
                return Ok(filling.is_complete());
            }
            let near = filling.nearly_full(self.nodes)?;
            near_since = (!near.is_empty()).then(|| near_since.unwrap_or_else(Instant::now));
            if near_since.is_some_and(|since| since.elapsed() > STUCK_FOR) {
                return near.iter().try_for_each(|it| filling.close_gap(it)).map(|()| false);
            }
            self.feed.as_mut().map_or(Ok(()), Feed::add).map(|()| false)
        };
        let ended =
            wait_for(FILL_LIMIT, || attempt().map(|is_full| is_full.then_some(())).transpose());
        ended.unwrap_or_else(|| {
            let clients = self.load.local.iter().chain(filling.flood());
            bail!(
                "writes are not rejected: {:?}",
                Vec::from_iter(clients.map(Background::describe))
            )
        })
    }

    /// Checks what a full cluster must still do.
    fn check_service(&mut self) -> Result<()> {
        let (router, load) = (self.nodes.router(), &self.load);
        // The transactions are left out, because their markers may wait for space.
        for client in load.producers().chain([&load.committer]) {
            self.nodes.observe(READ_PAUSE_MAX, |_| client.verify(&router))?;
        }
        if self.cause == Cause::Replication {
            let has_progressed = progress(&load.replicated);
            self.nodes
                .observe(RESUME_LIMIT, |_| has_progressed())
                .context("two nodes have room")?;
        }
        Ok(())
    }

    fn check_read_pause(&mut self) -> Result<()> {
        let pause = self.load.consumer.take_longest_pause();
        ensure!(
            pause <= READ_PAUSE_MAX,
            "{pause:?} without a read: {}",
            self.load.consumer.describe()
        );
        self.figures.read_pause = self.figures.read_pause.max(pause);
        Ok(())
    }

    /// Kills and starts the last node, and then all nodes at once if there are several.
    fn kill(&mut self, filling: &Filling) -> Result<()> {
        let ids = self.nodes.ids();
        let mut groups = vec![&ids[ids.len() - 1..], &ids[..]];
        groups.dedup();
        // An election needs space, and this program takes the whole ballast.
        groups.truncate(if self.cause == Cause::GreedyProgram { 1 } else { 2 });
        for group in groups {
            self.await_full(filling)?;
            self.check_read_pause()?;
            let mut free = (u64::MAX, u64::MAX);
            for id in group {
                let volume = self.nodes.volume(*id);
                free = (free.0.min(volume.free_bytes()?), free.1.min(volume.free_inodes()?));
                self.nodes.cluster().node(*id).freeze();
            }
            self.figures.free_at_kill = free;
            group.iter().for_each(|id| self.nodes.cluster().node(*id).kill());
            self.nodes.start_nodes(group)?;
            self.check_service().with_context(|| format!("after the start of {group:?}"))?;
            // Nobody can read from a node that is down.
            self.load.consumer.take_longest_pause();
        }
        Ok(())
    }

    /// Commits the open transaction from the reserve, unless another program has taken that.
    fn end_transaction_while_full(&mut self) -> Result<()> {
        if self.cause.is_foreign() {
            return Ok(());
        }
        self.nodes.write(RESUME_LIMIT, |router| self.open.step(router))?;
        // In a cluster, the marker waits for the followers that are paused.
        if self.nodes.ids().len() == 1 {
            self.nodes.observe(RESUME_LIMIT, |nodes| self.open.verify(&nodes.router()))?;
        }
        Ok(())
    }

    /// Waits for every client, and for the first record of the topic that was created while full.
    fn await_resumption(&mut self, late: &str) -> Result<()> {
        let (start, has_progressed) = (Instant::now(), progress(self.load.all()));
        let mut producer = Producer::new(late, 0, RECORD_BYTES);
        self.nodes.write(RESUME_LIMIT, |router| producer.send(router))?;
        self.nodes.observe(RESUME_LIMIT.saturating_sub(start.elapsed()), |_| has_progressed())?;
        let resumed = start.elapsed();
        ensure!(resumed <= RESUME_LIMIT, "the clients resumed only after {resumed:?}");
        self.figures.resumed.push(resumed);
        Ok(())
    }

    /// Empties the disks for the next round, and waits until the cluster is healthy.
    fn recover(&mut self) -> Result<()> {
        for id in self.nodes.ids() {
            self.nodes.volume(id).remove_foreign_files()?;
        }
        if self.open.is_open() {
            self.nodes.write(RESUME_LIMIT, |router| self.open.step(router))?;
        }
        self.nodes.cluster().await_healthy()?;
        self.verify()?;
        self.check_read_pause()
    }

    /// Reads back what the load, the feed and the open transaction wrote, and counts those writes.
    fn verify(&mut self) -> Result<u64> {
        self.load.all().try_for_each(Background::check)?;
        self.nodes.observe(LIMIT, |nodes| {
            let router = nodes.router();
            let clients = self.load.all().map(|it| it.verify(&router));
            let feed = self.feed.iter().map(|it| it.verify(&router));
            clients.chain(feed).chain([self.open.verify(&router)]).sum()
        })
    }

    /// Makes each node the leader in turn, so that the reads cover every replica.
    fn verify_replicas(mut self) -> Result<Figures> {
        let mut acknowledged = 0;
        for id in self.nodes.ids() {
            let router = Router::new(vec![self.nodes.cluster().node(id).address()]);
            self.nodes.write(LIMIT, |_| router.lead_all(id))?;
            let leads = || format!("node {id} leads");
            acknowledged = self.verify().with_context(leads)?;
            for flood in &self.floods {
                let verified = self.nodes.observe(LIMIT, |_| flood.verify(&router));
                acknowledged += verified.with_context(leads)?;
            }
        }
        self.figures.acknowledged += acknowledged;
        Ok(self.figures)
    }
}
