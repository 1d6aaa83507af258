//! The public Rust paths of the released version. This file compiles only while all of them exist.

#![allow(unused_imports)]

use protocol_compat::{ErrorCode as _, api_table as _, batch as _, codec as _, compression as _,
    error_code as _, frame as _, guard as _, hashing as _, hot as _, ids as _, mentions as _};
use protocol_compat::api_table::{ALSO_BY_CONTROLLERS as _, API_VERSIONS as _, ApiRow as _,
    CONTROLLER_TABLE as _, TABLE as _, find as _, lookup as _};
use protocol_compat::batch::{Attributes as _, BATCH_OVERHEAD_BYTES as _, BatchBuilder as _,
    BatchError as _, BatchHeader as _, BatchIter as _, BatchOptions as _, BatchRef as _,
    CRC_OFFSET as _, CRC_START as _, KeyedRecord as _, KeyedRecords as _, LENGTH_PREFIX_BYTES as _,
    MAGIC_OFFSET as _, MAGIC_V2 as _, NewRecord as _, PREFIX_BYTES as _, ProducerStamp as _,
    Record as _, RecordError as _, RecordHeader as _, RecordPlace as _, Records as _,
    TimestampType as _, crc32c as _, message_set as _, produce as _, records as _, retain as _,
    retain_nothing as _, rewrite_log_append_time as _};
use protocol_compat::batch::message_set::{DowngradeRules as _, MessageSet as _, downgrade as _,
    is_message_set as _, upgrade as _};
use protocol_compat::batch::produce::{CheckedBatch as _, ProduceRules as _, check as _,
    finish as _};
use protocol_compat::codec::{CodecError as _, DeleteGroupsResponse as _,
    DescribeLogDirsResponse as _, ExpectedNode as _, OffsetsBefore as _, OffsetsBeforeResponse as _,
    ShareAcknowledgeResponse as _, ShareModes as _, UnregisterControllerRequest as _,
    UnregisterControllerResponse as _, cordoned_log_dirs as _, decode_answer as _,
    decode_request as _, encode_request as _, encode_response as _, offsets as _,
    offsets_wanted as _, share_offsets as _, share_state as _, streams as _, txn_markers as _};
use protocol_compat::codec::offsets::{InTransaction as _};
use protocol_compat::compression::{Codec as _, Compression as _, CompressionError as _,
    Unpacker as _, compress as _, decompress as _};
use protocol_compat::frame::{RequestHeader as _, other_protocol as _, read_flexible_header as _,
    read_header as _, set_correlation_id as _};
use protocol_compat::guard::{GuardError as _, check as _, check_answer as _};
use protocol_compat::hashing::{coordinator_partition as _, java_string_hash as _, murmur2 as _,
    partition_for_key as _};
use protocol_compat::hot::{CurrentLeader as _, EncodeError as _, NodeEndpoint as _, TopicRef as _,
    TopicSpan as _, WireError as _, fetch_request as _, fetch_response as _, produce as _,
    replication as _, share_fetch as _};
use protocol_compat::hot::fetch_request::{FetchPartition as _, FetchRequest as _,
    ForgottenTopic as _, MAX_VERSION as _, MIN_VERSION as _};
use protocol_compat::hot::fetch_response::{AbortedTransaction as _, Chunk as _, EpochAndOffset as _,
    FetchPartitionResponse as _, FetchResponse as _, encode as _};
use protocol_compat::hot::produce::{MAX_VERSION as _, MIN_VERSION as _, ProducePartition as _,
    ProducePartitionResponse as _, ProduceRequestView as _, ProduceResponse as _,
    encode_response as _};
use protocol_compat::hot::replication::{Fetched as _, FollowerAnswer as _, FollowerFetch as _,
    Place as _, VERSION as _, Wanted as _};
use protocol_compat::hot::share_fetch::{AcquiredRecords as _, ShareFetchResponse as _,
    SharePartitionResponse as _, encode as _};
use protocol_compat::ids::{BadUuid as _, TopicPartition as _, Uuid as _, from_base64 as _,
    to_base64 as _};
use protocol_compat::mentions::{distinct as _, repeated as _};
use storage::{checkpointer as _, copy as _, dirs as _, disk as _, format as _, log as _};
use storage::checkpointer::{Checkpoints as _, LogPositions as _, Pace as _};
use storage::copy::{CopyError as _, LogCopy as _, STEP_BYTES as _};
use storage::dirs::{DirError as _, FoundPartition as _, LogDir as _};
use storage::disk::{Completion as _, DirEntry as _, Done as _, Engine as _, EngineReport as _,
    EngineSetting as _, File as _, FileRef as _, FileSystem as _, Op as _, OpenMode as _,
    Ticket as _, open_engine as _, plain as _, probe as _, sim as _, uring as _};
