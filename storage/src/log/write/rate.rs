//! Whether a log takes its appends fast enough to buffer them for direct writes.
//!
//! All sizes are relative to the smallest direct write. Starting and ending direct writes costs a
//! sync each, so a log stays fast down to half of each threshold, and at least until the next tick.

/// A fast log takes this many times that size in a tick,
const FAST_FACTOR: usize = 32;
/// in appends of this fraction of it on average. Smaller ones share a buffer for the page cache.
const APPEND_DIVISOR: usize = 12;
/// A buffer of less than this many times that size would cost more syncs than the page cache does.
const BUFFER_FACTOR: usize = 4;

/// Counts only the appends for which the journal has had the memory of a large buffer.
#[derive(Debug, Default)]
pub(super) struct Rate {
    tick_bytes: u32,
    tick_appends: u32,
    has_memory: bool,
    is_fast: bool,
}

impl Rate {
    pub(super) fn is_fast(&self) -> bool {
        self.is_fast
    }

    /// The write buffer may hold `buffer_bytes` at the next append.
    pub(super) fn offer(&mut self, buffer_bytes: usize, direct_bytes_min: usize) {
        self.has_memory = buffer_bytes / BUFFER_FACTOR >= direct_bytes_min;
    }

    pub(super) fn add(&mut self, bytes: u32, direct_bytes_min: usize) {
        if std::mem::take(&mut self.has_memory) {
            self.tick_bytes = self.tick_bytes.saturating_add(bytes);
            self.tick_appends = self.tick_appends.saturating_add(1);
            self.is_fast = self.is_fast || self.reaches(direct_bytes_min);
        }
    }

    pub(super) fn tick(&mut self, direct_bytes_min: usize) {
        self.is_fast = self.is_fast && self.reaches(direct_bytes_min.div_ceil(2));
        (self.tick_bytes, self.tick_appends) = (0, 0);
    }

    fn reaches(&self, size: usize) -> bool {
        let (bytes, appends) = (self.tick_bytes as usize, self.tick_appends as usize);
        bytes / FAST_FACTOR >= size && bytes / appends.max(1) >= size / APPEND_DIVISOR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_fast_from_a_rate_and_a_mean_size_down_to_half_of_them_while_it_has_the_memory() {
        let mut rate = Rate::default();
        for (appends, bytes, buffer_bytes, expected) in [
            (383, 100, 4800, [false, false]),
            (400, 99, 4800, [false, false]),
            (384, 100, 4799, [false, false]),
            (384, 100, 4800, [true, true]),
            (384, 50, 4800, [true, true]),
            (191, 100, 4800, [true, false]),
            (384, 100, 4800, [true, true]),
            (1000, 49, 4800, [true, false]),
            (384, 100, 4800, [true, true]),
            (384, 100, 4799, [true, false]),
        ] {
            for _ in 0..appends {
                rate.offer(buffer_bytes, 1200);
                rate.add(bytes, 1200);
            }
            let before = rate.is_fast();
            rate.tick(1200);
            assert_eq!([before, rate.is_fast()], expected, "{appends} of {bytes}, {buffer_bytes}");
        }
    }
}
