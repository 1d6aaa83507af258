//! Renders the report of a run. Every measured figure on it comes from the results.

use std::collections::BTreeSet;

use integration::stored_size::{self, Cost};

use super::counts::{Count, figure};
use super::dimensions::DIMENSIONS;
use super::matrix::MODES;
use super::operations::{IDLE, OPERATIONS};
use super::results::{Cell, Results};
use super::targets::SCENARIOS;

pub(crate) fn render(results: &Results) -> String {
    let noise = Count::ALL.map(|count| format!("{} {}", figure(count.noise()), count.title()));
    let parts = [
        ("{runs}", runs(results)),
        ("{targets}", targets(results)),
        ("{stored}", stored(results)),
        ("{dimensions}", dimensions(results)),
        ("{ratios}", MODES.map(|mode| ratios(results, mode)).join("\n\n")),
        ("{growing}", growing(results)),
        ("{operations}", operations(results)),
        ("{noise}", noise.join("; ")),
    ];
    let template = include_str!("page.txt").to_owned();
    parts.iter().fold(template, |page, (name, text)| page.replace(name, text))
}

fn table(head: &[&str], rows: impl Iterator<Item = Vec<String>>) -> String {
    let head = format!("| {} |\n|{}", head.join(" | "), " --- |".repeat(head.len()));
    rows.fold(head, |table, row| format!("{table}\n| {} |", row.join(" | ")))
}

fn all_operations() -> impl Iterator<Item = (&'static str, &'static str)> {
    OPERATIONS.iter().map(|it| (it.name, it.title)).chain([(IDLE, "one second without requests")])
}

fn find<'a>(results: &'a Results, dimension: &str, name: &str, mode: &str) -> Option<&'a Cell> {
    results.cells().find(|it| it.dimension == dimension && it.operation == name && it.mode == mode)
}

fn runs(results: &Results) -> String {
    let runs = results.cells().map(|it| &*it.run).chain(results.outcomes().map(|it| &*it.run));
    let runs = runs.chain(results.stored().map(|it| &*it.run));
    let runs = Vec::from_iter(runs.collect::<BTreeSet<_>>());
    if runs.is_empty() {
        "No run is recorded.".into()
    } else {
        format!("Run: {}.", runs.join("; "))
    }
}

fn targets(results: &Results) -> String {
    let targets = SCENARIOS.iter().flat_map(|it| it.targets.iter().map(|target| (it.name, target)));
    let rows = targets.map(|(scenario, target)| {
        let outcome = results.outcomes().find(|it| it.target == target.name);
        let result = outcome.map_or_else(|| "not measured".to_owned(), |it| target.verdict(it));
        let detail = outcome.map(|it| it.detail.clone()).unwrap_or_default();
        vec![format!("`{scenario}`"), target.title.into(), target.limit.to_string(), result, detail]
    });
    table(&["Name", "Measure", "Target", "Result", "From"], rows)
}

fn stored(results: &Results) -> String {
    type Column = (&'static str, fn(&Cost) -> f64);
    const COLUMNS: [Column; 6] = [
        ("files opened", |it| it.opens as f64),
        ("reads", |it| it.reads as f64),
        ("MiB read", |it| it.read_kib as f64 / 1024.0),
        ("MiB written", |it| it.written_kib as f64 / 1024.0),
        ("MiB resident", |it| it.resident_kib as f64 / 1024.0),
        ("CPU ms", |it| it.cpu_ms as f64),
    ];
    let Some(first) = results.stored().next() else { return "Not measured.".into() };
    let rows = stored_size::OPERATIONS.iter().filter_map(|operation| {
        let row = results.stored().find(|it| it.stored == operation.name)?;
        let cells =
            COLUMNS.map(|(_, of)| row.costs.each_ref().map(|it| figure(of(it))).join(" → "));
        Some([operation.title.to_owned()].into_iter().chain(cells).collect())
    });
    let head = Vec::from_iter(["Operation"].into_iter().chain(COLUMNS.map(|it| it.0)));
    let sizes = first.gib.map(|gib| figure(gib as f64)).join(" → ");
    let (table, run) = (table(&head, rows), &first.run);
    format!("Each cell has the cost with {sizes} GiB in one replica. Run: {run}.\n\n{table}")
}

fn dimensions(results: &Results) -> String {
    let rows = DIMENSIONS.iter().map(|dimension| {
        let cells = results.cells().filter(|cell| cell.dimension == dimension.name);
        let sizes: BTreeSet<_> = cells.map(|cell| cell.sizes).collect();
        let sizes = sizes.iter().map(|it| it.map(|size| figure(size.into())).join(" → "));
        let sizes = sizes.collect::<Vec<_>>().join(" or ");
        vec![format!("`{}`", dimension.name), dimension.unit.to_owned(), sizes]
    });
    table(&["Dimension", "What grows", "Sizes"], rows)
}

fn ratio(cell: &Cell) -> String {
    let [Some(small), Some(_), Some(large)] = &cell.costs else { return "failed".to_owned() };
    let has_instructions = [small, large].iter().all(|it| it.contains_key(&Count::Instructions));
    let count = if has_instructions { Count::Instructions } else { Count::CpuUs };
    let (small, large) = (small[&count], large[&count]);
    let is_measurable = small > 0.0 && large > 0.0;
    let text =
        if is_measurable { figure((large / small * 10.0).round() / 10.0) } else { "?".into() };
    if cell.growing().is_empty() { text } else { format!("**{text}**") }
}

fn ratios(results: &Results, mode: &str) -> String {
    let names = DIMENSIONS.iter().map(|dimension| dimension.name);
    let rows = all_operations().map(|(operation, _)| {
        let cells = names.clone().map(|dimension| find(results, dimension, operation, mode));
        let cells = cells.map(|cell| cell.map(ratio).unwrap_or_default());
        [format!("`{operation}`")].into_iter().chain(cells).collect()
    });
    let head: Vec<_> = ["Operation"].into_iter().chain(names.clone()).collect();
    format!("### `kelda.durability={mode}`\n\n{}", table(&head, rows))
}

fn growing(results: &Results) -> String {
    let rows = results.cells().filter(|cell| !cell.growing().is_empty()).map(|cell| {
        let of = |count: Count| format!("{} {}", count.title(), cell.series(count));
        let counts = cell.growing().into_iter().map(of).collect::<Vec<_>>().join("; ");
        vec![cell.dimension.clone(), format!("`{}`", cell.operation), cell.mode.clone(), counts]
    });
    table(&["Dimension", "Operation", "Durability", "Counts at the three sizes"], rows)
}

fn operations(results: &Results) -> String {
    let usual = |name| find(results, DIMENSIONS[0].name, name, MODES[0])?.costs[0].as_ref();
    let is_measured = |count: &Count| {
        all_operations().filter_map(|(name, _)| usual(name)).any(|cost| cost.contains_key(count))
    };
    let counts: Vec<_> = Count::ALL.into_iter().filter(is_measured).collect();
    let rows = all_operations().map(|(name, title)| {
        let values = counts.iter().map(|count| usual(name)?.get(count).copied().map(figure));
        let values = values.map(Option::unwrap_or_default);
        [format!("`{name}`"), title.to_owned()].into_iter().chain(values).collect()
    });
    let titles = counts.iter().map(|count| count.title());
    table(&["Operation", "What it is"].into_iter().chain(titles).collect::<Vec<_>>(), rows)
}
