//! The quantities that are counted, and the rule for when one of them grows.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// A count grows if it rises by more than this factor and by more than its noise.
const GROWTH_FACTOR: f64 = 2.0;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Count {
    CpuUs,
    Instructions,
    Syscalls,
    BytesRead,
    BytesWritten,
    Wakeups,
    MemoryKib,
}

/// A count that the machine does not provide is absent.
pub(crate) type Counts = BTreeMap<Count, f64>;

impl Count {
    pub(crate) const ALL: [Self; 7] = [
        Self::CpuUs,
        Self::Instructions,
        Self::Syscalls,
        Self::BytesRead,
        Self::BytesWritten,
        Self::Wakeups,
        Self::MemoryKib,
    ];

    pub(crate) fn title(self) -> &'static str {
        match self {
            Self::CpuUs => "CPU µs",
            Self::Instructions => "instructions",
            Self::Syscalls => "system calls",
            Self::BytesRead => "bytes read",
            Self::BytesWritten => "bytes written",
            Self::Wakeups => "wake-ups",
            Self::MemoryKib => "memory KiB",
        }
    }

    /// The largest increase that may be noise.
    pub(crate) fn noise(self) -> f64 {
        match self {
            Self::CpuUs => 50.0,
            Self::Instructions => 50_000.0,
            Self::Syscalls | Self::Wakeups => 5.0,
            Self::BytesRead | Self::BytesWritten | Self::MemoryKib => 8192.0,
        }
    }

    pub(crate) fn grows(self, small: &Counts, large: &Counts) -> bool {
        small.get(&self).zip(large.get(&self)).is_some_and(|(small, large)| {
            *large > small * GROWTH_FACTOR && large - small > self.noise()
        })
    }
}

/// The median of each count.
pub(crate) fn median(samples: &[Counts]) -> Counts {
    let of = |count| {
        let mut values: Vec<f64> =
            samples.iter().filter_map(|it| it.get(&count)).copied().collect();
        values.sort_by(f64::total_cmp);
        Some((count, *values.get(values.len() / 2)?))
    };
    Count::ALL.into_iter().filter_map(of).collect()
}

pub(crate) fn divided(counts: &Counts, divisor: f64) -> Counts {
    counts.iter().map(|(count, value)| (*count, value / divisor)).collect()
}

/// A number with the precision that these measurements have.
pub(crate) fn figure(value: f64) -> String {
    if value < 9.995 {
        return format!("{value:.2}").trim_end_matches('0').trim_end_matches('.').to_owned();
    }
    let mut digits = format!("{value:.0}");
    for position in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(position, ',');
    }
    digits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn growth_needs_both_the_factor_and_more_than_noise() {
        let cpu = |value| Counts::from([(Count::CpuUs, value)]);
        assert!(Count::CpuUs.grows(&cpu(100.0), &cpu(201.0)));
        assert!(!Count::CpuUs.grows(&cpu(100.0), &cpu(199.0)));
        assert!(!Count::CpuUs.grows(&cpu(10.0), &cpu(40.0)));
        assert!(!Count::Syscalls.grows(&cpu(10.0), &cpu(4000.0)));
    }

    #[test]
    fn figures_are_rounded_and_grouped() {
        let figures = [0.0, 1.304, 9.999, 100.0, 1234.5678, 1e6].map(figure);
        assert_eq!(figures, ["0", "1.3", "10", "100", "1,235", "1,000,000"]);
    }
}
