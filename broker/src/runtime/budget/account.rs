//! One core's charges.
//!
//! A core counts its charges itself and reports them to the budget in steps. The budget may see less
//! than a core holds, by at most one step, but never more. A waiter is therefore never blocked by
//! memory that is free, and all cores together hide at most an eighth of a kind's limit.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use super::{Budget, Kind, Owner};

const STEP_BYTES_MAX: usize = 1 << 20;

#[derive(Debug, Default)]
struct Balance {
    held: Cell<usize>,
    reported: Cell<usize>,
    step: usize,
}

/// A core's access to the budget.
#[derive(Debug)]
pub(crate) struct Account {
    budget: Arc<Budget>,
    balances: [Balance; Kind::ALL.len()],
}

impl Account {
    pub(crate) fn new(budget: Arc<Budget>, cores: usize) -> Rc<Self> {
        let balances = Kind::ALL.map(|(kind, ..)| Balance {
            step: (budget.limit(kind) / (8 * cores.max(1))).min(STEP_BYTES_MAX),
            ..Balance::default()
        });
        Rc::new(Self { budget, balances })
    }

    pub(crate) fn budget(&self) -> &Budget {
        &self.budget
    }

    /// As [`Budget::try_charge`].
    pub(crate) fn try_charge(self: &Rc<Self>, kind: Kind, bytes: usize) -> Option<LocalCharge> {
        let mut charge = self.force(kind, 0);
        charge.try_resize(bytes).then_some(charge)
    }

    /// As [`Budget::charge`].
    pub(crate) async fn charge(
        self: &Rc<Self>,
        kind: Kind,
        bytes: usize,
        owner: Owner,
    ) -> LocalCharge {
        if let Some(charge) = self.try_charge(kind, bytes) {
            return charge;
        }
        Box::pin(self.budget.charge(kind, bytes, owner)).await.forget();
        self.add_reported(kind, bytes);
        LocalCharge { account: Rc::clone(self), kind, bytes }
    }

    /// As [`Budget::force`].
    pub(crate) fn force(self: &Rc<Self>, kind: Kind, bytes: usize) -> LocalCharge {
        let mut charge = LocalCharge { account: Rc::clone(self), kind, bytes: 0 };
        charge.resize(bytes);
        charge
    }

    /// Reports everything that the core holds.
    pub(crate) fn flush(&self) {
        for (kind, ..) in Kind::ALL {
            self.report(kind, self.balances[kind as usize].held.get());
        }
    }

    fn add_reported(&self, kind: Kind, bytes: usize) {
        let Balance { held, reported, .. } = &self.balances[kind as usize];
        held.set(held.get() + bytes);
        reported.set(reported.get() + bytes);
    }

    fn try_add(&self, kind: Kind, bytes: usize) -> bool {
        let (ledger, balance) = (&self.budget.ledger, &self.balances[kind as usize]);
        if bytes <= balance.step / 2 {
            return ledger.has_room(kind, bytes) && {
                self.change(kind, 0, bytes);
                true
            };
        }
        ledger.try_add(kind, bytes) && {
            self.add_reported(kind, bytes);
            true
        }
    }

    fn change(&self, kind: Kind, from: usize, to: usize) {
        let balance = &self.balances[kind as usize];
        let held = balance.held.get() - from + to;
        balance.held.set(held);
        if held.checked_sub(balance.reported.get()).is_none_or(|hidden| hidden > balance.step) {
            // Half a step is left in both directions before the next report.
            self.report(kind, held.saturating_sub(balance.step / 2));
        }
    }

    #[inline(never)]
    fn report(&self, kind: Kind, bytes: usize) {
        let before = self.balances[kind as usize].reported.replace(bytes);
        if bytes > before {
            self.budget.ledger.add(kind, bytes - before);
        } else if bytes < before {
            self.budget.ledger.release(kind, before - bytes);
        }
    }
}

/// Bytes of the budget, held on one core until the charge is dropped.
#[derive(Debug)]
#[must_use]
pub(crate) struct LocalCharge {
    account: Rc<Account>,
    kind: Kind,
    bytes: usize,
}

impl LocalCharge {
    pub(crate) fn kind(&self) -> Kind {
        self.kind
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Changes the size, even above the limit.
    pub(crate) fn resize(&mut self, bytes: usize) {
        if bytes != self.bytes {
            self.account.change(self.kind, std::mem::replace(&mut self.bytes, bytes), bytes);
        }
    }

    /// Changes the size unless the growth does not fit. Returns whether it did.
    pub(crate) fn try_resize(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            self.resize(bytes);
        } else if self.account.try_add(self.kind, bytes - self.bytes) {
            self.bytes = bytes;
        }
        self.bytes == bytes
    }
}

impl Drop for LocalCharge {
    fn drop(&mut self) {
        self.resize(0);
    }
}
