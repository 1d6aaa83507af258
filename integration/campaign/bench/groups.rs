//! Loads of groups: offsets that are committed and loaded again, members that join and leave.

use std::time::Instant;

use super::loads::Session;

const TOPIC: &str = "committed";
/// A million offsets in all.
const GROUPS: usize = 10_000;
const PARTITIONS: &str = "100";

/// How members of a storm agree, and the names of its numbers.
pub(crate) struct Storm {
    protocol: &'static str,
    join: &'static str,
    churn: &'static str,
    cpu: &'static str,
}

pub(crate) const CLASSIC: Storm =
    Storm { protocol: "classic", join: "storm.join", churn: "storm.churn", cpu: "storm.cpu" };

pub(crate) const CONSUMER: Storm = Storm {
    protocol: "consumer",
    join: "consumer-storm.join",
    churn: "consumer-storm.churn",
    cpu: "consumer-storm.cpu",
};

impl Session<'_> {
    /// A thousand members join ten groups at once, then all leave while as many others join, five times: an application that is
    /// deployed anew. Where some stay, how soon those hear of it depends on their own heartbeats more than on the broker.
    pub(crate) fn storm(&mut self, storm: &Storm) -> anyhow::Result<()> {
        let load = ["rebalance", "--protocol", storm.protocol, "--churn", "100"];
        // The first is for the JVM to warm up.
        self.bench(&load)?;
        let found = self.bench(&load)?;
        self.note_from(storm.join, &found, "/storm/seconds")?;
        self.note_from(storm.churn, &found, "/churn/median_seconds")?;
        self.note_from(storm.cpu, &found, "/cpu_seconds")
    }

    /// Groups have committed a million offsets when the broker is killed: how long until all of them are answered again.
    pub(crate) fn committed_offsets(&mut self) -> anyhow::Result<()> {
        let groups = GROUPS.to_string();
        self.kelda(&[
            "bench", "commits", "--once", "--topic", TOPIC, "-g", &groups, "-p", PARTITIONS,
        ])?;
        // Some of them, which lie in all partitions.
        let groups: Vec<_> =
            (0..GROUPS).step_by(20).map(|number| format!("{TOPIC}-{number}")).collect();
        self.broker.kill()?;
        let start = Instant::now();
        self.broker.start()?;
        kelda_tools::bench::wait_until_loaded(&self.broker.bootstrap(), &groups)
            .map_err(|error| anyhow::anyhow!("{error}"))?;
        self.note("offsets.restart", start.elapsed().as_secs_f64());
        Ok(())
    }
}
