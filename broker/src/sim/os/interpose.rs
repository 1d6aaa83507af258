//! Overrides the C library's clock and entropy functions in the test binary.
//!
//! On the simulation's thread this makes `Instant`, `SystemTime`, hash table order, uuids and
//! `select!` depend on the seed alone. Other threads get the system's results.
#![allow(unsafe_code, reason = "the functions replace symbols of the C library")]

use std::cell::Cell;
use std::time::Duration;

use crate::sim::random;

/// What every clock shows when a run starts.
const START: Duration = Duration::from_secs(1_800_000_000);

thread_local! {
    /// Simulated time since the start; `None` outside a simulation.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
    static WALL_CLOCK_SKEW_MS: Cell<i64> = const { Cell::new(0) };
}

/// Sets the clocks of this thread, which is simulated from the first call.
pub(super) fn set_clocks(elapsed: Duration, wall_clock_skew_ms: i64) {
    ELAPSED.set(Some(elapsed));
    WALL_CLOCK_SKEW_MS.set(wall_clock_skew_ms);
}

pub(super) fn is_simulated() -> bool {
    ELAPSED.get().is_some()
}

pub(in crate::sim) fn elapsed() -> Duration {
    ELAPSED.get().unwrap_or_default()
}

/// Exits without running the destructors of thread-local values, which hold the whole cluster.
pub(in crate::sim) fn exit(code: i32) -> ! {
    // SAFETY: `_exit` has no preconditions.
    unsafe { libc::_exit(code) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(
    clock: libc::clockid_t,
    out: *mut libc::timespec,
) -> libc::c_int {
    let Some(elapsed) = ELAPSED.get() else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, out) } as libc::c_int;
    };
    let skew_ms = if clock == libc::CLOCK_REALTIME { WALL_CLOCK_SKEW_MS.get() } else { 0 };
    let ms = (START + elapsed).as_millis() as i64 + skew_ms;
    // SAFETY: the caller passes a writable `timespec`.
    unsafe { out.write(libc::timespec { tv_sec: ms / 1000, tv_nsec: ms % 1000 * 1_000_000 }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut u8, len: usize, flags: libc::c_uint) -> isize {
    if !is_simulated() {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_getrandom, out, len, flags) } as isize;
    }
    for index in 0..len {
        // SAFETY: the caller passes `len` writable bytes.
        unsafe { out.add(index).write(random::next() as u8) };
    }
    len.cast_signed()
}
