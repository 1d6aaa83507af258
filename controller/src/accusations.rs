//! What a broker reports about brokers that should not lead (docs/self-healing.md).
//!
//! The reports are a tagged field of BrokerHeartbeat, which a Kafka controller ignores.

use bytes::{Buf, BufMut, BytesMut};
use kafka_protocol::messages::BrokerHeartbeatRequest;
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use protocol_compat::private_tags;

const TAG: i32 = private_tags::ACCUSATIONS.number;
const ACCUSATION_BYTES: usize = 13;

/// Why a broker should not lead.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Reason {
    /// A new connection to its inter-broker listener fails.
    Unreachable = 0,
    /// Its replicas acknowledge much later than the others. A broker may say this of itself.
    Slow = 1,
}

/// An incarnation of a broker, and why it should not lead.
pub type Accusation = (BrokerId, BrokerEpoch, Reason);

/// Adds accusations to a heartbeat. They replace those of the previous heartbeat.
pub fn attach(request: &mut BrokerHeartbeatRequest, accusations: &[Accusation]) {
    if accusations.is_empty() {
        return;
    }
    let mut out = BytesMut::with_capacity(accusations.len() * ACCUSATION_BYTES);
    for (id, epoch, reason) in accusations {
        out.put_i32(id.0);
        out.put_i64(epoch.0);
        out.put_u8(*reason as u8);
    }
    request.unknown_tagged_fields.insert(TAG, out.freeze());
}

/// The accusations of a heartbeat, without those that this release cannot read.
pub(crate) fn read(request: &BrokerHeartbeatRequest) -> impl Iterator<Item = Accusation> {
    let read = |mut bytes: &[u8]| {
        let (id, epoch) = (BrokerId(bytes.get_i32()), BrokerEpoch(bytes.get_i64()));
        Some((id, epoch, *[Reason::Unreachable, Reason::Slow].get(usize::from(bytes.get_u8()))?))
    };
    let field = request.unknown_tagged_fields.get(&TAG);
    field.into_iter().flat_map(|field| field.chunks_exact(ACCUSATION_BYTES)).filter_map(read)
}
