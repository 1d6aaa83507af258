//! Runs the worked examples of `docs/mirror.md`. `UPDATE_GOLDEN=1` rewrites their output.
//!
//! In a `console` block, `NAME$ LINE` runs the line in a shell whose `kelda` talks to the cluster
//! NAME. It must exit with 0, unless it ends with `# exits with CODE`. Each example has new
//! clusters, and each of them can mirror the others by their names.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::process::Command;
use std::sync::{Mutex, PoisonError};

use anyhow::{Context, Result, ensure};
use integration::harness::{build_kelda, repository, run};

use super::contents::Contents;
use super::{LIMIT, Site};

const CLUSTERS: [&str; 4] = ["old", "new", "main", "standby"];
/// The lines that kill a cluster and start it again.
const STOP: &str = "# the site goes down";
const START: &str = "# the site comes back";
/// A slow command prints one of these every few seconds, with details after `:`, `,` or ` (`.
const ACTIVITIES: [&str; 10] = [
    "Committing",
    "Copying",
    "Ending the transactions at the source",
    "Failing over",
    "Moving groups",
    "Promoting",
    "Reading the source",
    "Resyncing",
    "Verifying",
    "Writing back",
];

/// The examples run side by side, and share the page.
static PAGE: Mutex<()> = Mutex::new(());

struct Step<'a> {
    cluster: &'a str,
    line: &'a str,
    /// The lines of the page that have its output.
    output: Range<usize>,
}

fn steps<'a>(page: &[&'a str], heading: &str) -> Result<Vec<Step<'a>>> {
    let first = page.iter().position(|it| *it == heading).context("the page lacks the example")?;
    let (mut steps, mut is_in_block) = (Vec::<Step<'_>>::new(), false);
    for (number, text) in page.iter().enumerate().skip(first + 1) {
        let prompt = text.split_once("$ ").filter(|it| CLUSTERS.contains(&it.0));
        match (is_in_block, prompt) {
            (false, _) if text.starts_with('#') => break,
            (false, _) => is_in_block = *text == "```console",
            (true, _) if *text == "```" => is_in_block = false,
            (true, Some((cluster, line))) => {
                steps.push(Step { cluster, line, output: number + 1..number + 1 });
            }
            (true, None) => {
                let step = steps.last_mut().filter(|it| it.output.end == number);
                step.with_context(|| format!("no command has printed {text:?}"))?.output.end += 1;
            }
        }
    }
    ensure!(!steps.is_empty(), "the example has no commands");
    Ok(steps)
}

fn is_progress(line: &str) -> bool {
    let mut rests = ACTIVITIES.iter().filter_map(|it| line.strip_prefix(it));
    rests.any(|rest| rest.is_empty() || rest.starts_with([':', ',']) || rest.starts_with(" ("))
}

/// The words of each line, without cluster ids and seconds. Those also change a table's padding.
fn comparable(lines: &[impl AsRef<str>]) -> Vec<String> {
    let mask = |line: &str| {
        let words = Vec::from_iter(line.split_whitespace());
        let bare =
            |at: usize| words.get(at).map_or("", |it| it.trim_end_matches([',', '.', ':', ')']));
        let masked = words.iter().enumerate().map(|(at, word)| {
            let number = word.trim_start_matches('(');
            if at > 0 && bare(at - 1) == "cluster" && bare(at).len() == 22 {
                word.replace(bare(at), "ID")
            } else if bare(at + 1) == "s" && number.parse::<f64>().is_ok() {
                word.replace(number, "N")
            } else {
                (*word).to_owned()
            }
        });
        Vec::from_iter(masked).join(" ")
    };
    lines.iter().map(|it| mask(it.as_ref())).collect()
}

/// Returns what the line prints, without progress.
fn execute(site: &mut Site, line: &str) -> Result<Vec<String>> {
    if line == STOP {
        site.broker.kill();
    } else if line == START {
        site.broker.start_again();
        // Waits for the leaders and coordinators.
        Contents::read(&site.router(), "");
    }
    let code = line.split_once("# exits with ").map_or("0", |it| it.1);
    let script = format!(
        "exec 2>&1\nkelda() {{ \"$PROGRAM\" \"$@\" -b \"$ADDRESS\"; }}\n{line}\ntest $? = {code}"
    );
    let mut shell = Command::new("sh");
    shell.args(["-c", &script]).env_remove("KELDA_CLIENT_CONFIG");
    let output = run(shell.env("PROGRAM", build_kelda()).env("ADDRESS", site.address()), LIMIT)?;
    Ok(output.lines().filter(|it| !is_progress(it)).map(|it| it.trim_end().to_owned()).collect())
}

fn run_example(heading: &str) -> Result<()> {
    let (path, updates) =
        (repository().join("docs/mirror.md"), std::env::var_os("UPDATE_GOLDEN").is_some());
    let lock = || PAGE.lock().unwrap_or_else(PoisonError::into_inner);
    let text = { (lock(), fs::read_to_string(&path)?).1 };
    let page = Vec::from_iter(text.lines());
    let (example, mut sites) = (steps(&page, heading)?, BTreeMap::new());
    for step in &example {
        sites.entry(step.cluster).or_insert_with(|| Site::start(&[]));
    }
    for (name, source) in &sites {
        sites.values().for_each(|it| it.link(name, &source.address(), ""));
    }
    let mut changes = BTreeMap::new();
    for (number, Step { cluster, line, output }) in example.into_iter().enumerate() {
        let printed = execute(sites.get_mut(cluster).context("a cluster")?, line)?;
        if comparable(&printed) != comparable(&page[output.clone()]) {
            let (printed, shown) = (printed.join("\n"), page[output].join("\n"));
            ensure!(
                updates,
                "{cluster}$ {line}\n{printed}\n\nThe page has this; UPDATE_GOLDEN=1 replaces it:\n{shown}"
            );
            changes.insert(number, printed);
        }
    }
    if !changes.is_empty() {
        let (_guard, text) = (lock(), fs::read_to_string(&path)?);
        let mut page = Vec::from_iter(text.lines());
        let example = steps(&page, heading)?;
        for (number, printed) in changes.iter().rev() {
            page.splice(example[*number].output.clone(), printed.lines());
        }
        fs::write(&path, page.join("\n") + "\n")?;
    }
    Ok(())
}

#[test]
fn the_example_of_two_waves_has_the_real_output() -> Result<()> {
    run_example("### Example: two waves")
}

#[test]
fn the_example_of_a_drill_has_the_real_output() -> Result<()> {
    run_example("### Example: a drill")
}

#[test]
fn the_example_of_a_failback_has_the_real_output() -> Result<()> {
    run_example("### Example: a failback")
}

#[test]
fn only_cluster_ids_seconds_and_progress_are_ignored() {
    assert_eq!(
        comparable(&["source cluster 5L6g3nShT-eMCtK--X86sw,  lag 12   (age: 10.5 s): 3 groups"]),
        ["source cluster ID, lag 12 (age: N s): 3 groups"]
    );
    assert!(is_progress("Copying: 5 records left") && is_progress("Promoting (a reason)"));
    assert!(!is_progress("Promoting. Ctrl-C does not cancel this"));
}
