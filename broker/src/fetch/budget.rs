//! Divides the bytes of a Fetch response among its partitions, in the order of the request.

use storage::log::LogSlice;

/// A read from the disk is not worth less than this, unless the partition's limit is lower.
const GRANT_BYTES_MIN: u32 = 16 << 10;
/// After this many slices did not fit, the response counts as full.
const MISSES_MAX: u32 = 16;

/// The room that is left in a response.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResponseBudget {
    left: u32,
    is_empty: bool,
    misses: u32,
    /// The first batches of the slices that did not fit.
    missed_bytes: u32,
}

impl ResponseBudget {
    pub(super) fn new(max_bytes: u32) -> Self {
        Self { left: max_bytes, is_empty: true, misses: 0, missed_bytes: 0 }
    }

    /// The most that the next partition can get, or `None` if the response is full.
    pub(super) fn offer(&self, limit: u32) -> Option<u32> {
        let has_room = self.left > 0 && self.misses < MISSES_MAX;
        (self.is_empty || has_room).then(|| limit.min(self.left))
    }

    /// Reserves room for a partition whose records are not read yet. A share below the
    /// partition's limit is given only if `is_exact`, which says that no other reservation may
    /// leave bytes unused.
    pub(super) fn reserve(&mut self, limit: u32, is_exact: bool) -> Option<u32> {
        // The next batch is probably no smaller than those that did not fit.
        let share = self.offer(limit).filter(|_| self.missed_bytes <= self.left / 4)?;
        if !(self.is_empty || share == limit || is_exact && share >= GRANT_BYTES_MIN) {
            self.left = 0;
            return None;
        }
        (self.left, self.is_empty) = (self.left - share, false);
        Some(share)
    }

    /// Takes room for a slice, and returns how many of its bytes the response has.
    ///
    /// Only the first batch of a response may exceed the limits, so that a consumer always makes
    /// progress (KIP-74). A slice is left out if its first batch does not fit.
    pub(super) fn take(&mut self, slice: &LogSlice, limit: u32) -> u32 {
        let mut bytes = slice.len.min(limit).min(self.left);
        if bytes < slice.first_batch_size {
            bytes = if self.is_empty { slice.first_batch_size.min(slice.len) } else { 0 };
        }
        if bytes == 0 {
            self.misses += 1;
            self.missed_bytes = self.missed_bytes.saturating_add(slice.first_batch_size);
        }
        self.left = self.left.saturating_sub(bytes);
        self.is_empty &= bytes == 0;
        bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u32 = 1 << 20;

    #[test]
    fn reservations_never_exceed_the_response() {
        let mut budget = ResponseBudget::new(2 * MIB + MIB / 2);
        let shares = [true, false, false, false].map(|is_exact| budget.reserve(MIB, is_exact));
        assert_eq!(shares, [Some(MIB), Some(MIB), None, None]);
    }

    #[test]
    fn the_rest_goes_to_one_partition_if_it_is_worth_a_read() {
        for (rest, share) in [(MIB / 2, Some(MIB / 2)), (100, None)] {
            let mut budget = ResponseBudget::new(MIB + rest);
            assert_eq!([budget.reserve(MIB, true), budget.reserve(MIB, true)], [Some(MIB), share]);
        }
    }

    #[test]
    fn the_first_partition_is_read_whatever_the_limits() {
        let mut budget = ResponseBudget::new(0);
        assert_eq!([budget.reserve(MIB, true), budget.reserve(MIB, true)], [Some(0), None]);
    }
}
