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

/// The content to restore if `meta.properties` is missing or damaged. A file that an operator or
/// Kafka rewrote stays.
pub(crate) fn replacement(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
    dir: &Path,
    entries: &[DirEntry],
) -> Result<Option<Vec<u8>>, ControllerError> {
    let copy = read_small(fs, &dir.join(IDENTITY_COPY))?;
    let Some(copy) = verified(&copy) else { return Ok(None) };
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
    let is_damaged = !MetaProperties::parse(&file).is_ok_and(|meta| meta.directory_id.is_some())
        || (file.len() == copy.len() && differing == 1)
        || (file.len() < copy.len() && differing == 0);
    if !(is_own && is_used && is_damaged) {
        return Ok(None);
    }
    tracing::warn!("{} is missing or damaged: restoring it from {IDENTITY_COPY}", path.display());
    Ok(Some(copy.to_vec()))
}

/// Copies a `meta.properties` that the node has accepted.
pub(crate) fn save(fs: &dyn FileSystem, dir: &Path) -> Result<(), ControllerError> {
    let copy = with_checksum(&read_small(fs, &dir.join(META_PROPERTIES))?);
    let path = dir.join(IDENTITY_COPY);
    if read_small(fs, &path)? == copy { Ok(()) } else { replace_file(fs, &path, copy) }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::BrokerId;
    use storage::disk::sim::SimDisk;

    use super::*;
    use crate::QuorumConfig;
    use crate::bootstrap::prepare;

    fn config() -> BootstrapConfig {
        BootstrapConfig {
            node_id: BrokerId(1),
            cluster_id: None,
            log_dirs: vec!["/d".into()],
            metadata_log_dir: None,
            quorum: QuorumConfig::Dynamic,
            controller_endpoints: Vec::new(),
            initial_controllers: None,
            levels: [].into(),
            users: Vec::new(),
        }
    }

    #[test]
    fn a_garbled_key_does_not_change_the_directory_id() {
        let (disk, path) = (SimDisk::new(1), Path::new("/d/meta.properties"));
        let before = prepare(&config(), &disk).expect("formatted");
        let text = read_small(&disk, path).expect("read");
        let text = String::from_utf8_lossy(&text).replace("directory.id", "directoryZZZ");
        replace_file(&disk, path, text.into()).expect("written");
        assert_eq!(prepare(&config(), &disk).expect("opened").directories, before.directories);
    }

    #[test]
    fn hidden_files_of_a_wiped_directory_do_not_survive_the_format() {
        let disk = SimDisk::new(1);
        disk.create_dir_all(Path::new("/d")).expect("created");
        let hidden = ["/d/.kafka_cleanshutdown", "/d/.kelda_checkpoint"].map(Path::new);
        for path in hidden {
            replace_file(&disk, path, "old".into()).expect("written");
        }
        assert!(prepare(&config(), &disk).expect("formatted").formatted);
        assert!(hidden.iter().all(|path| !disk.exists(path).expect("read")));
    }
}
