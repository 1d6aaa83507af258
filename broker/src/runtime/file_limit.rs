//! Divides the process's limit on open files between connections and segment files.

use rustix::process::{Resource, getrlimit};

/// Listeners, the metadata log, and the runtimes of the threads that are not cores.
const NODE_FILES: usize = 32;
/// A core's runtime, disk engine and journal.
const CORE_FILES: usize = 8;
/// What the logs need to make progress.
const LOG_FILES_MIN: usize = 128;

/// The limit on open files of a broker with a number of cores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FileLimit {
    pub(crate) limit: usize,
    cores: usize,
}

impl FileLimit {
    pub(crate) fn current(cores: usize) -> Self {
        let limit = getrlimit(Resource::Nofile).current.and_then(|it| usize::try_from(it).ok());
        Self { limit: limit.unwrap_or(usize::MAX), cores }
    }

    fn fixed(self) -> usize {
        NODE_FILES + CORE_FILES * self.cores
    }

    /// The limit below which partitions can go offline.
    pub(crate) fn needed(self) -> usize {
        self.fixed() + 2 * LOG_FILES_MIN
    }

    /// What connections and logs share. The fixed use is an estimate, so it never takes all.
    fn shared(self) -> usize {
        self.limit.saturating_sub(self.fixed()).max(self.limit / 8)
    }

    /// The most connections of clients. Logs and other brokers need the rest.
    pub(crate) fn connections_max(self) -> usize {
        let shared = self.shared();
        shared - LOG_FILES_MIN.clamp(shared / 4, shared / 2)
    }

    /// Half of what the accepted connections and each core's fetchers leave. The rest is for new
    /// connections, for files that a job opens briefly, and for files that responses hold beyond
    /// the capacity.
    pub(crate) fn cache_capacity(self, accepted: usize, other_brokers: usize) -> usize {
        let connections = accepted + self.cores * other_brokers;
        (self.shared().saturating_sub(connections) / 2).max(self.shared() / 16)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cache_shrinks_as_connections_take_descriptors() {
        let files = FileLimit { limit: 4096 + NODE_FILES + 8 * CORE_FILES, cores: 8 };
        assert_eq!([0, 3072, 5000].map(|it| files.cache_capacity(it, 0)), [2048, 512, 256]);
        assert_eq!(files.cache_capacity(0, 10), 2008);
    }

    #[test]
    fn clients_leave_descriptors_for_cores_and_logs() {
        for (limit, cores) in [(296, 1), (1024, 16), (1024, 64), (4096, 256), (usize::MAX, 1)] {
            let files = FileLimit { limit, cores };
            assert!(limit >= files.needed());
            assert!(limit - files.fixed() - files.connections_max() >= LOG_FILES_MIN, "{files:?}");
        }
    }
}