use storage::disk::plain::{PlainEngine as _, PlainFile as _, PlainFs as _};
use storage::disk::probe::{EngineReport as _, EngineSetting as _, Refusal as _, open_engine as _};
use storage::disk::sim::{Call as _, Fault as _, Latency as _, PowerLoss as _, SimDisk as _,
    SimEngine as _};
use storage::disk::uring::{AppendPath as _, RingEngine as _};
use storage::format::{FormatError as _, clean_shutdown as _, epoch_checkpoint as _, marker as _,
    meta_properties as _, names as _, offset_checkpoint as _, offset_index as _,
    partition_metadata as _, producer_snapshot as _, time_index as _, txn_index as _};
use storage::format::clean_shutdown::{encode as _, parse as _};
use storage::format::epoch_checkpoint::{EpochEntry as _, encode as _, parse as _};
use storage::format::marker::{EndTxnMarker as _, build as _, parse as _};
use storage::format::meta_properties::{MetaProperties as _};
use storage::format::names::{CLEANED_SUFFIX as _, CLEANER_CHECKPOINT as _, CLEAN_SHUTDOWN as _,
    DELETED_SUFFIX as _, EPOCH_CHECKPOINT as _, HIGH_WATERMARK_CHECKPOINT as _, INDEX_SUFFIX as _,
    LOCK as _, LOG_START_CHECKPOINT as _, LOG_SUFFIX as _, META_PROPERTIES as _, PAGE_CACHE as _,
    PARTITION_METADATA as _, PartitionDirKind as _, PartitionDirName as _,
    RECOVERY_POINT_CHECKPOINT as _, SNAPSHOT_SUFFIX as _, SWAP_SUFFIX as _, TIME_INDEX_SUFFIX as _,
    TMP_SUFFIX as _, TXN_INDEX_SUFFIX as _, deleted_partition_dir as _, file_name as _,
    future_partition_dir as _, parse_file_name as _, partition_dir as _, stray_partition_dir as _};
use storage::format::offset_checkpoint::{OffsetCheckpoint as _, encode as _, parse as _};
use storage::format::offset_index::{ENTRY_BYTES as _, OffsetIndexEntry as _, parse_rising as _};
use storage::format::partition_metadata::{encode as _, parse as _};
use storage::format::producer_snapshot::{ENTRY_BYTES as _, ProducerEntry as _, encode as _,
    parse as _};
use storage::format::time_index::{ENTRY_BYTES as _, TimeIndexEntry as _, parse_rising as _};
use storage::format::txn_index::{AbortedTxn as _, ENTRY_BYTES as _, parse as _};
use storage::log::{AbortedTransaction as _, AppendError as _, Appended as _, Beginning as _,
    Cleanable as _, CleaningOrder as _, CleaningOutcome as _, CleaningReport as _,
    CleanupPolicy as _, Cold as _, ColdFile as _, DirectoryFailed as _, Durability as _,
    EpochEnd as _, LeaderAppend as _, Log as _, LogConfig as _, LogError as _, LogIo as _,
    LogJob as _, LogJobDone as _, LogSlice as _, Lookup as _, LookupJob as _, OpenArgs as _,
    Pace as _, ProducerView as _, ReadError as _, RecoveryReport as _, StageOutcome as _,
    TimestampOffset as _};
use controller::{Asked as _, Controller as _, ControllerConfig as _, ControllerError as _,
    ControllerHandle as _, ControllerRequest as _, Leadership as _, MetadataDelta as _,
    MetadataImage as _, NotController as _, PartitionQuota as _, QuorumConfig as _,
    QuorumEvent as _, QuorumObserver as _, RequestError as _, SUPPORTED_FEATURES as _, Seat as _,
    Timeouts as _, Turns as _, bootstrap as _, broker_features as _, config_defs as _,
    controller as _, decide as _, error as _, image as _, keeps_controllers as _, peers as _,
    raft as _, records as _};
use controller::bootstrap::{BootstrapConfig as _, InitialController as _, METADATA_DIR as _,
    NodeIdentity as _, ScramUser as _, knows_controllers as _, prepare as _};
use controller::config_defs::{BrokerConfigRules as _, CLIENT_METRICS as _, ConfigDef as _,
    GROUP as _, Kind as _, Refusal as _, Source as _, TOPIC as _, Valid as _,
    effective_topic_config as _, find as _, validate_client_metrics as _, validate_group as _,
    validate_topic as _};
