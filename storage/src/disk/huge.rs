//! Buffers of 32 KiB to 1 MiB in huge pages, which are physically contiguous.
//!
//! A direct transfer passes each discontiguous page to the device separately, which is slow on a
//! virtual disk: see `docs/decisions/0001`. A huge page is divided into slots of one size.
//!
//! All threads begin with one pool of pages. A thread that finds its pool locked moves to the next,
//! so a broker without contention uses only the first.

#![allow(unsafe_code, reason = "the allocator cannot ask for huge pages; see the SAFETY notes")]

use std::cell::Cell;
use std::collections::BTreeMap;
use std::ptr::{NonNull, null_mut};
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

const PAGE_BYTES: usize = 2 << 20;
const SLOT_BYTES_MIN: usize = PAGE_BYTES / u64::BITS as usize;
pub(super) const SLOT_BYTES_MAX: usize = PAGE_BYTES / 2;
/// A mapping has room to align its page. The rest of it is never touched.
const MAPPED_BYTES: usize = 2 * PAGE_BYTES;
const SPARE_PAGES_MAX: usize = 32;
/// A spare page is unmapped after this many calls of [`release_idle_buffers`].
const IDLE_TICKS_MAX: u8 = 3;
const POOL_COUNT: usize = 16;

static POOLS: [SharedPool; POOL_COUNT] = [const { SharedPool::new() }; POOL_COUNT];
thread_local! {
    /// The index of this thread's pool.
    static HOME: Cell<usize> = const { Cell::new(0) };
}
/// The bytes of all pages, and their limit. One slot keeps its whole page in memory, although its
/// holder is charged only for the slot.
static RESIDENT_BYTES: AtomicUsize = AtomicUsize::new(0);
static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(SPARE_PAGES_MAX * PAGE_BYTES);

/// Aligned so that no two pools share a cache line.
#[derive(Debug)]
#[repr(align(128))]
struct SharedPool(Mutex<Pool>);

impl SharedPool {
    const fn new() -> Self {
        Self(Mutex::new(Pool { divided: BTreeMap::new(), spare: Vec::new() }))
    }

