//! The table of Kelda's own tagged fields. Kafka ignores them.
//!
//! Their numbers are far above those that Kafka assigns, which start at 0. A released number keeps
//! its meaning.

use kafka_protocol::messages::ApiKey;

/// The structure of a message whose tagged fields include a [`PrivateTag`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    /// The top level of the request.
    Request,
    /// The top level of the response.
    Response,
    /// A partition of the request.
    RequestPartition,
    /// A partition of the response.
    ResponsePartition,
}

impl Place {
    const fn name(self) -> &'static str {
        match self {
            Self::Request => "request",
            Self::Response => "response",
            Self::RequestPartition => "request partition",
            Self::ResponsePartition => "response partition",
        }
    }
}

/// One tagged field.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PrivateTag {
    /// The APIs that carry it.
    pub apis: &'static [ApiKey],
    /// Where it is in their messages.
    pub places: &'static [Place],
    /// Its tag.
    pub number: i32,
    /// What it holds.
    pub payload: &'static str,
    /// What the sender of the request needs. This only describes the rule that a node enforces.
    pub access: &'static str,
    /// The first release that has it, or [`UNRELEASED`].
    pub since: &'static str,
}

/// The first release of a field that no release has yet.
pub const UNRELEASED: &str = "Unreleased";

const CLUSTER_ACTION: &str = "CLUSTER_ACTION on the cluster";
const DESCRIBE_CLUSTER: &str = "DESCRIBE on the cluster";
const NODE: &str = "CLUSTER_ACTION on the cluster, and the client id `kelda-broker`";

/// Declares a constant for each row, and [`TABLE`] with all of them.
macro_rules! rows {
    ($($name:ident = $number:literal, [$($api:ident),+], [$($place:ident),+], $since:expr,
        $payload:literal, $access:expr;)*) => {
        $(
            #[doc = concat!($payload, ".")]
            pub const $name: PrivateTag = PrivateTag {
                apis: &[$(ApiKey::$api),+],
                places: &[$(Place::$place),+],
                number: $number,
                payload: $payload,
                access: $access,
                since: $since,
            };
        )*

        /// Every private tagged field.
        pub const TABLE: &[PrivateTag] = &[$($name),*];
    };
}

