//! The node's memory budget, `kelda.memory.bytes`.
//!
//! Each [`Kind`] of use has a fixed share, so one kind cannot starve another. A guard holds bytes
//! of a share until it is dropped: a [`Charge`] on any thread, or a [`LocalCharge`] of a core's
//! [`Account`], which does not write to shared memory for small amounts.
//!
//! Waiting cannot deadlock while every task follows two rules: wait for the kinds in the order of
//! their declaration, and never wait for a kind while holding a charge of that kind.

mod account;
pub(super) mod machine;
mod metrics;
mod share;
#[cfg(test)]
mod tests;

use std::sync::{Arc, OnceLock};

use kelda_config::BrokerConfig;

pub(crate) use self::account::{Account, LocalCharge};
pub(crate) use self::metrics::BudgetMetrics;
pub(crate) use self::share::Charge;
use self::share::Share;
use super::host;
use super::pool::{Pool, PoolStopped};

/// The default budget, as a percentage of the container's or machine's memory.
const DEFAULT_PERCENT: usize = 40;
/// A conversion holds the decoder's window, the decompressed records and its output.
const CONVERSION_COPIES: usize = 3;

static PURGE: OnceLock<fn()> = OnceLock::new();

/// Registers the function that makes the program's allocator return its free memory to the
/// operating system. The broker calls it while much of `kelda.memory.bytes` is in use.
pub fn set_allocator_purge(purge: fn()) {
    PURGE.get_or_init(|| purge);
}

/// What memory is used for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    /// Requests, until they are handled. Produce requests count until they are answered.
    Request,
    /// One request that is too large for the free part of [`Self::Request`].
    LargeRequest,
    /// Small Produce requests while [`Self::Request`] is full.
    SmallProduce,
    /// Small requests of other APIs.
    SmallRequest,
    /// Requests of other brokers.
    BrokerRequest,
    /// Requests and responses on controller listeners.
    Controller,
    /// Responses to clients, from before they are built until they are sent.
    Response,
    /// The decoded form of clients' requests and responses.
    Decoded,
    /// Decompression and format conversion on the pool.
    Conversion,
    /// The Fetch responses that this broker receives as a follower.
    FollowerFetch,
    /// Responses of the admin listener.
    Scrape,
    /// Large requests and responses of the schema registry.
    SchemaRegistry,
    /// Its large responses to lookups by id, which consumers wait for.
    SchemaLookup,
    /// Fetch sessions and share sessions.
    Session,
    /// Bytes that were read before their request was admitted.
    ReadBuffer,
    /// Write buffers and journal frames.
    WriteBuffer,
    /// Direct writes, in flight or kept for readers at the tail.
    TailCache,
    /// Reads from the disk, until they are sent.
    ReadAhead,
    /// Decoded requests of other brokers, and unsent responses to them.
    Replication,
    /// The fixed cost of open connections.
    Connection,
}

impl Kind {
    /// Every kind in the order of declaration, with its label and its percentage of the budget.
    const ALL: [(Self, &str, usize); 20] = [
        (Self::Request, "request", 16),
        (Self::LargeRequest, "large_request", 0),
        (Self::SmallProduce, "small_produce", 1),
        (Self::SmallRequest, "small_request", 2),
        (Self::BrokerRequest, "broker_request", 2),
        (Self::Controller, "controller", 3),
        (Self::Response, "response", 12),
        (Self::Decoded, "decoded", 16),
        (Self::Conversion, "conversion", 7),
        (Self::FollowerFetch, "follower_fetch", 8),
        (Self::Scrape, "scrape", 4),
        (Self::SchemaRegistry, "schema_registry", 1),
        (Self::SchemaLookup, "schema_lookup", 1),
        (Self::Session, "session", 9),
        (Self::ReadBuffer, "read_buffer", 2),
        (Self::WriteBuffer, "write_buffer", 4),
        (Self::TailCache, "tail_cache", 3),
        (Self::ReadAhead, "read_ahead", 3),
        (Self::Replication, "replication", 3),
        (Self::Connection, "connection", 3),
    ];
}

/// The memory that clients and scrapes can make a node hold.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    /// An operator's budget also limits single requests. The default lets a large one run alone.
    is_strict: bool,
    shares: [Arc<Share>; Kind::ALL.len()],
}

impl Budget {
    pub(crate) fn of(config: &BrokerConfig) -> Arc<Self> {
        let configured = config.settings.optional_int("kelda.memory.bytes");
        let bytes = configured.map_or_else(
            || host::memory_bytes() / 100 * DEFAULT_PERCENT,
            |bytes| usize::try_from(bytes).unwrap_or(usize::MAX),
        );
        Arc::new(Self::new(bytes, configured.is_some(), config.queued_max_bytes))
    }