use controller::controller::{Controller as _, ControllerConfig as _, ControllerHandle as _,
    QuorumConfig as _, Turns as _};
use controller::decide::{PartitionQuota as _, activation as _, decider as _, names as _,
    quotas as _, reassignments as _};
use controller::decide::activation::{SUPPORTED as _, keeps_controllers as _};
use controller::decide::decider::{Decider as _};
use controller::decide::names::{collision_key as _, validate as _};
use controller::decide::quotas::{CLIENT_ID as _, IP as _, USER as _, describe as _};
use controller::decide::reassignments::{list as _};
use controller::error::{ControllerError as _, RequestError as _};
use controller::image::{AclImage as _, BrokerRegistration as _, ClientQuotasImage as _,
    ClusterImage as _, ConfigResource as _, ConfigsImage as _, ControllerRegistration as _,
    DelegationTokenImage as _, Endpoint as _, FeaturesImage as _, MetadataDelta as _,
    MetadataImage as _, PartitionImage as _, Provenance as _, ScramImage as _, TopicImage as _,
    TopicsImage as _, cluster as _, configs as _, delta as _, features as _, replay as _,
    security as _, snapshot_io as _, topics as _};
use controller::image::cluster::{BrokerRegistration as _, ClusterImage as _,
    ControllerRegistration as _, Endpoint as _, SupportedLevels as _};
use controller::image::configs::{ConfigMap as _, ConfigResource as _, ConfigResourceKind as _,
    ConfigsImage as _};
use controller::image::delta::{MetadataDelta as _};
use controller::image::features::{FeaturesImage as _, KRAFT_VERSION as _, METADATA_VERSION as _};
use controller::image::replay::{Replay as _};
use controller::image::security::{AccessControlEntry as _, AclImage as _, ClientQuotasImage as _,
    DelegationToken as _, DelegationTokenImage as _, QuotaEntity as _, ScramCredential as _,
    ScramImage as _};
use controller::image::snapshot_io::{to_records as _};
use controller::image::topics::{DIRECTORY_LOST as _, DIRECTORY_MIGRATING as _,
    DIRECTORY_UNASSIGNED as _, LeaderRecoveryState as _, PartitionImage as _, TopicImage as _,
    TopicsImage as _, is_directory as _};
use controller::peers::{Answer as _, Batches as _, Fetch as _, Heard as _, LogEnd as _, Peers as _,
    Replica as _, Request as _, RequestId as _, Standing as _, Token as _, Vote as _, wire as _};
use controller::peers::wire::{Address as _, Speaker as _, VERSIONS as _, answer as _,
    read_answer as _};
use controller::raft::{quorum_store as _};
use controller::raft::quorum_store::{QuorumState as _, QuorumStore as _};
use controller::records::{MetadataRecord as _, RecordError as _, metadata as _};
use broker::{admin as _, api as _, append_queue as _, bench as _, cleaner as _, cli as _,
    config as _, coordinator as _, core as _, directories as _, fetch as _, follow as _,
    groups as _, handover as _, in_sync as _, logging as _, metadata as _, metrics as _, moves as _,
    nearest as _, net as _, nodes as _, partitions as _, quorum as _, quota as _, replica as _,
    server as _, share as _, space as _, telemetry as _, timers as _, topic as _,
    transactions as _};
use broker::admin::{Admin as _};
use broker::api::{CLUSTER_OPERATIONS as _, Context as _, GROUP_OPERATIONS as _,
    OPERATIONS_NOT_ASKED as _, RequestHeader as _, TOPIC_OPERATIONS as _, add_to_txn as _,
    alter_replica_log_dirs as _, api_versions as _, changes as _, client_quotas as _, codes as _,
    configs as _, consumer_groups as _, controlled as _, delete_records as _, describe_cluster as _,
    describe_log_dirs as _, describe_producers as _, describe_topic_partitions as _,
    describe_transactions as _, each_partition as _, end_txn as _, fetch as _,
    find_coordinator as _, groups as _, handle as _, init_producer_id as _, is_produce as _,
    list_config_resources as _, list_offsets as _, metadata as _, offset_delete as _,
    offset_for_leader_epoch as _, offsets as _, produce as _, route as _, share_fetch as _,
    share_groups as _, share_state as _, streams_groups as _, telemetry as _, topics as _,
    write_txn_markers as _};
