//! Applies a [`Plan`] to a cluster.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use fastrand::Rng;

use super::plan::{Condition, Loss, Outage, Plan};
use crate::chaos::killcluster::faults::{Faults, LOST_PERCENT};
use crate::harness::damage::{Damage, files_in};

fn millis(random: &mut Rng, range: std::ops::Range<u64>) -> Duration {
    Duration::from_millis(random.u64(range))
}

impl Faults {
    /// Injects the faults and ends them. `await_service` waits until writes are acknowledged.
    pub(super) fn inject(
        &mut self,
        plan: &Plan,
        random: &mut Rng,
        topic: &str,
        await_service: impl Fn() -> Result<()>,
    ) -> Result<()> {
        if let Some(fault) = plan.prelude {
            self.make(fault, random.usize(..3), millis(random, 100..500), topic);
        }
        plan.conditions.iter().for_each(|(kind, node)| self.begin(*kind, *node));
        sleep(millis(random, 200..1_800));
        if plan.awaits_failover {
            await_service().context("no failover")?;
        }
        self.take_down(plan, millis(random, 0..400))?;
        if let Some((loss, node)) = plan.loss {
            self.lose(loss, node, random)?;
        }
        for index in &plan.down {
            if plan.awaits_majority && plan.down.last() == Some(index) {
                self.heal_network();
                await_service().context("two intact nodes do not resume service")?;
            }
            let node = &mut self.cluster.nodes[*index];
            node.spawn();
            if plan.interrupted == Some(*index) {
                sleep(millis(random, 5..400));
                node.kill();
                node.spawn();
            }
            sleep(millis(random, 0..400));
        }
        self.heal_network();
        Ok(())
    }

    fn begin(&mut self, condition: Condition, node: usize) {
        let (a, b) = ((node + 1) % 3, (node + 2) % 3);
        let network = || self.network.as_ref().expect("network faults are drawn with a network");
        match condition {
            Condition::Paused => self.cluster.nodes[node].freeze(),
            Condition::Emfile => self.cluster.nodes[node].exhaust_descriptors(),
            Condition::HungDisk => self.disks[node].stall(),
            Condition::Enospc => self.disks[node].fill(),
            Condition::Isolated => network().isolate(node),
            Condition::Muted => [a, b].into_iter().for_each(|to| network().cut(node, to)),
            Condition::Bridge => {
                network().cut(a, b);
                network().cut(b, a);
            }
            Condition::PacketLoss => {
                for (from, to) in [(node, a), (a, node), (node, b), (b, node)] {
                    network().lose(from, to, LOST_PERCENT);
                }
            }
        }
    }

    /// Crashes the plan's nodes and ends all conditions except those of the network.
    fn take_down(&mut self, plan: &Plan, overlap: Duration) -> Result<()> {
        let nodes = &mut self.cluster.nodes;
        for (index, node) in nodes.iter_mut().enumerate() {
            ensure!(node.is_running(), "node {} exited", index + 1);
            if plan.down.contains(&index) {
                node.freeze();
            }
        }
        sleep(overlap);
        // A process cannot exit while it waits for a hung disk.
        for (kind, node) in plan.conditions.iter().rev() {
            match kind {
                Condition::HungDisk => self.disks[*node].go_on(),
                Condition::Enospc => self.disks[*node].make_room(),
                Condition::Emfile => nodes[*node].restore_descriptors(),
                Condition::Paused if !plan.down.contains(node) => nodes[*node].thaw(),
                _ => {}
            }
        }
        let unpowered = if plan.outage == Outage::PowerLoss { &plan.down[..] } else { &[] };
        unpowered.iter().for_each(|node| self.disks[*node].cut());
        plan.down.iter().for_each(|node| nodes[*node].end_anyhow());
        unpowered.iter().for_each(|node| self.disks[*node].restore());
        Ok(())
    }

    fn lose(&self, loss: Loss, node: usize, random: &mut Rng) -> Result<()> {
        let on_disk = self.disks.get(node).map(|disk| disk.path().join("data"));
        let data = on_disk.unwrap_or_else(|| self.cluster.nodes[node].data());
        if loss == Loss::LostDisk {
            return Ok(std::fs::remove_dir_all(data)?);
        }
        let mut files = files_in(&data);
        random.shuffle(&mut files);
        // Most files are indexes, so one segment is always among the damaged files.
        let segment = files.iter().position(|it| it.extension().is_some_and(|end| end == "log"));
        files.swap(0, segment.context("the node has no segment")?);
        for file in files.iter().take(random.usize(1..=6)) {
            if let Some(change) = Damage::ALL[random.usize(..3)].apply(file, random)? {
                eprintln!("  node {}: {}: {change}", node + 1, file.strip_prefix(&data)?.display());
            }
        }
        Ok(())
    }

    fn heal_network(&self) {
        if let Some(network) = &self.network {
            network.heal();
        }
    }
}
