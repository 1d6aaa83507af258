//! A disk of its own for a broker: a file system in a file, by default ext4, which can fill up, fail, and lose its power.

use std::fs;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use rustix::fs::{FallocateFlags, Mode, OFlags, fallocate, open};
use rustix::ioctl::{Setter, ioctl, opcode};
use tempfile::TempDir;

use super::skip::{root_can, skip};
use super::{run, wait_for};

const LIMIT: Duration = Duration::from_secs(60);
/// `EXT4_IOC_SHUTDOWN`.
const SHUTDOWN: u32 = opcode::read::<u32>(b'X', 125);
/// Nothing of the journal is written any more: what was not synced is gone, as after a power cut.
const NO_LOG_FLUSH: u32 = 2;

/// The file system of a [`LoopDisk`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileSystem {
    /// ext4.
    Ext4,
    /// XFS, of at least 300 MiB.
    Xfs,
    /// tmpfs, which has no image and no power to lose.
    Tmpfs,
    /// overlayfs over ext4, as in a container without a volume.
    Overlay,
}

/// A mounted file system in a file. Unmounted when dropped.
#[derive(Debug)]
pub struct LoopDisk {
    kind: FileSystem,
    image: PathBuf,
    mount: PathBuf,
    /// Has the image, and the mount where nobody says where that is to be.
    _folder: TempDir,
}

fn command(program: &str, arguments: &[&str]) {
    let mut command = Command::new(program);
    command.args(arguments);
    run(&command, LIMIT).unwrap_or_else(|error| panic!("{error:#}"));
}

fn text(path: &Path) -> &str {
    path.to_str().expect("a path that is text")
}

/// Whether this process can mount that file system from a loop device. Reports a skip if not.
pub(super) fn can_mount(kind: FileSystem) -> bool {
    if !root_can("unshare", &["--mount", "losetup", "--find"]) {
        skip("needs root and a loop device");
        return false;
    }
    let module = match kind {
        FileSystem::Xfs => "xfs",
        FileSystem::Overlay => "overlay",
        FileSystem::Ext4 | FileSystem::Tmpfs => "",
    };
    let is_built_in = fs::read_to_string("/proc/filesystems").is_ok_and(|it| it.contains(module));
    if !is_built_in && !root_can("modprobe", &[module]) {
        skip(&format!("the kernel has no {module}"));
        return false;
    }
    true
}

impl LoopDisk {
    /// Makes one of this size; `None` where the process may not: loop devices are root's.
    /// The test is then reported as skipped.
    ///
    /// # Panics
    /// When a tool that makes or mounts file systems fails.
    #[must_use]
    pub fn new(mebibytes: u64) -> Option<Self> {
        Self::of(FileSystem::Ext4, mebibytes)
    }

    /// As [`Self::new`], with this file system.
    ///
    /// # Panics
    /// When a tool that makes or mounts file systems fails.
    #[must_use]
    pub fn of(kind: FileSystem, mebibytes: u64) -> Option<Self> {
        Self::make(kind, mebibytes, None)
    }

    /// As [`Self::new`], mounted here.
    ///
    /// # Panics
    /// When a tool that makes or mounts file systems fails.
    #[must_use]
    pub fn at(mebibytes: u64, mount: PathBuf) -> Option<Self> {
        Self::make(FileSystem::Ext4, mebibytes, Some(mount))
    }

    fn make(kind: FileSystem, mebibytes: u64, mount: Option<PathBuf>) -> Option<Self> {
        if !can_mount(kind) {
            return None;
        }
        let folder = TempDir::with_prefix("kelda-disk-").expect("a temporary folder");
        let image = folder.path().join("image");
        let mount = mount.unwrap_or_else(|| folder.path().join("mount"));
        fs::create_dir(&mount).expect("a folder");
        fs::File::create(&image).and_then(|file| file.set_len(mebibytes << 20)).expect("an image");
        let disk = Self { kind, image, mount, _folder: folder };
        let (image, mount) = (text(&disk.image), text(&disk.mount));
        match kind {
            FileSystem::Tmpfs => {
                command(
                    "mount",
                    &["-t", "tmpfs", "-o", &format!("size={mebibytes}m"), "none", mount],
                );
                return Some(disk);
            }
            FileSystem::Xfs => command("mkfs.xfs", &["-q", image]),
            _ => command("mkfs.ext4", &["-q", "-F", "-m", "0", image]),
        }
        disk.mount();
        if kind == FileSystem::Overlay {
            let layers = ["lowerdir", "upperdir", "workdir"].map(|name| {
                fs::create_dir(disk.mount.join(name)).expect("a folder");
                format!("{name}={mount}/{name}")
            });
            command("mount", &["-t", "overlay", "-o", &layers.join(","), "none", mount]);
        }
        Some(disk)
    }