use broker::api::add_to_txn::{handle as _, offsets as _};
use broker::api::alter_replica_log_dirs::{handle as _};
use broker::api::api_versions::{Answers as _, describe as _, handle as _};
use broker::api::changes::{altered as _, created as _, deleted as _};
use broker::api::client_quotas::{alter as _};
use broker::api::codes::{Codes as _};
use broker::api::configs::{alter as _, describe as _, incremental_alter as _};
use broker::api::consumer_groups::{describe as _, heartbeat as _};
use broker::api::controlled::{alter_partition_reassignments as _, applied as _,
    describe_quorum as _, elect_leaders as _, unregister_broker as _, unregister_controller as _,
    update_features as _};
use broker::api::delete_records::{handle as _};
use broker::api::describe_cluster::{handle as _};
use broker::api::describe_log_dirs::{handle as _};
use broker::api::describe_producers::{handle as _};
use broker::api::describe_topic_partitions::{handle as _};
use broker::api::describe_transactions::{handle as _, list as _};
use broker::api::each_partition::{OnPartition as _, on_partition as _, on_partition_in as _};
use broker::api::end_txn::{code_for as _, handle as _};
use broker::api::fetch::{handle as _};
use broker::api::find_coordinator::{handle as _};
use broker::api::groups::{delete_groups as _, describe_groups as _, heartbeat as _, join_group as _,
    leave_group as _, list_groups as _, sync_group as _};
use broker::api::init_producer_id::{ProducerIdBlock as _, handle as _, next_id as _};
use broker::api::list_config_resources::{handle as _};
use broker::api::list_offsets::{handle as _, handle_before as _, offset_at as _};
use broker::api::metadata::{controller_id as _, create as _, create_dead_letter_topic as _,
    create_own as _, handle as _, is_valid_name as _, leader_for as _, offline_replicas as _,
    wire_ids as _};
use broker::api::offset_delete::{handle as _};
use broker::api::offset_for_leader_epoch::{handle as _};
use broker::api::offsets::{commit as _, commit_in_transaction as _, fetch as _};
use broker::api::produce::{AppendTarget as _, Outcome as _, PendingProduce as _, ProduceError as _,
    RemoteProduces as _, append_own as _, handle as _, place_error as _, refuse as _,
    refuse_records as _, without_storage_error as _};
use broker::api::route::{FETCH as _, PRODUCE as _, answer as _, open as _};
use broker::api::share_fetch::{acknowledge_only as _, connection_ended as _, handle as _};
use broker::api::share_groups::{UNKNOWN_PARTITION as _, alter_offsets as _, delete_offsets as _,
    describe as _, describe_offsets as _, group_deleted as _, heartbeat as _, kept_of_deleted as _};
use broker::api::share_state::{delete as _, initialize as _, read as _, summary as _, write as _};
use broker::api::streams_groups::{describe as _, heartbeat as _, update_description as _};
use broker::api::telemetry::{push as _, subscriptions as _};
use broker::api::topics::{create as _, create_partitions as _, delete as _};
use broker::api::write_txn_markers::{handle as _};
use broker::append_queue::{AppendQueue as _, Turn as _};
use broker::bench::{Bench as _, wait_until_loaded as _, wait_until_served as _};
use broker::cleaner::{Cleaner as _, CleanerConfig as _, CleanerView as _, run as _};
use broker::cli::{CliError as _, Client as _, ClientError as _, client as _, main as _};
use broker::cli::client::{Client as _, ClientError as _, frame as _, name_of as _, text as _};
use broker::config::{BrokerConfig as _, ConfigError as _, EngineSetting as _, Listener as _,
    SecurityProtocol as _, Settings as _, TopicConfig as _, answer as _, broker_config as _,
    definition as _, describe as _, docs as _, dynamic as _, environment as _, error as _,
    listener as _, properties as _, reference as _, settings as _, topic as _, valid as _};
use broker::config::answer::{BROKER_LOGGER as _, answer as _};
use broker::config::broker_config::{BrokerConfig as _, EngineSetting as _, Roles as _};
use broker::config::definition::{Definition as _, Dynamic as _, ResourceDefinition as _,
    Synonym as _, Visibility as _, all as _, broker_synonyms as _, client_metrics as _, find as _,
    find_prefixed as _, group as _, nearest as _, topic as _};
use broker::config::describe::{ConfigEntry as _, ConfigSource as _, SynonymEntry as _,
    describe as _};
use broker::config::docs::{of as _};
use broker::config::dynamic::{check as _, effective as _};
use broker::config::environment::{Strength as _, config_of as _};
use broker::config::error::{ConfigError as _, Origin as _, Problem as _};
use broker::config::listener::{Listener as _, SecurityProtocol as _, parse_list as _,
    parse_map as _};
