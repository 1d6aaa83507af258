//! Turns the rounds into ratios with confidence intervals: `store.json` and the table of `store.md`.

use std::fmt::Write;
use std::io::ErrorKind;

use anyhow::Result;

use super::{BARE, BEFORE, KAFKA, PLAIN, RING, Results, loads};
use crate::bench::Options;

/// The table replaces what stands between these lines of the page.
const MARKS: [&str; 2] = ["<!-- results -->\n", "<!-- end of results -->\n"];
/// Each measure's name, its label, and whether more is better.
const MEASURES: [(&str, &str, bool); 19] = [
    ("rate", "MB/s", true),
    ("cpu", "MB per CPU-second", true),
    ("memory", "resident MB", false),
    ("deliveries", "batches delivered per CPU-second", true),
    ("p50", "median ms", false),
    ("ring-p50", "the same, if the bare program uses io_uring", false),
    ("requests", "requests per CPU-second", true),
    ("p99", "p99 ms", false),
    ("quiet-p99", "p99 ms before the burst", false),
    ("slowdown", "p99 after to p99 before", false),
    ("cpu-1", "CPU ms for a request, 1 core", false),
    ("cpu-100", "CPU ms for a request, 100 cores", false),
    ("growth", "100 cores to 1", false),
    ("first-write", "s for the first write", false),
    ("shutdown", "s from SIGTERM to the exit", false),
    ("publish-p50", "publish p50 ms", false),
    ("publish-p99", "publish p99 ms", false),
    ("delivery-p50", "end-to-end p50 ms", false),
    ("delivery-p99", "end-to-end p99 ms", false),
];
/// Measures that are ratios themselves, and so have an interval of their own.
const RATIOS: [&str; 2] = ["slowdown", "growth"];
/// Student's t for a two-sided 95% interval, from one degree of freedom on.
const T_95: [f64; 12] = [12.71, 4.30, 3.18, 2.78, 2.57, 2.45, 2.36, 2.31, 2.26, 2.23, 2.20, 2.18];

/// The earlier results, which a run of only some loads keeps.
pub(super) fn read(options: &Options, page: &str) -> Result<Results> {
    match std::fs::read(options.out.join(format!("{page}.json"))) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Results::new()),
        bytes => Ok(serde_json::from_slice(&bytes?)?),
    }
}

/// The geometric mean of the ratios of each round, and the ends of its interval.
pub(super) fn ratio(of: &[f64], to: &[f64]) -> [f64; 3] {
    let logs: Vec<f64> = of.iter().zip(to).map(|(of, to)| (of / to).ln()).collect();
    let (count, t) = (logs.len() as f64, T_95[logs.len().clamp(2, T_95.len() + 1) - 2]);
    let mean = logs.iter().sum::<f64>() / count;
    let variance = logs.iter().map(|it| (it - mean).powi(2)).sum::<f64>() / (count - 1.0);
    let half = t * (variance / count).sqrt();
    [mean, mean - half, mean + half].map(f64::exp)
}

pub(super) fn median(values: &[f64]) -> String {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let value = sorted[sorted.len() / 2];
    format!("{value:.*}", if value < 10.0 { 2 } else { usize::from(value < 100.0) })
}

fn rows(results: &Results, load: &loads::Load) -> Result<String> {
    let (mut text, mut title) = (String::new(), load.title);
    for (measure, label, is_more_better) in MEASURES {
        let Some(row) = results.get(&format!("{}.{measure}", load.name)) else { continue };
        let cell = |of: &str, to: &str, shown: &str| {
            let (of, to, shown) = (row.get(of)?, row.get(to)?, median(row.get(shown)?));
            of.get(1)?;
            let [mean, low, high] = if is_more_better { ratio(of, to) } else { ratio(to, of) };
            Some(format!("**{mean:.2}** ({low:.2}–{high:.2}); {shown}"))
        };
        let cells = [BEFORE, KAFKA, BARE]
            .map(|to| cell(RING, to, to))
            .into_iter()
            .chain([cell(PLAIN, RING, PLAIN)]);
        let cells: Vec<_> = cells.map(Option::unwrap_or_default).collect();
        let own = row.get(RING).map_or_else(String::new, |values| {
            if !RATIOS.contains(&measure) || values.len() < 2 {
                return median(values);
            }
            let [mean, low, high] = ratio(values, &vec![1.0; values.len()]);
            format!("{mean:.2} ({low:.2}–{high:.2})")
        });
        writeln!(
            text,
            "| {} | {label} | {own} | {} |",
            std::mem::take(&mut title),
            cells.join(" | ")
        )?;
    }
    Ok(text)
}

/// Writes both files, and prints the rows of `latest`.
pub(super) fn write(options: &Options, results: &Results, latest: &str) -> Result<()> {
    let mut table = "| Load | Measure | Kelda | to the earlier release | to Kafka | \
                     to the bare program | plain engine to io_uring |\n"
        .to_owned();
    table += "| --- | --- | ---: | ---: | ---: | ---: | ---: |\n";
    for load in loads::ALL {
        let rows = rows(results, load)?;
        eprint!("{}", if load.name == latest { &rows } else { "" });
        table += &rows;
    }
    save(options, "store", results, &table)
}

/// Writes the rounds to `PAGE.json`, and the table into `PAGE.md`.
pub(super) fn save(options: &Options, page: &str, results: &Results, table: &str) -> Result<()> {
    let line = |(row, entrants): (_, &std::collections::BTreeMap<String, Vec<f64>>)| {
        let rounded =
            |values: &[f64]| Vec::from_iter(values.iter().map(|it| (it * 1e3).round() / 1e3));
        let entrants = entrants.iter().map(|(name, values)| (name.clone(), rounded(values).into()));
        format!("\"{row}\": {}", serde_json::Value::Object(entrants.collect()))
    };
    let lines: Vec<_> = results.iter().map(line).collect();
    std::fs::create_dir_all(&options.out)?;
    std::fs::write(
        options.out.join(format!("{page}.json")),
        format!("{{\n{}\n}}\n", lines.join(",\n")),
    )?;
    let ([start, end], path) = (MARKS, options.out.join(format!("{page}.md")));
    let page = std::fs::read_to_string(&path).unwrap_or_default();
    let (before, rest) = page.split_once(start).unwrap_or((&page, ""));
    let after = rest.split_once(end).map_or("", |(_, after)| after);
    Ok(std::fs::write(path, format!("{before}{start}{table}{end}{after}"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drift_that_both_sides_share_leaves_the_interval_narrow() {
        let rounded = |of: &[f64], to: &[f64]| ratio(of, to).map(|it| (it * 100.0).round());
        assert_eq!(rounded(&[2.0, 4.0, 8.0], &[1.0, 2.0, 4.0]), [200.0; 3]);
        assert_eq!(rounded(&[0.9, 1.0, 1.1], &[1.0; 3]), [100.0, 78.0, 128.0]);
    }
}
