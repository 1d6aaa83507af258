//! What a process has used, as the kernel reports it.

use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

/// The CPU time of all threads of a process, including those that have exited.
///
/// # Errors
/// The process does not exist.
pub fn cpu_time(pid: u32) -> Result<Duration> {
    let (id, mut clock) = (i32::try_from(pid)?, 0);
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    #[expect(unsafe_code, reason = "rustix cannot read the CPU clock of another process")]
    // SAFETY: each call writes only to the local variable that it is given.
    let is_read = unsafe {
        libc::clock_getcpuclockid(id, &raw mut clock) == 0
            && libc::clock_gettime(clock, &raw mut time) == 0
    };
    ensure!(is_read, "process {pid} has no CPU clock");
    Ok(Duration::new(time.tv_sec.try_into()?, time.tv_nsec.try_into()?))
}

/// The number after `name:` in a file of a process, such as `rchar` in `io` or `VmRSS` in `status`.
///
/// # Errors
/// The process or the field does not exist.
pub fn field(pid: u32, file: &str, name: &str) -> Result<u64> {
    let path = format!("/proc/{pid}/{file}");
    let text = fs::read_to_string(&path).with_context(|| path.clone())?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    let number = value.and_then(|value| value.split_whitespace().next()?.parse().ok());
    number.with_context(|| format!("{path} has no {name}"))
}

/// The thread ids of a process.
#[must_use]
pub fn threads(pid: u32) -> Vec<u32> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

/// The CPU time of a JVM's JIT compiler threads; 0 for another process.
#[must_use]
pub fn compiler_cpu_seconds(pid: u32) -> f64 {
    let seconds = |stat: String| {
        let times = stat.rsplit(')').next().unwrap_or_default().split_whitespace().skip(11).take(2);
        times.filter_map(|field| field.parse::<f64>().ok()).sum::<f64>() / 100.0
    };
    let stat = |thread| fs::read_to_string(format!("/proc/{pid}/task/{thread}/stat"));
    let stats = threads(pid).into_iter().flat_map(stat);
    stats.filter(|stat| stat.contains(" CompilerThre")).map(seconds).sum()
}
