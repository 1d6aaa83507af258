//! A FUSE file system that consists of one file, for a loop device to use.
//!
//! The layouts are those of `linux/fuse.h`, protocol 7.31. A loop device needs so few requests
//! that a library would be larger than this file.

use std::ffi::CString;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::loop_disk::can_mount;
use super::{FileSystem, run, skip};

const LIMIT: Duration = Duration::from_secs(60);

const FORGET: u32 = 2;
const GETATTR: u32 = 3;
const OPEN: u32 = 14;
const READ: u32 = 15;
const WRITE: u32 = 16;
const STATFS: u32 = 17;
const RELEASE: u32 = 18;
const FSYNC: u32 = 20;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;

const BIG_WRITES: u32 = 1 << 5;
/// Without it, a failure in a later part of a large write gives a short write, which the loop
/// driver reports as a success.
const ASYNC_DIO: u32 = 1 << 15;
const MAX_PAGES: u32 = 1 << 22;
/// Bypasses the page cache of the FUSE file.
const OPEN_DIRECT_IO: u32 = 1;

const REQUEST_HEADER: usize = 40;
/// The size of `fuse_write_in`, which the data follows.
const WRITE_HEADER: usize = 40;
const WRITE_BYTES_MAX: u32 = 1 << 20;

/// The contents and the behaviour of a disk. One thread calls it, and it must use no descriptor.
pub(super) trait Disk: Send + Sync + 'static {
    fn size(&self) -> usize;

    /// `None` if the read fails.
    fn read(&self, position: usize, size: usize) -> Option<Vec<u8>>;

    /// Whether the write succeeded.
    fn write(&self, position: usize, bytes: &[u8]) -> bool;

    /// Whether the flush succeeded.
    fn flush(&self) -> bool;

    /// When a read or write of this size completes, if not at once. Never before an earlier one.
    fn completes_at(&self, _size: usize) -> Option<Instant> {
        None
    }
}

/// Whether this process can mount such a disk. If not, it reports the test as skipped.
pub(super) fn is_available(kind: FileSystem) -> bool {
    if !can_mount(kind) {
        return false;
    }
    let opened = File::options().read(true).write(true).open("/dev/fuse");
    opened.inspect_err(|_| skip("needs /dev/fuse")).is_ok()
}

/// Runs `action` with a new loop device for `disk`. The device, the FUSE mount in `folder` and its
/// thread end when their last user does.
pub(super) fn attach<T>(
    disk: Arc<dyn Disk>,
    folder: &Path,
    action: impl FnOnce(&str) -> Result<T>,
) -> Result<T> {
    let file = tempfile::NamedTempFile::new_in(folder)?.into_temp_path();
    mount(disk, &file).context("failed to mount the FUSE file")?;
    let mut losetup = Command::new("losetup");
    let device = run(losetup.args(["--find", "--show", "--direct-io=on"]).arg(&file), LIMIT);
    run(Command::new("umount").arg("--lazy").arg(&file), LIMIT)?;
    let device = device?;
    let result = action(device.trim());
    run(Command::new("losetup").args(["--detach", device.trim()]), LIMIT)?;
    result
}

/// A loop device keeps the cache mode that an earlier user gave it. With `write through`, it drops
/// flushes.
pub(super) fn set_cache_mode(device: &str, mode: &str) -> Result<()> {
    let path = format!("/sys/block/{}/queue/write_cache", device.trim_start_matches("/dev/"));
    let has_mode = || std::fs::read_to_string(&path).map(|it| it.trim() == mode);
    if !has_mode()? {
        std::fs::write(&path, mode)?;
    }
    anyhow::ensure!(has_mode()?, "{device} refuses the cache mode {mode:?}");
    Ok(())
}

/// Mounts the device on the regular file at `path`. A thread serves it until it is unmounted and
/// closed.
fn mount(device: Arc<dyn Disk>, path: &Path) -> io::Result<()> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let (report, mounted) = mpsc::channel();
    std::thread::Builder::new().name("fuse-disk".to_owned()).spawn(move || {
        match connect(&path) {
            Ok(connection) => {
                report.send(Ok(())).ok();
                let (delay, delayed) = mpsc::channel();
                std::thread::scope(|scope| {
                    scope.spawn(|| respond_later(&connection, delayed));
                    serve(&connection, &*device, delay);
                });
            }
            Err(error) => drop(report.send(Err(error))),
        }
    })?;
    mounted.recv().map_err(io::Error::other)?
}

