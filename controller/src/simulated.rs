//! Replaces the wall clock and the source of random ids on one thread, for simulations.

use std::cell::Cell;

/// The inputs of a controller that come from neither its file system nor tokio's clock.
#[derive(Clone, Copy)]
pub(crate) struct Sources {
    pub(crate) wall_clock_ms: fn() -> i64,
    pub(crate) random: fn() -> u64,
}

thread_local! {
    static SOURCES: Cell<Option<Sources>> = const { Cell::new(None) };
}

/// Makes this crate read the wall clock (milliseconds since the Unix epoch) and random bits from
/// the given functions whenever it runs on the calling thread.
pub fn simulate(wall_clock_ms: fn() -> i64, random: fn() -> u64) {
    SOURCES.set(Some(Sources { wall_clock_ms, random }));
}

pub(crate) fn sources() -> Option<Sources> {
    SOURCES.get()
}
