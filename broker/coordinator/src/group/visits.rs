//! Counts how often requests look at members, so that tests can check their cost exactly.

#[cfg(test)]
thread_local! {
    static VISITS: std::cell::Cell<usize> = const { std::cell::Cell::new(0) };
}

/// Does nothing outside tests.
pub(super) fn count() {
    #[cfg(test)]
    VISITS.set(VISITS.get() + 1);
}

#[cfg(test)]
pub(super) fn during(run: impl FnOnce()) -> usize {
    let before = VISITS.get();
    run();
    VISITS.get() - before
}
