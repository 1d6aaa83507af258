//! The version that commands and the log show to people.
//!
//! Only the binary knows its commit, so that a new commit recompiles no library. Requests, metrics
//! and package names have the plain version.

use std::sync::OnceLock;

static OF_BUILD: OnceLock<&'static str> = OnceLock::new();

/// Sets the version of this process. Only the first call has an effect.
pub fn set(version: &'static str) {
    OF_BUILD.get_or_init(|| version);
}

/// The version of this process, such as `0.5.0` or `0.5.0+1a2b3c4d`.
#[must_use]
pub fn get() -> &'static str {
    OF_BUILD.get().copied().unwrap_or(env!("CARGO_PKG_VERSION"))
}
