//! Fetch: sessions, reads on any core, and the limits of a response.
//!
//! ```text
//!   incremental.rs, session.rs   which partitions a request visits
//!   long_poll.rs                 how long it waits
//!   gather.rs, budget.rs         which cores it asks, and for how many bytes
//!   visit.rs, push.rs            what a partition's core does
//! ```

pub(crate) mod assemble;
mod budget;
pub(crate) mod closest;
pub(crate) mod gather;
pub(crate) mod incremental;
pub(crate) mod long_poll;
pub(crate) mod messages;
pub(crate) mod offsets;
pub(crate) mod push;
pub(crate) mod read;
pub(crate) mod remote_offsets;
pub(crate) mod session;
mod visit;
