//! A callback that runs each time this thread's event loop returns from `epoll`.

use std::cell::OnceCell;

thread_local! {
    static CALLBACK: OnceCell<Box<dyn Fn()>> = const { OnceCell::new() };
}

/// Sets the callback of this thread, which has at most one.
pub(crate) fn on_unpark(callback: impl Fn() + 'static) {
    let is_first = CALLBACK.with(|it| it.set(Box::new(callback)).is_ok());
    debug_assert!(is_first, "the thread has a callback already");
}

pub(super) fn unparked() {
    CALLBACK.with(|it| it.get().map(|callback| callback()));
}
