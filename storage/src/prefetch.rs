//! Asks the CPU to load memory before it is needed.
//!
//! With many partitions, most of the time of a small append is spent waiting for cache misses, one
//! after another. Prefetches for a group of partitions overlap those waits.

use std::collections::VecDeque;

const LINE_BYTES: usize = 64;

/// Starts to load the cache line at an address, which need not be valid.
#[inline]
#[allow(unsafe_code, reason = "a prefetch has no safe form")]
pub(crate) fn line<T>(address: *const T) {
    // SAFETY: a prefetch never faults and changes no state that a program can observe. Every
    // x86-64 CPU has the instruction.
    #[cfg(target_arch = "x86_64")]
    unsafe {
        use std::arch::x86_64::{_MM_HINT_T1, _mm_prefetch};
        _mm_prefetch::<_MM_HINT_T1>(address.cast());
    }
    #[cfg(not(target_arch = "x86_64"))]
    let _ = address;
}

/// Starts to load all of a value, and the reference counts that may precede it.
#[inline]
pub fn value<T>(value: &T) {
    let start = std::ptr::from_ref(value).cast::<u8>();
    line(start.wrapping_sub(2 * size_of::<usize>()));
    for offset in (0..size_of::<T>() + LINE_BYTES - 1).step_by(LINE_BYTES) {
        line(start.wrapping_add(offset.min(size_of::<T>().saturating_sub(1))));
    }
}

/// Starts to load the places of the next pop and the next push.
#[inline]
pub fn ends<T>(queue: &VecDeque<T>) {
    let (front, back) = queue.as_slices();
    line(front.as_ptr());
    line(if back.is_empty() { front } else { back }.as_ptr_range().end);
}