use broker::config::properties::{BadEscape as _, Property as _, parse as _};
use broker::config::reference::{page as _};
use broker::config::settings::{Setting as _, Settings as _};
use broker::config::topic::{TopicConfig as _};
use broker::config::valid::{ConfigType as _, Valid as _, boolean as _, check as _, items as _,
    kafka_refusal as _};
use broker::coordinator::{Action as _, AppendId as _, Event as _, GroupShard as _, LoadId as _,
    Loading as _, Now as _, Runtime as _, RuntimeConfig as _, ShareShard as _, Token as _,
    TxnShard as _, group as _, runtime as _, shard as _, share as _, txn as _};
use broker::coordinator::group::{Continuation as _, Group as _, GroupConfig as _, GroupKind as _,
    GroupRequest as _, GroupRequestBody as _, GroupResponse as _, GroupShard as _, Refused as _,
    RequestContext as _, Undo as _, api as _, assignor as _, classic as _, config as _,
    consumer as _, kind as _, lost as _, pending as _, records as _, share as _, streams as _,
    timeline as _, topics as _};
use broker::coordinator::group::api::{CommitPartition as _, CommitTopic as _, CommittedTopic as _,
    DeletedGroup as _, DeletedOffsets as _, DescribedGroup as _, DescribedMember as _,
    FetchTopic as _, FetchedOffsets as _, FetchedPartition as _, FetchedTopic as _,
    GroupRequest as _, GroupRequestBody as _, GroupResponse as _, ListGroups as _, ListedGroup as _,
    OffsetCommit as _, OffsetDelete as _, OffsetFetch as _, Refused as _, RequestContext as _,
    committed as _, fail as _, refuse as _};
use broker::coordinator::group::assignor::{Assignor as _, Subscriber as _};
use broker::coordinator::group::classic::{ClassicGroup as _, JoinTimer as _, Member as _,
    State as _, text as _};
use broker::coordinator::group::config::{GroupConfig as _};
use broker::coordinator::group::consumer::{Beat as _, ConsumerGroup as _, MatchTopics as _,
    Member as _, config as _};
use broker::coordinator::group::consumer::config::{Bounded as _, ConsumerConfig as _,
    MigrationPolicy as _};
use broker::coordinator::group::kind::{Expiry as _, Group as _, GroupKind as _, Groups as _,
    Readers as _, classic as _, classic_mut as _, consumer as _, consumer_mut as _, share_mut as _};
use broker::coordinator::group::lost::{Removed as _};
use broker::coordinator::group::pending::{OffsetBefore as _, Written as _};
use broker::coordinator::group::records::{GroupValue as _, MemberValue as _, OffsetValue as _,
    Record as _, classic as _, consumer as _, group_record as _, offset as _, offset_record as _,
    read as _, share as _, streams as _};
use broker::coordinator::group::records::classic::{GroupValue as _, MemberValue as _,
    group_record as _};
use broker::coordinator::group::records::consumer::{ClassicMember as _, ConsumerRecord as _,
    GroupEpoch as _, MemberAssignment as _, MemberMetadata as _, MemberState as _,
    OwnedPartitions as _, Partitions as _, ResolvedRegex as _, TargetEpoch as _};
use broker::coordinator::group::records::offset::{OffsetValue as _, offset_record as _};
use broker::coordinator::group::records::share::{KeptPartitions as _, ShareAssignment as _,
    ShareMember as _, ShareRecord as _};
use broker::coordinator::group::records::streams::{GroupEpoch as _, MemberAssignment as _,
    MemberMetadata as _, MemberState as _, OwnedTasks as _, StreamsRecord as _, Task as _,
    Tasks as _};
use broker::coordinator::group::share::{KeptChange as _, ShareGroup as _, UnkeptTopic as _,
    config as _};
use broker::coordinator::group::share::config::{OffsetReset as _, ShareConfig as _,
    copies_dead_letters as _, dead_letter_topic as _, is_read_committed as _, offset_reset as _};
use broker::coordinator::group::streams::{Beat as _, Member as _, Problem as _, StreamsAnswer as _,
    StreamsGroup as _, config as _, streams as _, streams_mut as _, topology as _};
use broker::coordinator::group::streams::config::{StreamsConfig as _};
use broker::coordinator::group::streams::topology::{Configured as _, Part as _, Plan as _};
use broker::coordinator::group::timeline::{Event as _, Happening as _, Past as _, Silence as _,
    Timelines as _, Told as _, millis as _, words as _};
