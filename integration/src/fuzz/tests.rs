//! The fuzz targets over Kafka's own bytes, whole and damaged, and over inputs that once broke something (`fuzz/regress`).

use std::fs;
use std::io::Read;

use crate::fuzz::TARGETS;
use crate::harness::repository;
use protocol_compat::compression::{Codec, Compression, compress};

/// Inputs for each target.
const INPUTS: usize = 20_000;

/// A small generator of numbers: the same ones each time.
struct Numbers(fastrand::Rng);

impl Numbers {
    fn below(&mut self, limit: usize) -> usize {
        self.0.usize(..limit.max(1))
    }

    fn byte(&mut self) -> u8 {
        u8::try_from(self.below(256)).unwrap_or(0)
    }
}

/// Bodies that Kafka's classes made, and streams that decompressors know.
fn seeds() -> Vec<Vec<u8>> {
    let packed = fs::read(repository().join("protocol-compat/testdata/vectors.tsv.gz"));
    let mut text = String::new();
    let packed = packed.expect("the vectors");
    flate2::read::GzDecoder::new(&packed[..]).read_to_string(&mut text).expect("text");
    let mut seeds: Vec<Vec<u8>> = text
        .lines()
        .filter_map(|line| line.split('\t').nth(3))
        .map(|hex| {
            let pairs = hex.as_bytes().chunks_exact(2);
            let byte =
                |pair: &[u8]| std::str::from_utf8(pair).ok().map(|t| u8::from_str_radix(t, 16));
            pairs.filter_map(|pair| byte(pair)?.ok()).collect()
        })
        .collect();
    for codec in [Codec::Gzip, Codec::Snappy, Codec::Lz4, Codec::Zstd] {
        for size in [0, 10, 5_000] {
            let data = vec![b'x'; size];
            seeds.push(compress(Compression::from(codec), &data).expect("compresses"));
        }
    }
    seeds.push(b"log.dirs=/a\\u0041\\\n  b\nx : y\n".to_vec());
    seeds.push(b"0\n2\nt 0 5\nt 1 7\n".to_vec());
    seeds
}

fn damaged(seed: &[u8], numbers: &mut Numbers) -> Vec<u8> {
    let mut input: Vec<u8> = (0..1 + numbers.below(3)).map(|_| numbers.byte()).collect();
    input.extend_from_slice(seed);
    for _ in 0..numbers.below(6) {
        let at = numbers.below(input.len());
        match numbers.below(5) {
            0 => input[at] = numbers.byte(),
            1 => input[at] ^= 1 << numbers.below(8),
            2 => input.truncate(at.max(1)),
            3 => {
                let end = (at + 4).min(input.len());
                input[at..end].fill([0, 0x7f, 0xff][numbers.below(3)]);
            }
            _ => {
                let bytes: Vec<u8> = (0..numbers.below(100)).map(|_| numbers.byte()).collect();
                input.splice(at..at, bytes);
            }
        }
    }
    input
}

#[test]
fn parsers_take_any_bytes() {
    let seeds = seeds();
    assert!(seeds.len() > 500, "{} seeds", seeds.len());
    for (name, target) in TARGETS {
        let mut numbers = Numbers(fastrand::Rng::with_seed(1));
        for _ in 0..INPUTS {
            let seed = &seeds[numbers.below(seeds.len())];
            target(&damaged(seed, &mut numbers));
        }
        let regress = repository().join("integration/fuzz/regress").join(name);
        for file in fs::read_dir(regress).into_iter().flatten() {
            target(&fs::read(file.expect("an entry").path()).expect("an input"));
        }
    }
}
