//! All figures of a run as one table, with the ratios that tuning needs. It is never published.

use std::collections::BTreeSet;

use super::record::{Figures, median};
use super::tables::{markdown, number};

/// The entrant that the others are compared with.
const KELDA: &str = "kelda";
/// Student's t for a two-sided 95% interval, from one degree of freedom on.
const T_95: [f64; 12] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23, 2.20, 2.18];

/// The geometric mean of the ratios within the rounds, and the ends of its interval.
fn ratio(of: &[f64], to: &[f64]) -> Option<[f64; 3]> {
    let logs = Vec::from_iter(of.iter().zip(to).map(|(of, to)| (of / to).ln()));
    let (count, t) = (logs.len() as f64, T_95[logs.len().checked_sub(2)?.min(T_95.len() - 1)]);
    let mean = logs.iter().sum::<f64>() / count;
    let variance = logs.iter().map(|it| (it - mean).powi(2)).sum::<f64>() / (count - 1.0);
    let half = t * (variance / count).sqrt();
    half.is_finite().then(|| [mean, mean - half, mean + half].map(f64::exp))
}

pub(super) fn render(figures: &Figures, describe: impl Fn(&str) -> Option<String>) -> String {
    let entrants = BTreeSet::from_iter(figures.values().flat_map(|row| row.keys()));
    let rows = figures.iter().map(|(id, row)| {
        let cell = |entrant: &&String| {
            let values = row.get(*entrant)?;
            let mut text = number(median(values)?);
            let own = row.get(KELDA).filter(|_| *entrant != KELDA);
            if let Some([mean, low, high]) = own.and_then(|own| ratio(own, values)) {
                text += &format!("; {mean:.2} ({low:.2}–{high:.2})");
            }
            Some(text)
        };
        let cells = entrants.iter().map(|it| cell(it).unwrap_or_default());
        [format!("`{id}`"), describe(id).unwrap_or_default()].into_iter().chain(cells).collect()
    });
    let head = ["Figure", "Meaning"].into_iter().chain(entrants.iter().map(|it| it.as_str()));
    format!(
        "{}\nA cell has the median. After a semicolon follows the value of `{KELDA}` divided by this \
         one, with its 95% interval.\n",
        markdown(&Vec::from_iter(head), 2, rows)
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drift_that_both_sides_share_leaves_the_interval_narrow() {
        let rounded =
            |of: &[f64], to: &[f64]| ratio(of, to).map(|it| it.map(|it| (it * 100.0).round()));
        assert_eq!(rounded(&[2.0, 4.0, 8.0], &[1.0, 2.0, 4.0]), Some([200.0; 3]));
        assert_eq!(rounded(&[0.9, 1.0, 1.1], &[1.0; 3]), Some([100.0, 78.0, 128.0]));
        assert_eq!(rounded(&[2.0], &[1.0]), None);
    }
}
