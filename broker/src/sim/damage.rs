//! Destroys data on the disk of a stopped node.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use storage::disk::sim::SimDisk;
use storage::disk::{FileSystem, OpenMode};

use super::node::Node;
use super::random;

pub(super) const METADATA_DIRECTORY: &str = "__cluster_metadata-0";

/// Replaces disks with empty ones, or damages up to three files.
pub(super) fn inflict(node: &Node) -> io::Result<()> {
    let disk = node.machine.disk.borrow().clone();
    disk.set_capacity(None);
    node.note_data_loss();
    if random::one_in(3) {
        let lost = random::pick(&[node.log_dirs.clone(), vec![random::pick(&node.log_dirs)]]);
        tracing::info!(node = %node.id, ?lost, "SIM damage: disk replaced");
        for dir in &lost {
            if disk.exists(dir)? {
                disk.remove_dir_all(dir)?;
            }
            disk.create_dir_all(dir)?;
        }
        return disk.sync_dir(Path::new("/"));
    }
    node.has_damaged_files.set(true);
    for _ in 0..random::within(1..4) {
        if let Some(path) = pick_file(&disk, node)? {
            let action = damage_file(&disk, &path)?;
            tracing::info!(node = %node.id, path = %path.display(), "SIM damage: {action}");
        }
    }
    Ok(())
}

/// Picks a kind of file first, so that rare kinds are hit too. Segments get extra weight.
fn pick_file(disk: &SimDisk, node: &Node) -> io::Result<Option<PathBuf>> {
    let only_segments = random::one_in(3);
    // A node that has lost both copies of its identity needs an operator.
    let spared = if node.machine.id == 2 { "meta.properties" } else { "kelda-identity" };
    let mut kinds: BTreeMap<_, Vec<PathBuf>> = BTreeMap::new();
    let mut dirs = node.log_dirs.clone();
    while let Some(dir) = dirs.pop() {
        if !disk.exists(&dir)? {
            continue;
        }
        for entry in disk.list(&dir)? {
            let path = dir.join(&entry.name);
            let kind = entry.name.trim_start_matches(|c: char| c.is_ascii_digit() || c == '-');
            if entry.is_dir {
                dirs.push(path);
            } else if kind == ".log" || !only_segments && kind != spared {
                let kind = (dir.ends_with(METADATA_DIRECTORY), kind.to_owned());
                kinds.entry(kind).or_default().push(path);
            }
        }
    }
    let kinds: Vec<_> = kinds.values().map(Vec::as_slice).collect();
    Ok((!kinds.is_empty()).then(|| random::pick(random::pick(&kinds))))
}

fn damage_file(disk: &SimDisk, path: &Path) -> io::Result<String> {
    let file = disk.open(path, OpenMode::ReadWrite)?;
    let size = file.size()?;
    if size == 0 || random::one_in(3) {
        disk.remove_file(path)?;
        disk.sync_dir(path.parent().expect("a file in a directory"))?;
        return Ok("removed".to_owned());
    }
    let position = random::within(0..size);
    let action = if random::one_in(2) {
        file.set_len(position)?;
        "truncated"
    } else {
        let mut byte = [0];
        file.read_at(&mut byte, position)?;
        byte[0] ^= 1 << random::within(0..8);
        file.write_all_at(&[Bytes::copy_from_slice(&byte)], position)?;
        "bit flipped"
    };
    file.sync_data()?;
    Ok(format!("{action} at byte {position} of {size}"))
}
