//! Lets each form act once. A form has a ticket, which also passes through its preview.
//!
//! ```text
//! unused > a change is attempted > used: the same input gets the same outcome, other input none
//!        > invalid input, or a preview > still unused
//! ```
//!
//! Only tickets in use take memory. One that this process may have forgotten is refused.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use axum::http::StatusCode;
use tokio::sync::OwnedMutexGuard;
use uuid::Uuid;

use crate::problem::Problem;

const TICKETS_MAX: usize = 4_096;
/// The limit of each text in a remembered outcome.
const TEXT_BYTES_MAX: usize = 2_048;

/// A change that was made.
#[derive(Clone, Debug)]
pub(crate) struct Done {
    /// The page to show next.
    pub(crate) page: String,
    /// A broker's warning, which a link cannot carry.
    pub(crate) warning: Option<String>,
    /// Whether the cluster already had the requested state.
    pub(crate) is_unchanged: bool,
}

pub(crate) type Outcome = Result<Done, Problem>;

impl Done {
    pub(crate) fn at(page: impl Into<String>) -> Outcome {
        Self::with_warning(page, None)
    }

    pub(crate) fn with_warning(page: impl Into<String>, warning: Option<String>) -> Outcome {
        Ok(Self { page: page.into(), warning, is_unchanged: false })
    }

    pub(crate) fn unless(is_unchanged: bool, page: impl Into<String>) -> Outcome {
        Ok(Self { page: page.into(), warning: None, is_unchanged })
    }
}

/// What a submission may do.
pub(crate) enum Claim {
    /// The request has no ticket, so it is a link or comes from a script.
    Absent,
    Unused(Turn),
    /// The outcome of the first submission.
    Repeated(Outcome),
    Refused(Problem),
}

struct Attempt {
    /// A keyed hash, because the input may have a password.
    digest: u64,
    outcome: Outcome,
}

/// The right to use a ticket. Other submissions of the ticket wait until it is dropped.
pub(crate) struct Turn {
    attempt: OwnedMutexGuard<Option<Attempt>>,
    digest: u64,
}

impl Turn {
    /// Attempts the change, and remembers its outcome.
    pub(crate) fn spend(mut self, change: impl FnOnce() -> Outcome) -> Outcome {
        // This stays if the change panics.
        let detail = "The request failed. The change may still take effect.";
        let unknown = Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "Internal error", detail);
        *self.attempt = Some(Attempt { digest: self.digest, outcome: Err(unknown) });
        let outcome = change();
        *self.attempt = Some(Attempt { digest: self.digest, outcome: bounded(&outcome) });
        outcome
    }
}

fn bounded(outcome: &Outcome) -> Outcome {
    let cut = |text: &str| match text.len() <= TEXT_BYTES_MAX {
        true => text.to_owned(),
        false => format!("{}…", &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]),
    };
    match outcome {
        Ok(Done { page, warning, is_unchanged }) => Ok(Done {
            page: if page.len() <= TEXT_BYTES_MAX { page } else { "/console" }.to_owned(),
            warning: warning.as_deref().map(cut),
            is_unchanged: *is_unchanged,
        }),
        Err(problem) => Err(Problem::new(problem.status, problem.title, cut(&problem.detail))),
    }
}

type Slot = Arc<tokio::sync::Mutex<Option<Attempt>>>;

#[derive(Default)]
struct Ledger {
    /// The serial numbers of the last ticket that was issued, and of the newest that was evicted.
    issued: u64,
    evicted: u64,
    /// By serial number and random part. The latter keeps one user from using another's ticket.
    slots: BTreeMap<(u64, Uuid), Slot>,
}

/// The tickets of one process.
pub(crate) struct Tickets {
    process: Uuid,
    hasher: RandomState,
    ledger: Mutex<Ledger>,
}

impl Tickets {
    pub(crate) fn new() -> Self {
        Self { process: Uuid::new_v4(), hasher: RandomState::new(), ledger: Mutex::default() }
    }

    fn ledger(&self) -> MutexGuard<'_, Ledger> {
        self.ledger.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn issue(&self) -> String {
        let mut ledger = self.ledger();
        ledger.issued += 1;
        format!("{}.{}.{}", self.process.simple(), ledger.issued, Uuid::new_v4().simple())
    }

    /// `None` if the ticket's history is unknown.
    fn slot(&self, ticket: &str) -> Option<Slot> {
        let (process, rest) = ticket.split_once('.')?;
        let (serial, random) = rest.split_once('.')?;
        let key: (u64, Uuid) = (serial.parse().ok()?, random.parse().ok()?);
        if process.parse::<Uuid>().ok()? != self.process {
            return None;
        }
        let mut ledger = self.ledger();
        if let Some(slot) = ledger.slots.get(&key) {
            return Some(Arc::clone(slot));
        }
        if key.0 <= ledger.evicted || key.0 > ledger.issued {
            return None;
        }
        if ledger.slots.len() >= TICKETS_MAX {
            let is_idle = |slot: &Slot| slot.try_lock().is_ok_and(|it| it.is_none());
            ledger.slots.retain(|_, slot| Arc::strong_count(slot) > 1 || !is_idle(slot));
        }
        if ledger.slots.len() >= TICKETS_MAX
            && let Some(((oldest, _), _)) = ledger.slots.pop_first()
        {
            ledger.evicted = ledger.evicted.max(oldest);
        }
        Some(Arc::clone(ledger.slots.entry(key).or_default()))
    }

