//! Kafka's own names of its metrics: the MBeans behind what `broker::metrics::jmx` writes.

use std::collections::HashMap;
use std::sync::LazyLock;

/// Domain, type, and names. What a bean measures shows in its name: `PerSec` is a meter, `TimeMs` a histogram, the rest a value.
const BEANS: &[(&str, &str, &[&str])] = &[
    (
        "server",
        "BrokerTopicMetrics",
        &[
            "MessagesInPerSec",
            "BytesInPerSec",
            "BytesOutPerSec",
            "BytesRejectedPerSec",
            "TotalProduceRequestsPerSec",
            "TotalFetchRequestsPerSec",
            "FailedProduceRequestsPerSec",
            "FailedFetchRequestsPerSec",
            "ProduceMessageConversionsPerSec",
            "FetchMessageConversionsPerSec",
            "InvalidMessageCrcRecordsPerSec",
            "ReplicationBytesInPerSec",
            "ReplicationBytesOutPerSec",
            "RemoteCopyRequestsPerSec",
            "RemoteCopyErrorsPerSec",
            "RemoteCopyBytesPerSec",
            "RemoteFetchRequestsPerSec",
            "RemoteFetchErrorsPerSec",
            "RemoteFetchBytesPerSec",
            "RemoteDeleteRequestsPerSec",
            "RemoteDeleteErrorsPerSec",
            "BuildRemoteLogAuxStateRequestsPerSec",
            "BuildRemoteLogAuxStateErrorsPerSec",
            "RemoteCopyLagBytes",
            "RemoteCopyLagSegments",
            "RemoteDeleteLagBytes",
            "RemoteDeleteLagSegments",
            "RemoteLogSizeBytes",
            "RemoteLogMetadataCount",
        ],
    ),
    (
        "server",
        "ReplicaManager",
        &[
            "PartitionCount",
            "LeaderCount",
            "OfflineReplicaCount",
            "UnderReplicatedPartitions",
            "UnderMinIsrPartitionCount",
            "AtMinIsrPartitionCount",
            "PartitionsWithLateTransactionsCount",
            "ReassigningPartitions",
            "IsrShrinksPerSec",
            "IsrExpandsPerSec",
            "FailedIsrUpdatesPerSec",
        ],
    ),
    ("server", "ReplicaFetcherManager", &["MaxLag", "MinFetchRate"]),
    (
        "server",
        "FetchSessionCache",
        &[
            "NumIncrementalFetchSessions",
            "NumIncrementalFetchPartitionsCached",
            "IncrementalFetchSessionEvictionsPerSec",
        ],
    ),
    ("server", "KafkaServer", &["BrokerState", "linux-disk-read-bytes", "linux-disk-write-bytes"]),
    ("log", "Log", &["Size", "LogStartOffset", "LogEndOffset", "NumLogSegments"]),
    ("log", "LogManager", &["OfflineLogDirectoryCount", "LogDirectoryOffline"]),
    ("log", "LogManager", &["CordonedLogDirectoryCount", "LogDirectoryCordoned"]),
    (
        "log",
        "LogCleaner",
        &[
            "max-buffer-utilization-percent",
            "cleaner-recopy-percent",
            "max-clean-time-secs",
            "max-compaction-delay-secs",
            "DeadThreadCount",
        ],
    ),
    (
        "log",
        "LogCleanerManager",
        &[
            "max-dirty-percent",
            "time-since-last-run-ms",
            "uncleanable-partitions-count",
            "uncleanable-bytes",
        ],
    ),
    (
        "cluster",
        "Partition",
        &[
            "UnderMinIsr",
            "AtMinIsr",
            "UnderReplicated",
            "ReplicasCount",
            "InSyncReplicasCount",
            "LastStableOffsetLag",
        ],
    ),
    (
        "controller",
        "KafkaController",
        &[
            "ActiveControllerCount",
            "OfflinePartitionsCount",
            "PreferredReplicaImbalanceCount",
            "GlobalTopicCount",
            "GlobalPartitionCount",
            "ActiveBrokerCount",
            "FencedBrokerCount",
            "MetadataErrorCount",
            "LastAppliedRecordOffset",
            "LastAppliedRecordLagMs",
        ],
    ),
    ("controller", "ControllerStats", &["UncleanLeaderElectionsPerSec"]),
    ("controller", "ControllerEventManager", &["EventQueueTimeMs", "EventQueueProcessingTimeMs"]),
    (
        "network",
        "RequestMetrics",
        &[
            "RequestsPerSec",
            "ErrorsPerSec",
            "TotalTimeMs",
            "LocalTimeMs",
            "RemoteTimeMs",
            "RequestQueueTimeMs",
            "ResponseQueueTimeMs",
            "ResponseSendTimeMs",
            "ThrottleTimeMs",
        ],
    ),
    ("network", "RequestChannel", &["RequestQueueSize", "ResponseQueueSize"]),
    ("network", "SocketServer", &["NetworkProcessorAvgIdlePercent"]),
    (
        "coordinator_group",
        "GroupMetadataManager",
        &[
            "NumGroups",
            "NumGroupsEmpty",
            "NumGroupsPreparingRebalance",
            "NumGroupsCompletingRebalance",
            "NumGroupsStable",
            "NumGroupsDead",
            "NumOffsets",
        ],
    ),
    (
        "coordinator_transaction",
        "TransactionMarkerChannelManager",
        &["LogAppendRetryQueueSize", "UnknownDestinationQueueSize"],
    ),
];

/// One MBean.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Bean {
    /// `server` of `kafka.server`.
    pub domain: &'static str,
    /// Its type.
    pub kind: &'static str,
    /// Its name.
    pub name: &'static str,
}

/// The bean behind a family; `NAME_count` is of the bean of `NAME`.
#[must_use]
pub fn of(family: &str) -> Option<Bean> {
    static BY_FAMILY: LazyLock<HashMap<String, Bean>> = LazyLock::new(|| {
        let beans = BEANS.iter().flat_map(|(domain, kind, names)| {
            names.iter().map(move |name| Bean { domain, kind, name })
        });
        beans.map(|bean| (bean.family(), bean)).collect()
    });
    BY_FAMILY.get(family.strip_suffix("_count").unwrap_or(family)).copied()
}

impl Bean {
    /// Whether it counts events; the name without `PerSec`.
    #[must_use]
    pub fn meter(self) -> Option<&'static str> {
        self.name.strip_suffix("PerSec")
    }

    /// What `broker::metrics::jmx` calls it.
    fn family(self) -> String {
        let Self { domain, kind, name } = self;
        let family = match self.meter() {
            Some(meter) => format!("kafka_{domain}_{kind}_{meter}_total"),
            None => format!("kafka_{domain}_{kind}_{name}"),
        };
        family.to_lowercase().replace('-', "_")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn beans_are_found_by_their_families() {
        let name = |family| of(family).map(|bean| bean.name);
        assert_eq!(name("kafka_server_brokertopicmetrics_bytesin_total"), Some("BytesInPerSec"));
        assert_eq!(
            name("kafka_server_kafkaserver_linux_disk_read_bytes"),
            Some("linux-disk-read-bytes")
        );
        assert_eq!(name("kafka_network_requestmetrics_totaltimems_count"), Some("TotalTimeMs"));
        assert_eq!(name("kafka_server_raft_metrics_current_epoch"), None);
    }
}
