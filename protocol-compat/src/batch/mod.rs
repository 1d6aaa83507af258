//! Record batches of magic 2: the header view, iteration, building, validation of what producers send, recompression, and
//! what compaction leaves of them.
//!
//! A batch is 61 bytes of header and then records, plain or compressed as a whole. All numbers are big-endian:
//!
//! ```text
//!  0 base_offset i64 | 8 batch_length i32 (bytes after this field) | 12 partition_leader_epoch i32 | 16 magic i8
//! 17 crc u32 (CRC-32C of all that follows) | 21 attributes i16 | 23 last_offset_delta i32 | 27 base_timestamp i64
//! 35 max_timestamp i64 | 43 producer_id i64 | 51 producer_epoch i16 | 53 base_sequence i32 | 57 records_count i32 | 61
//! ```
//!
//! The first 21 bytes are outside the checksum, so a broker gives a batch its offset and leader epoch by writing 16 bytes
//! ([`BatchHeader::prefix`]) and leaves the rest as the producer sent it. Nothing above this module re-encodes a batch.

mod builder;
mod error;
mod header;
mod iter;
pub mod message_set;
pub mod produce;
mod record;
mod restamp;
mod retain;
mod skim;
pub mod stored;

pub use builder::{BatchBuilder, BatchOptions, NewRecord};
pub use error::{BatchError, RecordError};
pub use header::{
    Attributes, BATCH_OVERHEAD_BYTES, BatchHeader, CRC_OFFSET, CRC_START, LENGTH_PREFIX_BYTES,
    MAGIC_OFFSET, MAGIC_V2, PREFIX_BYTES, ProducerStamp, TimestampType,
};
pub use iter::{BatchIter, BatchRef};
pub use record::{Record, RecordHeader, RecordRef, Records, records};
pub use restamp::rewrite_log_append_time;
pub use retain::{KeyedRecord, KeyedRecords, RecordPlace, retain, retain_nothing};

/// CRC-32C (Castagnoli) of `bytes`.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    if prefers_crc32c_crate(bytes) {
        return crc32c::crc32c(bytes);
    }
    u32::try_from(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, bytes) & 0xffff_ffff)
        .expect("32 bits")
}

/// The CRC-32C after `bytes` were appended to data whose checksum was `before`.
#[must_use]
pub fn crc32c_append(before: u32, bytes: &[u8]) -> u32 {
    if prefers_crc32c_crate(bytes) {
        return crc32c::crc32c_append(before, bytes);
    }
    let algorithm = crc_fast::CrcAlgorithm::Crc32Iscsi;
    let mut digest = crc_fast::Digest::new_with_init_state(algorithm, u64::from(!before));
    digest.update(bytes);
    u32::try_from(digest.finalize()).unwrap_or_default()
}

/// Measured on an AMD EPYC without AVX-512: `crc-fast` is faster up to 256 bytes and `crc32c` from
/// 512. Only `crc-fast` has an AVX-512 implementation.
#[cfg(target_arch = "x86_64")]
fn prefers_crc32c_crate(bytes: &[u8]) -> bool {
    bytes.len() >= 512 && !is_x86_feature_detected!("avx512vl")
}

#[cfg(not(target_arch = "x86_64"))]
fn prefers_crc32c_crate(_: &[u8]) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use crc_fast::{CrcAlgorithm, Digest};
    use rand_xoshiro::SplitMix64;
    use rand_xoshiro::rand_core::{RngCore, SeedableRng};

    #[test]
    fn pieces_of_any_size_give_the_checksum_of_the_whole() {
        let bytes: Vec<u8> = (0..=250).cycle().take(30_000).collect();
        for size in [1, 511, 512, 29_999] {
            assert_eq!(bytes.chunks(size).fold(0, super::crc32c_append), crc32c::crc32c(&bytes));
        }
    }

    #[test]
    fn checksums_match_the_reference_at_every_length_and_alignment() {
        assert_eq!(super::crc32c(b"123456789"), 0xe306_9283);
        let mut data = vec![0; 70_000];
        SplitMix64::seed_from_u64(1).fill_bytes(&mut data);
        for length in (0..1100).chain([4096, 16_385, 65_537]) {
            for start in 0..8 {
                let bytes = &data[start..start + length];
                let expected = crc32c::crc32c(bytes);
                assert_eq!(super::crc32c(bytes), expected, "{start}+{length}");
                // Log recovery and restamping use the incremental form.
                let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
                digest.update(&bytes[..length / 3]);
                digest.update(&bytes[length / 3..]);
                assert_eq!(digest.finalize(), u64::from(expected), "{start}+{length}");
            }
        }
    }
}