#[allow(unsafe_code, reason = "there are no safe calls for these")]
fn connect(path: &CString) -> io::Result<File> {
    let check = |result| if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) };
    // With a descriptor table of its own, this thread's end closes the connection. Otherwise a
    // killed process would hang for ever in any thread that waits for the disk.
    // SAFETY: the other threads keep their descriptors, and this one uses none that it did not open.
    check(unsafe { libc::syscall(libc::SYS_close_range, 3, u32::MAX, libc::CLOSE_RANGE_UNSHARE) })?;
    let connection = File::options().read(true).write(true).open("/dev/fuse")?;
    let options = format!("fd={},rootmode=100000,user_id=0,group_id=0", connection.as_raw_fd());
    let options = CString::new(options)?;
    let (source, kind) = (c"kelda-disk".as_ptr(), c"fuse".as_ptr());
    // SAFETY: the four strings end in a zero and outlive the call.
    check(unsafe { libc::mount(source, path.as_ptr(), kind, 0, options.as_ptr().cast()) }.into())?;
    Ok(connection)
}

type Delayed = (Instant, Vec<u8>);

fn respond_later(mut connection: &File, responses: mpsc::Receiver<Delayed>) {
    for (at, response) in responses {
        std::thread::sleep(at.saturating_duration_since(Instant::now()));
        connection.write_all(&response).ok();
    }
}

fn serve(mut connection: &File, device: &dyn Disk, delay: mpsc::Sender<Delayed>) {
    let mut buffer = vec![0; WRITE_BYTES_MAX as usize + 4096];
    loop {
        let request = match connection.read(&mut buffer) {
            Ok(size) => &buffer[..size],
            Err(error) if matches!(error.raw_os_error(), Some(libc::EINTR | libc::ENOENT)) => {
                continue;
            }
            // Unmounted.
            Err(_) => return,
        };
        let (opcode, id) = (u32::from_ne_bytes(field(request, 4)), &request[8..16]);
        if matches!(opcode, FORGET | BATCH_FORGET | INTERRUPT) {
            continue;
        }
        let size = || u32::from_ne_bytes(field(request, REQUEST_HEADER + 16)) as usize;
        let due = matches!(opcode, READ | WRITE).then(|| device.completes_at(size())).flatten();
        let (error, body) = match respond(device, opcode, &request[REQUEST_HEADER..]) {
            Ok(body) => (0, body),
            Err(errno) => (-errno, Vec::new()),
        };
        let size = u32::try_from(16 + body.len()).expect("at most one read");
        let response = [&size.to_ne_bytes(), &error.to_ne_bytes(), id, &body].concat();
        match due {
            Some(at) => drop(delay.send((at, response))),
            // This fails if the request was aborted meanwhile.
            None => drop(connection.write_all(&response)),
        }
    }
}

/// The body of the response, or an error number.
fn respond(device: &dyn Disk, opcode: u32, body: &[u8]) -> Result<Vec<u8>, i32> {
    let position = || usize::try_from(u64::from_ne_bytes(field(body, 8))).expect("in memory");
    let size = || u32::from_ne_bytes(field(body, 16));
    match opcode {
        INIT => Ok(structure(
            64,
            &[
                (0, &7_u32.to_ne_bytes()),
                (4, &31_u32.to_ne_bytes()),
                (12, &(BIG_WRITES | ASYNC_DIO | MAX_PAGES).to_ne_bytes()),
                // The limit on requests in the background, and the threshold of congestion.
                (16, &256_u16.to_ne_bytes()),
                (18, &256_u16.to_ne_bytes()),
                (20, &WRITE_BYTES_MAX.to_ne_bytes()),
                (28, &256_u16.to_ne_bytes()),
            ],
        )),
        // The time of validity in seconds, the inode number, the size, the mode and the links.
        GETATTR => Ok(structure(
            104,
            &[
                (0, &86_400_u64.to_ne_bytes()),
                (16, &1_u64.to_ne_bytes()),
                (24, &(device.size() as u64).to_ne_bytes()),
                (76, &(libc::S_IFREG | 0o600).to_ne_bytes()),
                (80, &1_u32.to_ne_bytes()),
            ],
        )),
        OPEN => Ok(structure(16, &[(8, &OPEN_DIRECT_IO.to_ne_bytes())])),
        READ => device.read(position(), size() as usize).ok_or(libc::EIO),
        WRITE if device.write(position(), &body[WRITE_HEADER..]) => {
            Ok(structure(8, &[(0, &size().to_ne_bytes())]))
        }
        FSYNC if device.flush() => Ok(Vec::new()),
        WRITE | FSYNC => Err(libc::EIO),
        STATFS => Ok(structure(80, &[])),
        RELEASE => Ok(Vec::new()),
        _ => Err(libc::ENOSYS),
    }
}

fn field<const N: usize>(bytes: &[u8], position: usize) -> [u8; N] {
    *bytes[position..].first_chunk().expect("the kernel sends whole requests")
}

/// `size` zeros, with each field at its position.
fn structure(size: usize, fields: &[(usize, &[u8])]) -> Vec<u8> {
    let mut bytes = vec![0; size];
    for (position, field) in fields {
        bytes[*position..][..field.len()].copy_from_slice(field);
    }
    bytes
}
