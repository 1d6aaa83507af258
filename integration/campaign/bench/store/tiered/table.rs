//! The table of `tiered.md`.

use anyhow::Result;

use super::reads::KAFKA_UNCACHED;
use super::starts::EMPTY;
use super::{DIRECTORY, MINIO, OFF};
use crate::bench::Options;
use crate::bench::store::page::{median, ratio, save};
use crate::bench::store::{BARE, BEFORE, KAFKA, Results};

pub(super) const PAGE: &str = "tiered";

/// A baseline's label and entrant, and its row of the results if that is not Kelda's.
type Baseline = (&'static str, &'static str, Option<&'static str>);

const READERS: &[Baseline] = &[
    ("Kafka, chunk cache", KAFKA, None),
    ("Kafka, small chunks", KAFKA_UNCACHED, None),
    ("bare relay", BARE, None),
];
const GETS: &[Baseline] = &[
    ("raw GETs, whole objects", BARE, None),
    ("raw GETs of 4 MiB", BARE, Some("minio.ranged")),
    ("bare relay", BARE, Some("minio.relayed")),
];
const APART: &[Baseline] = &[
    GETS[0],
    ("raw GETs of 4 MiB", BARE, Some("apart.ranged")),
    ("bare relay", BARE, Some("apart.relayed")),
];
const NEAR: &[Baseline] = &[
    ("raw GETs", BARE, Some("restore.raw")),
    ("raw GETs to synced files", BARE, Some("restore.synced")),
];
const FAR: &[Baseline] = &[("raw GETs", BARE, Some("distant.raw"))];
const UNTIERED: &[Baseline] = &[("tiering off", OFF, None)];
const UPLOAD: &[Baseline] =
    &[UNTIERED[0], ("that plus a bare upload", OFF, Some("produce-500.least"))];
const TAIL: &[Baseline] = &[UNTIERED[0], ("leader's local log", DIRECTORY, Some("replica.local"))];
const NONE: &[Baseline] = &[("no segments", EMPTY, None)];
const RELEASE: &[Baseline] = &[("release 0.2.0", BEFORE, None)];

/// The title, the row of the results, and Kelda's entrant.
const ROWS: &[(&str, &str, &str, &[Baseline])] = &[
    ("Catch-up, directory in the page cache, MB/s", "cached.rate", DIRECTORY, READERS),
    ("the same, MB per CPU-second", "cached.cpu", DIRECTORY, READERS),
    ("Catch-up, directory on the disk, MB/s", "cold.rate", DIRECTORY, READERS),
    ("the same, MB per CPU-second", "cold.cpu", DIRECTORY, READERS),
    ("Catch-up, MinIO, MB/s", "minio.rate", MINIO, GETS),
    ("the same, MinIO on CPUs of its own", "apart.rate", MINIO, APART),
    ("Restore of a node, distant store, MB/s", "distant.node", MINIO, FAR),
    ("the same, of a topic", "distant.topic", MINIO, FAR),
    ("the same, of a tiered topic", "distant.tiered", MINIO, FAR),
    ("Restore of a node, MinIO on loopback, MB/s", "restore.node", MINIO, NEAR),
    ("the same, of a topic", "restore.topic", MINIO, NEAR),
    ("the same, of a tiered topic", "restore.tiered", MINIO, NEAR),
    ("CPU ns a record, directory, 10 a batch", "produce-10.ns", DIRECTORY, UNTIERED),
    ("the same, 150 a batch", "produce-150.ns", DIRECTORY, UNTIERED),
    ("the same, 500 a batch", "produce-500.ns", DIRECTORY, UNTIERED),
    ("CPU ns a record, MinIO, 10 a batch", "produce-10.ns", MINIO, UNTIERED),
    ("the same, 150 a batch", "produce-150.ns", MINIO, UNTIERED),
    ("the same, 500 a batch", "produce-500.ns", MINIO, UPLOAD),
    ("New replica, MB copied", "replica.copied", DIRECTORY, TAIL),
    ("Start with a million segments, ms", "snapshot.ms", DIRECTORY, NONE),
    ("the same, peak resident MB", "snapshot.peak", DIRECTORY, NONE),
    ("Start without their snapshot, ms", "replay.ms", DIRECTORY, NONE),
    ("the same, peak resident MB", "replay.peak", DIRECTORY, NONE),
    ("Start with tiering off, ms", "off.ms", OFF, RELEASE),
    ("the same, resident MB", "off.memory", OFF, RELEASE),
    ("the same, anonymous MB", "off.anonymous", OFF, RELEASE),
];

/// Writes the page and the rounds, and prints the rows of the load `latest`.
pub(super) fn write(options: &Options, results: &Results, latest: &str) -> Result<()> {
    let mut table = "| Measure | Kelda | Baseline | Its value | Kelda to baseline |\n".to_owned();
    table += "| --- | ---: | --- | ---: | ---: |\n";
    let values = |row: &str, entrant: &str| results.get(row)?.get(entrant);
    for (title, row, entrant, baselines) in ROWS {
        let Some(own) = values(row, entrant) else { continue };
        let mut first = format!("{title} | {}", median(own));
        for (label, entrant, other_row) in *baselines {
            let Some(other) = values(other_row.unwrap_or(row), entrant) else { continue };
            let [mean, low, high] = ratio(own, other);
            let interval = own.get(1).map(|_| format!(" ({low:.2}–{high:.2})")).unwrap_or_default();
            let line =
                format!("| {first} | {label} | {} | **{mean:.2}**{interval} |\n", median(other));
            eprint!("{}", if row.split('.').next() == Some(latest) { &line } else { "" });
            table += &line;
            " | ".clone_into(&mut first);
        }
    }
    save(options, PAGE, results, &table)
}
