//! CRC-32C of bytes that arrive in pieces.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum after `bytes` were appended to data whose checksum was `before`. It chooses the
/// library as [`protocol_compat::batch::crc32c`] does.
pub(super) fn append(before: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() >= 512 && !is_x86_feature_detected!("avx512vl") {
        return crc32c::crc32c_append(before, bytes);
    }
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!before));
    digest.update(bytes);
    u32::try_from(digest.finalize()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    #[test]
    fn pieces_of_any_size_give_the_checksum_of_the_whole() {
        let bytes: Vec<u8> = (0..=250).cycle().take(30_000).collect();
        for size in [1, 511, 512, 29_999] {
            assert_eq!(bytes.chunks(size).fold(0, super::append), crc32c::crc32c(&bytes));
        }
    }
}
