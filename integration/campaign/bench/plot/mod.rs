//! The pictures of the benchmark page, as SVG.

mod latency;
mod ratios;

pub(crate) use latency::latency;
pub(crate) use ratios::ratios;

/// Where a value lies between two ends of a logarithmic scale, from 0 to 1.
fn share(value: f64, least: f64, most: f64) -> f64 {
    (value.clamp(least, most) / least).ln() / (most / least).ln()
}
