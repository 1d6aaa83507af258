//! Experiment: CPU time of a look into a batch, by its codec and the number of its records.
//!
//! `cargo bench -p protocol-compat --bench produce_check`

use std::hint::black_box;

use bytes::Bytes;
use protocol_compat::batch::produce::{ProduceRules, check};
use protocol_compat::batch::{BatchBuilder, BatchOptions, NewRecord};
use protocol_compat::compression::{Codec, Unpacker};
use protocol_compat::ids::Timestamp;
use rand_xoshiro::SplitMix64;
use rand_xoshiro::rand_core::{RngCore, SeedableRng};

const ROUND_MICROS: f64 = 100_000.0;
const ROUNDS: usize = 5;

/// CPU time of this thread: other work on the machine does not count.
fn cpu_micros() -> f64 {
    let stat = std::fs::read_to_string("/proc/thread-self/schedstat").expect("Linux");
    let nanos = stat.split(' ').next().and_then(|nanos| nanos.parse::<f64>().ok());
    nanos.expect("a number") / 1e3
}

/// Records of 100 bytes, half of them random, as `kelda bench produce` sends them.
fn batch(codec: Codec, records: u64) -> Bytes {
    let options = BatchOptions { compression: codec.into(), ..BatchOptions::default() };
    let mut builder = BatchBuilder::new(options);
    let mut random = SplitMix64::seed_from_u64(1);
    for at in 0..records {
        let mut value = [b'x'; 100];
        random.fill_bytes(&mut value[..50]);
        let key = at.to_be_bytes();
        let record = NewRecord {
            timestamp: Timestamp(1),
            key: Some(&key),
            value: Some(&value),
            headers: &[],
        };
        builder.push(record).expect("fits");
    }
    builder.build().expect("builds")
}

fn main() {
    let rules = ProduceRules::default();
    let mut unpacker = Unpacker::default();
    println!("| codec | records | bytes as sent | µs | ns for each record |");
    println!("| --- | --- | --- | --- | --- |");
    for codec in [Codec::None, Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        for records in [10, 100, 500, 2000] {
            let batch = batch(codec, records);
            let mut round = || {
                let (begin, mut calls) = (cpu_micros(), 0.0);
                loop {
                    for _ in 0..100 {
                        black_box(check(batch.clone(), &rules, &mut unpacker)).expect("right");
                    }
                    calls += 100.0;
                    let spent = cpu_micros() - begin;
                    if spent > ROUND_MICROS {
                        return spent / calls;
                    }
                }
            };
            let micros = (0..ROUNDS).map(|_| round()).fold(f64::INFINITY, f64::min);
            let each = micros * 1e3 / records as f64;
            println!(
                "| {} | {records} | {} | {micros:.1} | {each:.0} |",
                codec.name(),
                batch.len()
            );
        }
    }
}
