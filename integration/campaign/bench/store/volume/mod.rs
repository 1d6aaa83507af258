//! `make bench-volume`: Kelda and Kafka on models of rented volumes. Each load
//! gets new volumes, and runs on each broker in turn. See docs/bench/volume.md.

mod paced;
mod rig;
mod stock;

use anyhow::Result;

use self::stock::Producer;
use super::{BEFORE, KAFKA};
use crate::bench::Options;
use crate::bench::broker::Kind;

const KELDA: &str = "kelda";

/// The name of each measure, and its value.
type Measures = Vec<(&'static str, f64)>;

/// Each measure's name and label.
const MEASURES: [(&str, &str); 9] = [
    ("rate", "records, MB per second"),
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
    let names = Vec::from_iter(Load::all().into_iter().map(|it| it.names().0));
    options.check_loads(names.iter().map(String::as_str))?;
    let loads = Vec::from_iter(Load::all().into_iter().filter(|it| options.wants(&it.names().0)));
    let mut entrants = vec![(KELDA, Kind::Fsync, options.clone())];
    let before = options.before.clone().map(|kelda| Options { kelda, ..options.clone() });
    entrants.extend(before.map(|options| (BEFORE, Kind::Fsync, options)));
    if options.brokers.contains(&Kind::Kafka) {
        entrants.push((KAFKA, Kind::Kafka, options.clone()));
    }
    let mut recorder = options.recorder()?;
    for round in 0..options.rounds {
        for load in &loads {
            for (entrant, kind, options) in &entrants {
                if round > 0 && options.once.iter().any(|once| once == entrant) {
                    continue;
                }
                let (name, measures) = (load.names().0, load.run(options, *kind)?);
                eprintln!("round {}, {name}, {entrant}: {measures:.2?}", round + 1);
                recorder.note_all(&name, entrant, &measures);
            }
            recorder.save()?;
        }
        entrants.rotate_left(1);
    }
    recorder.finish(describe)
}

fn describe(id: &str) -> Option<String> {
    let (name, measure) = id.split_once('.')?;
    let (_, title) = Load::all().into_iter().map(Load::names).find(|it| it.0 == name)?;
    Some(format!("{title}: {}", MEASURES.iter().find(|it| it.0 == measure)?.1))
}
