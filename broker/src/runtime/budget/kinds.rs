//! The uses of memory, and the pools that they draw on.

/// A group of [`Kind`]s. Each pool has a floor that no other pool can use. Above its floor, a pool
/// borrows from the part of the budget that all pools share.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MemoryPool {
    /// Requests of any client, however slowly they arrive.
    Requests,
    /// Requests that return their memory at once.
    Prompt,
    Handling,
    Replication,
    Quorum,
    Http,
    /// Caches and background jobs.
    Storage,
}

impl MemoryPool {
    /// The floor of each pool in the order of declaration, as a percentage of the budget.
    pub(super) const FLOORS: [usize; 7] = [10, 8, 14, 10, 3, 4, 12];
    /// The rest belongs to the write buffers, which are sized in advance and not charged.
    pub(super) const SHARED_PERCENT: usize = 35;
}

/// What memory is used for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Kind {
    /// The frames of connections that have not logged in.
    Login,
    /// Bytes that were read before their request was admitted.
    ReadBuffer,
    /// The part of a request that has arrived. A Produce request counts until it is in the log.
    Request,
    /// Whole Produce requests of prompt connections, while [`Self::Request`] is full.
    SmallProduce,
    /// The same for other APIs.
    SmallRequest,
    /// The reserve: whole requests that cannot grow in [`Self::Request`].
    LargeRequest,
    /// The reserve for the requests of other brokers.
    BrokerRequest,
    /// The part of a request to a controller listener that has arrived.
    ControllerRequest,
    /// Whole requests to a controller listener, with their decoded form.
    Controller,
    /// The request bodies of the schema registry as they arrive, and its large responses.
    SchemaRegistry,
    /// The reserve for its request bodies.
    SchemaReserve,
    /// Large schemas in parsed form.
    SchemaParsing,
    /// Large responses to lookups by id, which consumers wait for.
    SchemaLookup,
    /// Responses of the admin listener.
    Scrape,
    /// Responses to clients, from before they are built until they are sent.
    Response,
    /// The decoded form of clients' requests and responses.
    Decoded,
    /// Decompression and format conversion on the pool.
    Conversion,
    /// The Fetch responses that this broker receives as a follower.
    FollowerFetch,
    /// Those that exceed the requested size, because they start with a large batch.
    FollowerBatch,
    /// The requests of other brokers as they arrive and in decoded form, and the responses to them.
    Replication,
    /// Fetch sessions and share sessions.
    Session,
    /// Write buffers and journal frames.
    WriteBuffer,
    /// Direct writes, in flight or kept for readers at the tail.
    TailCache,
    /// Reads from the disk, until they are sent.
    ReadAhead,
    /// The fixed cost of open connections, and the state of small requests.
    Connection,
    /// The key maps and buffers of the log cleaner.
    Compaction,
    /// The responses of mirrors' sources, until their records are written.
    Mirror,
}

impl Kind {
    /// Every kind in the order of declaration, with its label, its pool and its ceiling as a
    /// percentage of the budget. A ceiling leaves room for the other kinds of the pool.
    pub(super) const ALL: [(Self, &str, MemoryPool, usize); 27] = [
        (Self::Login, "login", MemoryPool::Prompt, 1),
        (Self::ReadBuffer, "read_buffer", MemoryPool::Prompt, 2),
        (Self::Request, "request", MemoryPool::Requests, 15),
        (Self::SmallProduce, "small_produce", MemoryPool::Prompt, 4),
        (Self::SmallRequest, "small_request", MemoryPool::Prompt, 2),
        (Self::LargeRequest, "large_request", MemoryPool::Requests, 30),
        (Self::BrokerRequest, "broker_request", MemoryPool::Replication, 2),
        (Self::ControllerRequest, "controller_request", MemoryPool::Quorum, 2),
        (Self::Controller, "controller", MemoryPool::Quorum, 3),
        (Self::SchemaRegistry, "schema_registry", MemoryPool::Http, 2),
        (Self::SchemaReserve, "schema_reserve", MemoryPool::Http, 4),
        (Self::SchemaParsing, "schema_parsing", MemoryPool::Http, 20),
        (Self::SchemaLookup, "schema_lookup", MemoryPool::Http, 1),
        (Self::Scrape, "scrape", MemoryPool::Http, 4),
        (Self::Response, "response", MemoryPool::Handling, 14),
        (Self::Decoded, "decoded", MemoryPool::Handling, 25),
        (Self::Conversion, "conversion", MemoryPool::Handling, 10),
        (Self::FollowerFetch, "follower_fetch", MemoryPool::Replication, 8),
        (Self::FollowerBatch, "follower_batch", MemoryPool::Replication, 25),
        (Self::Replication, "replication", MemoryPool::Replication, 3),
        (Self::Session, "session", MemoryPool::Storage, 9),
        (Self::WriteBuffer, "write_buffer", MemoryPool::Storage, 4),
        (Self::TailCache, "tail_cache", MemoryPool::Storage, 3),
        (Self::ReadAhead, "read_ahead", MemoryPool::Storage, 3),
        (Self::Connection, "connection", MemoryPool::Storage, 3),
        (Self::Compaction, "compaction", MemoryPool::Storage, 12),
        (Self::Mirror, "mirror", MemoryPool::Storage, 6),
    ];

    pub(super) fn pool(self) -> MemoryPool {
        Self::ALL[self as usize].2
    }
}
