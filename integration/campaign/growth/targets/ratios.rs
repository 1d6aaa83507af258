//! Targets that compare two counts on a single node.

use anyhow::{Result, ensure};
use integration::wire::batch::{Batch, Record, now_ms};

use super::Measured;
use crate::growth::counts::{Count, figure};
use crate::growth::dimensions::usual_history;
use crate::growth::history::History;
use crate::growth::operations::{Measure, records};
use crate::growth::options::Options;
use crate::growth::partitions::{self, TOPIC_MAX};
use crate::growth::rig::Rig;
use crate::growth::sampler::{Effort, Sampler};

/// The mean count for one record through a fetch session of this many partitions.
fn through_session(cores: i32, size: i32, count: Count) -> Result<f64> {
    let mut rig = Rig::start(1, cores, usual_history())?;
    rig.idle = partitions::create(&rig.router, size - 1, TOPIC_MAX, &[&[1]])?;
    partitions::end_offsets(&mut rig.connect()?, &rig.idle)?;
    let mut sampler = Sampler::new(rig.meter(), Effort::TARGET)?;
    // Connections go to the cores in turn, and one on the partition's core saves hops. Each round
    // takes three connections, so four rounds cover every placement on four cores.
    let (rounds, mut total) = (cores.min(4), 0.0);
    for _ in 0..rounds {
        total += records::fetch_tail(&mut rig, &mut sampler)?[&count];
        rig.connect()?.try_metadata(12, &[])?;
    }
    Ok(total / f64::from(rounds))
}

pub(super) fn session(options: &Options) -> Result<Vec<Measured>> {
    let size = options.size(19_000);
    let small = through_session(1, 100, Count::CpuUs)?;
    let large = through_session(1, size, Count::CpuUs)?;
    let words = format!("µs with {} partitions", figure(size.into()));
    Ok(vec![Measured::ratio((large, &words), (small, "µs with 100"))?])
}

pub(super) fn wakeups(_: &Options) -> Result<Vec<Measured>> {
    let few = through_session(4, 256, Count::Wakeups)?;
    let many = through_session(64, 256, Count::Wakeups)?;
    let few = (few, "with 4, in a session of 256 partitions");
    Ok(vec![Measured::ratio((many, "with 64 cores"), few)?])
}

pub(super) fn cold_fetch(options: &Options) -> Result<Vec<Measured>> {
    let mut rig = Rig::start(1, 1, usual_history())?;
    let all = partitions::create(&rig.router, options.size(1000), 100, &[&[1]])?;
    let mut client = rig.connect()?;
    partitions::end_offsets(&mut client, &all)?;
    // Each partition gets more than the 1 MiB that the Fetch allows it.
    let batch = Batch::of(vec![Record::value(&"v".repeat(100_000)).at(now_ms())]).bytes();
    for topic in all.clone() {
        let request = partitions::produce(&[topic].into(), 1, batch.clone());
        for _ in 0..11 {
            ensure!(partitions::rejected(&mut client, &request)?.is_empty(), "Produce failed");
        }
    }
    rig.cluster.node(1).stop();
    rig.cluster.node(1).start_again();
    let (mut client, meter) = (rig.connect()?, rig.meter());
    partitions::end_offsets(&mut client, &all)?;
    let before = meter.sum("io", "rchar")?;
    let response = client.try_call(12, &partitions::fetch(&partitions::start_offsets(&all)))?;
    crate::growth::sampler::settle(&meter)?;
    let read = meter.sum("io", "rchar")? - before;
    let parts = response.responses.iter().flat_map(|topic| &topic.partitions);
    let returned: usize = parts.filter_map(|it| Some(it.records.as_ref()?.len())).sum();
    Ok(vec![Measured::ratio((read / 1e6, "MB read"), (returned as f64 / 1e6, "MB returned"))?])
}

pub(super) fn long_log(options: &Options) -> Result<Vec<Measured>> {
    const OPERATIONS: [Measure; 4] =
        [records::produce, records::fetch_old, records::offset_by_time, records::roll];
    let costs = |segments| -> Result<Vec<f64>> {
        let mut rig = Rig::start(1, 1, History::of_segments(segments))?;
        let mut sampler = Sampler::new(rig.meter(), Effort::TARGET)?;
        OPERATIONS.iter().map(|it| Ok(it(&mut rig, &mut sampler)?[&Count::CpuUs])).collect()
    };
    let size = options.size(50_000);
    let words = format!("µs with {} segments", figure(size.into()));
    let pairs = costs(100)?.into_iter().zip(costs(size)?);
    pairs.map(|(short, long)| Measured::ratio((long, &words), (short, "µs with 100"))).collect()
}
