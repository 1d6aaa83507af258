//! A stock producer and group consumer, and what they have seen.
//!
//! Both programs send 100 numbered records a second, to each partition in turn. For each event they
//! print `sent`, `acknowledged` or `read`, the monotonic clock in nanoseconds, the partition, the
//! record's number and its offset.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::chaos::failover::{now, python};
use crate::harness::{eventually, repository, spawn_bound, wait_for};
use crate::wire::router::Router;

pub(super) const PARTITIONS: i32 = 6;
/// The first start downloads and compiles.
const START_LIMIT: Duration = Duration::from_secs(300);
/// Longer than the clients' default timeouts.
const CATCH_UP_LIMIT: Duration = Duration::from_secs(150);

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Library {
    Java,
    Librdkafka,
}

impl Library {
    pub(super) const ALL: [Self; 2] = [Self::Java, Self::Librdkafka];

    /// Also the name of its topic, and of its row in the manual's table of timeouts.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Java => "Java",
            Self::Librdkafka => "librdkafka",
        }
    }

    /// The settings that the manual gives against a vanished zone.
    pub(super) fn manual_settings(self) -> Result<Vec<String>> {
        let manual = fs::read_to_string(repository().join("docs/self-healing.md"))?;
        let (_, section) = manual.split_once("## Client timeouts").context("no client timeouts")?;
        let row = section.lines().find_map(|it| it.strip_prefix(&format!("| {} |", self.name())));
        let row = row.context("the manual has no client timeouts")?;
        Ok(row.split('`').skip(1).step_by(2).map(str::to_owned).collect())
    }
}

#[derive(Clone, Copy, Debug)]
struct Event {
    at: Duration,
    partition: i32,
    number: u64,
    offset: i64,
}

/// The events of a probe, each kind in the order of time.
#[derive(Debug, Default)]
pub(super) struct Events {
    sent: Vec<Event>,
    acknowledged: Vec<Event>,
    read: Vec<Event>,
}

impl Events {
    /// Skips the client's own log, and a line that is still being written.
    fn parse(text: &str) -> Self {
        let mut events = Self::default();
        let mut add = |line: &str| {
            let [kind, at, partition, number, offset] = Vec::from_iter(line.split(' '))[..] else {
                return None;
            };
            let event = Event {
                at: Duration::from_nanos(at.parse().ok()?),
                partition: partition.parse().ok()?,
                number: number.parse().ok()?,
                offset: offset.strip_suffix('\n')?.parse().ok()?,
            };
            match kind {
                "sent" => events.sent.push(event),
                "acknowledged" => events.acknowledged.push(event),
                "read" => events.read.push(event),
                _ => return None,
            }
            Some(())
        };
        text.split_inclusive('\n').for_each(|line| _ = add(line));
        events
    }

    /// The longest time in which a partition got no acknowledgement.
    pub(super) fn write_stall(&self, period: &Range<Duration>) -> Duration {
        longest_gap(&self.acknowledged, period)
    }

    /// The longest time in which the consumer got no new record of a partition.
    pub(super) fn read_stall(&self, period: &Range<Duration>) -> Duration {
        let mut seen = BTreeSet::new();
        let new = self.read.iter().filter(|it| seen.insert((it.partition, it.offset)));
        longest_gap(&Vec::from_iter(new.copied()), period)
    }

    /// The 99th percentile of the time to the acknowledgement, for the records of a period.
    pub(super) fn p99(&self, period: &Range<Duration>) -> Duration {
        let ends = BTreeMap::from_iter(self.acknowledged.iter().map(|it| (it.number, it.at)));
        let latency = |it: &Event| ends.get(&it.number).map_or(Duration::MAX, |end| *end - it.at);
        let mut all =
            Vec::from_iter(self.sent.iter().filter(|it| period.contains(&it.at)).map(latency));
        all.sort_unstable();
        all.get(all.len() * 99 / 100).copied().unwrap_or(Duration::MAX)
    }

    /// Whether the consumer has read a record of each partition that was sent after this time.
    fn has_read_since(&self, then: Duration) -> bool {
        let Some(first) = self.sent.iter().find(|it| it.at > then) else { return false };
        let new = self.read.iter().filter(|it| it.number >= first.number);
        BTreeSet::from_iter(new.map(|it| it.partition)).into_iter().eq(0..PARTITIONS)
    }
}

