//! Four stock producers on their defaults send keyed records as fast as the brokers take them.

use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Measures;
use super::rig::{Rig, Size};
use crate::bench::broker::Kind;
use crate::bench::{Options, java};

/// A quarter of the usual volume, which stock clients can fill from two CPUs.
const SMALL: Size = (4, 30, 720);
const TOPIC: &str = "stock";
const PRODUCERS: usize = 4;
const VALUE_BYTES: usize = 1024;

#[derive(Clone, Copy)]
pub(super) enum Producer {
    Java,
    Librdkafka,
}

/// Killed when dropped.
struct Running(Child);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.kill().and_then(|()| self.0.wait()).ok();
    }
}

impl Producer {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Java => "Java",
            Self::Librdkafka => "librdkafka",
        }
    }

    fn start(self, bootstrap: &str) -> Result<Running> {
        let (mut command, arguments) = match self {
            Self::Java => (
                java::command("org.apache.kafka.tools.ProducerPerformance")?,
                format!(
                    "--bootstrap-server {bootstrap} --topic {TOPIC} --record-size {VALUE_BYTES} \
                     --num-records 100000000 --throughput -1 --key-distribution random \
                     --record-key-range 1000000"
                ),
            ),
            Self::Librdkafka => (Command::new("kcat"), format!("-P -K: -b {bootstrap} -t {TOPIC}")),
        };
        command.args(arguments.split(' ')).stdin(Stdio::piped()).stdout(Stdio::null());
        let mut running = Running(command.spawn().context(self.name())?);
        if let (Self::Librdkafka, Some(mut input)) = (self, running.0.stdin.take()) {
            let line = |_| format!("{}:{}\n", fastrand::u32(..1_000_000), "x".repeat(VALUE_BYTES));
            let lines = String::from_iter((0..10_000).map(line));
            std::thread::spawn(move || while input.write_all(lines.as_bytes()).is_ok() {});
        }
        Ok(running)
    }
}

pub(super) fn saturate(
    options: &Options,
    kind: Kind,
    producer: Producer,
    (partitions, nodes): (i32, u16),
) -> Result<Measures> {
    let rig = Rig::start(options, kind, (nodes, SMALL), &[])?;
    let count = i32::from(nodes);
    rig.create(
        TOPIC,
        partitions,
        |index| (index..index + count).map(|it| it % count + 1).collect(),
        &[],
    )?;
    let start = |_| producer.start(&rig.brokers[0].bootstrap());
    let mut producers = (0..PRODUCERS).map(start).collect::<Result<Vec<_>>>()?;
    let [warm_up, window] = match (producer, nodes) {
        _ if options.is_quick => [8, 8],
        // These producers keep 400 MB in flight, and the high watermarks lag by a varying part of that.
        (Producer::Librdkafka, 3) => [30, 60],
        _ => [12, 20],
    }
    .map(Duration::from_secs);
    std::thread::sleep(warm_up);
    let (before, start) = (rig.records(TOPIC, partitions)?, Instant::now());
    let (after, [bytes, operations]) = rig.measure(nodes.into(), || {
        std::thread::sleep(window);
        rig.records(TOPIC, partitions)
    })?;
    let rate = (after - before) * VALUE_BYTES as f64 / start.elapsed().as_secs_f64();
    for running in &mut producers {
        ensure!(running.0.try_wait()?.is_none(), "a producer has ended");
    }
    rig.router.all_in_sync()?;
    let limits = rig.volumes[0].limits();
    Ok(vec![
        ("rate", rate / 1e6),
        ("bandwidth", 100.0 * rate / limits[0]),
        ("amplification", bytes / rate),
        ("operations", 100.0 * operations / limits[1]),
    ])
}
