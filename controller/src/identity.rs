//! Keeps a checksummed copy of `meta.properties`, and restores the file from it.

use std::path::Path;

use storage::disk::{DirEntry, FileSystem};
use storage::format::meta_properties::MetaProperties;
use storage::format::names::{META_PROPERTIES, PartitionDirName};

use crate::bootstrap::BootstrapConfig;
use crate::error::ControllerError;
use crate::raft::markers::{read_small, verified, with_checksum};
use crate::raft::quorum_store::replace_file;

pub(crate) const IDENTITY_COPY: &str = "kelda-identity";

/// Restores a missing or damaged `meta.properties`. A file that an operator or Kafka rewrote stays.
pub(crate) fn restore(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
    dir: &Path,
    entries: &[DirEntry],
) -> Result<(), ControllerError> {
    let copy = read_small(fs, &dir.join(IDENTITY_COPY))?;
    let Some(copy) = verified(&copy) else { return Ok(()) };
    let is_own = MetaProperties::parse(copy).is_ok_and(|meta| {
        meta.node_id == config.node_id
            && config.cluster_id.as_ref().is_none_or(|id| *id == meta.cluster_id)
    });
    let path = dir.join(META_PROPERTIES);
    let file = read_small(fs, &path)?;
    // A directory that was emptied needs a new id.
    let is_used = entries.iter().any(|it| {
        it.name == META_PROPERTIES
            || it.name.ends_with("-checkpoint")
            || PartitionDirName::parse(&it.name).is_some()
    });
    let differing = file.iter().zip(copy).filter(|(a, b)| a != b).count();
    let is_damaged = MetaProperties::parse(&file).is_err()
        || (file.len() == copy.len() && differing == 1)
        || (file.len() < copy.len() && differing == 0);
    if is_own && is_used && is_damaged {
        tracing::warn!(
            "{} is missing or damaged: restoring it from {IDENTITY_COPY}",
            path.display()
        );
        replace_file(fs, &path, copy.to_vec().into())?;
    }
    Ok(())
}

/// Copies a `meta.properties` that the node has accepted.
pub(crate) fn save(fs: &dyn FileSystem, dir: &Path) -> Result<(), ControllerError> {
    let copy = with_checksum(&read_small(fs, &dir.join(META_PROPERTIES))?);
    let path = dir.join(IDENTITY_COPY);
    if read_small(fs, &path)? == copy { Ok(()) } else { replace_file(fs, &path, copy) }
}
