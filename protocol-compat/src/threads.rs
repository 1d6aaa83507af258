//! Starts the threads of a node, for every crate. `clippy.toml` forbids other ways.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::thread::{Builder, JoinHandle};

/// Starts a named thread. A panic that reaches its top aborts the process, because other threads
/// would wait for its work for ever.
///
/// # Errors
/// The operating system provides no thread.
#[allow(clippy::disallowed_methods, reason = "this function is the replacement")]
pub fn spawn(
    name: &str,
    stack_bytes: Option<usize>,
    run: impl FnOnce() + Send + 'static,
) -> io::Result<JoinHandle<()>> {
    let run: Box<dyn FnOnce() + Send> = Box::new(run);
    let builder =
        stack_bytes.into_iter().fold(Builder::new().name(name.to_owned()), Builder::stack_size);
    builder.spawn(move || {
        if catch_unwind(AssertUnwindSafe(run)).is_err() {
            std::process::abort();
        }
    })
}
