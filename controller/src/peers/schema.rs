//! The fields of the Raft messages in the versions of [`super::wire::VERSIONS`]. Defaults are the
//! values that this node sends in fields it does not use. [`LINEAGE_TAG`] is Kelda's own, and Kafka skips it.

use bytes::Bytes;
use protocol_compat::ids::{BrokerId, DirectoryId, LeaderEpoch, Offset, Uuid};
use protocol_compat::private_tags;
use protocol_compat::wire::{layout, null_as_default, present, structures};

use super::{LogEnd, Replica, Standing};

const LINEAGE_TAG: u32 = private_tags::LINEAGE.number.cast_unsigned();

/// Topics, by name or by id, each with its partitions.
pub(super) type Topics<Partition, Topic = String> = Vec<(Topic, Vec<Partition>)>;
/// Listener name, host and port.
type Listeners = Vec<(String, String, u16)>;
/// Node id, host and port.
type Nodes = Vec<(BrokerId, String, u16)>;

layout! {
    LogEnd {
        offset: Offset,
        epoch: LeaderEpoch,
    }
    Standing {
        leader: Option<BrokerId>,
        epoch: LeaderEpoch,
    }
    Replica {
        id: BrokerId,
        directory: Option<DirectoryId>,
    }
}

structures! {
    pub(super) struct VoteRequest {
        cluster_id: Option<String>,
        voter_id: BrokerId,
        topics: Topics<VotePartition>,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct VotePartition {
        index: i32,
        epoch: LeaderEpoch,
        replica_id: BrokerId,
        replica_directory: Option<DirectoryId>,
        voter_directory: Option<DirectoryId>,
        last_epoch: LeaderEpoch,
        last_offset: Offset,
        [(2..)] pre_vote: bool,
    }
    pub(super) struct BeginEpochRequest {
        cluster_id: Option<String>,
        voter_id: BrokerId,
        topics: Topics<BeginEpochPartition>,
        listeners: Listeners,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct BeginEpochPartition {
        index: i32,
        voter_directory: Option<DirectoryId>,
        leader: BrokerId,
        epoch: LeaderEpoch,
    }
    pub(super) struct EndEpochRequest {
        cluster_id: Option<String>,
        topics: Topics<EndEpochPartition>,
        listeners: Listeners,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct EndEpochPartition {
        index: i32,
        leader: BrokerId,
        epoch: LeaderEpoch,
        candidates: Vec<Replica>,
    }
    /// The response to Vote (v1 is read and written as v2), BeginQuorumEpoch v1 and EndQuorumEpoch v1.
    pub(super) struct ElectionResponse {
        error_code: i16,
        topics: Topics<ElectionResult>,
        @0 nodes: Nodes,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct ElectionResult {
        index: i32,
        error_code: i16,
        leader: Option<BrokerId>,
        epoch: LeaderEpoch,
        [(2..)] vote_granted: bool,
    }
    pub(super) struct FetchRequest {
        max_wait_ms: i32,
        min_bytes: i32,
        max_bytes: i32 = 8 << 20,
        isolation_level: i8,
        session_id: i32,
        session_epoch: i32 = -1,
        topics: Topics<FetchPartition, Uuid>,
        forgotten_topics: Topics<i32, Uuid>,
        rack_id: String,
        @0 cluster_id: Option<String>,
        @1 replica_id_and_epoch: Option<(BrokerId, i64)> as present,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct FetchPartition {
        index: i32,
        epoch: LeaderEpoch,
        fetch_offset: Offset,
        last_fetched_epoch: LeaderEpoch,
        log_start_offset: Option<Offset>,
        max_bytes: i32,
        @0 directory: Option<DirectoryId>,
        [(18..)] @1 high_watermark: Option<Offset> as present,
    }
    pub(super) struct FetchResponse {
        throttle_time_ms: i32,
        error_code: i16,
        session_id: i32,
        topics: Topics<FetchResult, Uuid>,
        @0 nodes: Vec<FetchNode>,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct FetchResult {
        index: i32,
        error_code: i16,
        high_watermark: Option<Offset>,
        last_stable_offset: Option<Offset>,
        log_start_offset: Option<Offset>,
        aborted_transactions: Option<Vec<(i64, i64)>>,
        preferred_read_replica: Option<BrokerId>,
        records: Bytes as null_as_default,
        @0 diverging_epoch: Option<(LeaderEpoch, Offset)> as present,
        @1 current_leader: Option<Standing> as present,
        @2 snapshot: Option<LogEnd> as present,
    }
    pub(super) struct FetchNode {
        id: BrokerId,
        host: String,
        port: i32,
        rack: Option<String>,
    }
    pub(super) struct SnapshotRequest {
        replica_id: BrokerId,
        max_bytes: i32 = i32::MAX,
        topics: Topics<SnapshotPartition>,
        @0 cluster_id: Option<String>,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct SnapshotPartition {
        index: i32,
        epoch: LeaderEpoch,
        snapshot: LogEnd,
        position: i64,
        @0 directory: Option<DirectoryId>,
    }
    pub(super) struct SnapshotResponse {
        throttle_time_ms: i32,
        error_code: i16,
        topics: Topics<SnapshotResult>,
        @0 nodes: Nodes,
        @LINEAGE_TAG lineage: Bytes,
    }
    pub(super) struct SnapshotResult {
        index: i32,
        error_code: i16,
        snapshot: LogEnd,
        size: i64,
        position: i64,
        bytes: Bytes,
        @0 current_leader: Option<Standing> as present,
    }
}
