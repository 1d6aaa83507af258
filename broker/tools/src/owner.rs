//! Keeps commands that run as root from leaving files that the broker's user cannot open.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use kelda_client::error::CliError;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use storage::format::names::{META_PROPERTIES, RECOVERY_POINT_CHECKPOINT};

/// If this thread is root, makes it the user that owns a log directory's data, for good.
pub(crate) fn switch_to(log_dir: &Path) -> Result<(), CliError> {
    // Each run of a broker replaces the checkpoint. A broker that runs as root may use a directory
    // of another user, as in a container with a bind mount.
    let paths = [RECOVERY_POINT_CHECKPOINT, META_PROPERTIES, ""].map(|name| log_dir.join(name));
    let found: Vec<_> = paths.iter().filter_map(|path| path.metadata().ok()).collect();
    let owner = found.first().filter(|it| it.uid() != 0 && geteuid().is_root());
    let Some(owner) = owner else { return Ok(()) };
    let groups: Vec<_> = found.iter().map(MetadataExt::gid).collect();
    become_user(owner.uid(), owner.gid(), &groups).map_err(|error| {
        let (dir, uid) = (log_dir.display(), owner.uid());
        CliError::Failed(format!("run this command as user {uid}, who owns {dir}: {error}"))
    })
}

/// Changes the user of this thread and of the threads that it starts, for good. Needs root.
pub(crate) fn become_user(uid: u32, gid: u32, groups: &[u32]) -> rustix::io::Result<()> {
    let (uid, gid) = (Uid::from_raw(uid), Gid::from_raw(gid));
    set_thread_groups(&Vec::from_iter(groups.iter().copied().map(Gid::from_raw)))?;
    set_thread_res_gid(gid, gid, gid)?;
    set_thread_res_uid(uid, uid, uid)
}

/// Whether all these directories exist and have one owner. Only root can format a new mount point
/// that still belongs to root.
pub(crate) fn is_shared_by(dirs: &[PathBuf]) -> bool {
    let owner = |dir: &PathBuf| dir.metadata().ok().map(|it| it.uid());
    dirs.iter().all(|dir| owner(dir).is_some() && owner(dir) == dirs.first().and_then(owner))
}
