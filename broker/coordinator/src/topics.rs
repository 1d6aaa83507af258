//! The internal topics that hold coordinator state.

use protocol_compat::system_topics;

/// The topic of the group coordinators.
pub const OFFSETS_TOPIC: &str = system_topics::OFFSETS.name;

/// The topic of the share coordinators.
pub const SHARE_STATE_TOPIC: &str = system_topics::SHARE_STATE.name;

/// The topic of the transaction coordinators.
pub const TRANSACTION_TOPIC: &str = system_topics::TRANSACTIONS.name;

/// Whether a topic belongs to the brokers and not to clients.
#[must_use]
pub fn is_internal(topic: &str) -> bool {
    system_topics::rules(topic).is_internal
}
