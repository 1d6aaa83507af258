//! CPU time and memory of a process of this machine, from `/proc`.

use std::time::Duration;

use procfs::process::{Process, Stat};

fn process(pid: u32) -> Option<Process> {
    Process::new(pid.try_into().ok()?).ok()
}

/// CPU time of processes, with all threads, also of those that ended; `None` when one is not there, or none is named.
pub(super) fn cpu(pids: &[u32]) -> Option<Duration> {
    let each = pids.iter().map(|pid| Some(cpu_of(&process(*pid)?.stat().ok()?)));
    if pids.is_empty() { None } else { each.sum() }
}

fn cpu_of(stat: &Stat) -> Duration {
    Duration::from_millis((stat.utime + stat.stime) * 1000 / procfs::ticks_per_second())
}

/// Bytes of processes that are in memory.
pub(super) fn resident_bytes(pids: &[u32]) -> u64 {
    pids.iter().filter_map(|pid| process(*pid)?.status().ok()?.vmrss).sum::<u64>() * 1024
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_user_and_system_time() {
        let mut stat = Process::myself().and_then(|it| it.stat()).expect("this process");
        (stat.utime, stat.stime) = (150, 50);
        assert_eq!(cpu_of(&stat), Duration::from_secs(2));
    }

    #[test]
    fn this_process_uses_memory() {
        let me = std::process::id();
        assert!(resident_bytes(&[me]) > 1 << 16);
        // In this order: time goes on between the two.
        let once = cpu(&[me]);
        assert!(once.is_some() && cpu(&[me, me]) >= once);
        assert_eq!((cpu(&[u32::MAX, me]), cpu(&[])), (None, None));
    }
}
