//! Offline verification and repair of `__cluster_metadata-0`, for `kelda log`.
//!
//! The caller makes sure that no node uses the directory while it is repaired.

use std::path::Path;

use storage::disk::FileSystem;
use storage::format::meta_properties::MetaProperties;
use storage::format::names::META_PROPERTIES;

use crate::bootstrap::{BOOTSTRAP_CHECKPOINT, BootstrapConfig, METADATA_DIR};
use crate::error::{ControllerError, io_error};
use crate::raft::markers::{VoterState, read_small};
use crate::raft::quorum::Status;
use crate::raft::quorum_store::QuorumStore;
use crate::raft::recovery::Inspection;

const PAUSES_RETENTION: &str = "pauses retention and compaction, because topic configs may \
    revert: see \"Retention is paused\" in docs/runbook.md";

/// Returns one line for each problem in the directory.
///
/// # Errors
/// A file cannot be read, or a snapshot holds an unknown record.
pub fn verify(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<String>, ControllerError> {
    Ok(problems(&Inspection::read_all(fs, dir)?))
}

/// Fails where a node refuses to start with its metadata log, and logs the damage that it would
/// repair. Changes nothing.
///
/// # Errors
/// A file cannot be read, or the node is the only voter and has lost records.
pub fn check_start(
    config: &BootstrapConfig,
    is_controller: bool,
    fs: &dyn FileSystem,
) -> Result<(), ControllerError> {
    let Some(dir) = config.metadata_dir().map(|dir| dir.join(METADATA_DIR)) else { return Ok(()) };
    if !fs.exists(&dir).map_err(io_error("find", &dir))? {
        return Ok(());
    }
    let found = Inspection::read(fs, &dir)?;
    if is_controller && found.is_sole_voter(config.node_id, &config.quorum) {
        found.check_alone()?;
    }
    if let Some(loss) = &found.loss {
        tracing::warn!("the metadata log is damaged: {loss}");
    }
    Ok(())
}

fn problems(found: &Inspection) -> Vec<String> {
    found.loss.clone().map_or_else(|| found.repairable.clone(), |loss| vec![loss])
}

/// Describes the repair of the directory and, with `apply`, carries it out. A sole voter then starts
/// with the metadata that is left. A member of a cluster still catches up before it votes.
///
/// # Errors
/// As for [`verify`], or no metadata would be left.
pub fn repair(
    fs: &dyn FileSystem,
    dir: &Path,
    apply: bool,
) -> Result<Vec<String>, ControllerError> {
    let mut found = Inspection::read_all(fs, dir)?;
    let mut steps = problems(&found);
    if found.loss.is_some() {
        let bootstrap = dir.with_file_name(BOOTSTRAP_CHECKPOINT);
        if found.end.offset.0 == 0
            && found.snapshot.is_none()
            && !fs.exists(&bootstrap).map_err(io_error("read", &bootstrap))?
        {
            return Err(ControllerError::Refused(format!(
                "{}. No metadata is left to keep. A member of a cluster recovers when it starts; a single node needs a backup of {}",
                steps.join("; "),
                dir.display()
            )));
        }
        steps.push(format!(
            "keep the metadata before offset {} and move the rest to *.damaged files. A single node loses all later changes, and renames the partitions of topics created later to *-stray",
            found.end.offset
        ));
        steps.push(format!("a single node then {PAUSES_RETENTION}"));
    } else if !steps.is_empty() {
        steps.push("rebuild the damaged files; no record is lost".to_owned());
    }
    if apply && !steps.is_empty() {
        if found.needs_recovery() {
            (found.state.status, found.state.loss_accepted) = (Status::Recovering, true);
        }
        store(fs, dir, &found)?;
    }
    Ok(steps)
}

/// Lets a voter that lost data vote without catching up. This is the way out when a majority of the
/// voters lost data, and it can lose committed metadata. Without `apply`, it only reports how much
/// metadata the node has.
///
/// # Errors
/// As for [`verify`].
pub fn force_vote(
    fs: &dyn FileSystem,
    dir: &Path,
    apply: bool,
) -> Result<Vec<String>, ControllerError> {
    let mut found = Inspection::read(fs, dir)?;
    let mut steps = problems(&found);
    steps.push(format!(
        "the valid metadata ends at epoch {}, offset {}",
        found.end.epoch, found.end.offset
    ));
    for voter in &found.state.voters {
        let (host, port) = voter.address.clone().unwrap_or_default();
        steps.push(format!("voter {}@{host}:{port}:{}", voter.id, voter.directory));
    }
    if found.state.status == Status::Voting && !found.needs_recovery() {
        steps.push("this node is intact and votes already".to_owned());
        return Ok(steps);
    }
    steps.push("let this node vote. Metadata that no running voter has is lost".to_owned());
    steps.push(format!("the cluster then {PAUSES_RETENTION}"));
    if apply {
        found.state.status = Status::Voting;
        if may_be_voter(fs, dir, &found.state)? {
            found.state.skip_lost_epochs();
        }
        store(fs, dir, &found)?;
    }
    Ok(steps)
}

/// Prepares a directory that was put back from a backup. The next active controller then raises
/// all leader epochs and fences all transactional producers. Without `apply`, it changes nothing.
///
/// # Errors
/// As for [`verify`], or the backup is damaged.
pub fn mark_restored(
    fs: &dyn FileSystem,
    dir: &Path,
    apply: bool,
) -> Result<Vec<String>, ControllerError> {
    let mut found = Inspection::read(fs, dir)?;
    if let Some(loss) = &found.loss {
        return Err(ControllerError::Refused(format!(
            "{loss}. Restore an intact backup, or run `kelda log repair --apply {}` first",
            dir.display()
        )));
    }
    let Some(election) = found.state.election() else {
        return Ok(vec!["this node has no metadata: nothing to do".to_owned()]);
    };
    if !may_be_voter(fs, dir, &found.state)? {
        return Ok(vec!["this node is not a voter: nothing to do".to_owned()]);
    }
    if found.needs_recovery() {
        (found.state.status, found.state.loss_accepted) = (Status::Recovering, true);
    }
    found.state.restored_from = Some(election.epoch.0);
    let epoch = found.state.skip_lost_epochs();
    if apply {
        store(fs, dir, &found)?;
    }
    Ok(vec![format!(
        "the next start raises all leader epochs to {epoch} and fences all transactional producers"
    )])
}

/// False for an observer, which could follow no leader if its epoch were raised.
fn may_be_voter(
    fs: &dyn FileSystem,
    dir: &Path,
    state: &VoterState,
) -> Result<bool, ControllerError> {
    let path = dir.with_file_name(META_PROPERTIES);
    let Ok(MetaProperties { node_id, .. }) = MetaProperties::parse(&read_small(fs, &path)?) else {
        return Ok(false);
    };
    if !state.voters.is_empty() {
        return Ok(state.voters.iter().any(|voter| voter.id == node_id.0));
    }
    Ok(state.election().and_then(|it| it.voters).is_none_or(|voters| voters.contains(&node_id)))
}

fn store(fs: &dyn FileSystem, dir: &Path, found: &Inspection) -> Result<(), ControllerError> {
    found.apply(fs)?;
    found.state.election().map_or(Ok(()), |election| QuorumStore::new(dir).store(fs, &election))
}
