//! Replaces every node under load and rolls back. `make migration-test` runs all releases.

use anyhow::{Context, Result};
use integration::chaos::killcluster::migration::{Case, run, run_tiered};

#[test]
fn kafka_is_replaced_and_rolled_back_without_loss() -> Result<()> {
    let cases =
        std::env::var("KELDA_TEST_MIGRATIONS").ok().filter(|cases| !cases.trim().is_empty());
    for name in cases.map_or("3.9.1", |cases| cases.leak()).split_whitespace() {
        let summary = match name.strip_suffix(":tiered") {
            Some(name) => run_tiered(Case::parse(name)?),
            None => run(Case::parse(name)?),
        };
        let summary = summary.with_context(|| format!("Kafka {name}"))?;
        eprintln!("Kafka {name}: {summary}");
    }
    Ok(())
}
