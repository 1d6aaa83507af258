//! The process's memory.
#![allow(
    unsafe_code,
    reason = "an allocator has no safe interface, and prctl must be called before it starts"
)]

use std::alloc::{GlobalAlloc, Layout};

use mimalloc::MiMalloc;

// SAFETY: mimalloc is linked as the global allocator. It declares these functions with these
// signatures, and any thread may call them.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut u8;
    safe fn mi_collect(force: bool);
}

/// mimalloc. Its crate sends every allocation through the slower path for large alignments.
pub(crate) struct Allocator;

// SAFETY: all blocks are mimalloc's, which aligns each at least as a pointer. It frees and resizes a
// block whichever of its functions has allocated it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() {
            return mi_malloc(layout.size());
        }
        // SAFETY: here and below, the caller upholds the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: see `alloc`.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: see `alloc`.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: see `alloc`.
        unsafe { MiMalloc.realloc(block, layout, size) }
    }
}

/// The C library runs it before every other code of the program: the allocator takes its arena before `main`.
#[used]
// SAFETY: the function is of the type that the section holds, and uses nothing that is not there yet.
#[unsafe(link_section = ".preinit_array")]
static FIRST: extern "C" fn() = without_huge_pages;

/// Keeps the kernel from backing the allocator's arena with huge pages: each touched corner of it would take two megabytes.
///
/// An idle broker has 1.6 MB of anonymous memory so, and 4.9 MB when this is called in `main`; without huge pages in the
/// allocator at all records per CPU-second were the same within the noise (four runs). A kernel that refuses is no harm, nor
/// is a C library that does not know the section.
extern "C" fn without_huge_pages() {
    let (on, unused): (libc::c_ulong, libc::c_ulong) = (1, 0);
    // SAFETY: this option takes numbers and touches no memory of ours.
    let _ = unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, on, unused, unused, unused) };
}

/// Returns the allocator's free memory to the operating system.
pub(crate) fn purge() {
    mi_collect(true);
}
