//! The node's memory budget, `kelda.memory.bytes`.
//!
//! Each [`Kind`] of use draws on one of a few pools, which lend each other what they do not use. A
//! guard holds bytes until it is dropped: a [`Charge`] on any thread, or a [`LocalCharge`] of a
//! core's [`Account`], which does not write to shared memory for small amounts.
//!
//! Waiting cannot deadlock while every task follows one rule: it waits for a kind that is declared
//! after all kinds that it holds. It may wait for other kinds at the same time.

mod account;
mod arrival;
mod fairness;
mod kinds;
mod ledger;
pub(super) mod machine;
mod metrics;
mod queue;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Instant;

use kelda_config::BrokerConfig;

pub(crate) use self::account::{Account, LocalCharge};
pub(crate) use self::arrival::Arrival;
pub(crate) use self::fairness::Holding;
pub(crate) use self::kinds::Kind;
pub(crate) use self::ledger::Charge;
use self::ledger::Ledger;
pub(crate) use self::metrics::BudgetMetrics;
pub(crate) use self::queue::Owner;
use super::host;
use super::placement::CoreId;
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

/// What each owner's connections hold of each kind.
pub(crate) type Holdings = BTreeMap<(Kind, Owner), Holding>;

/// The kinds that are in short supply at one moment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Shortage(u32);

impl Shortage {
    pub(crate) fn includes(self, kind: Kind) -> bool {
        self.0 & 1 << kind as u32 != 0
    }

    pub(crate) fn is_empty(self) -> bool {
        self.0 == 0
    }
}

/// The memory that clients, followers and background jobs can make a node hold.
#[derive(Debug)]
pub(crate) struct Budget {
    bytes: usize,
    /// An operator's budget also limits single requests. The default lets a large one run alone.
    is_strict: bool,
    ledger: Arc<Ledger>,
    /// The latest report of each core. Cores count by owner only during a shortage.
    holdings: Mutex<BTreeMap<u16, Holdings>>,
    /// What each owner's [`Arrival`]s hold of their reserves.
    arrivals: Mutex<Holdings>,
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
        let ledger = Ledger::new(bytes, |kind| match kind {
            Kind::Request | Kind::LargeRequest => queued_max_bytes,
            Kind::SmallProduce => queued_max_bytes / 8,
            _ => usize::MAX,
        });
        Self {
            bytes,
            is_strict,
            ledger: Arc::new(ledger),
            holdings: Mutex::default(),
            arrivals: Mutex::default(),
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The most that a kind may use.
    pub(crate) fn limit(&self, kind: Kind) -> usize {
        self.ledger.limit(kind)
    }

    /// The most that a kind may use beside what the other pools have borrowed.
    pub(crate) fn capacity(&self, kind: Kind) -> usize {
        self.ledger.capacity(kind)
    }

    /// The bytes in use. Cores report small charges late: see [`Account`].
    pub(crate) fn used(&self, kind: Kind) -> usize {
        self.ledger.used(kind)
    }

    /// Whether [`Self::try_charge`] would succeed.
    pub(crate) fn has_room(&self, kind: Kind, bytes: usize) -> bool {
        self.ledger.has_room(kind, bytes)
    }

    /// Whether a task waits for the kind, or the kind is overdrawn.
    pub(crate) fn is_exhausted(&self, kind: Kind) -> bool {
        self.ledger.waiting(kind) > 0 || self.used(kind) > self.capacity(kind)
    }

    /// The kinds that idle connections must give up.
    pub(crate) fn shortage(&self) -> Shortage {
        // Nothing waits for these, so their use alone shows the shortage.
        let is_short = |kind: &Kind| match kind {
            Kind::ReadBuffer => self.used(*kind) > self.limit(*kind) / 4 * 3,
            _ => self.is_exhausted(*kind),
        };
        let short =
            [Kind::ReadBuffer, Kind::Response, Kind::Replication].into_iter().filter(is_short);
        let bits = short.fold(self.ledger.needed(), |bits, kind| bits | 1 << kind as u32);
        Shortage(bits & !(1 << Kind::Connection as u32))
    }

    /// Takes what a core's connections hold. Returns what that core must take from each owner.
    pub(crate) fn settle(&self, core: CoreId, own: Holdings, now: Instant) -> Holdings {
        let mut reports = self.holdings.lock().unwrap_or_else(PoisonError::into_inner);
        let before = reports.insert(core.0, own).unwrap_or_default();
        let kinds: BTreeSet<_> =
            before.keys().chain(reports[&core.0].keys()).map(|it| it.0).collect();
        let mut taken = Holdings::new();
        for kind in kinds {
            let mut totals = BTreeMap::<Owner, Holding>::new();
            for ((_, owner), holding) in reports.values().flatten().filter(|it| it.0.0 == kind) {
                *totals.entry(*owner).or_default() += *holding;
            }
            let (capacity, waiters) =
                (self.capacity(kind).max(self.used(kind)), self.ledger.waiters(kind));
            self.ledger.set_sated(kind, fairness::sated(capacity, &totals));
            for (owner, excess) in fairness::excess(capacity, &totals, &waiters, now) {
                // Each core that has a connection of the owner takes an equal part.
                let cores = reports.values().filter(|it| it.contains_key(&(kind, owner))).count();
                let bytes = excess.bytes.div_ceil(cores.max(1));
                taken.insert((kind, owner), Holding { bytes, ..excess });
            }
        }
        taken
    }

    /// Charges bytes if the kind has room and no task waits for it. A kind that holds nothing has
    /// room for any one charge.
    pub(crate) fn try_charge(&self, kind: Kind, bytes: usize) -> Option<Charge> {
        self.ledger.try_charge(kind, bytes)
    }

    /// Waits for room, and charges bytes. The future can be cancelled.
    pub(crate) async fn charge(&self, kind: Kind, bytes: usize, owner: Owner) -> Charge {
        match self.try_charge(kind, bytes) {
            Some(charge) => charge,
            None => self.ledger.wait_for(kind, bytes, owner).await,
        }
    }

    /// Charges bytes that are already allocated, even above the limit.
    pub(crate) fn force(&self, kind: Kind, bytes: usize) -> Charge {
        self.ledger.force(kind, bytes)
    }

    /// The allocator keeps freed memory for a second. That saves page faults, but under a heavy
    /// load it doubles the resident size, so it ends once a third of the budget is in use.
    pub(crate) fn purge_if_scarce(&self) {
        if let Some(purge) = PURGE.get()
            && self.ledger.total_used() > self.bytes / 3
        {
            purge();
        }
    }

    /// Returns the calling thread's free memory, if it has just freed a notable part of the budget.
    pub(crate) fn purge_after(&self, freed_bytes: usize) {
        if let Some(purge) = PURGE.get().filter(|_| freed_bytes > self.bytes / 50) {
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
    /// exceeds the limit of its kind runs alone.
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
            let (charge, job) =
                (self.charge(Kind::Conversion, bytes, Owner::NODE).await, job.clone());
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
