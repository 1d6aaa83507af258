//! Writes the tables into the pages, between `<!-- table NAME -->` and `<!-- end -->`.
//!
//! The pages show the files in `docs/bench/results`, which are finished parts of one run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::record::{Origin, Record, read_all};
use super::tables::{self, TABLES, markdown};

pub(super) const RESULTS: &str = "docs/bench/results";
const PLOT: &str = "docs/bench/latency.svg";
/// This entry of `tables.tsv` is shown as the plot.
const PLOT_TABLE: &str = "latency";
/// The page and the name of the description of the run.
const RUN: (&str, &str) = ("docs/bench/README.md", "run");
const END: &str = "<!-- end -->";
const NOT_MEASURED: &str =
    "These figures have not been measured yet. `make bench-all` measures them.\n";

fn replace(page: &str, name: &str, table: &str) -> Option<String> {
    let start = format!("<!-- table {name} -->\n");
    let (before, rest) = page.split_once(&start)?;
    Some(format!("{before}{start}{table}{END}{}", rest.split_once(END)?.1))
}

fn describe_run(records: &[Record]) -> Option<String> {
    let Origin { version, commit, sha256, machine } = &records.first()?.origin;
    let row = |it: &Record| {
        vec![format!("[`{0}`](results/{0}.json)", it.part), it.date.clone(), it.rounds.to_string()]
    };
    Some(format!(
        "- Binary: `{version}`, built from commit `{}`\n- SHA-256: `{sha256}`\n- Machine: {machine}\n\n{}",
        commit.as_ref()?,
        markdown(&["Part and its results file", "Date", "Rounds"], 2, records.iter().map(row))
    ))
}

/// The text of each page and of the plot, by its path from the root.
fn render(root: &Path, records: &[Record]) -> Result<BTreeMap<&'static str, String>> {
    for record in records {
        let (part, missing) = (&record.part, tables::missing(record));
        ensure!(missing.is_empty(), "{part} lacks rounds of {}", missing.join(", "));
        ensure!(record.origin.commit.is_some(), "{part} names no commit");
        let first = &records[0];
        ensure!(record.origin.is_same_run(&first.origin), "{part} and {} mix runs", first.part);
    }
    let mut files = BTreeMap::new();
    let mut blocks = vec![(RUN, describe_run(records))];
    for table in TABLES.iter() {
        let mut text = table.render(records);
        if table.name == PLOT_TABLE {
            let record = records.iter().find(|it| it.part == table.rows[0].part);
            let plot = record.and_then(|it| crate::bench::latency_plot(&it.figures));
            text = plot.is_some().then(|| "![The p99 latency by rate](latency.svg)\n".to_owned());
            files.extend(plot.map(|plot| (PLOT, plot)));
        }
        blocks.push(((table.page, table.name), text));
    }
    for ((path, name), text) in blocks {
        let page = files.remove(path).map_or_else(|| fs::read_to_string(root.join(path)), Ok);
        let page = replace(&page.context(path)?, name, text.as_deref().unwrap_or(NOT_MEASURED));
        files.insert(path, page.with_context(|| format!("{path} has no <!-- table {name} -->"))?);
    }
    Ok(files)
}

/// Rewrites the tables from the published results.
pub(super) fn rewrite(root: &Path) -> Result<()> {
    let files = render(root, &read_all(&root.join(RESULTS))?)?;
    if !files.contains_key(PLOT) && root.join(PLOT).exists() {
        fs::remove_file(root.join(PLOT))?;
    }
    Ok(files.into_iter().try_for_each(|(path, text)| fs::write(root.join(path), text))?)
}

