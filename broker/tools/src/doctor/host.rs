//! Checks of the host of a node: descriptor limit, io_uring and log directories.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use indicatif::HumanBytes;
use kelda_client::admin::{low_inode_mark, low_space_mark};
use kelda_config::BrokerConfig;
use procfs::process::{LimitValue, Process};
use rustix::process::{Flock, FlockType, Resource, fcntl_getlk, geteuid, getrlimit};
use storage::disk::probe::Refusal;
use storage::disk::{EngineSetting, open_engine};
use storage::format::names::LOCK;

use super::{Check, Finding};

const DESCRIPTORS: Check = Check("descriptors");
const IO_URING: Check = Check("io_uring");
const DIRECTORY: Check = Check("directory");
const FSYNC: Check = Check("fsync");

/// The user of the systemd service.
const USER: &str = "kelda";
const DESCRIPTORS_MIN: u64 = 65_536;
/// A partition keeps up to this many files of its active segment open.
const FILES_PER_PARTITION: u64 = 3;
const FSYNC_SLOW: Duration = Duration::from_millis(10);
const FSYNC_SAMPLES: usize = 21;
const FSYNC_TIME_MAX: Duration = Duration::from_secs(2);

/// The log directories and the metadata log directory.
pub(super) fn directories(config: &BrokerConfig) -> Vec<PathBuf> {
    let mut directories = config.log_dirs.clone();
    directories.extend(config.metadata_log_dir.clone().filter(|it| !config.log_dirs.contains(it)));
    directories
}

pub(super) fn check(config: &BrokerConfig) -> Vec<Finding> {
    let (directories, mut findings) = (directories(config), Vec::new());
    for (index, path) in directories.iter().enumerate() {
        let (refusal, file_system) = match open_engine(EngineSetting::Auto, existing(path)) {
            Ok((_, report)) => (report.refusal, report.file_system),
            Err(error) => (Some(Refusal::Other(error)), "unknown file system"),
        };
        if index == 0 {
            findings.push(io_uring(config.engine, refusal));
        }
        findings.extend(directory(config, path, file_system));
    }
    findings
}

/// The path, or its nearest ancestor that exists. A node creates missing directories.
fn existing(path: &Path) -> &Path {
    path.ancestors().find(|path| path.exists()).unwrap_or_else(|| Path::new("."))
}

/// The lock that a running node holds on one of its directories.
pub(super) fn lock(directories: &[PathBuf]) -> Option<Flock> {
    directories.iter().find_map(|directory| {
        let file = File::open(directory.join(LOCK)).ok()?;
        fcntl_getlk(&file, &Flock::from(FlockType::WriteLock)).ok()?
    })
}

/// Checks the running broker if there is one, because a service has limits of its own.
pub(super) fn descriptors(directories: &[PathBuf], process: Option<&Process>) -> Finding {
    let running = process.and_then(|process| {
        let limit = match process.limits().ok()?.max_open_files.soft_limit {
            LimitValue::Unlimited => u64::MAX,
            LimitValue::Value(limit) => limit,
        };
        let subject = format!("the running broker (process {})", process.pid);
        Some((subject, limit, process.fd_count().ok().map(|count| count as u64)))
    });
    let (subject, limit, open) = running.unwrap_or_else(|| {
        // A broker raises its soft limit to the hard limit.
        let limit = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX);
        ("a broker started from this shell".to_owned(), limit, None)
    });
    let entries = directories.iter().flat_map(fs::read_dir).flatten().flatten();
    let partitions = entries.filter(|entry| entry.path().is_dir()).count() as u64;
    // The cache of open files takes at most half of the limit.
    let needed = (partitions * FILES_PER_PARTITION).min(limit / 2);
    judge_descriptors(&subject, limit, open.unwrap_or(needed))
}

fn judge_descriptors(subject: &str, limit: u64, needed: u64) -> Finding {
    let text = format!("{subject} may open {limit} files");
    let fix = "raise the limit: LimitNOFILE=1048576 in the systemd unit, --ulimit nofile=1048576 \
        for Docker, or nofile in /etc/security/limits.conf";
    if needed >= limit / 10 * 9 {
        DESCRIPTORS.fail(format!("{text}, and needs about {needed} already"), fix)
    } else if limit < DESCRIPTORS_MIN {
        DESCRIPTORS.warn(format!("{text}; each connection and open segment needs some"), fix)
    } else {
        DESCRIPTORS.ok(text)
    }
}

fn io_uring(setting: EngineSetting, refusal: Option<Refusal>) -> Finding {
    let refusal = match (setting, refusal) {
        (EngineSetting::Plain, _) => return IO_URING.ok("not used, because kelda.engine=plain"),
        (_, None) => return IO_URING.ok("available to this process"),
        (_, Some(refusal)) => refusal,
    };
    let fix = match refusal {
        Refusal::Missing | Refusal::TooOld => "use Linux 5.6 or later with io_uring",
        Refusal::Sysctl(_) => "run sysctl -w kernel.io_uring_disabled=0",
        Refusal::Seccomp => {
            "allow io_uring_setup, io_uring_enter and io_uring_register in the seccomp profile"
        }
        Refusal::Memory => "raise the locked memory limit (LimitMEMLOCK or ulimit -l)",
        Refusal::Descriptors => "raise the descriptor limit",
        Refusal::Other(_) => "check the security policies of the host",
    };
    let fix = format!("{fix}, or set kelda.engine=plain");
    if setting == EngineSetting::Uring {
        IO_URING.fail(format!("{refusal}, so the node does not start with kelda.engine=uring"), fix)
    } else {
        IO_URING.warn(format!("{refusal}, so the node uses the plain engine"), fix)
    }
}

