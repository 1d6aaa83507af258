//! The process's memory.
#![allow(
    unsafe_code,
    reason = "an allocator is unsafe to implement, and prctl must run before it starts"
)]

use std::alloc::{GlobalAlloc, Layout};
use std::ffi::c_void;

use mimalloc::MiMalloc;

// SAFETY: mimalloc is linked as the global allocator. It declares these functions with these
// signatures, and any thread may call them.
unsafe extern "C" {
    safe fn mi_malloc(size: usize) -> *mut c_void;
    safe fn mi_collect(force: bool);
}

/// [`MiMalloc`], which skips its slower aligned path for the alignment that every block has.
pub(crate) struct Allocator;

// SAFETY: every block of `mi_malloc` is aligned to a word, and mimalloc frees and resizes a block
// regardless of the function that allocated it.
unsafe impl GlobalAlloc for Allocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        if layout.align() <= align_of::<usize>() {
            return mi_malloc(layout.size()).cast();
        }
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        // SAFETY: the caller keeps the same contract.
        unsafe { MiMalloc.dealloc(block, layout) }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        // SAFETY: the caller keeps the same contract.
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
