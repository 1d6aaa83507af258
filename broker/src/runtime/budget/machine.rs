//! How much memory this process may use.

use std::path::Path;

/// The least of the machine's memory and the limits of the process's cgroups, version 1 or 2.
#[cfg(not(test))]
pub(crate) fn memory_bytes() -> usize {
    /// For a system without `/proc`.
    const ASSUMED_BYTES: usize = 2 << 30;
    limit(|path| std::fs::read_to_string(path).ok()).unwrap_or(ASSUMED_BYTES)
}

pub(super) fn limit(read: impl Fn(&Path) -> Option<String>) -> Option<usize> {
    let meminfo = read(Path::new("/proc/meminfo")).unwrap_or_default();
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"));
    let kib = total.and_then(|it| it.split_whitespace().next()?.parse::<usize>().ok());
    let mut limits = Vec::from_iter(kib.map(|kib| kib.saturating_mul(1024)));
    for line in read(Path::new("/proc/self/cgroup")).unwrap_or_default().lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(group)) = (fields.next(), fields.next()) else { continue };
        let (mount, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|it| it == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        // The limits of parents apply too, and a container may see its own group as the root.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let text = read(&Path::new(mount).join(group).join(file));
            limits.extend(text.and_then(|text| text.trim().parse::<usize>().ok()));
        }
    }
    limits.into_iter().min()
}