rows! {
    TIMESTAMPS = 10_000, [ListOffsets], [RequestPartition, Response], "0.2.0",
        "Offsets, and the timestamp at each",
        NODE;
    METADATA_OFFSET = 19_273, [Metadata], [Request, Response], "0.5.0",
        "Empty, and the metadata offset that the response is based on",
        "An authenticated connection";
    CLOCK = 19_269, [ApiVersions], [Request, Response], "0.3.0",
        "Empty, and the broker's wall clock",
        "No ACL";
    IDENTITY = 19_270, [ApiVersions], [Response], "0.3.0",
        "The controller's node id and cluster id, from version 5",
        "The client id `kelda-broker`, and a login on a SASL listener";
    TRANSACTION = 19_274, [WriteTxnMarkers], [Request], "0.5.0",
        "The id of the coordinator's core, and that core's number for the transaction",
        "CLUSTER_ACTION or ALTER on the cluster";
    CUT = 19_275, [WriteTxnMarkers], [Request, Response], "0.5.0",
        "A step of a cut of the backup, and its result",
        CLUSTER_ACTION;
    UNSAVED = 10_000, [DeleteRecords], [Response], UNRELEASED,
        "A warning that the last backup before the trim has failed",
        "DELETE on the topic";
    HIDDEN_TOPICS = 10_000, [OffsetFetch, DescribeShareGroupOffsets], [Response], UNRELEASED,
        "True if the response omits topics that the sender may not describe",
        "DESCRIBE on the group";
    SUBSCRIPTIONS = 10_000, [DescribeGroups], [Request], UNRELEASED,
        "Empty, for the members' metadata also during a rebalance",
        "DESCRIBE on the group";
    REMOTE_SIZE = 10_000, [DescribeLogDirs], [Request, ResponsePartition], "0.3.0",
        "Empty, and the remote bytes of a tiered partition",
        DESCRIBE_CLUSTER;
    RETENTION_FORECAST = 10_001, [DescribeLogDirs], [Request, ResponsePartition], UNRELEASED,
        "Retention limits, and the log start offset that they would leave",
        DESCRIBE_CLUSTER;
    STOP_TURN = 19_269, [DescribeQuorum], [Request, Response], "0.5.0",
        "A node's claim to be the next that stops; the holder of that turn, and the brokers that \
         clients may not reach yet",
        NODE;
    FACTS = 19_274, [DescribeQuorum, BrokerHeartbeat], [Request, Response], UNRELEASED,
        "Empty or absent, and the controller's table of facts about brokers",
        "That of the API";
    LINEAGE = 19_269, [Vote, BeginQuorumEpoch, EndQuorumEpoch, Fetch, FetchSnapshot],
        [Request, Response], "0.3.0",
        "The sender's quorum id and checksums of its latest epochs, on controller listeners",
        CLUSTER_ACTION;
    ACTIVITY = 10_000, [DescribeCluster], [Request, Response], "0.2.0",
        "Empty, and samples of the broker's throughput and latency",
        DESCRIBE_CLUSTER;
    TIMELINE = 10_001, [DescribeCluster], [Request, Response], "0.2.0",
        "A group id, and its timeline as JSON",
        "DESCRIBE on the group. An event about a topic also needs DESCRIBE on that topic";
    HEALTH = 10_002, [DescribeCluster], [Request, Response], "0.3.0",
        "Empty, and the broker's health as JSON",
        DESCRIBE_CLUSTER;
    MIRROR = 10_003, [DescribeCluster], [Request, Response], "0.4.0",
        "A JSON query about mirrors, and its result",
        "DESCRIBE on the cluster, and also ALTER to check a source. CLUSTER_ACTION with the \
         client id `kelda-broker` allows every query";
    SERIES = 10_004, [DescribeCluster], [Request, Response], "0.4.0",
        "A JSON query for a series of metrics, and its points",
        "DESCRIBE on the cluster, on the topic, or on the group and its topics, as the series \
         requires";
    COPIES = 10_005, [DescribeCluster], [Request, Response], "0.4.0",
        "A broker id and a time, and that broker's metrics history after it",
        NODE;
    PROBE = 10_006, [DescribeCluster], [Request, Response], "0.5.0",
        "A node id, and whether the receiver can connect to that node's advertised address",
        NODE;
    RECEIPTS = 10_007, [DescribeCluster], [Request, Response], UNRELEASED,
        "The sender's incarnation id, and the renewals of bucket leases that the receiver knows",
        NODE;
    UNFLUSHED_TOPICS = 19_269, [BrokerRegistration], [Request], "0.2.0",
        "The ids of the topics whose acknowledged writes may not have been durable",
        CLUSTER_ACTION;
    QUORUM_ID = 19_270, [BrokerRegistration], [Request], "0.3.0",
        "The id of the quorum that the broker's metadata comes from",
        CLUSTER_ACTION;
    LOG_REPORTS = 19_269, [BrokerHeartbeat], [Request], "0.2.0",
        "The state and end offset of each replica whose partition has no leader",
        CLUSTER_ACTION;
    LOG_EPOCHS = 19_270, [BrokerHeartbeat], [Request], "0.3.0",
        "The latest leader epoch of each log that is ahead of the broker's metadata",
        CLUSTER_ACTION;
    FULL_DIRECTORIES = 19_271, [BrokerHeartbeat], [Request], "0.5.0",
        "The ids of the broker's full log directories",
        CLUSTER_ACTION;
    ACCUSATIONS = 19_272, [BrokerHeartbeat], [Request], "0.5.0",
        "What the sender observes of brokers, such as that one is unreachable or slow",
        CLUSTER_ACTION;
    RETURN = 19_273, [BrokerHeartbeat], [Request], "0.5.0",
        "The time that clients may still need to reconnect to the restarted sender, or that its \
         peers have not reached it",
        CLUSTER_ACTION;
}

/// [`TABLE`] as it appears in `docs/compat.md`.
#[must_use]
pub fn markdown() -> String {
    let head = "| API | Tag | Place | Payload | Access | First release |\n\
                | --- | --- | --- | --- | --- | --- |\n";
    let rows = TABLE.iter().map(|PrivateTag { apis, places, number, payload, access, since }| {
        let apis = Vec::from_iter(apis.iter().map(|api| format!("{api:?}"))).join(", ");
        let places = Vec::from_iter(places.iter().map(|place| place.name())).join(", ");
        format!("| {apis} | {number} | {places} | {payload} | {access} | {since} |\n")
    });
    head.to_owned() + &rows.collect::<String>()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_rows_share_api_place_and_number() {
        let mut seen = Vec::new();
        for row in TABLE {
            for api in row.apis {
                for place in row.places {
                    let key = (api, place, row.number);
                    assert!(!seen.contains(&key), "{key:?} is used twice");
                    seen.push(key);
                }
            }
        }
    }

    #[test]
    fn the_page_lists_exactly_the_table() {
        let page = include_str!("../../docs/compat.md");
        let (_, section) = page.split_once("\n## Private tagged fields\n").expect("the section");
        let lines = section.split_inclusive('\n').take_while(|line| !line.starts_with('#'));
        let (listed, table) =
            (String::from_iter(lines.filter(|it| it.starts_with('|'))), markdown());
        assert!(listed == table, "run `make compat-docs`, or put this in docs/compat.md:\n{table}");
    }
}