    fn mount(&self) {
        command("mount", &["-o", "loop", text(&self.image), text(&self.mount)]);
    }

    /// Where it is mounted.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.mount
    }

    /// The power is cut: what was not synced is lost, and all that reads or writes the disk from now on fails.
    ///
    /// # Panics
    /// When the kernel refuses.
    pub fn cut(&self) {
        let root = open(&self.mount, OFlags::RDONLY, Mode::empty()).expect("the mount opens");
        // SAFETY: the kernel reads one u32 behind the pointer, and `Setter` gives it one.
        #[allow(unsafe_code, reason = "there is no safe call for this request")]
        unsafe { ioctl(root.as_fd(), Setter::<SHUTDOWN, u32>::new(NO_LOG_FLUSH)) }
            .expect("ext4 shuts down");
    }

    /// Whoever writes to it waits from now on.
    ///
    /// # Panics
    /// When that cannot be.
    pub fn stall(&self) {
        command("fsfreeze", &["--freeze", text(&self.mount)]);
    }

    /// Ends what [`Self::stall`] did.
    ///
    /// # Panics
    /// When that cannot be.
    pub fn go_on(&self) {
        command("fsfreeze", &["--unfreeze", text(&self.mount)]);
    }

    /// Leaves no room on it.
    ///
    /// # Panics
    /// When that cannot be.
    pub fn fill(&self) {
        // A second call takes what has become free, and releases nothing.
        let file = fs::File::options()
            .create(true)
            .append(true)
            .open(self.mount.join("filler"))
            .expect("a file");
        let mut end = file.metadata().expect("a size").len();
        // Others write meanwhile: as much as there is, and then less.
        for step in [1 << 30, 1 << 25, 1 << 20, 1 << 12] {
            while fallocate(&file, FallocateFlags::empty(), end, step).is_ok() {
                end += step;
            }
        }
    }

    /// As [`Self::fill`], but leaves this many bytes.
    ///
    /// # Panics
    /// When that cannot be.
    pub fn fill_leaving(&self, bytes: u64) {
        let file = fs::File::create(self.mount.join("filler")).expect("a file");
        let space = rustix::fs::fstatvfs(&file).expect("the free space");
        let size = space.f_bavail * space.f_frsize - bytes;
        fallocate(&file, FallocateFlags::empty(), 0, size).expect("allocated");
    }

    /// Ends what [`Self::fill`] did.
    ///
    /// # Panics
    /// When that cannot be.
    pub fn make_room(&self) {
        fs::remove_file(self.mount.join("filler")).expect("it was filled");
        // A power cut must not bring the filler back.
        fs::File::open(&self.mount).and_then(|root| root.sync_all()).expect("the mount syncs");
    }

    /// The power is back. Nobody may have files open.
    ///
    /// # Panics
    /// When it stays busy, or cannot be mounted.
    pub fn restore(&self) {
        // A killed process's ring gives up its files a little later.
        let free = wait_for(LIMIT, || {
            let mut umount = Command::new("umount");
            run(umount.arg(&self.mount), LIMIT).ok()?;
            // Removing the mount point also unmounts the copies that other mount namespaces hold.
            fs::remove_dir(&self.mount).and_then(|()| fs::create_dir(&self.mount)).ok();
            self.mount();
            // While anything still holds the file system, it is mounted again still shut down.
            tempfile::tempfile_in(&self.mount)
                .and_then(|file| file.sync_all())
                .err()
                .is_none_or(|error| error.raw_os_error() != Some(libc::EIO))
                .then_some(())
        });
        assert!(free.is_some(), "{} stays busy", self.mount.display());
    }
}

impl Drop for LoopDisk {
    fn drop(&mut self) {
        // Nobody can be killed who waits for it.
        Command::new("fsfreeze").args(["--unfreeze", text(&self.mount)]).output().ok();
        // Also while a broker that is about to be killed still holds it.
        for _ in 0..=u8::from(self.kind == FileSystem::Overlay) {
            Command::new("umount").args(["--lazy", text(&self.mount)]).status().ok();
        }
    }
}
