//! Opens disk engines and measures free space.

use std::io;
use std::path::Path;

use storage::disk::Engine;
use storage::disk::probe::{EngineSetting, open_engine};

use super::placement::CoreId;
use super::stats::registry::Metrics;

/// Size of a file system and what of it can still be used, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct DiskSpace {
    /// All of it.
    pub total: u64,
    /// What is free for this process.
    pub usable: u64,
}

/// Everything that a file system can run out of.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Reading {
    pub(crate) bytes: DiskSpace,
    /// `None` if the file system has no limit on inodes.
    pub(crate) files: Option<DiskSpace>,
}

/// Blocks.
pub(crate) fn measure(path: &Path) -> Option<Reading> {
    let stat = rustix::fs::statvfs(path).ok()?;
    let bytes = |blocks: u64| blocks.saturating_mul(stat.f_frsize);
    Some(Reading {
        bytes: DiskSpace { total: bytes(stat.f_blocks), usable: bytes(stat.f_bavail) },
        files: (stat.f_files > 0)
            .then_some(DiskSpace { total: stat.f_files, usable: stat.f_favail }),
    })
}

/// The device that holds a directory, and the project whose quota it has, or 0. Blocks.
#[expect(unsafe_code, reason = "rustix has no FS_IOC_FSGETXATTR")]
pub(crate) fn device(path: &Path) -> Option<(u64, u32)> {
    use rustix::ioctl::{Getter, Opcode, ioctl, opcode};
    /// `struct fsxattr`, whose fourth field is the project id.
    type Attributes = [u32; 7];
    const FS_IOC_FSGETXATTR: Opcode = opcode::read::<Attributes>(b'X', 31);
    let dir = std::fs::File::open(path).ok()?;
    // SAFETY: the request writes one `struct fsxattr`, which has the size of `Attributes`.
    let attributes = unsafe { ioctl(&dir, Getter::<FS_IOC_FSGETXATTR, Attributes>::new()) };
    Some((rustix::fs::fstat(&dir).ok()?.st_dev, attributes.map_or(0, |it| it[3])))
}

/// Makes the disk engine of a core; the first core says which it is and why.
///
/// # Errors
/// The setting demands io_uring and the kernel refuses it.
pub(crate) fn engine(
    setting: EngineSetting,
    dir: &Path,
    core: CoreId,
    metrics: &Metrics,
) -> io::Result<Box<dyn Engine>> {
    let (engine, report) = open_engine(setting, dir)?;
    if core == CoreId(0) {
        metrics.set_engine(&report);
        if report.refusal.is_some() {
            tracing::warn!("{report}");
        } else {
            tracing::info!("{report}");
        }
    }
    Ok(engine)
}
