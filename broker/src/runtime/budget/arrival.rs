//! Charges one request as it arrives, on a listener that does not run on a core.

use std::sync::{MutexGuard, PoisonError};
use std::time::Instant;

use super::{Budget, Charge, Holding, Holdings, Kind, Owner, fairness};

#[derive(Debug)]
pub(crate) struct Arrival<'a> {
    budget: &'a Budget,
    /// The kind in which the request grows while there is room.
    open: Option<Kind>,
    /// The kind in which it waits for its whole size otherwise.
    reserve: Kind,
    owner: Owner,
    charge: Option<Charge>,
    /// The size of `charge`, once that is in the reserve.
    reserved: Option<usize>,
}

impl<'a> Arrival<'a> {
    pub(crate) fn new(budget: &'a Budget, open: Option<Kind>, reserve: Kind, owner: Owner) -> Self {
        Self { budget, open, reserve, owner, charge: None, reserved: None }
    }

    /// Charges `bytes` of a request that will need `whole_bytes`. Requests leave half of the open
    /// kind to responses.
    pub(crate) async fn grow(&mut self, bytes: usize, whole_bytes: usize) {
        if let Some(kind) = self.open.filter(|_| self.reserved.is_none()) {
            let charge = self.charge.get_or_insert_with(|| self.budget.force(kind, 0));
            let growth = bytes.saturating_sub(charge.bytes());
            if self.budget.used(kind) + growth <= self.budget.limit(kind) / 2
                && charge.try_grow(bytes)
            {
                return;
            }
        }
        self.reserve(whole_bytes).await;
    }

    /// Waits until the reserve has room for the whole request.
    pub(crate) async fn reserve(&mut self, whole_bytes: usize) {
        if self.reserved.is_none() {
            self.charge = Some(self.budget.charge(self.reserve, whole_bytes, self.owner).await);
            self.reserved = Some(whole_bytes);
            let holding = Holding { bytes: whole_bytes, connections: 1 };
            *self.holdings().entry((self.reserve, self.owner)).or_default() += holding;
        }
    }

    pub(crate) fn is_charged(&self) -> bool {
        self.charge.is_some()
    }

    /// Whether the request must be given up, because others need the reserve.
    pub(crate) fn must_yield(&self, is_silent: bool, now: Instant) -> bool {
        if !self.is_charged() || !self.budget.is_exhausted(self.reserve) {
            return false;
        }
        is_silent || self.reserved.is_some() && self.is_unfair(now)
    }

    fn holdings(&self) -> MutexGuard<'a, Holdings> {
        self.budget.arrivals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn is_unfair(&self, now: Instant) -> bool {
        let holdings = self.holdings();
        let own_kind = holdings.iter().filter(|((kind, _), _)| *kind == self.reserve);
        let totals = own_kind.map(|((_, owner), holding)| (*owner, *holding)).collect();
        let (capacity, waiters) =
            (self.budget.capacity(self.reserve), self.budget.ledger.waiters(self.reserve));
        fairness::excess(capacity, &totals, &waiters, now)
            .iter()
            .any(|(owner, _)| *owner == self.owner)
    }

    pub(crate) fn into_charge(mut self) -> Option<Charge> {
        self.charge.take()
    }
}

impl Drop for Arrival<'_> {
    fn drop(&mut self) {
        let Some(bytes) = self.reserved else { return };
        let (mut holdings, key) = (self.holdings(), (self.reserve, self.owner));
        if let Some(own) = holdings.remove(&key).filter(|own| own.connections > 1) {
            holdings.insert(
                key,
                Holding { bytes: own.bytes - bytes, connections: own.connections - 1 },
            );
        }
    }
}
