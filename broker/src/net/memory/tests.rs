use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Waker};

use super::lanes::Demand;
use super::*;
use crate::net::connection::PeerKind;
use crate::runtime::clock::monotonic;

/// The reserve admits one request of this size, and the open kind none.
const SIZE: usize = 1 << 20;
const MOMENT: Duration = Duration::from_millis(1);
const UPLOAD: Demand = Demand {
    sender: Sender::Client,
    is_produce: true,
    is_complete: false,
    step_bytes: SIZE,
    whole_bytes: SIZE,
};

fn connections() -> [ConnectionMemory; 2] {
    let account = Account::new(Arc::new(Budget::new(100 << 20, true, SIZE / 2)), 1);
    [(); 2].map(|()| ConnectionMemory::new(&account, Owner::NODE, false))
}

fn is_ready(future: Pin<&mut impl Future>) -> bool {
    future.poll(&mut Context::from_waker(Waker::noop())).is_ready()
}

fn eviction(memory: &ConnectionMemory, now: Instant) -> Option<Eviction> {
    memory.silence(memory.budget().shortage(), now)
}

#[test]
fn an_incomplete_request_is_closed_only_if_it_is_silent_while_another_waits() {
    let ([holder, other], now) = (connections(), monotonic());
    let late = now + 100 * SILENCE_MAX;
    assert!(is_ready(pin!(holder.admit(UPLOAD))));
    holder.stage.set(Stage::Receiving(now));
    assert_eq!(eviction(&holder, late), None, "nobody waits");

    let mut waiter = pin!(other.admit(UPLOAD));
    assert!(!is_ready(waiter.as_mut()));
    assert_eq!(eviction(&holder, now + SILENCE_MAX), None);
    assert_eq!(eviction(&holder, now + SILENCE_MAX + MOMENT), Some(Eviction::IncompleteRequest));
    assert_eq!(eviction(&other, late), None, "a waiter is not closed");
    holder.stage.set(Stage::Receiving(late));
    assert_eq!(eviction(&holder, late + SILENCE_MAX), None, "its age does not matter");

    holder.clear();
    assert!(is_ready(waiter));
    other.clear();
    assert_eq!(other.budget().used(Kind::LargeRequest), 0);
}

#[test]
fn a_small_produce_request_skips_admission_only_while_there_is_room() {
    let [holder, other] = connections();
    assert!(!other.needs_admission(FREE_BYTES, PeerKind::Client));
    assert!(other.needs_admission(FREE_BYTES + 1, PeerKind::Client));
    assert!(other.needs_admission(1, PeerKind::Unknown));
    let mut charges = holder.take_request(SIZE, monotonic());
    assert!(other.needs_admission(1, PeerKind::Client));
    holder.records_written(&mut charges, 300, monotonic());
    assert!(!other.needs_admission(1, PeerKind::Client));
}

#[test]
fn a_producer_waits_for_its_own_log_and_leaves_the_reserve_to_others() {
    let [producer, other] = connections();
    let mut charges = producer.take_request(SIZE, monotonic());
    let mut next = pin!(producer.admit(UPLOAD));
    assert!(!is_ready(next.as_mut()));
    assert!(is_ready(pin!(other.admit(UPLOAD))));
    other.clear();
    producer.records_written(&mut charges, 0, monotonic());
    assert!(is_ready(next));
}

#[test]
fn an_unread_response_is_closed_only_while_another_waits() {
    let ([holder, other], now) = (connections(), monotonic());
    holder.set_unsent(holder.budget().limit(Kind::Response), false);
    holder.sent(1, true, now);
    let late = now + SILENCE_MAX + MOMENT;
    assert_eq!(eviction(&holder, late), None, "nobody waits");

    let cost = Cost { response_bytes: SIZE, ..Cost::default() };
    let mut waiter = pin!(other.admit_handling(cost, false, false));
    assert!(!is_ready(waiter.as_mut()));
    assert_eq!(eviction(&holder, now + SILENCE_MAX), None);
    assert_eq!(eviction(&holder, late), Some(Eviction::UnreadResponse));
    holder.sent(1, true, late);
    assert_eq!(eviction(&holder, late + SILENCE_MAX), None, "a slow reader stays");
    holder.clear();
    assert!(is_ready(waiter));
}

#[test]
fn a_request_that_may_wait_leaves_the_reserve() {
    let [member, producer] = connections();
    assert!(is_ready(pin!(member.admit(Demand { is_produce: false, ..UPLOAD }))));
    let cost = Cost { element_bytes: 512, decoded_bytes: 512, ..Cost::default() };
    assert!(is_ready(pin!(member.admit_handling(cost, false, false))));
    assert_eq!(member.budget().used(Kind::Decoded), SIZE + 512);
    assert!(is_ready(pin!(producer.admit(UPLOAD))));
}
