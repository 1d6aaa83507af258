//! The internal topics that hold coordinator state.

/// The topic of the group coordinators.
pub const OFFSETS_TOPIC: &str = "__consumer_offsets";

/// The topic of the share coordinators.
pub const SHARE_STATE_TOPIC: &str = "__share_group_state";

/// The topic of the transaction coordinators.
pub const TRANSACTION_TOPIC: &str = "__transaction_state";

/// Topics that belong to the brokers.
const INTERNAL: [&str; 3] = [OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_STATE_TOPIC];

/// Whether a topic belongs to the brokers and not to clients.
#[must_use]
pub fn is_internal(topic: &str) -> bool {
    INTERNAL.contains(&topic)
}