use broker::coordinator::group::topics::{Topics as _, changed as _};
use broker::coordinator::runtime::{Action as _, AppendId as _, Event as _, LoadId as _,
    Loading as _, Runtime as _, RuntimeConfig as _};
use broker::coordinator::shard::{CoordinatorRecord as _, Effects as _, InTransaction as _, Job as _,
    Now as _, ReplayContext as _, ReplayError as _, Shard as _, Token as _};
use broker::coordinator::share::{DeliveryState as _, ShareKey as _, ShareRequest as _,
    ShareResponse as _, ShareShard as _, ShareState as _, StateBatch as _, Undo as _, records as _};
use broker::coordinator::share::records::{ShareRecord as _};
use broker::coordinator::txn::{Continuation as _, Listed as _, Markers as _, TxnConfig as _,
    TxnRequest as _, TxnResponse as _, TxnShard as _, TxnView as _, Undo as _, transaction as _};
use broker::coordinator::txn::transaction::{Beginner as _, End as _, Partitions as _, Producer as _,
    RAISES_EPOCHS as _, State as _, Transaction as _};
use broker::core::{Core as _, InFlight as _, Turn as _, Unreachable as _, mailbox as _,
    placement as _, pool as _, reactor as _, shared as _};
use broker::core::mailbox::{Inbox as _, Mailbox as _, Message as _, Refused as _, mailbox as _};
use broker::core::placement::{CoreId as _, Placement as _};
use broker::core::pool::{Pool as _, PoolStopped as _, PoolThreads as _};
use broker::core::reactor::{CoreThread as _, monotonic as _, wall_clock as _};
use broker::core::shared::{BrokerState as _, Contact as _, Parts as _, Shared as _, StateCell as _};
use broker::directories::{Directories as _, Directory as _, OpenError as _, OpenLog as _,
    checkpoint_regularly as _, discard as _, engine as _};
use broker::fetch::{assemble as _, closest as _, long_poll as _, messages as _, read as _,
    session as _};
use broker::fetch::assemble::{trim as _};
use broker::fetch::closest::{send_away as _};
use broker::fetch::long_poll::{read_enough as _};
use broker::fetch::messages::{BATCHES_SINCE as _, read_messages as _};
use broker::fetch::read::{PollFor as _, Read as _, ReadRules as _, check_epoch as _, read as _,
    refusal as _, unwatch as _};
use broker::fetch::session::{Context as _, Planned as _, Sessions as _};
use broker::follow::{Following as _, round as _, session as _};
use broker::follow::round::{Rounds as _, Taken as _};
use broker::follow::session::{Plan as _, Session as _};
use broker::groups::{Coordinators as _, Host as _, Kind as _, ask as _, ask_in as _, ask_shard as _,
    ask_share as _, coordinator as _, end_transaction as _, shard_of as _, shards as _,
    shards_of as _, tell_removed as _};
use broker::handover::{Handover as _, Kept as _, begin as _, close as _, end as _};
use broker::in_sync::{InSync as _, brokers_changed as _, fetched as _, give_up as _,
    is_doubtful as _, run as _, tick as _};
use broker::logging::{ROOT as _, all as _, is_logger as _, level as _, level_names as _, set as _,
    start as _};
use broker::metadata::{OFFSETS_TOPIC as _, SHARE_STATE_TOPIC as _, TRANSACTION_TOPIC as _,
    addresses as _, apply as _, departed as _, is_internal as _, name_fetch_leaders as _,
    name_leaders as _, place as _, register as _, suspects as _, text as _};
use broker::metadata::addresses::{Address as _, between_brokers as _, of_broker as _};
use broker::metadata::apply::{Updates as _, assigned as _, directory_of as _, is_known as _,
    publisher as _, run as _};
use broker::metadata::departed::{Departed as _};
use broker::metadata::place::{open_in as _, open_later as _, place as _};
use broker::metadata::register::{Heartbeats as _, assign as _, register as _, shut_down as _};
use broker::metadata::suspects::{Suspects as _, replaced as _};
use broker::metrics::{Counters as _, Flow as _, Metrics as _, Traffic as _, beans as _,
    cleaner as _, counters as _, dialect as _, exporter as _, jmx as _, lag as _, latency as _,
    meters as _, own as _, page as _, quorum as _, recent as _, text as _, view as _};
use broker::metrics::beans::{Bean as _, of as _};
use broker::metrics::cleaner::{write as _};
use broker::metrics::counters::{ApiView as _, Counters as _, Flow as _, Replication as _,
    Traffic as _, TrafficView as _};
