//! The memory, load time and lookup cost of a million remote segments in one partition.
//! `make bench-catalog` runs it, and it fails if the memory or a load time exceeds its limit.

use std::hint::black_box;
use std::process::ExitCode;
use std::time::Instant;

use bytes::Bytes;
use kelda_tiered::layout::{self, Kind};
use kelda_tiered::{
    Catalog, EpochEntry, Found, History, Record, Segment, SegmentId, State, TopicIdPartition,
};
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

const MANY: u64 = 1_000_000;
const FEW: u64 = 1_000;
const LOOKUPS: u64 = 1_000_000;
/// The leader changes this often in each log.
const EPOCHS: u64 = 100;

fn random(seed: u64) -> u64 {
    let mixed = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mixed ^ (mixed >> 31)).wrapping_mul(0xbf58_476d_1ce4_e5b9) >> 8
}

/// A log of 1 GiB segments with 0.5 to 1.5 million records each.
struct Log {
    partition: TopicIdPartition,
    records: Vec<Bytes>,
    epochs: Vec<EpochEntry>,
    end: Offset,
}

impl Log {
    fn new(count: u64) -> Self {
        let partition = TopicIdPartition::new("orders", TopicId(Uuid::max()), PartitionIndex(0));
        let (mut records, mut epochs, mut start) = (Vec::new(), Vec::new(), Offset(0));
        for at in 0..count {
            let next = Offset(start.0 + 500_000 + (random(at) % 1_000_000) as i64);
            if at % (count / EPOCHS) == 0 {
                epochs.push(EpochEntry {
                    epoch: LeaderEpoch(epochs.len() as i32),
                    start_offset: start,
                });
            }
            let (id, end) =
                (SegmentId::from(Uuid::from_u64_pair(random(at), at)), Offset(next.0 - 1));
            let own = History::new(&epochs, next).of_segment(start, end);
            let segment = Segment::new(id, start, end, 1 << 30, at as i64, own);
            records.push(Record::add(&partition, &segment).encode());
            records.push(
                Record::update(&partition, &segment, State::CopyFinished, BrokerId(1), 0).encode(),
            );
            start = next;
        }
        Self { partition, records, epochs, end: start }
    }

    fn load(&self) -> Catalog {
        let mut catalog = Catalog::new(self.partition.clone());
        for value in &self.records {
            catalog.apply(&Record::decode(value).expect("a record"));
        }
        catalog
    }

    /// Nanoseconds for each lookup of a random offset followed by `then`: the best of five rounds.
    fn lookup_ns<T>(&self, catalog: &Catalog, then: impl Fn(Found) -> T) -> f64 {
        let history = History::new(&self.epochs, self.end);
        let round = |round: u64| {
            let ((), seconds) = timed(|| {
                for at in round * LOOKUPS..(round + 1) * LOOKUPS {
                    let offset = Offset(random(at) as i64 % self.end.0);
                    black_box(then(catalog.find(offset, history).expect("no gaps")));
                }
            });
            seconds * 1e9 / LOOKUPS as f64
        };
        (0..5).map(round).fold(f64::MAX, f64::min)
    }
}

/// Nanoseconds to read one random entry of a table with a cache line for each segment, which no
/// search can avoid.
fn bare_read_ns(count: u64) -> f64 {
    let table: Vec<[u64; 8]> = (0..count).map(|at| [at; 8]).collect();
    let read = |last: u64, at: u64| table[(random(last ^ (at << 20)) % count) as usize][0];
    let round = |first| timed(|| black_box((0..LOOKUPS).fold(first, read))).1;
    (0..5).map(round).fold(f64::MAX, f64::min) * 1e9 / LOOKUPS as f64
}

fn timed<T>(work: impl FnOnce() -> T) -> (T, f64) {
    let start = Instant::now();
    (work(), start.elapsed().as_secs_f64())
}

/// A line of `/proc/self/status`, in MB.
fn memory_mb(name: &str) -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix(name)).expect("the line");
    line.trim_end_matches("kB").trim().parse::<f64>().expect("a number") * 1024.0 / 1e6
}

fn main() -> ExitCode {
    let mut is_met = true;
    let mut report = |name: &str, value: f64, limit: Option<f64>| {
        let target = limit.map(|limit| format!(" (at most {limit})")).unwrap_or_default();
        println!("{name}: {value:.2}{target}");
        is_met &= limit.is_none_or(|limit| value <= limit);
    };
    let (few, many) = (Log::new(FEW), Log::new(MANY));
    let before = memory_mb("VmRSS:");
    let (large, seconds) = timed(|| many.load());
    report("memory, MB", memory_mb("VmRSS:") - before, None);
    report("peak memory while loading, MB", memory_mb("VmHWM:") - before, Some(300.0));
    report("load from records, s", seconds, Some(5.0));
    let snapshot = large.to_snapshot();
    let (loaded, seconds) = timed(|| Catalog::from_snapshot(&snapshot).expect("intact"));
    assert_eq!(loaded.count() as u64, MANY);
    report("snapshot, MB", snapshot.len() as f64 / 1e6, None);
    report("load from a snapshot, s", seconds, Some(5.0));
    let history = History::new(&many.epochs, many.end);
    report(
        "size of the log, ms",
        timed(|| black_box(large.size(Offset(0), history))).1 * 1e3,
        None,
    );

    let small = few.load();
    let pairs = [(&few, &small), (&many, &large)];
    let bare = pairs.map(|(log, catalog)| log.lookup_ns(catalog, |found| found));
    let key = |found: Found| layout::key("", &few.partition, &found.segment, Kind::Log);
    let keyed = pairs.map(|(log, catalog)| log.lookup_ns(catalog, key));
    let read = [FEW, MANY].map(bare_read_ns);
    for (name, [among_few, among_many]) in
        [("offset to segment", bare), ("offset to key", keyed), ("one memory read", read)]
    {
        report(&format!("{name} among {FEW}, ns"), among_few, None);
        report(&format!("{name} among {MANY}, ns"), among_many, None);
        report(&format!("{name}, ratio"), among_many / among_few, None);
    }
    if is_met { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
