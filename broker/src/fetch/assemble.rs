//! Completes a Fetch response: applies its byte limits, and names the leaders of moved partitions.

use std::rc::Rc;

use protocol_compat::ErrorCode;
use protocol_compat::hot::fetch_response::FetchResponse;

use super::budget::ResponseBudget;
use super::read::Read;
use super::session::Planned;
use crate::core::Core;
use crate::net::connection::Peer;
use crate::net::leaders::{add_endpoint, current_leader, topic_image};

/// Shortens the slices to their partitions' limits, and all of them together to `max_bytes`, in the
/// order of the request. Only the first batch of the response may exceed the limits (KIP-74).
pub(crate) fn trim(reads: &mut [Read], limits: impl Iterator<Item = u32>, max_bytes: u32) {
    let mut budget = ResponseBudget::new(max_bytes);
    for (read, limit) in reads.iter_mut().zip(limits) {
        let Some(slice) = &mut read.slice else { continue };
        slice.len = budget.take(slice, limit);
        if slice.len == 0 {
            read.slice = None;
            read.aborted.iter_mut().for_each(Vec::clear);
        }
    }
}

/// The same for a Fetch answer.
pub(crate) fn name_fetch_leaders(
    core: &Rc<Core>,
    peer: &Peer,
    version: i16,
    planned: &[&Planned],
    response: &mut FetchResponse,
) {
    if version < 16 {
        return;
    }
    for (planned, answer) in planned.iter().zip(&mut response.partitions) {
        let moved = matches!(
            answer.error_code,
            ErrorCode::NotLeaderOrFollower | ErrorCode::FencedLeaderEpoch
        );
        if !moved {
            continue;
        }
        let Some(topic) = topic_image(core, &planned.topic) else { continue };
        let Some(partition) = topic.partition(answer.partition) else { continue };
        let leader = current_leader(core, partition, answer.error_code);
        let Some(leader) = leader else { continue };
        answer.current_leader = Some(leader);
        add_endpoint(core, peer, leader, &mut response.node_endpoints);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol_compat::ErrorCode;
    use std::sync::Arc;
    use storage::disk::{FileRef, FileSystem, OpenMode, plain::PlainFs};
    use storage::log::LogSlice;

    fn reads(file: &FileRef, slices: &[(u32, u32)]) -> Vec<Read> {
        let reads = slices.iter().map(|&(len, first_batch_size)| Read {
            slice: Some(LogSlice { file: Arc::clone(file), pos: 0, len, first_batch_size }),
            ..Read::failed(ErrorCode::None)
        });
        reads.collect()
    }

    fn sizes(slices: &[(u32, u32)], limit: u32, max_bytes: u32) -> Vec<u32> {
        let dir = tempfile::tempdir().expect("directory");
        let file = PlainFs.open(&dir.path().join("file"), OpenMode::Create).expect("file");
        let mut reads = reads(&file, slices);
        trim(&mut reads, std::iter::repeat(limit), max_bytes);
        reads.iter().map(Read::size_bytes).collect()
    }

    #[test]
    fn the_first_batch_of_an_answer_may_exceed_every_limit() {
        assert_eq!(sizes(&[(5000, 5000), (300, 100)], 1000, 2000), [5000, 0]);
    }

    #[test]
    fn later_partitions_get_what_is_left_and_no_partial_first_batch() {
        assert_eq!(sizes(&[(900, 100), (900, 300), (900, 50)], 1000, 1000), [900, 0, 100]);
    }

    #[test]
    fn a_later_partition_with_an_oversized_batch_is_left_out() {
        assert_eq!(sizes(&[(100, 100), (5000, 5000)], 1000, 10_000), [100, 0]);
    }
}
