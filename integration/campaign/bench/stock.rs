//! Stock clients on their defaults: keyed records to 100 partitions, with a consumer attached.

use std::fs::File;
use std::io::{BufWriter, Write};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Context, Result, anyhow, ensure};

use super::broker::Broker;
use super::java;
use super::loads::Session;

const RECORDS: u32 = 2_000_000;

fn kcat(broker: &Broker, topic: &str, arguments: &[&str]) -> Result<()> {
    let status = Command::new("timeout")
        .args(["300", "kcat", "-q", "-b", &broker.bootstrap(), "-t", topic])
        .args(arguments)
        .stdout(Stdio::null())
        .status()
        .context("kcat")?;
    ensure!(status.success(), "kcat {arguments:?} ended with {status}");
    Ok(())
}

impl Session<'_> {
    pub(crate) fn keyed_java(&mut self) -> Result<()> {
        let keys = ["--key-distribution", "random", "--record-key-range", "1000000"];
        self.keyed(
            "keyed-java",
            |broker, topic| java::produce(broker, topic, RECORDS.into(), &keys).map(drop),
            |broker, topic| java::consume(broker, topic, RECORDS.into()).map(drop),
        )
    }

    pub(crate) fn keyed_librdkafka(&mut self) -> Result<()> {
        let path = self.options.scratch.join("keyed-records").display().to_string();
        let mut lines = BufWriter::new(File::create(&path)?);
        (0..RECORDS).try_for_each(|key| writeln!(lines, "{key}:{key:0100}"))?;
        lines.into_inner()?.sync_data()?;
        self.keyed(
            "keyed-librdkafka",
            |broker, topic| kcat(broker, topic, &["-P", "-K:", "-l", &path]),
            |broker, topic| kcat(broker, topic, &["-C", "-o", "0", "-c", &RECORDS.to_string()]),
        )
    }

    /// Measures until the consumer has every record. A JVM gets one run to warm up.
    fn keyed(
        &mut self,
        name: &str,
        produce: impl Fn(&Broker, &str) -> Result<()>,
        consume: impl Fn(&Broker, &str) -> Result<()> + Sync,
    ) -> Result<()> {
        let run = |topic: &str| -> Result<(f64, f64)> {
            self.kelda(&["topic", "create", topic, "-p", "100"])?;
            let (start, before) = (Instant::now(), self.broker.cpu_seconds()?);
            std::thread::scope(|scope| {
                let consumer = scope.spawn(|| consume(&self.broker, topic));
                produce(&self.broker, topic)?;
                consumer.join().map_err(|_| anyhow!("the consumer panicked"))?
            })?;
            Ok((start.elapsed().as_secs_f64(), self.broker.cpu_seconds()? - before))
        };
        if self.broker.is_jvm() && !self.options.is_quick {
            run(&format!("{name}-warm-up"))?;
        }
        let (seconds, cpu) = run(name)?;
        self.note(&format!("{name}.rate"), f64::from(RECORDS) / seconds);
        self.note(&format!("{name}.records"), f64::from(RECORDS) / cpu);
        Ok(())
    }
}
