//! The entries that replay has read for logs that it cannot open yet, for lack of descriptors.

use std::collections::BTreeMap;

use crate::format::journal::Entry;

/// The logs that do not fit need another pass over the journals. Tests reach that with few entries.
const BYTES_MAX: usize = if cfg!(test) { 4 << 10 } else { 128 << 20 };

type Entries = Vec<(Entry, Vec<u8>)>;

/// Each log has all of its entries here, or none.
#[derive(Debug)]
pub(super) struct Waiting<K> {
    logs: BTreeMap<K, Entries>,
    bytes: usize,
    /// The logs from this one on are left for the next pass.
    first_dropped: Option<K>,
}

impl<K> Default for Waiting<K> {
    fn default() -> Self {
        Self { logs: BTreeMap::new(), bytes: 0, first_dropped: None }
    }
}

fn memory(batches: &[u8]) -> usize {
    batches.len() + 2 * size_of::<(Entry, Vec<u8>)>()
}

impl<K: Copy + Ord> Waiting<K> {
    /// Returns false if any log has been dropped.
    pub(super) fn push(&mut self, log: K, entry: Entry, batches: &[u8]) -> bool {
        if self.first_dropped.is_none_or(|first| log < first) {
            self.logs.entry(log).or_default().push((entry, batches.to_vec()));
            self.bytes += memory(batches);
        }
        while self.bytes > BYTES_MAX
            && let Some((last, entries)) = self.logs.pop_last()
        {
            self.bytes -= entries.iter().map(|(_, batches)| memory(batches)).sum::<usize>();
            self.first_dropped = Some(last);
        }
        self.first_dropped.is_none()
    }

    /// The entries of one log, after the pass.
    pub(super) fn pop(&mut self) -> Option<Entries> {
        self.logs.pop_first().map(|(_, entries)| entries)
    }
}
