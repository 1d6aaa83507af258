//! The user as whom a node runs. Root can read every key store, so its checks prove nothing.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::thread;

use kelda_client::error::CliError;
use procfs::process::Process;
use rustix::process::geteuid;
use storage::format::names::{META_PROPERTIES, RECOVERY_POINT_CHECKPOINT};

use super::{Check, Finding};
use crate::owner;

const USER: Check = Check("user");

pub(super) struct User {
    uid: u32,
    gid: u32,
    groups: Vec<u32>,
    /// Why this is the node's user.
    evidence: String,
}

/// The colon-separated fields of each line of `/etc/passwd` or `/etc/group`.
fn records(path: &str) -> Vec<Vec<String>> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().map(|line| line.split(':').map(str::to_owned).collect()).collect()
}

impl User {
    /// The user with this name or id.
    pub(super) fn named(name: &str) -> Result<Self, CliError> {
        let evidence = "whom --user names".to_owned();
        let unlisted = name.parse().ok().filter(|uid| *uid != u32::MAX);
        let unlisted =
            unlisted.map(|uid| Self { uid, gid: uid, groups: Vec::new(), evidence: String::new() });
        let user = Self::listed(name).or(unlisted);
        let user =
            user.ok_or_else(|| CliError::NotFound(format!("user {name} is not in /etc/passwd")))?;
        Ok(Self { evidence, ..user })
    }

    /// The user of the running broker, or else the owner of the node's data.
    pub(super) fn of_node(process: Option<&Process>, directories: &[PathBuf]) -> Option<Self> {
        if let Some(status) = process.and_then(|process| process.status().ok()) {
            let evidence = format!("who runs process {}", status.pid);
            return Some(Self {
                uid: status.euid,
                gid: status.egid,
                groups: status.groups.into_iter().map(i32::cast_unsigned).collect(),
                evidence,
            });
        }
        // An empty volume often belongs to root, whoever uses it.
        let names = [RECOVERY_POINT_CHECKPOINT, META_PROPERTIES, ""];
        let names = names.into_iter().filter(|name| !name.is_empty() || geteuid().is_root());
        let mut paths =
            names.flat_map(|name| directories.iter().map(move |it| (it, it.join(name))));
        let (directory, file) = paths.find_map(|(it, path)| Some((it, path.metadata().ok()?)))?;
        let groups = Self::listed(&file.uid().to_string()).map(|it| it.groups).unwrap_or_default();
        let evidence = format!("who owns the data in {}", directory.display());
        Some(Self { uid: file.uid(), gid: file.gid(), groups, evidence })
    }

    fn listed(name_or_id: &str) -> Option<Self> {
        let id = |fields: &[String], at: usize| {
            fields.get(at)?.parse().ok().filter(|id| *id != u32::MAX)
        };
        let is_it =
            |fields: &Vec<String>| fields.iter().step_by(2).take(2).any(|it| it == name_or_id);
        let user = records("/etc/passwd").into_iter().find(is_it)?;
        let (uid, gid) = (id(&user, 2)?, id(&user, 3)?);
        let mut groups = records("/etc/group");
        groups.retain(|it| it.get(3).is_some_and(|all| all.split(',').any(|name| name == user[0])));
        let groups = groups.iter().filter_map(|group| id(group, 2)).chain([gid]).collect();
        Some(Self { uid, gid, groups, evidence: String::new() })
    }
}

/// Runs checks as the node's user where that is possible, on a thread that then ends.
pub(super) fn check_as(
    user: Option<&User>,
    checks: impl FnOnce() -> Vec<Finding> + Send,
) -> Result<Vec<Finding>, CliError> {
    let own = geteuid().as_raw();
    let Some(User { uid, gid, groups, evidence }) = user.filter(|user| user.uid != own) else {
        return Ok(checks());
    };
    let run = || {
        let finding = match owner::become_user(*uid, *gid, groups) {
            Ok(()) => USER.ok(format!("checked as user {uid}, {evidence}; --user selects another")),
            Err(_) => USER.warn(
                format!("checked as user {own}, and not as user {uid}, {evidence}"),
                "run this command as that user, or as root",
            ),
        };
        [vec![finding], checks()].concat()
    };
    thread::scope(|scope| {
        let job = thread::Builder::new().spawn_scoped(scope, run);
        let job =
            job.map_err(|error| CliError::Failed(format!("cannot start a thread: {error}")))?;
        Ok(job.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}