use broker::metrics::dialect::{Dialects as _};
use broker::metrics::exporter::{GroupLag as _, Lag as _, Lags as _, write as _};
use broker::metrics::jmx::{controller as _, write as _};
use broker::metrics::jmx::controller::{Member as _, write as _};
use broker::metrics::lag::{fill_ages as _};
use broker::metrics::latency::{BOUNDS_US as _, Latency as _, LatencyView as _, QUANTILES as _};
use broker::metrics::meters::{Meters as _, RATES as _, Round as _};
use broker::metrics::own::{Metrics as _, write as _};
use broker::metrics::quorum::{Quorum as _, QuorumView as _};
use broker::metrics::recent::{Recent as _};
use broker::metrics::text::{Family as _, Kind as _, Labels as _, Text as _};
use broker::metrics::view::{GroupView as _, LedView as _, ListenerView as _, PartitionView as _,
    Row as _, Scrape as _, View as _, scrape as _};
use broker::moves::{Move as _, Moves as _, resume as _, start as _};
use broker::nearest::{nearest as _};
use broker::net::{CloseReason as _, Connection as _, connection as _, limits as _, link as _,
    listener as _, out_queue as _, partial as _, quiet as _, replies as _, software as _};
use broker::net::connection::{CloseReason as _, Connection as _, Peer as _};
use broker::net::limits::{Admission as _, Admissions as _, Admitted as _, ConnectionLimits as _,
    Limit as _, LimitConfig as _};
use broker::net::link::{Address as _, CLIENT_ID as _, Call as _, Link as _, Then as _, frame as _,
    open_answer as _, read_frame as _, request_header as _};
use broker::net::listener::{SocketOptions as _, accept as _, bind as _};
use broker::net::out_queue::{OutQueue as _, Sent as _};
use broker::net::partial::{Part as _, Partials as _, SMALL_BYTES as _};
use broker::net::quiet::{Quiet as _};
use broker::net::replies::{PlaceId as _, Replies as _};
use broker::net::software::{Programs as _, Software as _};
use broker::nodes::{Nodes as _, ask as _};
use broker::partitions::{Incoming as _, Partition as _, Partitions as _, Place as _, Topic as _,
    append as _, deliver as _, progress as _, refuse_queue as _, trusted_batch as _};
use broker::quorum::{ActiveController as _, Links as _, LinksThread as _, Said as _, active as _,
    discover as _, member as _};
use broker::quorum::active::{ActiveController as _, Forwarded as _};
use broker::quorum::discover::{complete as _};
use broker::quorum::member::{Member as _, bind_controller as _, introduce_controller as _,
    join as _, run as _};
use broker::quota::{ClientLimits as _, Kind as _, Limit as _, LimitView as _, Quotas as _,
    bucket as _, millis as _, replication as _, rules as _, window as _};
use broker::quota::bucket::{Bucket as _};
use broker::quota::replication::{Replica as _, Throttle as _, Throttled as _, Throttles as _};
use broker::quota::rules::{Sharers as _, find as _};
use broker::quota::window::{Steps as _, Window as _};
use broker::replica::{Acks as _, Released as _, Replica as _, WaitFor as _, controlled as _,
    isr as _, waiters as _};
use broker::replica::controlled::{is_active as _, leads as _, outcome as _, proposal as _};
use broker::replica::isr::{Assignment as _, Ends as _, Isr as _, NewIsr as _, Outcome as _};
use broker::replica::waiters::{AppendWaiters as _, Poll as _, PollRef as _, Polls as _,
    Watchers as _};
use broker::server::{Server as _, ServerError as _, format as _, run as _};
use broker::share::{ShareView as _, Shares as _, letters as _, partition as _, session as _,
    state as _, take as _};
use broker::share::letters::{ENABLED as _};
use broker::share::partition::{AckBatch as _, AckError as _, Acknowledge as _, Acquired as _,
    Cause as _, DeadBatch as _, ReadBatch as _, ShareLimits as _, SharePartition as _, Wanted as _};
use broker::share::session::{FINAL_EPOCH as _, INITIAL_EPOCH as _, Places as _, Reader as _,
    Sessions as _};
use broker::share::state::{Held as _, PRUNE_INTERVAL as _, ask as _, delete as _, initialize as _,
    key as _, prune as _};