fn directory(config: &BrokerConfig, path: &Path, file_system: &str) -> Vec<Finding> {
    let name = path.display();
    let probe = existing(path);
    let times = match measure_fsync(probe) {
        Ok(times) => times,
        Err(error) => {
            let text = format!("user {} cannot write to {}: {error}", geteuid(), probe.display());
            let fix = if matches!(
                error.kind(),
                io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
            ) {
                format!("free space on the disk of {name}")
            } else {
                format!(
                    "make {name} a directory that the node's user can write to, and run this command as that user"
                )
            };
            return vec![DIRECTORY.fail(text, fix)];
        }
    };
    let space = rustix::fs::statvfs(probe).map(|it| {
        let bytes = [it.f_bavail, it.f_blocks].map(|blocks| blocks.saturating_mul(it.f_frsize));
        (bytes, [it.f_favail, it.f_files])
    });
    let ([free, total], [free_inodes, inodes]) = space.unwrap_or_default();
    let subject =
        format!("{name} ({file_system}) has {} of {} free", HumanBytes(free), HumanBytes(total));
    let mark = config.low_space_bytes.unwrap_or_else(|| low_space_mark(total));
    let more_space = "free space, lower the retention, or add a disk to log.dirs";
    let durable = "put the directory on a local XFS or ext4 volume";
    let finding = match file_system {
        _ if free < mark => DIRECTORY.fail(
            format!("{subject}; below {} the node rejects writes", HumanBytes(mark)),
            more_space,
        ),
        _ if mark > 0 && free_inodes < low_inode_mark(inodes) => DIRECTORY.fail(
            format!("{subject}, but only {free_inodes} of {inodes} inodes, so the node rejects writes"),
            "remove small files of other programs, or delete topics with many partitions or segments",
        ),
        _ if is_only_for_root(probe) => DIRECTORY.warn(
            format!(
                "{subject}; it belongs to root, so the service's user {USER} may be unable to write"
            ),
            format!("chown -R {USER}: {name}, and run this command with --user {USER}"),
        ),
        "tmpfs" => DIRECTORY.warn(format!("{subject}; a reboot erases it"), durable),
        "overlayfs" => DIRECTORY.warn(format!("{subject}; it ends with its container"), durable),
        "nfs" | "fuse" => {
            DIRECTORY.warn(format!("{subject}; its fsync and locks may be unreliable"), durable)
        }
        _ if free < total / 10 => DIRECTORY.warn(subject, more_space),
        _ => DIRECTORY.ok(subject),
    };
    vec![finding, judge_fsync(path, times)]
}

/// Whether root runs this command on a host with the service's user, for a directory of root's.
fn is_only_for_root(directory: &Path) -> bool {
    let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
    geteuid().is_root()
        && users.lines().any(|line| line.split(':').next() == Some(USER))
        && directory.metadata().is_ok_and(|it| it.uid() == 0 && it.mode() & 0o022 == 0)
}

/// Times appends with fdatasync. The file is unlinked at once, so nothing is left behind.
fn measure_fsync(directory: &Path) -> io::Result<Vec<Duration>> {
    let path = directory.join(format!(".kelda-doctor-{}", std::process::id()));
    let mut file = File::create_new(&path)?;
    fs::remove_file(&path)?;
    let (begin, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || (times.len() < FSYNC_SAMPLES && begin.elapsed() < FSYNC_TIME_MAX) {
        let start = Instant::now();
        file.write_all(&[0x55; 4096])?;
        file.sync_data()?;
        times.push(start.elapsed());
    }
    Ok(times)
}

fn judge_fsync(path: &Path, mut times: Vec<Duration>) -> Finding {
    times.sort();
    let median = times.get(times.len() / 2).copied().unwrap_or_default();
    let slowest = times.last().copied().unwrap_or_default();
    let text = format!("{}: median {median:.1?}, maximum {slowest:.1?}", path.display());
    if median < FSYNC_SLOW {
        return FSYNC.ok(text);
    }
    FSYNC.warn(
        format!("{text}; metadata changes and, by default, writes with acks=all wait for it"),
        "use a faster or less busy disk; kelda.durability=page-cache stops writes from waiting, \
         but a power loss on all replicas then loses acknowledged records",
    )
}

#[cfg(test)]
mod tests {
    use super::super::Level;
    use super::*;

    #[test]
    fn a_descriptor_limit_fails_only_when_it_is_nearly_reached() {
        let level = |limit, needed| judge_descriptors("it", limit, needed).level;
        assert_eq!(level(1 << 20, 5_000), Level::Ok);
        assert_eq!(level(u64::MAX, 5_000), Level::Ok);
        assert_eq!(level(1_024, 50), Level::Warn);
        assert_eq!(level(1 << 20, 1_000_000), Level::Fail);
    }

    #[test]
    fn blocked_io_uring_fails_only_when_it_is_required() {
        let finding = |setting| io_uring(setting, Some(Refusal::Seccomp));
        let settings = [EngineSetting::Plain, EngineSetting::Auto, EngineSetting::Uring];
        assert_eq!(settings.map(|it| finding(it).level), [Level::Ok, Level::Warn, Level::Fail]);
        assert!(finding(EngineSetting::Auto).fix.is_some_and(|fix| fix.contains("io_uring_setup")));
    }

    #[test]
    fn one_slow_fsync_is_not_a_slow_disk() {
        let level = |ms: [u64; 3]| {
            judge_fsync(Path::new("d"), ms.map(Duration::from_millis).to_vec()).level
        };
        assert_eq!((level([1, 900, 1]), level([30, 1, 25])), (Level::Ok, Level::Warn));
    }
}