    pub(crate) fn new(bytes: usize, is_strict: bool, queued_max_bytes: usize) -> Self {
        let shares = Kind::ALL.map(|(kind, _, percent)| {
            let size = bytes / 100 * percent;
            let threshold = match kind {
                Kind::Request => queued_max_bytes,
                Kind::SmallProduce => queued_max_bytes / 16,
                _ => size,
            };
            Arc::new(Share::new(size, threshold.min(size)))
        });
        Self { bytes, is_strict, shares }
    }

    fn share(&self, kind: Kind) -> &Arc<Share> {
        &self.shares[kind as usize]
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The size of a kind's share.
    pub(crate) fn limit(&self, kind: Kind) -> usize {
        self.share(kind).limit()
    }

    /// The bytes in use. Cores report small charges late: see [`Account`].
    pub(crate) fn used(&self, kind: Kind) -> usize {
        self.share(kind).used()
    }

    /// Whether [`Self::try_charge`] would succeed.
    pub(crate) fn has_room(&self, kind: Kind, bytes: usize) -> bool {
        self.share(kind).has_room(bytes)
    }

    /// Whether a task waits for the kind, or its share is overdrawn.
    pub(crate) fn is_exhausted(&self, kind: Kind) -> bool {
        self.share(kind).is_exhausted()
    }

    /// Charges bytes if the share has room and no task waits for it. An unused share has room for
    /// any one charge.
    pub(crate) fn try_charge(&self, kind: Kind, bytes: usize) -> Option<Charge> {
        self.share(kind).try_charge(bytes)
    }

    /// Waits for room, and charges bytes. The future can be cancelled.
    pub(crate) async fn charge(&self, kind: Kind, bytes: usize) -> Charge {
        match self.try_charge(kind, bytes) {
            Some(charge) => charge,
            None => self.share(kind).wait_for(bytes).await,
        }
    }

    /// Charges bytes that are already allocated, even above the limit.
    pub(crate) fn force(&self, kind: Kind, bytes: usize) -> Charge {
        self.share(kind).force(bytes)
    }

    /// The allocator keeps freed memory for a second. That saves page faults, but under a heavy
    /// load it doubles the resident size, so it ends once a third of the budget is in use.
    pub(crate) fn purge_if_scarce(&self) {
        if let Some(purge) = PURGE.get()
            && self.shares.iter().map(|share| share.used()).sum::<usize>() > self.bytes / 3
        {
            purge();
        }
    }

    fn strict_limit(&self, divisor: usize) -> usize {
        if self.is_strict { self.bytes / divisor } else { usize::MAX }
    }

    /// The size above which a client's request is rejected.
    pub(crate) fn request_bytes_max(&self) -> usize {
        self.strict_limit(5)
    }

    /// The decoded size above which a client's request is rejected.
    pub(crate) fn decoded_bytes_max(&self) -> usize {
        self.strict_limit(5)
    }

    /// Runs a job that decompresses `input_bytes` on the pool. The job gets its limit for
    /// decompressed bytes: first a likely one, and after a failure `max_bytes`, which needs more
    /// of the budget.
    pub(crate) async fn convert<T: Send + 'static, E: Send + 'static>(
        &self,
        pool: &Pool,
        input_bytes: usize,
        max_bytes: usize,
        job: impl FnOnce(usize) -> Result<T, E> + Clone + Send + 'static,
    ) -> Result<Result<T, E>, PoolStopped> {
        self.convert_stored(pool, input_bytes, max_bytes.min(self.strict_limit(32)), job).await
    }

    /// As [`Self::convert`], for records of a log. They stay readable under any budget: a job that
    /// needs more than the share runs alone.
    pub(crate) async fn convert_stored<T: Send + 'static, E: Send + 'static>(
        &self,
        pool: &Pool,
        input_bytes: usize,
        max_bytes: usize,
        job: impl FnOnce(usize) -> Result<T, E> + Clone + Send + 'static,
    ) -> Result<Result<T, E>, PoolStopped> {
        let likely = input_bytes.saturating_mul(12).saturating_add(1 << 20);
        let mut limit = likely.min(self.bytes / 32).min(max_bytes);
        loop {
            let bytes = limit.saturating_mul(CONVERSION_COPIES).saturating_add(input_bytes);
            let (charge, job) = (self.charge(Kind::Conversion, bytes).await, job.clone());
            if bytes > self.bytes / 16 {
                self.purge_if_scarce();
            }
            let run = move || {
                let _charge = charge;
                job(limit)
            };
            match pool.call_heavy(run).await? {
                Err(_) if limit < max_bytes => limit = max_bytes,
                result => return Ok(result),
            }
        }
    }
}
