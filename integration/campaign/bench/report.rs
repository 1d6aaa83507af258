//! `docs/bench/README.md` and `results.json`.

use std::fmt::Write;

use serde_json::json;

use super::broker::Kind;
use super::limits::Limits;
use super::metrics::{METRICS, Metric, workloads};
use super::{Options, Results, plot};

/// Writes what was measured so far.
pub(crate) fn write(
    options: &Options,
    rounds: usize,
    limits: &Limits,
    results: &Results,
) -> anyhow::Result<()> {
    std::fs::create_dir_all(&options.out)?;
    let latency = plot::latency(results);
    let page = page(options, rounds, limits, results, latency.is_some());
    std::fs::write(options.out.join("README.md"), page)?;
    std::fs::write(options.out.join("ratios.svg"), plot::ratios(results))?;
    if let Some(svg) = latency {
        std::fs::write(options.out.join("latency.svg"), svg)?;
    }
    let raw: serde_json::Map<_, _> =
        results.iter().map(|(kind, values)| (kind.key().to_owned(), json!(values))).collect();
    let raw =
        json!({ "machine": limits, "rounds": rounds, "quick": options.is_quick, "results": raw });
    std::fs::write(options.out.join("results.json"), serde_json::to_string_pretty(&raw)? + "\n")?;
    Ok(())
}

/// Median over the rounds.
pub(crate) fn median(results: &Results, kind: Kind, id: &str) -> Option<f64> {
    let mut values = results.get(&kind)?.get(id)?.clone();
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    if values.is_empty() {
        None
    } else if values.len() % 2 == 1 {
        Some(values[middle])
    } else {
        Some(f64::midpoint(values[middle - 1], values[middle]))
    }
}

/// How many times better than Kafka.
pub(crate) fn ratio(results: &Results, kind: Kind, metric: &Metric) -> Option<f64> {
    let kafka = median(results, Kind::Kafka, &metric.id)?;
    let other = median(results, kind, &metric.id)?;
    let ratio = if metric.is_more_better { other / kafka } else { kafka / other.max(1e-6) };
    ratio.is_finite().then_some(ratio)
}

fn page(
    options: &Options,
    rounds: usize,
    limits: &Limits,
    results: &Results,
    has_latency: bool,
) -> String {
    let arguments: Vec<_> = crate::arguments().collect();
    let mut text = String::from(
        "# Benchmark results\n\nThe [method](method.md) explains the workloads, and the last section has the \
         run's command.\n\n\
         **Kelda syncs to disk before it acknowledges `acks=all`, and Kafka by default does not.** \
         Each ratio is to Kafka's defaults in the same run. Above 1 is better; losses are bold.\n\n",
    );
    if options.is_quick {
        text += "**A quick run**: Kafka was not warmed up, so the ratios are only indicative.\n\n";
    }
    if has_latency {
        text += "## Latency\n\n![p99 latency against the offered rate](latency.svg)\n\n";
    }
    text += "## Ratios to Kafka\n\n";
    let kinds: Vec<_> = Kind::ALL.iter().copied().filter(|it| results.contains_key(it)).collect();
    let rows = METRICS.iter().map(|metric| {
        let cells = kinds.iter().map(|kind| cell(results, *kind, metric)).collect();
        (metric.load, metric.what, cells)
    });
    text += &table(&kinds, rows);
    let device = "What the disk allows\n\nEach cell has Kelda's value, and that of the \
                  [bare disk](method.md#the-disk) with the same bytes in flight.";
    let scaling = "Scaling\n\nEach cell is a ratio between two of Kelda's own values.";
    for (heading, body) in [(device, device_table(results)), (scaling, scaling_table(results))] {
        if !body.is_empty() {
            let _ = write!(text, "\n## {heading}\n\n{body}");
        }
    }
    let rounds = if rounds == 1 { "one round".to_owned() } else { format!("{rounds} rounds") };
    format!(
        "{text}\n![Ratios to Apache Kafka](ratios.svg)\n\n## The run\n\n\
         `make bench BENCH='{}'` generated this page. Values are medians of {rounds}, except for what \
         `--once` names. [results.json](results.json) has every round.\n\nMachine: {}.\n",
        arguments.join(" "),
        limits.summary(),
    )
}

fn cell(results: &Results, kind: Kind, metric: &Metric) -> Option<String> {
    let value = number(median(results, kind, &metric.id)?);
    Some(match ratio(results, kind, metric).filter(|_| kind != Kind::Kafka) {
        None => value,
        Some(ratio @ ..0.995) => format!("{value} (**{ratio:.2}**)"),
        Some(ratio) => format!("{value} ({ratio:.2})"),
    })
}

fn device_table(results: &Results) -> String {
    let kinds = [Kind::Fsync, Kind::Plain];
    let throughputs =
        workloads().map(|load| (load.name, load.title, "mb", "device", "MB per second"));
    let cpu = "MB per CPU-second, bare server";
    let costs = workloads().map(|load| (load.name, load.title, "cpu", "served", cpu));
    let others = [
        ("cold", "fetch from the disk", "mb", "device", "MB per second"),
        ("cold", "fetch from the disk", "cpu", "served", cpu),
        ("alone", "1 partition, 1 per batch, 1 x 1", "p50", "device", "median ms, bare write"),
        ("alone", "1 partition, 1 per batch, 1 x 1", "p50", "served", "median ms, bare server"),
    ];
    let rows = throughputs.chain(costs).chain(others).map(|(name, title, measure, bound, what)| {
        let cell = |kind| {
            let own = median(results, kind, &format!("{name}.{measure}"))?;
            let bare = median(results, kind, &format!("{name}.{bound}-{measure}"))?;
            Some(format!("{} / {} = {:.0}%", number(own), number(bare), 100.0 * own / bare))
        };
        (title, what, kinds.map(cell).into())
    });
    table(&kinds, rows)
}

