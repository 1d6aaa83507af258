//! First start of a node: formats empty log directories, refuses those of others.
//!
//! A single node needs no formatting command. An empty directory becomes what
//! `kafka-storage format --standalone` of Apache Kafka 4.4.0 makes of it. `meta.properties` is written last:
//! a directory that a crash left half formatted counts as empty.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use protocol_compat::batch::crc32c;
use protocol_compat::ids::{BrokerId, DirectoryId, TopicId, Uuid, to_base64};
use storage::disk::{DirEntry, FileSystem};
use storage::format::meta_properties::MetaProperties;
use storage::format::names::{self, META_PROPERTIES};
use storage::format::partition_metadata;

use crate::controller::QuorumConfig;
use crate::error::{ControllerError, io_error};
use crate::identity::{self, IDENTITY_COPY};
use crate::image::Endpoint;
use crate::image::security::ScramCredential;
use crate::raft::markers::{KnownVoter, VOTER_STATE, VoterState};
use crate::raft::quorum::Status;
use crate::raft::quorum_store::{create_dir, read_file, replace_file, sync_dir_of, write_synced};
use crate::raft::recovery::Inspection;
use crate::raft::snapshot;
use crate::records::control::Voter;

/// Directory of the metadata log in its log directory.
pub const METADATA_DIR: &str = "__cluster_metadata-0";
/// The fixed topic id of the metadata log.
pub(crate) const METADATA_TOPIC_ID: TopicId = TopicId(Uuid::from_u128(1));
/// Written by formats of releases before 4.4, in place of the first snapshot.
pub(crate) const BOOTSTRAP_CHECKPOINT: &str = "bootstrap.checkpoint";
/// Marks the directories of a node that `kelda restore` has not finished.
pub(crate) const RESTORE_MARKER: &str = "kelda-restore-plan";
const META_BYTES_MAX: u64 = 64 * 1024;

/// What formatting needs to know.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    /// `node.id`.
    pub node_id: BrokerId,
    /// The cluster that the directories must belong to; `None` takes the id found, or makes one.
    pub cluster_id: Option<String>,
    /// `log.dirs`, in their order.
    pub log_dirs: Vec<PathBuf>,
    /// `metadata.log.dir`; `None` is the first of `log_dirs`.
    pub metadata_log_dir: Option<PathBuf>,
    /// Voters.
    pub quorum: QuorumConfig,
    /// Advertised endpoints of the controller listeners: part of the voter set of a dynamic quorum.
    pub controller_endpoints: Vec<Endpoint>,
    /// The first voters of a dynamic quorum, as `kafka-storage format --initial-controllers` names them. Nobody: this node joins a quorum.
    /// `None` is as `quorum` says: this node, where it has one of its own.
    pub initial_controllers: Option<Vec<InitialController>>,
    /// Levels of features that a new cluster begins with, where they are not the newest.
    pub levels: BTreeMap<String, i16>,
    /// Users that a new cluster begins with.
    pub users: Vec<ScramUser>,
}

/// A user, and how its password is checked.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScramUser {
    /// Its name.
    pub name: String,
    /// 1 for SCRAM-SHA-256, 2 for SCRAM-SHA-512.
    pub mechanism: i8,
    /// What is kept of the password.
    pub credential: ScramCredential,
}

impl BootstrapConfig {
    /// The log directory that holds the metadata log; `None` where there is none at all.
    #[must_use]
    pub fn metadata_dir(&self) -> Option<&Path> {
        self.metadata_log_dir.as_ref().or_else(|| self.log_dirs.first()).map(PathBuf::as_path)
    }
}

/// One of the first voters of a dynamic quorum.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct InitialController {
    /// `node.id`.
    pub id: BrokerId,
    /// What its metadata directory gets for `directory.id`.
    pub directory: DirectoryId,
    /// Where it is reached.
    pub host: String,
    /// And the port.
    pub port: u16,
}

