//! What the disk sustains if all bytes in flight form one durable write, with no broker involved.

use std::path::Path;
use std::time::{Duration, Instant};

use bytes::Bytes;
use storage::disk::FileSystem;
use storage::disk::plain::PlainFs;

use crate::limits::quantile_ms;

const BLOCK: usize = 4096;
const FILE_BYTES: usize = 64 << 20;
const STEP_BYTES: usize = 4 << 20;

pub(crate) struct Device {
    /// Without the padding to whole blocks.
    pub(crate) mb_per_s: f64,
    pub(crate) p50_ms: f64,
}

/// Overwrites a file with O_DIRECT and O_DSYNC for a second, `write_mb` at a time.
pub(crate) fn measure(directory: &Path, write_mb: f64) -> anyhow::Result<Device> {
    let size = ((write_mb * 1e6) as usize).next_multiple_of(BLOCK).clamp(BLOCK, STEP_BYTES);
    let memory = Bytes::from(vec![0x5a; STEP_BYTES + BLOCK]);
    let aligned = memory.slice(memory.as_ptr().align_offset(BLOCK)..);
    let path = directory.join("device");
    let file = PlainFs.open_synchronous(&path)?;
    for position in (0..FILE_BYTES).step_by(STEP_BYTES) {
        file.write_all_at(&[aligned.slice(..STEP_BYTES)], position as u64)?;
    }
    rustix::fs::sync();
    let (start, mut times) = (Instant::now(), Vec::new());
    while start.elapsed() < Duration::from_secs(1) {
        let (began, position) = (Instant::now(), times.len() % (FILE_BYTES / size) * size);
        file.write_all_at(&[aligned.slice(..size)], position as u64)?;
        times.push(began.elapsed());
    }
    let mb_per_s = write_mb * times.len() as f64 / start.elapsed().as_secs_f64();
    std::fs::remove_file(path)?;
    Ok(Device { mb_per_s, p50_ms: quantile_ms(times, 500) })
}