    fn lock(&self) -> MutexGuard<'_, Pool> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Returns the idle buffers of direct transfers to the operating system. Call once a second.
/// While huge pages take `limit_bytes`, further buffers come from the heap.
pub fn release_idle_buffers(limit_bytes: usize) {
    LIMIT_BYTES.store(limit_bytes, Relaxed);
    for pool in &POOLS {
        let _unmapped_without_the_lock = pool.lock().tick();
    }
}

/// The size of the slot for `len` bytes, unless they are too few or too many for one.
pub(super) fn slot_bytes(len: usize) -> Option<usize> {
    (SLOT_BYTES_MIN / 2 < len && len <= SLOT_BYTES_MAX).then(|| len.next_power_of_two())
}

/// A huge page replaces one page of 8-byte page table entries: it has 2 MiB with pages of 4 KiB, but
/// 512 MiB with pages of 64 KiB. One that large cannot back a mapping here, and enabling it for a
/// moment could give one to the heap. The slots then lie in ordinary pages.
fn huge_page_bytes(page_bytes: u64) -> u64 {
    page_bytes / 8 * page_bytes
}

#[derive(Debug)]
struct Mapping(NonNull<u8>);

// SAFETY: anonymous memory belongs to no thread, and only a `Slot` reads or writes it.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// `None` at the limit, or if the operating system refuses the memory.
    fn new(limit_bytes: usize) -> Option<Self> {
        if RESIDENT_BYTES.load(Relaxed) + PAGE_BYTES > limit_bytes {
            return None;
        }
        let (access, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new anonymous mapping overlaps nothing.
        let start = unsafe { libc::mmap(null_mut(), MAPPED_BYTES, access, flags, -1, 0) };
        let mapping = Self(NonNull::new(start.cast()).filter(|_| start != libc::MAP_FAILED)?);
        RESIDENT_BYTES.fetch_add(PAGE_BYTES, Relaxed);
        if huge_page_bytes(super::plain::page_bytes()) == PAGE_BYTES as u64 {
            mapping.fault_huge_page();
        }
        Some(mapping)
    }

    fn page(&self) -> *mut u8 {
        self.0.as_ptr().map_addr(|start| start.next_multiple_of(PAGE_BYTES))
    }

    /// Backs the unused page with a huge page, or with small ones if the kernel refuses.
    ///
    /// The broker disables huge pages for its process, because they would bloat its heap. They are
    /// enabled for this one page fault, and the page stays huge afterwards.
    fn fault_huge_page(&self) {
        static SWITCH: Mutex<()> = Mutex::new(());
        let _switch = SWITCH.lock().unwrap_or_else(PoisonError::into_inner);
        let prctl = |option, value: libc::c_ulong| {
            let unused: libc::c_ulong = 0;
            // SAFETY: both options take numbers and touch no memory.
            unsafe { libc::prctl(option, value, unused, unused, unused) }
        };
        let was_disabled =
            prctl(libc::PR_GET_THP_DISABLE, 0) == 1 && prctl(libc::PR_SET_THP_DISABLE, 0) == 0;
        // SAFETY: the page lies within the mapping, and no slot has it yet.
        unsafe {
            let page = self.page();
            libc::madvise(page.cast(), PAGE_BYTES, libc::MADV_HUGEPAGE);
            page.write_volatile(0);
        }
        if was_disabled {
            prctl(libc::PR_SET_THP_DISABLE, 1);
        }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        RESIDENT_BYTES.fetch_sub(PAGE_BYTES, Relaxed);
        // SAFETY: this is the whole mapping, and every `Part` of it has been dropped.
        unsafe { libc::munmap(self.0.as_ptr().cast(), MAPPED_BYTES) };
    }
}

/// The sole right to one slot of a page.
#[derive(Debug)]
struct Part {
    mapping: Arc<Mapping>,
    bytes: usize,
    index: u32,
}

#[derive(Debug, Default)]
struct Pool {
    /// The pages that are partly used, by slot size and address, with a bit for each free slot.
    /// The lowest one is filled first, so that the others become empty.
    divided: BTreeMap<(usize, usize), (Arc<Mapping>, u64)>,
    /// The empty pages and their idle ticks, the oldest first.
    spare: Vec<(Arc<Mapping>, u8)>,
}

fn all_slots(bytes: usize) -> u64 {
    u64::MAX >> (u64::BITS as usize - PAGE_BYTES / bytes)
}

impl Pool {
    fn take(&mut self, bytes: usize) -> Option<Part> {
        let lowest = self.divided.range_mut((bytes, 0)..(bytes + 1, 0)).next();
        let Some((&key, (mapping, free))) = lowest else {
            return self.spare.pop().map(|(mapping, _)| self.divide(mapping, bytes));
        };
        let part = Part { mapping: Arc::clone(mapping), bytes, index: free.trailing_zeros() };
        *free &= !(1 << part.index);
        if *free == 0 {
            self.divided.remove(&key);
        }
        Some(part)
    }

    /// Takes the first slot of an empty page.
    fn divide(&mut self, mapping: Arc<Mapping>, bytes: usize) -> Part {
        let rest = (Arc::clone(&mapping), all_slots(bytes) & !1);
        self.divided.insert((bytes, mapping.page().addr()), rest);
        Part { mapping, bytes, index: 0 }
    }

    /// Frees the slot of a part that is about to be dropped.
    fn free(&mut self, Part { mapping, bytes, index }: &Part) {
        let key = (*bytes, mapping.page().addr());
        let (_, free) = self.divided.entry(key).or_insert_with(|| (Arc::clone(mapping), 0));
        *free |= 1 << index;
        if *free == all_slots(*bytes) {
            self.divided.remove(&key);
            if self.spare.len() < SPARE_PAGES_MAX {
                self.spare.push((Arc::clone(mapping), 0));
            }
        }
    }

    /// Removes the pages that have been idle for too long.
    fn tick(&mut self) -> Vec<Arc<Mapping>> {
        self.spare.iter_mut().for_each(|(_, ticks)| *ticks += 1);
        let idle = self.spare.partition_point(|(_, ticks)| *ticks >= IDLE_TICKS_MAX);
        self.spare.drain(..idle).map(|(mapping, _)| mapping).collect()
    }
}

/// A buffer with the bytes of its previous use.
#[derive(Debug)]
pub(super) struct Slot {
    part: Part,
    pool: &'static SharedPool,
}

impl Slot {
    /// A slot of [`slot_bytes`]. `None` also if no page is available.
    pub(super) fn take(len: usize) -> Option<Self> {
        Self::take_from(&POOLS, slot_bytes(len)?, || Mapping::new(LIMIT_BYTES.load(Relaxed)))
    }