/// Who this node is, after its directories were read or formatted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeIdentity {
    /// Id of the cluster.
    pub cluster_id: String,
    /// `directory.id` of each log directory that can be read, in the order of `log_dirs`.
    pub directories: Vec<(PathBuf, DirectoryId)>,
    /// Log directories that cannot be read, and why: a node with several goes on without them.
    pub unreadable: Vec<(PathBuf, String)>,
    /// The directory that holds the metadata log, and its id.
    pub metadata: (PathBuf, DirectoryId),
    /// Whether the metadata directory was formatted by this call.
    pub formatted: bool,
}

/// Whether this node's metadata says who the controllers are. That of one which joins others does so once it has heard them.
///
/// # Errors
/// The directory cannot be read.
pub fn knows_controllers(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<bool, ControllerError> {
    let Some(dir) = config.metadata_dir() else { return Ok(false) };
    // The log of a recovering node may name outdated voters.
    if let Ok(Some(state)) = VoterState::load(fs, &dir.join(METADATA_DIR))
        && state.status == Status::Recovering
    {
        return Ok(!state.voters.is_empty());
    }
    let says = |dir: &Path, name: fn(&DirEntry) -> bool| {
        let exists = fs.exists(dir).and_then(|exists| Ok(exists && fs.list(dir)?.iter().any(name)));
        exists.map_err(|source| ControllerError::Io {
            attempt: format!("list {}", dir.display()),
            source,
        })
    };
    let is_of_log = |entry: &DirEntry| {
        entry.name.ends_with(".checkpoint") || entry.size > 0 && entry.name.ends_with(".log")
    };
    Ok(says(dir, |entry| entry.name == BOOTSTRAP_CHECKPOINT)?
        || says(&dir.join(METADATA_DIR), is_of_log)?)
}

/// Whether this node's metadata has the voter set of a dynamic quorum, or names the node as a voter
/// of a static one. Bootstrap records and a log without either do not make a controller a voter.
///
/// # Errors
/// The directory cannot be read.
pub fn knows_voters(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<bool, ControllerError> {
    let Some(dir) = config.metadata_dir().map(|dir| dir.join(METADATA_DIR)) else {
        return Ok(false);
    };
    if !knows_controllers(config, fs)? || !fs.exists(&dir).map_err(io_error("find", &dir))? {
        return Ok(false);
    }
    let names_voters = |state: &VoterState| {
        let listed = state.election().and_then(|election| election.voters);
        !state.voters.is_empty() || listed.is_some_and(|voters| voters.contains(&config.node_id))
    };
    Ok(VoterState::load(fs, &dir)?.is_some_and(|state| names_voters(&state))
        || names_voters(&Inspection::read(fs, &dir)?.state))
}

/// Whether the node is formatted to join a quorum, and has not fetched anything yet.
///
/// # Errors
/// The directory cannot be read.
pub fn is_waiting_to_join(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<bool, ControllerError> {
    let Some(dir) = config.metadata_dir() else { return Ok(false) };
    let exists = |path: &Path| fs.exists(path).map_err(io_error("find", path));
    let inner = dir.join(METADATA_DIR);
    if !exists(&dir.join(META_PROPERTIES))? || knows_voters(config, fs)? {
        return Ok(false);
    }
    if !exists(&inner)? {
        return exists(&dir.join(BOOTSTRAP_CHECKPOINT));
    }
    let found = Inspection::read(fs, &inner)?;
    Ok(found.end.offset.0 == 0 && !found.needs_recovery())
}

/// What stands in a directory.
struct Found {
    path: PathBuf,
    meta: Option<MetaProperties>,
    entries: Vec<DirEntry>,
}

/// Reads `meta.properties` of all directories and formats those that are empty. Blocks; all is durable on return.
///
/// # Errors
/// A directory of another cluster or node, two directories with one id, a metadata directory that is missing
/// on a sole voter that holds data, or an IO failure: of the metadata directory, of any at the first start, or of all others.
pub fn prepare(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<NodeIdentity, ControllerError> {
    check_restore(config, fs)?;
    prepare_directories(config, fs)
}

fn check_restore(config: &BootstrapConfig, fs: &dyn FileSystem) -> Result<(), ControllerError> {
    // The survey reports a directory that cannot be read.
    match config.metadata_dir().filter(|dir| fs.exists(&dir.join(RESTORE_MARKER)).unwrap_or(false))
    {
        Some(dir) => Err(ControllerError::Refused(format!(
            "the restore of {} is unfinished: run `kelda restore --apply` again",
            dir.display()
        ))),
        None => Ok(()),
    }
}

/// As [`prepare`], also during a restore.
pub(crate) fn prepare_directories(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<NodeIdentity, ControllerError> {
    let Survey { metadata_dir, mut found, failures, cluster_id, is_lost } =
        survey(config, fs, Access::Write)?;
    if is_lost {
        let inner = metadata_dir.join(METADATA_DIR);
        tracing::warn!("{} is missing: this node fetches it from the quorum", inner.display());
        create_dir(fs, &inner)?;
        let voters = config.initial_controllers.iter().flatten().map(|one| KnownVoter {
            id: one.id.0,
            directory: one.directory.to_string(),
            address: Some((one.host.clone(), one.port)),
        });
        VoterState { voters: voters.collect(), ..VoterState::new(Status::Recovering) }
            .store(fs, &inner)?;
    }
    // The metadata directory comes first, or an interrupted format would look like its loss.
    found.sort_by_key(|dir| dir.path != metadata_dir);

    let mut directories = Vec::with_capacity(found.len());
    let mut formatted = false;
    for dir in found {
        let is_metadata = dir.path == metadata_dir;
        let id = match &dir.meta {
            Some(MetaProperties { directory_id: Some(id), .. }) => {
                if is_metadata && is_lost {
                    format_metadata(config, &dir.path, *id, fs)?;
                    formatted = true;
                }
                *id
            }
            meta => {
                sync_ancestors(fs, &dir.path)?;
                let initial = config.initial_controllers.iter().flatten();
                let own = initial.filter(|_| is_metadata).find(|one| one.id == config.node_id);
                let id = own.map_or_else(new_directory_id, |own| own.directory);
                for stale in dir.entries.iter().filter(|it| meta.is_none() && is_hidden_state(it)) {
                    let path = dir.path.join(&stale.name);
                    fs.remove_file(&path)
                        .and_then(|()| fs.sync_dir(&dir.path))
                        .map_err(io_error("remove", &path))?;
                }
                if meta.is_none() && is_metadata {
                    format_metadata(config, &dir.path, id, fs)?;
                    formatted = true;
                }
                let meta = MetaProperties {
                    cluster_id: cluster_id.clone(),
                    node_id: config.node_id,
                    directory_id: Some(id),
                };
                replace_file(fs, &dir.path.join(META_PROPERTIES), meta.encode().into())?;
                id
            }
        };
        if let Err(error) = identity::save(fs, &dir.path) {
            tracing::warn!(%error, "failed to write the backup copy of {META_PROPERTIES}");
        }
        directories.push((dir.path, id));
    }
    let metadata = directories
        .iter()
        .find(|(path, _)| *path == metadata_dir)
        .expect("the metadata directory was put among the paths")
        .clone();
    directories.retain(|(path, _)| config.log_dirs.contains(path));
    directories.sort_by_key(|(path, _)| config.log_dirs.iter().position(|it| it == path));
    let unreadable = failures.into_iter().map(|(path, error)| (path, error.to_string())).collect();
    Ok(NodeIdentity { cluster_id, directories, unreadable, metadata, formatted })
}

/// Fails where [`prepare`] refuses the directories, and logs what it would repair. Changes nothing.
///
/// # Errors
/// As [`prepare`], except for failed writes.
pub fn check(config: &BootstrapConfig, fs: &dyn FileSystem) -> Result<(), ControllerError> {
    check_restore(config, fs)?;
    for (path, error) in survey(config, fs, Access::Read)?.failures {
        tracing::warn!(%error, "log directory {} is offline", path.display());
    }
    Ok(())
}

/// Whether [`prepare`] would format the metadata directory. Changes nothing.
///
/// # Errors
/// As [`check`].
pub fn would_format(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
) -> Result<bool, ControllerError> {
    check_restore(config, fs)?;
    let Survey { metadata_dir, found, is_lost, .. } = survey(config, fs, Access::Read)?;
    Ok(is_lost || found.iter().any(|dir| dir.path == metadata_dir && dir.meta.is_none()))
}

/// Whether a survey creates missing directories and restores `meta.properties`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Access {
    Read,
    Write,
}

/// The directories of a node that may start.
struct Survey {
    metadata_dir: PathBuf,
    found: Vec<Found>,
    failures: Vec<(PathBuf, ControllerError)>,
    cluster_id: String,
    /// The result of [`check_metadata_dir`].
    is_lost: bool,
}

fn survey(
    config: &BootstrapConfig,
    fs: &dyn FileSystem,
    access: Access,
) -> Result<Survey, ControllerError> {
    let metadata_dir = config
        .metadata_dir()
        .ok_or_else(|| ControllerError::Refused("log.dirs names no directory".into()))?
        .to_owned();
    let mut paths = config.log_dirs.clone();
    if !paths.contains(&metadata_dir) {
        paths.push(metadata_dir.clone());
    }
    let mut found = Vec::with_capacity(paths.len());
    let mut failures = Vec::new();
    for path in paths {
        match look(config, &path, fs, access) {
            Ok(dir) => found.push(dir),
            // A disk that died is no reason to stay away from the others.
            Err(error @ ControllerError::Io { .. })
                if path != metadata_dir && !error.is_shortage() =>
            {
                failures.push((path, error));
            }
            Err(error) => return Err(error),
        }
    }
    let is_new = found.iter().all(|dir| dir.meta.is_none());
    let none_is_left = !found.iter().any(|dir| config.log_dirs.contains(&dir.path));
    if (is_new || none_is_left) && !failures.is_empty() {
        return Err(failures.swap_remove(0).1);
    }
    let cluster_id = agree(config, &found)?;
    let is_lost = check_metadata_dir(config, &metadata_dir, &found, fs)?;
    Ok(Survey { metadata_dir, found, failures, cluster_id, is_lost })
}

/// Makes the path to a log directory durable. An operator or an interrupted start may have created
/// it without a sync.
fn sync_ancestors(fs: &dyn FileSystem, dir: &Path) -> Result<(), ControllerError> {
    for parent in dir.ancestors().skip(1) {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        match fs.sync_dir(parent).map_err(io_error("sync", parent)) {
            Err(error) if error.is_shortage() => return Err(error),
            // An ancestor may be unreadable or on a read-only file system.
            Err(error) => tracing::debug!(%error, "skipped a parent of the log directory"),
            Ok(()) => {}
        }
    }
    Ok(())
}

fn look(
    config: &BootstrapConfig,
    path: &Path,
    fs: &dyn FileSystem,
    access: Access,
) -> Result<Found, ControllerError> {
    let failed = |source| ControllerError::Io {
        attempt: format!("log directory {}", path.display()),
        source,
    };
    if access == Access::Write {
        create_dir(fs, path)?;
    } else if !fs.exists(path).map_err(failed)? {
        return Ok(Found { path: path.to_owned(), meta: None, entries: Vec::new() });
    }
    let entries = fs.list(path).map_err(failed)?;
    let meta_path = path.join(META_PROPERTIES);
    let bytes = match identity::replacement(config, fs, path, &entries)? {
        Some(copy) => {
            if access == Access::Write {
                replace_file(fs, &meta_path, copy.clone().into())?;
            }
            Some(copy)
        }
        None => read_file(fs, &meta_path, META_BYTES_MAX)?,
    };
    let meta = bytes
        .map(|bytes| {
            MetaProperties::parse(&bytes)
                .map_err(|why| ControllerError::Refused(format!("{}: {why}", meta_path.display())))
        })
        .transpose()?;
    Ok(Found { path: path.to_owned(), meta, entries })
}

/// Checks that all directories belong to this node of one cluster, and which one.
fn agree(config: &BootstrapConfig, found: &[Found]) -> Result<String, ControllerError> {
    let mut cluster = config.cluster_id.clone();
    for dir in found {
        let path = dir.path.display();
        match &dir.meta {
            Some(meta) => {
                if meta.node_id != config.node_id {
                    return Err(ControllerError::Refused(format!(
                        "{path} belongs to node {}, and this is node {}: set node.id={} or use another directory",
                        meta.node_id, config.node_id, meta.node_id
                    )));
                }
                let expected = cluster.get_or_insert_with(|| meta.cluster_id.clone());
                if *expected != meta.cluster_id {
                    return Err(ControllerError::Refused(format!(
                        "{path} belongs to cluster {}, but the expected cluster id is {expected}",
                        meta.cluster_id
                    )));
                }
            }
            None => {
                let stranger = dir.entries.iter().find(|entry| !may_stand_in_an_empty_dir(entry));
                if let Some(entry) = stranger {
                    return Err(ControllerError::Refused(format!(
                        "{path} has no {META_PROPERTIES} but is not empty (it holds {}): only an \
                         empty directory can be formatted",
                        entry.name
                    )));
                }
            }
        }
    }
    let mut ids = BTreeMap::new();
    for dir in found {
        let Some(id) = dir.meta.as_ref().and_then(|meta| meta.directory_id) else { continue };
        if let Some(other) = ids.insert(id, &dir.path) {
            return Err(ControllerError::Refused(format!(
                "{} and {} both have directory.id {id}: one is a copy of the other; remove it",
                other.display(),
                dir.path.display()
            )));
        }
    }
    Ok(cluster.unwrap_or_else(|| new_cluster_id(config)))
}

/// The id of a cluster that nobody has named. The nodes of a quorum of several make the same one each, of what they all know: the
/// voters.
fn new_cluster_id(config: &BootstrapConfig) -> String {
    let QuorumConfig::Static(voters) = &config.quorum else { return to_base64(random_id()) };
    if voters.len() < 2 {
        return to_base64(random_id());
    }
    let mut voters: Vec<_> =
        voters.iter().map(|(id, host, port)| format!("{id}@{host}:{port}")).collect();
    voters.sort_unstable();
    let voters = voters.join(",");
    let part = |salt: u32| u128::from(crc32c(format!("{salt} {voters}").as_bytes()));
    let id = |salt: u32| {
        let bits = (0..4).fold(0, |bits, at| bits << 32 | part(4 * salt + at));
        to_base64(uuid::Builder::from_random_bytes(bits.to_be_bytes()).into_uuid())
    };
    (0..).map(id).find(|id| !id.starts_with('-')).unwrap_or_default()
}

/// What is left over by the file system, by the lock, or by a format that a crash cut short.
fn may_stand_in_an_empty_dir(entry: &DirEntry) -> bool {
    names::is_allowed_in_empty_dir(&entry.name)
        || entry.name == IDENTITY_COPY
        || entry.name == RESTORE_MARKER
        || (entry.is_dir && entry.name == METADATA_DIR)
        || is_hidden_state(entry)
}

/// The broker's own files that `rm -r DIR/*` leaves behind. A format removes them.
fn is_hidden_state(entry: &DirEntry) -> bool {
    !entry.is_dir && names::is_hidden_state(&entry.name)
}

/// Returns whether a node that has run before has lost its metadata log and can fetch it again.
fn check_metadata_dir(
    config: &BootstrapConfig,
    metadata_dir: &Path,
    found: &[Found],
    fs: &dyn FileSystem,
) -> Result<bool, ControllerError> {
    let Some(dir) = found.iter().find(|dir| dir.path == metadata_dir) else { return Ok(false) };
    let has = |dir: &Found, name: &str| dir.entries.iter().any(|entry| entry.name == name);
    let inner = metadata_dir.join(METADATA_DIR);
    let mut files = Vec::new();
    if has(dir, METADATA_DIR) {
        files = fs.list(&inner).map_err(io_error("list", &inner))?;
        files.retain(|entry| !entry.name.ends_with(names::TMP_SUFFIX));
    }
    if dir.meta.is_some() && (!files.is_empty() || has(dir, BOOTSTRAP_CHECKPOINT)) {
        return Ok(false);
    }
    // A format that was cut short has at most these files.
    if let Some(entry) = files.iter().find(|entry| {
        !snapshot::is_first(&entry.name)
            && !matches!(&*entry.name, names::PARTITION_METADATA | VOTER_STATE)
    }) {
        return Err(ControllerError::Refused(format!(
            "{} holds {} but {} has no {META_PROPERTIES}",
            inner.display(),
            entry.name,
            metadata_dir.display()
        )));
    }
    let Some(used) = found.iter().find(|dir| dir.meta.is_some()) else { return Ok(false) };
    if let Some(other) = found.iter().find(|it| it.path != metadata_dir && has(it, METADATA_DIR)) {
        return Err(ControllerError::Refused(format!(
            "{} should hold the cluster's metadata, but {METADATA_DIR} is in {}: set metadata.log.dir to that directory",
            metadata_dir.display(),
            other.path.display()
        )));
    }
    let has_peers = match (&config.initial_controllers, &config.quorum) {
        (Some(initial), _) => !matches!(&initial[..], [only] if only.id == config.node_id),
        (None, QuorumConfig::Static(voters) | QuorumConfig::Joined(voters)) => {
            voters.iter().any(|(id, ..)| *id != config.node_id)
        }
        (None, QuorumConfig::Dynamic) => false,
    };
    if has_peers {
        return Ok(true);
    }
    Err(ControllerError::Refused(format!(
        "the cluster's metadata is missing: {} is absent or empty, but {} is formatted, and this node knows no other voter. \
         Restore it from a backup, set metadata.log.dir to the directory that holds it, or name the other controllers in \
         controller.quorum.bootstrap.servers. To start a new cluster, empty all log directories",
        inner.display(),
        used.path.display()
    )))
}

fn format_metadata(
    config: &BootstrapConfig,
    dir: &Path,
    id: DirectoryId,
    fs: &dyn FileSystem,
) -> Result<(), ControllerError> {
    let inner = dir.join(METADATA_DIR);
    create_dir(fs, &inner)?;
    let own = || snapshot::new_voter(config.node_id, id, &config.controller_endpoints);
    let listener = config.controller_endpoints.first().map_or("CONTROLLER", |own| &own.name);
    let other = |one: &InitialController| Voter {
        endpoints: vec![(listener.to_owned(), one.host.clone(), one.port)],
        ..snapshot::new_voter(one.id, one.directory, &[])
    };
    let voters = match (&config.initial_controllers, &config.quorum) {
        (Some(initial), _) => initial.iter().map(other).collect(),
        (None, QuorumConfig::Dynamic) => vec![own()],
        (None, QuorumConfig::Static(_) | QuorumConfig::Joined(_)) => Vec::new(),
    };
    // Who joins gets the first records from the others.
    if !voters.is_empty() || matches!(config.quorum, QuorumConfig::Static(_)) {
        snapshot::write_first(fs, &inner, voters, &config.levels, &config.users)?;
    }
    let partition_metadata = inner.join(names::PARTITION_METADATA);
    let content = partition_metadata::encode(METADATA_TOPIC_ID);
    write_synced(fs, &partition_metadata, &[content.into()])?;
    sync_dir_of(fs, &partition_metadata)
}

/// A random id that Kafka would make too: none of the reserved small ones, and no leading `-`, which tools take for an option.
#[must_use]
pub fn random_id() -> Uuid {
    loop {
        let id = Uuid::new_v4();
        if !to_base64(id).starts_with('-') {
            return id;
        }
    }
}

fn new_directory_id() -> DirectoryId {
    DirectoryId(random_id())
}
