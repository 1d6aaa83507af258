//! Reports tests whose prerequisite is missing, which libtest would count as passed.

use std::io::Write;
use std::process::Command;

/// Reports the current test as skipped. Call it once for each test: `test.sh` counts the lines.
pub fn skip(reason: &str) {
    let thread = std::thread::current();
    let line = format!("\nSKIPPED {}: {reason}\n", thread.name().unwrap_or("test"));
    // libtest captures `eprintln!`, but not a direct write.
    std::io::stderr().write_all(line.as_bytes()).ok();
}

/// Whether the process is root and the probe succeeds. Root in a container may lack capabilities.
#[must_use]
pub fn root_can(program: &str, arguments: &[&str]) -> bool {
    rustix::process::geteuid().is_root()
        && Command::new(program).args(arguments).output().is_ok_and(|it| it.status.success())
}
