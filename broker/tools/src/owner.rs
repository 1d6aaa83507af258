//! Keeps commands that run as root from leaving files that the broker's user cannot open.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use kelda_client::error::CliError;
use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};
use storage::format::names::META_PROPERTIES;

/// If this thread is root, makes it the user that owns a log directory's data, for good.
pub(crate) fn switch_to(log_dir: &Path) -> Result<(), CliError> {
    let paths = [log_dir.join(META_PROPERTIES), log_dir.to_owned()];
    let found: Vec<_> = paths.iter().filter_map(|path| path.metadata().ok()).collect();
    let owner = found.iter().find(|it| it.uid() != 0).filter(|_| geteuid().is_root());
    let Some(owner) = owner else { return Ok(()) };
    let (uid, gid) = (Uid::from_raw(owner.uid()), Gid::from_raw(owner.gid()));
    let groups: Vec<_> = found.iter().map(|it| Gid::from_raw(it.gid())).collect();
    set_thread_groups(&groups)
        .and_then(|()| set_thread_res_gid(gid, gid, gid))
        .and_then(|()| set_thread_res_uid(uid, uid, uid))
        .map_err(|error| {
            let (dir, uid) = (log_dir.display(), owner.uid());
            CliError::Failed(format!("run this command as user {uid}, who owns {dir}: {error}"))
        })
}
