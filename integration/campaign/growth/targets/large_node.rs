//! One node with many more partitions than file descriptors.

use std::collections::BTreeSet;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::Broker;
use integration::wire::batch::read;
use integration::wire::router::success;

use super::Measured;
use crate::growth::counts::figure;
use crate::growth::meter::Meter;
use crate::growth::options::Options;
use crate::growth::partitions::{self, LIMIT, Partitions, TOPIC_MAX};
use crate::growth::rig::{self, PATIENT};
use crate::growth::sampler::settle;

const DESCRIPTORS: u32 = 4096;
/// The time that the checkpoints after the last write get.
const REST: Duration = Duration::from_secs(6);
const IDLE: Duration = Duration::from_secs(10);

fn read_each(node: &Broker, all: &Partitions) -> Result<()> {
    let mut client = node.connect().with_patience(LIMIT)?;
    for topic in all.clone() {
        let mut request = partitions::fetch(&partitions::start_offsets(&[topic].into()));
        // A response may hold only its share of the descriptors.
        while !request.topics[0].partitions.is_empty() {
            let response = client.try_call(12, &request)?;
            let mut served = BTreeSet::new();
            for partition in response.responses.into_iter().flat_map(|topic| topic.partitions) {
                success("Fetch", partition.error_code)?;
                if !read(&partition.records.unwrap_or_default()).1.is_empty() {
                    served.insert(partition.partition_index);
                }
            }
            ensure!(!served.is_empty(), "no partition returned its record");
            request.topics[0].partitions.retain(|it| !served.contains(&it.partition));
        }
    }
    Ok(())
}

/// The node is not idle until it has written its deferred appends.
fn await_segments(node: &Broker, all: &Partitions) -> Result<()> {
    for (topic, indexes) in all {
        for index in indexes {
            let segment = node.data().join(format!("{topic}-{index}/{:020}.log", 0));
            partitions::retry(|| {
                ensure!(segment.metadata()?.len() > 0, "{} is empty", segment.display());
                Ok(())
            })?;
        }
    }
    Ok(())
}

fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<(T, String)> {
    let start = Instant::now();
    Ok((work()?, figure(start.elapsed().as_secs_f64())))
}

pub(super) fn run(options: &Options) -> Result<Vec<Measured>> {
    let mut cluster = rig::configure(1, &[&PATIENT]);
    cluster.node(1).set_descriptor_limit(DESCRIPTORS);
    cluster.start_all();
    let (router, meter) = (rig::router(&cluster.nodes)?, Meter::of(&cluster.nodes));
    let size = options.size(100_000);
    let (all, created) = timed(|| partitions::create(&router, size, TOPIC_MAX, &[&[1]]))?;
    println!("  created the partitions in {created} s");
    let write = |topic| partitions::write(&router, [topic].into(), -1);
    let ((), written) = timed(|| all.clone().into_iter().try_for_each(write))?;
    println!("  wrote to each in {written} s");
    let ((), drained) = timed(|| await_segments(&cluster.nodes[0], &all))?;
    let ((), read) = timed(|| read_each(&cluster.nodes[0], &all))?;
    sleep(REST);
    settle(&meter)?;
    let (before, start) = (meter.cpu()?, Instant::now());
    sleep(IDLE);
    let idle = (meter.cpu()? - before).div_duration_f64(start.elapsed()) * 100.0;
    let megabytes = |name| meter.sum("status", name).map(|kib| kib * 1024.0 / 1e6);
    let detail = format!(
        "peak {} MB; {} partitions created in {created} s, each written in {written} s and read \
         in {read} s",
        figure(megabytes("VmHWM")?),
        figure(size.into()),
    );
    let resident = megabytes("VmRSS")?;
    rig::remove(cluster);
    Ok(vec![
        Measured { value: resident, detail },
        Measured {
            value: idle,
            detail: format!(
                "the mean of {} s, after {drained} s of writing deferred appends",
                IDLE.as_secs()
            ),
        },
    ])
}