fn longest_gap(events: &[Event], period: &Range<Duration>) -> Duration {
    let of_partition = |index| {
        let inside = events.iter().filter(|it| it.partition == index && period.contains(&it.at));
        let times = [period.start].into_iter().chain(inside.map(|it| it.at)).chain([period.end]);
        Vec::from_iter(times).windows(2).map(|pair| pair[1].saturating_sub(pair[0])).max()
    };
    (0..PARTITIONS).filter_map(of_partition).max().unwrap_or_default()
}

/// Killed when dropped.
pub(super) struct Probe {
    pub(super) library: Library,
    child: Child,
    output: PathBuf,
}

impl Probe {
    pub(super) fn start(library: Library, settings: &[String], folder: &Path) -> Result<Self> {
        let (program, arguments) = match library {
            Library::Java => ("./java.sh".into(), &["probe", "Probe"][..]),
            Library::Librdkafka => (python()?, &["failover/probe.py"][..]),
        };
        let (mut command, output) = (Command::new(program), folder.join(library.name()));
        command.current_dir(repository().join("integration")).args(arguments);
        command.args([library.name(), &PARTITIONS.to_string()]).args(settings);
        Ok(Self { library, child: spawn_bound(command.env("KELDA_TEST_LOG", &output))?, output })
    }

    fn events(&self) -> Events {
        Events::parse(&String::from_utf8_lossy(&fs::read(&self.output).unwrap_or_default()))
    }

    pub(super) fn await_start(&self) -> Result<()> {
        self.await_new_records(START_LIMIT).map(drop)
    }

    fn await_new_records(&self, limit: Duration) -> Result<Events> {
        let then = now();
        let events = wait_for(limit, || Some(self.events()).filter(|it| it.has_read_since(then)));
        events.with_context(|| format!("{} reads no new records", self.library.name()))
    }

    /// Checks that each acknowledged record is at its offset, and that the consumer has skipped none.
    pub(super) fn finish(self, router: &Router) -> Result<Events> {
        let (events, topic) = (self.await_new_records(CATCH_UP_LIMIT)?, self.library.name());
        drop(self);
        for index in 0..PARTITIONS {
            let (_, log) =
                eventually(|| router.leader(topic, index)?.try_read(topic, index, false))?;
            let log = BTreeMap::from_iter(log.into_iter().map(|it| (it.offset, it.value)));
            let is_own = |it: &&Event| it.partition == index;
            for it in events.acknowledged.iter().chain(&events.read).filter(is_own) {
                let value = log.get(&it.offset).and_then(|value| value.as_deref());
                ensure!(value == Some(it.number.to_string().as_bytes()), "{topic} has lost {it:?}");
            }
            let read = BTreeSet::from_iter(events.read.iter().filter(is_own).map(|it| it.offset));
            ensure!(
                read.iter().eq(log.keys().take(read.len())),
                "{topic}-{index}: records skipped"
            );
        }
        Ok(events)
    }
}

impl Drop for Probe {
    fn drop(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_silent_partition_is_a_stall_and_a_missing_acknowledgement_the_worst_latency() {
        let line = |second: i32, index| {
            let (at, number) = (i64::from(second) * 1_000_000_000, second * PARTITIONS + index);
            let kind = if index == 2 && second > 3 { "%3|log" } else { "acknowledged" };
            format!("sent {at} {index} {number} -1\n{kind} {} {index} {number} 0\n", at + 5)
        };
        let lines =
            (0..10).flat_map(|second| (0..PARTITIONS).map(move |index| line(second, index)));
        let (events, seconds) = (Events::parse(&String::from_iter(lines)), Duration::from_secs);
        assert_eq!(events.write_stall(&(seconds(0)..seconds(10))).as_secs(), 6);
        assert_eq!(events.p99(&(seconds(0)..seconds(4))), Duration::from_nanos(5));
        assert_eq!(events.p99(&(seconds(0)..seconds(5))), Duration::MAX);
    }

    #[test]
    fn the_manual_gives_timeouts_for_each_library() -> Result<()> {
        for library in Library::ALL {
            let settings = library.manual_settings()?;
            assert!(!settings.is_empty() && settings.iter().all(|it| it.contains("timeout")));
        }
        Ok(())
    }
}
