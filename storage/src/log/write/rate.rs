//! Whether a log takes its appends fast enough to buffer them for direct writes.

/// The bytes of one tick, in units of the smallest direct write, from which a log is fast. Starting
/// and ending direct writes costs a sync each, so it stays fast down to half of that.
const FAST_WRITES: usize = 32;
/// A buffer with room for fewer of those units would cost more syncs than the page cache does.
const BUFFER_WRITES_MIN: usize = 4;

/// Counts only the appends for which the journal has had the memory of a large buffer.
#[derive(Debug, Default)]
pub(super) struct Rate {
    tick_bytes: u32,
    has_memory: bool,
    is_fast: bool,
}

impl Rate {
    pub(super) fn is_fast(&self) -> bool {
        self.is_fast
    }

    /// The write buffer may hold `buffer_bytes` at the next append.
    pub(super) fn offer(&mut self, buffer_bytes: usize, direct_bytes_min: usize) {
        self.has_memory = buffer_bytes / BUFFER_WRITES_MIN >= direct_bytes_min;
    }

    pub(super) fn add(&mut self, bytes: u32, direct_bytes_min: usize) {
        if std::mem::take(&mut self.has_memory) {
            self.tick_bytes = self.tick_bytes.saturating_add(bytes);
            self.is_fast |= self.tick_bytes as usize / FAST_WRITES >= direct_bytes_min;
        }
    }

    pub(super) fn tick(&mut self, direct_bytes_min: usize) {
        let bytes = std::mem::take(&mut self.tick_bytes) as usize;
        self.is_fast &= bytes / (FAST_WRITES / 2) >= direct_bytes_min;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_is_fast_from_a_rate_down_to_half_of_it_while_it_has_the_memory() {
        let mut rate = Rate::default();
        for (bytes, buffer_bytes, expected) in [
            (3100, 400, [false, false]),
            (3200, 399, [false, false]),
            (3200, 400, [true, true]),
            (1600, 400, [true, true]),
            (1500, 400, [true, false]),
            (3200, 400, [true, true]),
            (3200, 399, [true, false]),
        ] {
            rate.offer(buffer_bytes, 100);
            rate.add(bytes, 100);
            let before = rate.is_fast();
            rate.tick(100);
            assert_eq!([before, rate.is_fast()], expected, "{bytes}, {buffer_bytes}");
        }
    }
}