    fn take_from(
        pools: &'static [SharedPool; POOL_COUNT],
        bytes: usize,
        map: impl FnOnce() -> Option<Mapping>,
    ) -> Option<Self> {
        let mut home = pools[HOME.get()].0.try_lock().unwrap_or_else(|_| {
            HOME.set((HOME.get() + 1) % POOL_COUNT);
            pools[HOME.get()].lock()
        });
        let (pool, free) = (&pools[HOME.get()], home.take(bytes));
        drop(home);
        let part = free.or_else(|| map().map(|new| pool.lock().divide(new.into(), bytes)));
        // At the limit, other pools may have all pages.
        let borrow = |pool: &'static SharedPool| {
            let part = pool.0.try_lock().ok()?.take(bytes)?;
            Some(Self { part, pool })
        };
        part.map(|part| Self { part, pool }).or_else(|| pools.iter().find_map(borrow))
    }

    fn bytes(&self) -> *mut [u8] {
        let Part { mapping, bytes, index } = &self.part;
        let start = mapping.page().wrapping_add(*index as usize * bytes);
        std::ptr::slice_from_raw_parts_mut(start, *bytes)
    }
}

impl AsRef<[u8]> for Slot {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the part is mapped, initialised by the kernel, and this slot's alone.
        unsafe { &*self.bytes() }
    }
}

impl AsMut<[u8]> for Slot {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_ref`, and the borrow is exclusive.
        unsafe { &mut *self.bytes() }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.lock().free(&self.part);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_leaves_a_locked_pool_and_borrows_from_it_at_the_limit() {
        static OWN: [SharedPool; POOL_COUNT] = [const { SharedPool::new() }; POOL_COUNT];
        let take = |limit| Slot::take_from(&OWN, SLOT_BYTES_MAX, || Mapping::new(limit));
        let index = |slot: &Slot| OWN.iter().position(|it| std::ptr::eq(it, slot.pool));
        let first = take(usize::MAX).expect("memory");
        let locked = OWN[0].lock();
        let second = take(usize::MAX).expect("memory");
        drop(locked);
        let [third, fourth] = [take(0), take(0)].map(|it| it.expect("a free slot"));
        assert_eq!([&first, &second, &third, &fourth].map(index), [0, 1, 1, 0].map(Some));
        assert!(take(0).is_none());
    }

    #[test]
    fn only_pages_of_4_kib_have_huge_pages_that_fit() {
        let sizes = [4 << 10, 16 << 10, 64 << 10].map(huge_page_bytes);
        assert_eq!(sizes, [PAGE_BYTES as u64, 32 << 20, 512 << 20]);
    }

    #[test]
    fn slots_never_overlap_and_idle_pages_are_unmapped() {
        let (mut pool, mut held, mut pages) = (Pool::default(), Vec::<Part>::new(), Vec::new());
        let range = |it: &Part| {
            let start = it.mapping.page().addr() + it.index as usize * it.bytes;
            start..start + it.bytes
        };
        for step in 0..3000_usize {
            // The smallest slots come alone at first, so that they fill a page.
            let bytes = SLOT_BYTES_MIN << if step < 200 { 0 } else { step * step % 13 % 6 };
            let part = pool.take(bytes).unwrap_or_else(|| {
                let new = Arc::new(Mapping::new(usize::MAX).expect("memory"));
                pages.push(Arc::downgrade(&new));
                pool.divide(new, bytes)
            });
            let new = range(&part);
            assert!(new.end <= part.mapping.page().addr() + PAGE_BYTES);
            assert!(held.iter().map(range).all(|it| it.end <= new.start || new.end <= it.start));
            held.push(part);
            if held.len() > 80 {
                pool.free(&held.swap_remove(step * 7919 % 80));
            }
        }
        assert!(pages.len() < 24, "{} pages", pages.len());
        assert!(Mapping::new(pages.len() * PAGE_BYTES).is_none());
        held.into_iter().for_each(|part| pool.free(&part));
        for _ in 0..IDLE_TICKS_MAX {
            assert!(pages.iter().all(|page| page.strong_count() == 1));
            pool.tick();
        }
        assert!(pages.iter().all(|page| page.strong_count() == 0));
    }
}
