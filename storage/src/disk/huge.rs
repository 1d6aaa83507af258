//! Buffers of 1 MiB in huge pages, which are physically contiguous.
//!
//! A direct transfer passes each discontiguous page to the device separately. On a virtual disk,
//! huge pages tripled the rate of direct reads: see `docs/decisions/0001`.

#![allow(unsafe_code, reason = "the allocator cannot ask for huge pages; see the SAFETY notes")]

use std::ptr::{NonNull, null_mut};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub(super) const SLOT_BYTES: usize = 1 << 20;
const PAGE_BYTES: usize = 2 * SLOT_BYTES;
/// A mapping has room to align its page. The rest of it is never touched.
const MAPPED_BYTES: usize = 2 * PAGE_BYTES;
const SPARE_SLOTS_MAX: usize = 16;

static SPARE: Mutex<Vec<Half>> = Mutex::new(Vec::new());

fn spare() -> MutexGuard<'static, Vec<Half>> {
    SPARE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the unused buffers to the operating system.
pub(crate) fn release_spare() {
    let _released = std::mem::take(&mut *spare());
}

#[derive(Debug)]
struct Mapping(NonNull<u8>);

// SAFETY: anonymous memory belongs to no thread, and only a `Slot` reads or writes it.
unsafe impl Send for Mapping {}
// SAFETY: as above.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Backs the unused page at `offset` with a huge page, or with small ones if the kernel refuses.
    ///
    /// The broker disables huge pages for its process, because they would bloat its heap. They are
    /// enabled for this one page fault, and the page stays huge afterwards.
    fn fault_huge_page(&self, offset: usize) {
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
            let page = self.0.as_ptr().add(offset);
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
        // SAFETY: this is the whole mapping, and every `Half` of it has been dropped.
        unsafe { libc::munmap(self.0.as_ptr().cast(), MAPPED_BYTES) };
    }
}

/// The sole right to [`SLOT_BYTES`] of a mapping.
#[derive(Debug)]
struct Half {
    mapping: Arc<Mapping>,
    offset: usize,
}

/// A buffer with the bytes of its previous use. It is `None` only while it is dropped.
#[derive(Debug)]
pub(super) struct Slot(Option<Half>);

impl Slot {
    /// `None` if the operating system refuses the memory.
    pub(super) fn take() -> Option<Self> {
        if let Some(half) = spare().pop() {
            return Some(Self(Some(half)));
        }
        let (access, flags) =
            (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
        // SAFETY: a new anonymous mapping overlaps nothing.
        let start = unsafe { libc::mmap(null_mut(), MAPPED_BYTES, access, flags, -1, 0) };
        let start = NonNull::new(start.cast::<u8>()).filter(|_| start != libc::MAP_FAILED)?;
        let (mapping, offset) = (Arc::new(Mapping(start)), start.align_offset(PAGE_BYTES));
        mapping.fault_huge_page(offset);
        drop(Self(Some(Half { mapping: Arc::clone(&mapping), offset: offset + SLOT_BYTES })));
        Some(Self(Some(Half { mapping, offset })))
    }

    fn bytes(&self) -> *mut [u8] {
        let Half { mapping, offset } = self.0.as_ref().expect("a slot has its half");
        std::ptr::slice_from_raw_parts_mut(mapping.0.as_ptr().wrapping_add(*offset), SLOT_BYTES)
    }
}

impl AsRef<[u8]> for Slot {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the half is mapped, initialised by the kernel, and this slot's alone.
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
        let mut spare = spare();
        if spare.len() < SPARE_SLOTS_MAX {
            spare.extend(self.0.take());
        }
    }
}