/// Publishes the finished parts in `directory` that are of this origin. If published parts of
/// another run would remain, it changes nothing and returns their names.
pub(super) fn publish(root: &Path, directory: &Path, origin: &Origin) -> Result<Vec<String>> {
    let (results, mut finished) = (root.join(RESULTS), read_all(directory)?);
    finished.retain(|it| it.origin.is_same_run(origin) && tables::missing(it).is_empty());
    let mut others = read_all(&results)?;
    others.retain(|it| !it.origin.is_same_run(origin));
    others.retain(|it| finished.iter().all(|new| new.part != it.part));
    if others.is_empty() {
        // A page that cannot take its table must fail before any file changes.
        render(root, &finished)?;
        finished.iter().try_for_each(|it| it.write(&results))?;
        rewrite(root)?;
    }
    Ok(others.into_iter().map(|it| it.part).collect())
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::figures::record::Figures;
    use crate::figures::tables::README;

    fn origin(sha256: &str) -> Origin {
        let [version, machine, sha256] = ["kelda 1.0.0", "one CPU", sha256].map(str::to_owned);
        Origin { version, commit: Some("abcdef12".to_owned()), sha256, machine }
    }

    /// In each figure Kelda has 1, 2, 3 and so on, and every other entrant twice as much.
    fn record(part: &str, sha256: &str, rounds: u8) -> Record {
        let mut figures = Figures::new();
        for table in TABLES.iter() {
            for row in table.rows.iter().filter(|it| it.part == part) {
                for (entrant, _) in &table.columns {
                    let factor = if *entrant == "kelda" { 1.0 } else { 2.0 };
                    let values = (1..=rounds).map(|it| factor * f64::from(it)).collect();
                    let row = figures.entry(row.figure.to_owned()).or_default();
                    row.insert((*entrant).to_owned(), values);
                }
            }
        }
        let (part, date, rounds) = (part.to_owned(), "2030-01-01".to_owned(), rounds.into());
        Record { part, origin: origin(sha256), date, is_driver_optimised: true, rounds, figures }
    }

    /// Pages that have only a line of prose and their empty tables.
    struct Site(TempDir);

    impl Site {
        fn new() -> Result<Self> {
            let site = Self(TempDir::new()?);
            fs::create_dir_all(site.0.path().join("docs/bench/security"))?;
            for (page, name) in TABLES.iter().map(|it| (it.page, it.name)).chain([RUN]) {
                let text = format!("{}Prose.\n<!-- table {name} -->\n{END}\n", site.page(page));
                fs::write(site.0.path().join(page), text)?;
            }
            Ok(site)
        }

        fn page(&self, path: &str) -> String {
            fs::read_to_string(self.0.path().join(path)).unwrap_or_default()
        }

        fn finish(&self, record: &Record) -> Result<Vec<String>> {
            let directory = self.0.path().join(&record.origin.sha256);
            record.write(&directory)?;
            publish(self.0.path(), &directory, &record.origin)
        }
    }

    #[test]
    fn the_pages_and_the_readme_show_the_published_results() -> Result<()> {
        let root = integration::harness::repository();
        for (path, text) in render(&root, &read_all(&root.join(RESULTS))?)? {
            assert_eq!(fs::read_to_string(root.join(path))?, text, "run `make bench-pages`");
        }
        Ok(())
    }

    #[test]
    fn the_readme_gets_its_table_once_its_parts_are_finished() -> Result<()> {
        let site = Site::new()?;
        for part in ["store", "overview", "volume", "failover"] {
            assert!(!site.page(README).contains('|'));
            assert!(site.finish(&record(part, "a", 3))?.is_empty());
        }
        let (readme, store) = (site.page(README), site.page("docs/bench/store.md"));
        assert!(readme.starts_with("Prose.\n<!-- table summary -->\n| Load |"), "{readme}");
        assert!(readme.contains("| MB per second | **2.00** | 4.00 |"), "{readme}");
        assert!(readme.contains("| median ms | 2.00 | 4.00 |"), "{readme}");
        assert!(store.contains("| **2.00** (1.00–3.00) | 4.00 (2.00–6.00) |"), "{store}");
        assert!(site.page("docs/bench/tiered.md").contains(NOT_MEASURED));
        Ok(())
    }

    #[test]
    fn a_part_of_two_rounds_or_with_a_failed_load_is_not_published() -> Result<()> {
        let (site, mut failed) = (Site::new()?, record("store", "a", 3));
        failed.figures.remove("gzip.rate").context("a figure of the part")?;
        for record in [record("store", "a", 2), failed] {
            site.finish(&record)?;
            assert!(!site.page("docs/bench/store.md").contains('|'));
            assert!(render(site.0.path(), &[record]).is_err());
        }
        Ok(())
    }

    #[test]
    fn another_binary_replaces_all_published_parts_or_none() -> Result<()> {
        let site = Site::new()?;
        site.finish(&record("store", "a", 3))?;
        site.finish(&record("volume", "a", 3))?;
        let before = site.page("docs/bench/store.md");
        assert_eq!(site.finish(&record("store", "b", 5))?, ["volume"]);
        assert_eq!(site.page("docs/bench/store.md"), before);
        assert!(site.finish(&record("volume", "b", 5))?.is_empty());
        assert!(site.page("docs/bench/store.md").contains("3.00** (1.00–5.00)"));
        assert!(site.page(RUN.0).contains("SHA-256: `b`"));
        let mixed = [record("store", "a", 3), record("volume", "b", 3)];
        assert!(render(site.0.path(), &mixed).is_err());
        Ok(())
    }
}
