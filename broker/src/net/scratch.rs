//! A buffer of the thread, through which TLS records and small requests pass.

use std::cell::RefCell;

/// Bytes that are encrypted or decrypted in one step. They stay in the CPU's cache.
pub(super) const STEP_BYTES: usize = 128 << 10;
/// rustls copies plaintext to just after a record's header. AMD's Zen 3 copies 16 times more slowly
/// if the destination's offset in its page is a few bytes above the source's.
const SCRATCH_OFFSET: usize = 2048;

thread_local! {
    static SCRATCH: RefCell<Box<[u8]>> = RefCell::new(vec![0; SCRATCH_OFFSET + STEP_BYTES].into());
}

/// Lends the thread's buffer of [`STEP_BYTES`].
pub(super) fn with_scratch<R>(run: impl FnOnce(&mut [u8]) -> R) -> R {
    SCRATCH.with_borrow_mut(|scratch| run(&mut scratch[SCRATCH_OFFSET..]))
}
