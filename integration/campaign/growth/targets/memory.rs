//! Slow, large and silent clients and scrapes, all at once, against a small memory budget.

use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::Result;
use integration::harness::http;
use integration::wire::Client;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::metadata_request;
use kafka_protocol::messages::{FetchRequest, MetadataRequest, ProduceRequest};

use super::Measured;
use crate::growth::counts::figure;
use crate::growth::meter::Meter;
use crate::growth::options::Options;
use crate::growth::partitions::{self, TOPIC_MAX};
use crate::growth::rig::{self, PATIENT};

const BUDGET_BYTES: u32 = 256 << 20;
const CORES: [i32; 3] = [1, 8, 64];
const CLIENTS_OF_EACH_KIND: usize = 16;
/// Longer than a client may hold an exhausted share, so that the broker also reclaims memory.
const WINDOW: Duration = Duration::from_secs(8);
const UNFINISHED_BYTES: i32 = 40 << 20;
static PIECE: [u8; 1 << 20] = [0; _];

struct Load {
    produce: ProduceRequest,
    fetch: FetchRequest,
    metadata: MetadataRequest,
    pages: String,
    end: Instant,
}

impl Load {
    /// Sends all of a request but its last piece.
    fn send_unfinished(&self, client: &mut Client, pause: Duration) -> Result<()> {
        client.send_bytes(&UNFINISHED_BYTES.to_be_bytes())?;
        for _ in 1..UNFINISHED_BYTES >> 20 {
            client.send_bytes(&PIECE)?;
            sleep(pause.min(self.time_left()));
        }
        client.is_closed_within(self.time_left()).map(drop)
    }

    fn read_nothing(&self, mut send: impl FnMut() -> Result<i32>) -> Result<()> {
        (0..8).try_for_each(|_| send().map(drop))?;
        sleep(self.time_left());
        Ok(())
    }

    fn time_left(&self) -> Duration {
        self.end.saturating_duration_since(Instant::now())
    }
}

type Behaviour = fn(&Load, &mut Client) -> Result<()>;

const KINDS: [Behaviour; 7] = [
    |load, client| load.send_unfinished(client, Duration::ZERO),
    |load, client| load.send_unfinished(client, Duration::from_millis(200)),
    |load, client| load.read_nothing(|| client.send(12, &load.fetch)),
    |load, client| load.read_nothing(|| client.send(12, &load.metadata)),
    |load, client| client.try_call(9, &load.produce).map(drop),
    |load, client| client.try_call(12, &load.fetch).map(drop),
    |load, _| Ok(http::get(&load.pages, "/metrics").map(drop)?),
];

/// The peak resident memory of the whole process, as a percentage of the budget.
fn peak_percent(cores: i32) -> Result<f64> {
    let (cores, budget) = (cores.to_string(), BUDGET_BYTES.to_string());
    let own = [("kelda.cores", &*cores), ("kelda.memory.bytes", &budget)];
    let mut cluster = rig::configure(1, &[&PATIENT, &own]);
    cluster.start_all();
    let (router, meter) = (rig::router(&cluster.nodes)?, Meter::of(&cluster.nodes));
    let all = partitions::create(&router, 64, TOPIC_MAX, &[&[1]])?;
    partitions::write(&router, all.clone(), -1)?;
    let batch = Batch::of(vec![Record::value(&"v".repeat(200_000)).at(now_ms())]).bytes();
    let produce = partitions::produce(&all, -1, batch);
    (0..8).try_for_each(|_| router.any()?.try_call(9, &produce).map(drop))?;
    let names: Vec<_> = (0..10_000).map(|number| format!("{number:0100}")).collect();
    let load = &Load {
        produce,
        fetch: partitions::fetch(&partitions::start_offsets(&all)),
        metadata: metadata_request(&Vec::from_iter(names.iter().map(String::as_str)), false),
        pages: cluster.pages(1).to_owned(),
        end: Instant::now() + WINDOW,
    };
    let address = &cluster.node(1).address();
    thread::scope(|scope| {
        for behave in KINDS.repeat(CLIENTS_OF_EACH_KIND) {
            scope.spawn(move || {
                while !load.time_left().is_zero() {
                    // The broker may close a connection that holds an exhausted share.
                    let _ = Client::connect(address).and_then(|mut it| behave(load, &mut it));
                    sleep(Duration::from_millis(50));
                }
            });
        }
        sleep(WINDOW);
        let served = partitions::write(&router, all, -1);
        let peak_kib = meter.sum("status", "VmHWM");
        // This ends the clients that still wait for memory.
        cluster.node(1).kill();
        served.and(peak_kib).map(|kib| kib * 1024.0 * 100.0 / f64::from(BUDGET_BYTES))
    })
}

pub(super) fn run(_: &Options) -> Result<Vec<Measured>> {
    let peaks = CORES.into_iter().map(peak_percent).collect::<Result<Vec<_>>>()?;
    let each = CORES.iter().zip(&peaks).map(|(cores, it)| format!("{} on {cores}", figure(*it)));
    let detail = format!(
        "{} cores; {} clients and a budget of {} MiB",
        Vec::from_iter(each).join(", "),
        KINDS.len() * CLIENTS_OF_EACH_KIND,
        BUDGET_BYTES >> 20,
    );
    Ok(vec![Measured { value: peaks.into_iter().fold(0.0, f64::max), detail }])
}