fn scaling_table(results: &Results) -> String {
    let kinds = [Kind::Fsync, Kind::Plain];
    let (cpu, rate) = ("CPU time per record", "records per second");
    // The dividend, and the divisor with its broker if that is another one.
    let rows = [
        ("10,000 partitions to 1,000", cpu, "wide-1000.records", "wide-10000.records", None),
        ("two cores to one", cpu, "wide-100.records", "two-cores.records", None),
        ("10,000 ACLs to one", rate, "acls-many.rate", "acls-few.rate", None),
        ("10,000 ACLs to one", cpu, "acls-few.records", "acls-many.records", None),
        ("500 failing logins per second to none", "p99", "logins.p99", "logins.p99-alone", None),
        (
            "three nodes, 6 partitions, to `page-cache`",
            rate,
            "cluster.rate",
            "cluster.rate",
            Some(Kind::PageCache),
        ),
        (
            "three nodes, 300 partitions, to `page-cache`",
            rate,
            "cluster-300.rate",
            "cluster-300.rate",
            Some(Kind::PageCache),
        ),
    ];
    let rows = rows.into_iter().map(|(title, what, dividend, divisor, other)| {
        let cell = |kind| {
            let divisor = median(results, other.unwrap_or(kind), divisor)?;
            Some(format!("{:.2}", median(results, kind, dividend)? / divisor))
        };
        (title, what, kinds.map(cell).into())
    });
    table(&kinds, rows)
}

/// A workload, a measure and a cell for each broker.
type Row = (&'static str, &'static str, Vec<Option<String>>);

/// Omits the rows and columns without a value. The text is empty if there is no value at all.
fn table(kinds: &[Kind], rows: impl Iterator<Item = Row>) -> String {
    let rows: Vec<_> = rows.filter(|(.., cells)| cells.iter().any(Option::is_some)).collect();
    if rows.is_empty() {
        return String::new();
    }
    let has_value = |column: &usize| rows.iter().any(|(.., cells)| cells[*column].is_some());
    let columns: Vec<_> = (0..kinds.len()).filter(has_value).collect();
    let titles: Vec<_> = columns.iter().map(|at| kinds[*at].title()).collect();
    let (titles, rule) = (titles.join(" | "), " ---: |".repeat(columns.len()));
    let mut text = format!("| Workload | Measure | {titles} |\n| --- | --- |{rule}\n");
    let mut previous = "";
    for (load, what, cells) in rows {
        let cells: Vec<_> = columns.iter().map(|at| cells[*at].as_deref().unwrap_or("-")).collect();
        let load = if std::mem::replace(&mut previous, load) == load { "" } else { load };
        let _ = writeln!(text, "| {load} | {what} | {} |", cells.join(" | "));
    }
    text
}

/// Three digits that mean something.
pub(crate) fn number(value: f64) -> String {
    match value {
        value if value >= 1e6 => format!("{:.2} M", value / 1e6),
        value if value >= 1e4 => format!("{:.1} k", value / 1e3),
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value if value >= 1.0 => format!("{value:.2}"),
        value => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn results() -> Results {
        let mut results = Results::new();
        for (kind, factor) in [(Kind::Kafka, 1.0), (Kind::PageCache, 6.0), (Kind::Fsync, 4.0)] {
            let values = results.entry(kind).or_default();
            for (at, metric) in METRICS.iter().enumerate() {
                let at = f64::from(u32::try_from(at).expect("few"));
                let base = 10.0 * (at + 1.0);
                let value =
                    if metric.is_more_better { base * factor } else { base / factor / (at + 1.0) };
                values.insert(metric.id.clone(), vec![value * 3.0, value, value]);
            }
        }
        results
    }

    #[test]
    fn medians_and_ratios_count_in_the_right_direction() {
        let results = results();
        let metric = |id| METRICS.iter().find(|metric| metric.id == id).expect("known");
        assert_eq!(median(&results, Kind::Kafka, "wide-100.rate"), Some(10.0));
        assert_eq!(ratio(&results, Kind::PageCache, metric("produce-500.records")), Some(6.0));
        let later = ratio(&results, Kind::PageCache, metric("start.ms")).expect("both are there");
        assert!(later > 1.0, "less is better: {later}");
        assert_eq!(ratio(&Results::new(), Kind::Fsync, metric("start.ms")), None);
    }

    #[test]
    fn a_table_omits_what_was_not_measured() {
        let render =
            |cells| table(&[Kind::Fsync, Kind::Plain], std::iter::once(("load", "rate", cells)));
        assert_eq!(render(vec![None, None]), "");
        let text = render(vec![None, Some("7".to_owned())]);
        assert!(text.ends_with("| --- | --- | ---: |\n| load | rate | 7 |\n"), "{text}");
    }

    #[test]
    fn the_picture_is_whole() {
        let svg = plot::ratios(&results());
        assert!(svg.starts_with("<svg") && svg.ends_with("</svg>\n"));
        assert_eq!(svg.matches("x</text>").count(), METRICS.len() + 7);
        if let Some(path) = std::env::var_os("UPDATE_PICTURE") {
            std::fs::write(path, svg).expect("written");
        }
    }
}
