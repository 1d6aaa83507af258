//! `make bench-volume`: Kelda, Kafka and an earlier release on models of rented volumes. Each load
//! gets new volumes, and runs on each broker in turn. See docs/bench/volume.md.

mod paced;
mod rig;
mod stock;

use std::fmt::Write;

use anyhow::{Result, ensure};

use self::stock::Producer;
use super::page::{self, median};
use super::{BEFORE, KAFKA, Results};
use crate::bench::Options;
use crate::bench::broker::Kind;

const PAGE: &str = "volume";
const KELDA: &str = "kelda";

/// The name of each measure, and its value.
type Measures = Vec<(&'static str, f64)>;

/// Each measure's name and label.
const MEASURES: [(&str, &str); 8] = [
    ("bandwidth", "records, % of the bandwidth"),
    ("operations", "% of the operations"),
    ("amplification", "device bytes for each byte"),
    ("p50", "median ms"),
    ("p99", "p99 ms"),
    ("alone-p99", "p99 ms alone"),
    ("slowdown", "p99 to p99 alone"),
    ("share", "job, % of the unused bandwidth"),
];

#[derive(Clone, Copy)]
enum Load {
    Stock { producer: Producer, partitions: i32, nodes: u16 },
    ManyCores,
    Beside(paced::Job),
}

impl Load {
    fn all() -> Vec<Self> {
        let stock = [1, 3].into_iter().flat_map(|nodes| {
            let of = move |producer| {
                [6, 100].map(|partitions| Self::Stock { producer, partitions, nodes })
            };
            [Producer::Java, Producer::Librdkafka].into_iter().flat_map(of)
        });
        stock.chain([Self::ManyCores]).chain(paced::Job::ALL.map(Self::Beside)).collect()
    }

    /// Its name for `--loads`, and its title.
    fn names(self) -> (String, String) {
        match self {
            Self::Stock { producer, partitions, nodes } => {
                let (client, size) =
                    (producer.name(), if nodes == 1 { "one node" } else { "three nodes" });
                let name = format!("{}-{partitions}-{nodes}", client.to_lowercase());
                (name, format!("{client}, {partitions} partitions, {size}"))
            }
            Self::ManyCores => ("cores-16".to_owned(), "10 MB/s on 16 cores".to_owned()),
            Self::Beside(job) => {
                let (name, title) = job.names();
                (name.to_owned(), format!("40 MB/s beside {title}"))
            }
        }
    }

    fn run(self, options: &Options, kind: Kind) -> Result<Measures> {
        match self {
            Self::Stock { producer, partitions, nodes } => {
                stock::saturate(options, kind, producer, (partitions, nodes))
            }
            // Kafka acknowledges before the disk has a record, so its latency says nothing of the disk.
            _ if kind.is_kafka() => Ok(Vec::new()),
            Self::ManyCores => paced::many_cores(options),
            Self::Beside(job) => paced::beside(options, job),
        }
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let loads = Vec::from_iter(Load::all().into_iter().filter(|it| options.wants(&it.names().0)));
    let known = |name: &String| loads.iter().any(|it| it.names().0 == *name);
    let unknown = Vec::from_iter(options.loads.iter().flatten().filter(|name| !known(name)));
    ensure!(unknown.is_empty(), "unknown loads: {unknown:?}");
    let mut entrants = vec![(KELDA, Kind::Fsync, options.clone())];
    let before = options.before.clone().map(|kelda| Options { kelda, ..options.clone() });
    entrants.extend(before.map(|options| (BEFORE, Kind::Fsync, options)));
    if options.brokers.contains(&Kind::Kafka) {
        entrants.push((KAFKA, Kind::Kafka, options.clone()));
    }
    let mut results = page::read(options, PAGE)?;
    results.retain(|row, _| !row.split('.').next().is_some_and(|name| known(&name.to_owned())));
    for round in 0..options.rounds {
        for load in &loads {
            for (entrant, kind, options) in &entrants {
                if round > 0 && options.once.iter().any(|once| once == entrant) {
                    continue;
                }
                let (name, measures) = (load.names().0, load.run(options, *kind)?);
                eprintln!("round {}, {name}, {entrant}: {measures:.2?}", round + 1);
                for (measure, value) in measures {
                    let row = results.entry(format!("{name}.{measure}")).or_default();
                    row.entry((*entrant).to_owned()).or_default().push(value);
                }
            }
            page::save(options, PAGE, &results, &table(&results)?)?;
        }
        entrants.rotate_left(1);
    }
    Ok(())
}

fn table(results: &Results) -> Result<String> {
    let mut text = "| Load | Measure | Kelda | Earlier build | Kafka |\n".to_owned();
    text += "| --- | --- | ---: | ---: | ---: |\n";
    for (name, mut title) in Load::all().into_iter().map(Load::names) {
        for (measure, label) in MEASURES {
            let Some(row) = results.get(&format!("{name}.{measure}")) else { continue };
            let cell = |entrant| row.get(entrant).map(|it| median(it)).unwrap_or_default();
            let cells = [KELDA, BEFORE, KAFKA].map(cell).join(" | ");
            writeln!(text, "| {} | {label} | {cells} |", std::mem::take(&mut title))?;
        }
    }
    Ok(text)
}
