//! Reads the kernel's counters of a set of processes.

use std::collections::BTreeMap;
use std::fs;
use std::process::Command;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Result;
use integration::harness::{Broker, run};
use integration::usage::{cpu_time, field, threads};
use perf_event::events::{Event, Hardware, Tracepoint};
use perf_event::{Builder, Counter};

use super::counts::{Count, Counts};

pub(crate) struct Meter {
    pids: Vec<u32>,
    /// A perf counter for each thread, which also counts the threads that it starts.
    events: BTreeMap<Count, Vec<Counter>>,
    /// The last count of each thread, so that a thread that exits does not lower the sum.
    wakeups: BTreeMap<u32, u64>,
}

/// The id of the tracepoint for system calls. Only root can read it.
fn syscall_tracepoint() -> Option<Tracepoint> {
    const SCRIPT: &str = "cd /sys/kernel; [ -d tracing/events ] || mount -t tracefs none tracing; \
        cat tracing/events/raw_syscalls/sys_enter/id";
    static ID: OnceLock<Option<u64>> = OnceLock::new();
    let id = ID.get_or_init(|| {
        // The mount ends with its namespace.
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", SCRIPT]);
        run(&command, Duration::from_secs(10)).ok()?.trim().parse().ok()
    });
    id.map(Tracepoint::with_id)
}

impl Meter {
    /// A meter of the running nodes, without perf counters.
    pub(crate) fn of(nodes: &[Broker]) -> Self {
        let pids = nodes.iter().filter_map(Broker::pid).collect();
        Self { pids, events: BTreeMap::new(), wakeups: BTreeMap::new() }
    }

    /// Also counts instructions and system calls, where the machine allows it.
    pub(crate) fn with_perf_counters(mut self) -> Self {
        self.attach(Count::Instructions, Hardware::INSTRUCTIONS);
        if let Some(tracepoint) = syscall_tracepoint() {
            self.attach(Count::Syscalls, tracepoint);
        }
        self
    }

    fn attach(&mut self, count: Count, event: impl Event) {
        let mut builder = Builder::new(event);
        builder.include_kernel().inherit(true).enabled(true);
        let mut counters = Vec::new();
        for thread in self.pids.iter().flat_map(|pid| threads(*pid)) {
            match builder.observe_pid(thread.cast_signed()).build() {
                Ok(counter) => counters.push(counter),
                Err(error) if error.raw_os_error() == Some(libc::ESRCH) => {}
                Err(_) => return,
            }
        }
        self.events.insert(count, counters);
    }

    pub(crate) fn pids(&self) -> &[u32] {
        &self.pids
    }

    pub(crate) fn cpu(&self) -> Result<Duration> {
        self.pids.iter().map(|pid| cpu_time(*pid)).sum()
    }

    /// The sum of a field of `/proc/PID/FILE`.
    pub(crate) fn sum(&self, file: &str, name: &str) -> Result<f64> {
        self.pids.iter().map(|pid| Ok(field(*pid, file, name)? as f64)).sum()
    }

    /// Restarts the peak resident memory, `VmHWM`, from the current value, which it returns.
    pub(crate) fn reset_peak_kib(&self) -> Result<f64> {
        for pid in &self.pids {
            fs::write(format!("/proc/{pid}/clear_refs"), "5")?;
        }
        self.sum("status", "VmHWM")
    }

    /// The running totals of all counts except memory.
    pub(crate) fn totals(&mut self) -> Result<Counts> {
        for pid in &self.pids {
            for thread in threads(*pid) {
                let file = format!("task/{thread}/status");
                if let Ok(count) = field(*pid, &file, "voluntary_ctxt_switches") {
                    self.wakeups.insert(thread, count);
                }
            }
        }
        let mut totals = Counts::from([
            (Count::CpuUs, self.cpu()?.as_secs_f64() * 1e6),
            (Count::BytesRead, self.sum("io", "rchar")?),
            (Count::BytesWritten, self.sum("io", "wchar")?),
            (Count::Wakeups, self.wakeups.values().sum::<u64>() as f64),
        ]);
        for (count, counters) in &mut self.events {
            let total = counters.iter_mut().map(Counter::read).sum::<Result<u64, _>>()?;
            totals.insert(*count, total as f64);
        }
        Ok(totals)
    }
}
