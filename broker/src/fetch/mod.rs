//! Fetch: sessions, reads on any core, and the limits of a response.
//!
//! ```text
//!   incremental.rs, session.rs   which partitions a request visits
//!   long_poll.rs                 how long it waits
//!   gather.rs, budget.rs         which cores it asks, and for how many bytes
//!   visit.rs, push.rs            what a partition's core does
//! ```

pub mod assemble;
mod budget;
pub mod closest;
pub(crate) mod gather;
pub(crate) mod incremental;
pub mod long_poll;
pub mod messages;
pub(crate) mod offsets;
pub(crate) mod push;
pub mod read;
pub(crate) mod remote_offsets;
pub mod session;
mod visit;
