//! What the disk sustains if all bytes in flight form one durable write, with no broker involved.

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use protocol_compat::batch::crc32c;
use storage::disk::plain::PlainFs;
use storage::disk::{FileRef, FileSystem};

use super::bare;
use super::limits::{pair, quantile_ms};

pub(crate) const BLOCK: usize = 4096;
const FILE_BYTES: usize = 64 << 20;
const SECOND: Duration = Duration::from_secs(1);
const STEP_BYTES: usize = 4 << 20;

pub(crate) struct Device {
    /// Without the padding to whole blocks.
    pub(crate) mb_per_s: f64,
    pub(crate) p50_ms: f64,
    /// The median latency of a loopback server that does nothing but this write for each request.
    pub(crate) served_p50_ms: f64,
}

fn step() -> Bytes {
    let memory = Bytes::from(vec![0x5a; STEP_BYTES + BLOCK]);
    memory.slice(memory.as_ptr().align_offset(BLOCK)..).slice(..STEP_BYTES)
}

/// A file without a name whose writes are direct and durable, and need no new blocks.
pub(crate) fn written_file(directory: &Path, bytes: u64) -> io::Result<FileRef> {
    let (path, chunks) = (directory.join("device"), [step()]);
    let file = PlainFs.open_synchronous(&path)?;
    std::fs::remove_file(path)?;
    (0..bytes).step_by(STEP_BYTES).try_for_each(|position| file.write_all_at(&chunks, position))?;
    rustix::fs::sync();
    Ok(file)
}

/// Overwrites a file with O_DIRECT and O_DSYNC for a second, `write_mb` at a time.
pub(crate) fn measure(directory: &Path, write_mb: f64) -> anyhow::Result<Device> {
    let size = ((write_mb * 1e6) as usize).next_multiple_of(BLOCK).clamp(BLOCK, STEP_BYTES);
    let (file, aligned) = (written_file(directory, FILE_BYTES as u64)?, step());
    let mut positions = (0..FILE_BYTES / size).cycle().map(|index| (index * size) as u64);
    let mut write = || file.write_all_at(&[aligned.slice(..size)], positions.next().unwrap_or(0));
    let times = repeat(SECOND, &mut write)?;
    let mb_per_s = write_mb * times.len() as f64 / times.iter().sum::<Duration>().as_secs_f64();
    let served_p50_ms = quantile_ms(serve(SECOND, write)?, 500);
    Ok(Device { mb_per_s, p50_ms: quantile_ms(times, 500), served_p50_ms })
}

/// The CPU cost of a loopback server that only checksums each `write_mb`, appends them to one file
/// in the page cache, syncs the file and responds.
pub(crate) fn appended_mb_per_cpu_s(directory: &Path, write_mb: f64) -> anyhow::Result<f64> {
    let path = directory.join("appended");
    let mut file = File::create(&path)?;
    let (mut client, mut server) = pair()?;
    let request = vec![0x5a; (write_mb * 1e6) as usize];
    let mut buffer = request.clone();
    let serving = std::thread::spawn(move || {
        while server.read_exact(&mut buffer).is_ok() {
            let checksum = crc32c(&buffer);
            file.write_all(&buffer)?;
            file.sync_data()?;
            server.write_all(&checksum.to_be_bytes())?;
        }
        io::Result::Ok(bare::cpu())
    });
    let times = repeat(SECOND, move || {
        client.write_all(&request).and_then(|()| client.read_exact(&mut [0; 4]))
    })?;
    let cpu = serving.join().map_err(|_| anyhow::anyhow!("the server panicked"))??;
    std::fs::remove_file(path)?;
    Ok(write_mb * times.len() as f64 / cpu.as_secs_f64())
}

/// Repeats an operation for `time`, and returns its durations.
fn repeat(
    time: Duration,
    mut operation: impl FnMut() -> io::Result<()>,
) -> io::Result<Vec<Duration>> {
    let (start, mut times) = (Instant::now(), Vec::new());
    while start.elapsed() < time {
        let began = Instant::now();
        operation()?;
        times.push(began.elapsed());
    }
    Ok(times)
}

/// The latencies of one-byte requests to this thread, which calls `write` before each response.
pub(crate) fn serve(
    time: Duration,
    mut write: impl FnMut() -> io::Result<()>,
) -> anyhow::Result<Vec<Duration>> {
    let (mut client, mut server) = pair()?;
    let request = move || client.write_all(&[0]).and_then(|()| client.read_exact(&mut [0]));
    let requests = std::thread::spawn(move || repeat(time, request));
    while server.read_exact(&mut [0]).is_ok() {
        write().and_then(|()| server.write_all(&[0]))?;
    }
    Ok(requests.join().map_err(|_| anyhow::anyhow!("the client panicked"))??)
}
