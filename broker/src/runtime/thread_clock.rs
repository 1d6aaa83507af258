//! The CPU time of a thread, which any other thread can read.
#![allow(unsafe_code, reason = "rustix has only the clock of the calling thread")]

use std::time::Duration;

#[derive(Clone, Copy, Debug)]
pub(crate) struct ThreadClock(libc::clockid_t);

impl ThreadClock {
    pub(crate) fn current() -> Option<Self> {
        let mut id = 0;
        // SAFETY: the calling thread exists, and `id` is writable.
        let error = unsafe { libc::pthread_getcpuclockid(libc::pthread_self(), &raw mut id) };
        (error == 0).then_some(Self(id))
    }

    /// `None` once the thread has ended.
    pub(crate) fn read(self) -> Option<Duration> {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is writable, and the kernel rejects the id of a thread that has ended.
        let status = unsafe { libc::clock_gettime(self.0, &raw mut time) };
        let time = Duration::new(time.tv_sec.try_into().ok()?, time.tv_nsec.try_into().ok()?);
        (status == 0).then_some(time)
    }
}
