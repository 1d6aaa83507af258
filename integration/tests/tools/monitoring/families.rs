//! Checks the families that the Admin API does not report against the workload, and fails for a
//! family that has no check.

use std::collections::BTreeSet;

use anyhow::{Context, Result, bail, ensure};
use integration::scrape::Scrape;

use super::admin::family;
use super::workload::Workload;

const RULES: &str = include_str!("../../data/cluster-metrics.tsv");

/// Expands `a{b,c}` to `ab` and `ac`.
fn expand(pattern: &str) -> Vec<String> {
    let Some((head, rest)) = pattern.split_once('{') else { return vec![pattern.to_owned()] };
    let (choices, tail) = rest.split_once('}').expect("a closing brace");
    choices.split(',').flat_map(|choice| expand(&format!("{head}{choice}{tail}"))).collect()
}

pub(super) fn check(
    scrapes: &[Scrape],
    mut checked: BTreeSet<String>,
    workload: &Workload,
) -> Result<()> {
    let mut errors = Vec::new();
    for line in RULES.lines().filter(|line| !line.starts_with('#')) {
        let (rule, rest) = line.split_once('\t').context(line)?;
        let (pattern, label) = rest.split_once('\t').unwrap_or((rest, ""));
        let (kind, number) = rule.split_once(' ').unwrap_or((rule, "0"));
        let number: f64 = number.parse()?;
        for name in expand(pattern) {
            let series =
                scrapes.iter().flat_map(|it| it.of(&name)).filter(|it| it.0.contains(label));
            let values: Vec<_> = series.map(|(_, value)| value).collect();
            let sum: f64 = values.iter().sum();
            let holds = match kind {
                "each" => values.iter().all(|it| *it == number),
                "sum" => sum == number,
                "batches" => sum == number * workload.batch_bytes,
                "unmeasured" => values.iter().all(|it| it.is_nan()),
                "positive" => sum > 0.0,
                "max" => values.iter().all(|it| it.is_nan() || (0.0..=number).contains(it)),
                _ => bail!("unknown rule: {line}"),
            };
            if values.is_empty() || !holds {
                errors.push(format!("{name} {label}: expected {rule}, found {values:?}"));
            }
            checked.insert(name);
        }
    }
    let exported: BTreeSet<_> =
        scrapes.iter().flat_map(|it| it.series.keys()).map(|it| family(it)).collect();
    let unchecked = exported.into_iter().filter(|name| !checked.contains(*name));
    errors.extend(unchecked.map(|name| format!("{name} has no check in cluster-metrics.tsv")));
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}
