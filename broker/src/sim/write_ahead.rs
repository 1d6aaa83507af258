//! A scripted run that watches in which order a light load's writes start.

use super::exhaustion::start;
use super::os::record_writes;
use super::workload::QUIET;

const APPENDS: usize = 20;
/// With this size, the journal never counts as busy. A direct write would bypass the page cache.
const SETTINGS: &[&str] =
    &["kelda.cores=1", "kelda.journal.bytes=1073741824", "kelda.direct.io.min.bytes=0"];

/// Returns how many writes to a segment directly followed the frame with their batches.
pub(super) async fn lone_appends() -> usize {
    let (workload, log) = start(QUIET, SETTINGS).await;
    let writes = record_writes(async {
        for _ in 0..APPENDS {
            workload.produce(&log, 1).await;
        }
    })
    .await;
    let ahead = writes.array_windows::<2>().filter(|[frame, next]| {
        let has_batches = || frame.bytes.windows(next.bytes.len()).any(|it| it == next.bytes);
        frame.is_durable && !next.is_durable && has_batches()
    });
    let count = ahead.count();
    assert!(count >= APPENDS, "{count} frames started first for {APPENDS} appends to 3 replicas");
    count
}
