//! A sample of the full-disk campaign. `make full-disk` runs every cell.

use anyhow::{Context, Result};
use integration::chaos::full_disk::cells;

fn run(name: &str) -> Result<()> {
    let cell = cells().into_iter().find(|cell| cell.name() == name).context("no such cell")?;
    cell.run().map(drop)
}

#[test]
fn a_node_survives_commits_that_fill_its_disk() -> Result<()> {
    run("ext4/1-node/commits")
}

#[test]
fn a_node_survives_a_program_that_fills_xfs() -> Result<()> {
    run("xfs/1-node/program")
}

#[test]
fn a_node_survives_its_own_files_using_up_the_inodes() -> Result<()> {
    run("ext4/1-node/own-files")
}

#[test]
fn three_nodes_survive_a_program_that_fills_their_disks() -> Result<()> {
    run("ext4/3-node/program")
}