use broker::share::take::{Take as _, Taken as _, acknowledge as _, release as _, take as _};
use broker::space::{DiskSpace as _, Space as _, disk_space as _};
use broker::telemetry::{Telemetry as _, instances as _, otlp as _, series as _, subscriptions as _};
use broker::telemetry::instances::{Accepted as _, Instances as _, Push as _, patience as _};
use broker::telemetry::otlp::{Attribute as _, Malformed as _, Meaning as _, Point as _, read as _};
use broker::telemetry::series::{Series as _, Source as _};
use broker::telemetry::subscriptions::{Client as _, Plan as _, Subscriptions as _};
use broker::timers::{run as _};
use broker::topic::{Place as _, Topic as _};
use broker::transactions::{Admission as _, Entry as _, Marker as _, Transactional as _, admit as _,
    ask as _, ask_all as _, entry as _, markers as _};
use broker::transactions::entry::{Admission as _, Entrances as _, Entry as _, Transactional as _,
    admit as _, enter as _};
use broker::transactions::markers::{Marker as _, refusal as _, write_all as _, write_each as _};
use integration::{compat as _, expected as _, failover as _, fuzz as _, harness as _, history as _,
    killclean as _, killcluster as _, killcommits as _, killloop as _, killtransactions as _,
    load as _, many_partitions as _, promql as _, scrape as _, wire as _};
use integration::compat::{Client as _, Results as _, Said as _, ToolDifference as _, clients as _,
    features as _, not_served as _, page as _, tool_differences as _};
use integration::expected::{Compared as _, Expected as _};
use integration::failover::{FAILURES as _, Failure as _, Gaps as _, run as _};
use integration::fuzz::{TARGETS as _, Target as _, batches as _, files as _, internal_records as _,
    logs as _, messages as _, requests as _, settings as _, streams as _};
use integration::harness::{Broker as _, Cluster as _, Kind as _, LoopDisk as _, Network as _,
    Program as _, build_kelda as _, free_port_pair as _, http as _, kafka_script as _,
    repository as _, run as _, spawn_bound as _, wait_for as _};
use integration::harness::http::{HttpAnswer as _, get as _, put as _};
use integration::history::{End as _, Event as _, Group as _, Operation as _, Outcome as _,
    Partition as _, Process as _, Rules as _, Value as _, Verdict as _, check as _};
use integration::killclean::{Outcomes as _, run as _};
use integration::killcluster::{Outcomes as _, faults as _, run as _};
use integration::killcluster::faults::{Fault as _, Faults as _};
use integration::killcommits::{Outcomes as _, run as _};
use integration::killloop::{Outcomes as _, run as _};
use integration::killtransactions::{Anomalies as _, Clients as _, Counts as _, cluster as _,
    run as _};
use integration::killtransactions::cluster::{Outcomes as _, run as _};
use integration::load::{commit as _, committed as _, touch as _};
use integration::many_partitions::{Times as _, run as _, run_real as _};
use integration::promql::{Selector as _, selectors as _};
use integration::scrape::{Scrape as _, labels as _};
use integration::wire::{Client as _, await_leaders as _, batch as _, create_named as _,
    create_topic as _, create_topic_with as _, frame as _, requests as _, set_topic_config as _,
    transactions as _, unique as _};
use integration::wire::batch::{Batch as _, CONTROL as _, Header as _, Record as _,
    TRANSACTIONAL as _, now_ms as _, read as _};
use integration::wire::requests::{broker_registration as _, committed_of as _, fetch_request as _,
    list_offsets_request as _, metadata_request as _, produce_request as _, text as _,
    topic_name as _};
use integration::wire::transactions::{Generation as _, Marker as _, Partitions as _,
    Transactional as _, add_all as _, describe as _, produce as _};
use controller::records::metadata::{AbortTransactionRecord as _, AccessControlEntryRecord as _,
    BeginTransactionRecord as _, BrokerRegistrationChangeRecord as _, ClearElrRecord as _,
    ClientQuotaRecord as _, ConfigRecord as _, DelegationTokenRecord as _,
    EndTransactionRecord as _, FeatureLevelRecord as _, FenceBrokerRecord as _, MetadataRecord as _,
    NoOpRecord as _, PartitionChangeRecord as _, PartitionRecord as _, ProducerIdsRecord as _,
    RegisterBrokerRecord as _, RegisterControllerRecord as _, RemoveAccessControlEntryRecord as _,
    RemoveDelegationTokenRecord as _, RemoveTopicRecord as _, RemoveUserScramCredentialRecord as _,
    TopicRecord as _, UnfenceBrokerRecord as _, UnregisterBrokerRecord as _,
    UnregisterControllerRecord as _, UserScramCredentialRecord as _, ZkMigrationStateRecord as _};
