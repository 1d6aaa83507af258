use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use super::kinds::MemoryPool;
use super::*;

/// [`Kind::Conversion`] may use 10,000 bytes of this budget.
fn budget() -> Arc<Budget> {
    Arc::new(Budget::new(100_000, true, usize::MAX))
}

fn poll<F: Future>(future: Pin<&mut F>) -> Option<F::Output> {
    match future.poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(output) => Some(output),
        Poll::Pending => None,
    }
}

#[test]
fn the_pools_add_up_to_the_budget() {
    let write_buffers = Kind::ALL[Kind::WriteBuffer as usize].3;
    let floors: usize = MemoryPool::FLOORS.iter().sum();
    assert_eq!(floors + MemoryPool::SHARED_PERCENT + write_buffers, 100);
    assert!(Kind::ALL.iter().enumerate().all(|(index, (kind, ..))| *kind as usize == index));
}

fn fill(budget: &Budget, kind: Kind) -> Vec<Charge> {
    std::iter::from_fn(|| budget.try_charge(kind, 1_000)).collect()
}

#[test]
fn pools_lend_what_is_above_their_floors() {
    let budget = budget();
    let mut requests = fill(&budget, Kind::LargeRequest);
    requests.extend(fill(&budget, Kind::Request));
    assert_eq!(requests.len(), 45, "a floor of 10 and all that is shared");
    let [decoded, followers, quorum] =
        [Kind::Decoded, Kind::FollowerBatch, Kind::Controller].map(|kind| fill(&budget, kind));
    assert_eq!([decoded.len(), followers.len(), quorum.len()], [14, 10, 3]);

    let mut waiter = pin!(budget.charge(Kind::Decoded, 1_000, Owner::NODE));
    assert!(poll(waiter.as_mut()).is_none());
    let shortage = budget.shortage();
    assert!(shortage.includes(Kind::LargeRequest) && !shortage.includes(Kind::Controller));
    requests.pop();
    assert!(poll(waiter).is_some());
}

#[test]
fn a_kind_at_its_limit_does_not_delay_another() {
    let budget = budget();
    let held = budget.try_charge(Kind::Conversion, 8_000).expect("room");
    let mut waiter = pin!(budget.charge(Kind::Conversion, 3_000, Owner::NODE));
    assert!(poll(waiter.as_mut()).is_none());
    assert!(budget.is_exhausted(Kind::Conversion));
    assert!(budget.try_charge(Kind::Conversion, 1).is_none(), "a waiter is first");
    assert!(budget.try_charge(Kind::Scrape, 3_000).is_some());
    drop(held);
    assert_eq!(poll(waiter).map(|charge| charge.bytes()), Some(3_000));
    assert_eq!(budget.used(Kind::Conversion), 0);
}

#[test]
fn a_charge_above_the_limit_runs_alone() {
    let budget = budget();
    let small = budget.force(Kind::Conversion, 1);
    let mut large = pin!(budget.charge(Kind::Conversion, 50_000, Owner::NODE));
    assert!(poll(large.as_mut()).is_none());
    drop(small);
    let _large = poll(large).expect("granted");
    assert!(budget.try_charge(Kind::Conversion, 1).is_none());
}

#[test]
fn small_charges_overtake_a_large_one_without_starving_it() {
    let budget = budget();
    let mut held = budget.force(Kind::Conversion, 1_000);
    let mut large = pin!(budget.charge(Kind::Conversion, 10_000, Owner::NODE));
    assert!(poll(large.as_mut()).is_none());
    let mut overtaken = 0;
    while let Some(next) = poll(pin!(budget.charge(Kind::Conversion, 1_000, Owner::NODE))) {
        held = next;
        overtaken += 1;
    }
    assert_eq!(overtaken, 18);
    drop(held);
    assert!(poll(large).is_some());
}

#[test]
fn a_cancelled_wait_holds_nothing_and_blocks_nobody() {
    let budget = budget();
    let held = budget.force(Kind::Conversion, 10_000);
    let [mut early, mut late, mut last] =
        [6_000; 3].map(|bytes| Box::pin(budget.charge(Kind::Conversion, bytes, Owner::NODE)));
    assert!([&mut early, &mut late, &mut last].iter_mut().all(|it| poll(it.as_mut()).is_none()));
    drop(early);
    drop(held);
    drop(late);
    assert!(poll(last.as_mut()).is_some());
    assert_eq!((budget.used(Kind::Conversion), budget.is_exhausted(Kind::Conversion)), (0, false));
}

#[test]
fn cores_together_exceed_a_limit_by_at_most_an_eighth() {
    for cores in [1, 8, 64] {
        let budget = budget();
        let accounts: Vec<_> = (0..cores).map(|_| Account::new(budget.clone(), cores)).collect();
        let charges: Vec<_> =
            accounts.iter().cycle().map_while(|it| it.try_charge(Kind::Conversion, 5)).collect();
        assert!((10_000..=11_250).contains(&(charges.len() * 5)), "{}", charges.len());
        accounts.iter().for_each(|account| account.flush());
        assert_eq!(budget.used(Kind::Conversion), charges.len() * 5);
        drop(charges);
        assert_eq!(budget.used(Kind::Conversion), 0);
    }
}

#[test]
fn a_small_local_charge_does_not_write_to_the_ledger() {
    let budget = budget();
    let account = Account::new(Arc::clone(&budget), 1);
    let _charge = account.try_charge(Kind::Conversion, 540).expect("room");
    assert_eq!(budget.used(Kind::Conversion), 0);
}

#[test]
fn the_memory_limit_is_the_least_of_the_machine_and_the_cgroups() {
    let limit = |cgroup, files: &[(&str, &str)]| {
        let proc = [("/proc/meminfo", "MemTotal:   8 kB\n"), ("/proc/self/cgroup", cgroup)];
        machine::limit(|path| {
            let found = proc.iter().chain(files).find(|(name, _)| path.as_os_str() == *name);
            found.map(|(_, text)| (*text).to_owned())
        })
    };
    assert_eq!(limit("0::/\n", &[("/sys/fs/cgroup/memory.max", "max\n")]), Some(8192));
    let nested =
        [("/sys/fs/cgroup/a/b/memory.max", "max\n"), ("/sys/fs/cgroup/a/memory.max", "700\n")];
    assert_eq!(limit("0::/a/b\n", &nested), Some(700));
    let v1 = [("/sys/fs/cgroup/memory/memory.limit_in_bytes", "500\n")];
    assert_eq!(limit("5:cpu:/x\n4:memory:/docker/x\n", &v1), Some(500));
    assert_eq!(machine::limit(|_| None), None);
}