    /// The digest for [`Self::claim`].
    pub(crate) fn digest(&self, input: impl std::hash::Hash) -> u64 {
        self.hasher.hash_one(input)
    }

    /// Waits until no other submission of the ticket is in progress.
    pub(crate) async fn claim(&self, ticket: &str, digest: u64) -> Claim {
        let refused =
            |title, detail| Claim::Refused(Problem::new(StatusCode::CONFLICT, title, detail));
        let Some(slot) = self.slot(ticket) else {
            return refused(
                "The form has expired",
                "It is too old, from before a restart, or from another broker, so this submission \
                 was ignored. An earlier one may have taken effect: check that before you try again.",
            );
        };
        let attempt = slot.lock_owned().await;
        match &*attempt {
            Some(first) if first.digest == digest => Claim::Repeated(first.outcome.clone()),
            Some(Attempt { outcome: Ok(_), .. }) => refused(
                "The form was already used",
                "Its first submission took effect. This one has other values, and was ignored. \
                 Send them again to make a second change.",
            ),
            Some(Attempt { outcome: Err(it), .. }) if it.status.is_server_error() => refused(
                "The form was already used",
                "Its first submission failed, but may have taken effect. This one has other values, \
                 and was ignored.",
            ),
            // Input that a broker has rejected may be corrected.
            Some(_) | None => Claim::Unused(Turn { attempt, digest }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::panic::{AssertUnwindSafe, catch_unwind};
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    use super::*;

    fn claim(tickets: &Tickets, ticket: &str, digest: u64) -> Option<Claim> {
        match pin!(tickets.claim(ticket, digest)).poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(claim) => Some(claim),
            Poll::Pending => None,
        }
    }

    fn turn(tickets: &Tickets, ticket: &str, digest: u64) -> Turn {
        let Some(Claim::Unused(turn)) = claim(tickets, ticket, digest) else { panic!("{ticket}") };
        turn
    }

    fn is_refused(tickets: &Tickets, ticket: &str, digest: u64) -> bool {
        matches!(claim(tickets, ticket, digest), Some(Claim::Refused(_)))
    }

    #[test]
    fn a_second_submission_waits_for_the_outcome_of_the_first() {
        let tickets = Tickets::new();
        let ticket = tickets.issue();
        let (first, mut second) = (turn(&tickets, &ticket, 1), pin!(tickets.claim(&ticket, 1)));
        let context = &mut Context::from_waker(Waker::noop());
        assert!(second.as_mut().poll(context).is_pending());
        first.spend(|| Done::at("/first")).unwrap();
        assert!(
            matches!(second.poll(context), Poll::Ready(Claim::Repeated(Ok(it))) if it.page == "/first")
        );
        assert!(is_refused(&tickets, &ticket, 2));
    }

    #[test]
    fn input_can_be_corrected_unless_it_may_have_taken_effect() {
        let tickets = Tickets::new();
        let ticket = tickets.issue();
        drop(turn(&tickets, &ticket, 1));
        turn(&tickets, &ticket, 1).spend(|| Err(Problem::invalid("rejected"))).unwrap_err();
        assert!(matches!(claim(&tickets, &ticket, 1), Some(Claim::Repeated(Err(_)))));
        let corrected = turn(&tickets, &ticket, 2);
        catch_unwind(AssertUnwindSafe(|| corrected.spend(|| panic!("a bug")))).unwrap_err();
        assert!(matches!(claim(&tickets, &ticket, 2), Some(Claim::Repeated(Err(_)))));
        assert!(is_refused(&tickets, &ticket, 3));
    }

    #[test]
    fn only_used_tickets_evict_others_and_a_forgotten_one_is_refused() {
        let tickets = Tickets::new();
        let [used, running] = [(); 2].map(|()| tickets.issue());
        turn(&tickets, &used, 1).spend(|| Done::at("")).unwrap();
        let slow = turn(&tickets, &running, 1);
        (0..TICKETS_MAX).for_each(|_| drop(turn(&tickets, &tickets.issue(), 1)));
        assert!(matches!(claim(&tickets, &used, 1), Some(Claim::Repeated(Ok(_)))));
        for _ in 0..TICKETS_MAX {
            turn(&tickets, &tickets.issue(), 1).spend(|| Done::at("")).unwrap();
        }
        slow.spend(|| Done::at("")).unwrap();
        assert_eq!(tickets.ledger().slots.len(), TICKETS_MAX);
        let unissued = used.replace(".1.", ".99999.");
        for ticket in [&used, &running, &unissued, &Tickets::new().issue(), "", ".."] {
            assert!(is_refused(&tickets, ticket, 1), "{ticket}");
        }
    }
}
