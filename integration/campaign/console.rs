//! Measures the web console: `console [PARTITIONS]`.
//!
//! Prints the memory that an unused console takes, and the response time of each page on three
//! nodes. Fails if the memory exceeds 2 MB or a page takes longer than a second.

use std::time::{Duration, Instant};
use std::{fs, thread};

use anyhow::{Context, Result, ensure};
use integration::harness::{Cluster, eventually, http, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::produce_request;
use integration::wire::router::{Router, success};
use kelda_client::admin::{self, Committer};
use kelda_client::connect::Connect;

const MEMORY_MAX_KB: i64 = 2_000;
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);
const ROUNDS: usize = 5;
/// Long enough for the broker to take samples for the plots.
const IDLE: Duration = Duration::from_secs(12);
const PAGES: [&str; 21] = [
    "",
    "/brokers/2",
    "/topics",
    "/topics?sort=size",
    "/topics?q=small&page=5",
    "/topics/large",
    "/topics/large/configs",
    "/topics/large/records",
    "/topics/large/records?from=time&at=0",
    "/topics/large/records?q=absent",
    "/topics/large/records?partition=1&format=json",
    "/groups",
    "/groups/detail?id=all",
    "/transactions",
    "/reassignments",
    "/acls",
    "/users",
    "/quotas",
    "/topics/large/traffic",
    "/groups?sort=lag",
    "/topics/large/records?q=absent&skip=100",
];

pub(crate) fn main() -> Result<()> {
    let partitions = crate::arguments().next().map_or(Ok(10_000), |text| text.parse());
    let partitions =
        partitions.ok().filter(|it| *it >= 200).context("expected at least 200 partitions")?;
    let (with, without) = (resident_kb("protected")?, resident_kb("off")?);
    println!(
        "idle broker: {with} kB with the console, {without} kB without: {} kB",
        with - without
    );
    let cluster = populate(partitions)?;
    let mut slowest = Duration::ZERO;
    println!("{partitions} partitions with 3 replicas\n{:>9} {:>9}  page", "median", "slowest");
    for path in PAGES.map(|path| format!("/console{path}")) {
        let mut times = Vec::new();
        for _ in 0..ROUNDS {
            let began = Instant::now();
            let response = http::get(cluster.pages(1), &path)?;
            times.push(began.elapsed());
            let is_complete =
                !["is missing", "is unknown", "Fix:"].iter().any(|it| response.body.contains(it));
            ensure!(response.status == 200 && is_complete, "{path}: {}", response.body);
        }
        times.sort();
        let (median, last) = (times[ROUNDS / 2], times[ROUNDS - 1]);
        println!("{:>6} ms {:>6} ms  {path}", median.as_millis(), last.as_millis());
        slowest = slowest.max(last);
    }
    ensure!(with - without < MEMORY_MAX_KB, "the unused console takes too much memory");
    ensure!(slowest < RESPONSE_TIME_MAX, "a page took {slowest:?}");
    Ok(())
}

/// The median resident size of three idle brokers with this `kelda.console.access`.
fn resident_kb(access: &str) -> Result<i64> {
    let mut brokers = [(); 3].map(|()| Cluster::unstarted(1, &[("kelda.console.access", access)]));
    brokers.iter_mut().for_each(Cluster::start_all);
    thread::sleep(IDLE);
    let mut sizes = Vec::new();
    for broker in &mut brokers {
        let pid = broker.node(1).pid().context("the broker is not running")?;
        let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
        let size =
            status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
        sizes.push(size.trim_end_matches("kB").trim().parse()?);
    }
    sizes.sort_unstable();
    Ok(sizes[1])
}

/// Half of the partitions are in the topic `large`, which has records, and the others in topics
/// of ten. The group `all` has an offset in each.
fn populate(partitions: i32) -> Result<Cluster> {
    let mut cluster = Cluster::start(&[]);
    let router = Router::new((1..=3).map(|id| cluster.node(id).address()).collect());
    cluster.create("large", partitions / 2, &[]);
    (0..partitions / 20)
        .for_each(|index| cluster.request_topic(&format!("small-{index}"), 10, &[]));
    eventually(|| router.all_in_sync())?;
    let batch = Batch::of(vec![Record::keyed("key", &"x".repeat(1_000)).at(now_ms()); 16]).bytes();
    for partition in 0..100 {
        let request = produce_request("large", partition, -1, batch.clone());
        retry_write(|| {
            let mut leader = router.leader("large", partition)?;
            (0..10).try_for_each(|_| {
                let response = leader.try_call(9, &request)?;
                success("Produce", response.responses[0].partition_responses[0].error_code)
            })
        })?;
    }
    let connect = Connect::new(Some(&cluster.node(1).address()), &Default::default())?;
    let mut admin = admin::Cluster::connect(&connect)?;
    let offsets = admin.partitions(&[]).map_err(kelda_client::CliError::from)?;
    let offsets = offsets.into_keys().map(|place| (place, 0_i64)).collect();
    let rejected = admin.commit("all", &Committer::default(), &offsets)?;
    ensure!(rejected.is_empty(), "OffsetCommit failed: {:?}", rejected.first());
    eventually(|| router.all_in_sync())?;
    Ok(cluster)
}
