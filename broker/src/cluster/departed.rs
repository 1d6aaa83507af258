//! Brokers that are out of service since a moment ago: Metadata responses for their topics
//! still list them.
//!
//! librdkafka forgets a broker as soon as it hears of it no more, and what it has led with it: the next leader gets none of that before a
//! timer of a second looks again. Where the broker is still named it only sees that another leads, and goes on there at once.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use controller::MetadataImage;
use protocol_compat::ids::BrokerId;

/// For how long: clients ask who leads as soon as their connection breaks.
const TOLD_FOR: Duration = Duration::from_secs(10);

/// Those that a core knows.
#[derive(Debug, Default)]
pub(crate) struct Departed(RefCell<BTreeMap<BrokerId, Instant>>);

impl Departed {
    /// Brokers may have come or gone.
    pub(crate) fn note(&self, before: &MetadataImage, after: &MetadataImage, now: Instant) {
        let mut departed = self.0.borrow_mut();
        let is_away = |id| after.broker(id).is_none_or(|it| it.fenced);
        let gone = before.brokers().filter(|broker| !broker.fenced && is_away(broker.id));
        departed.extend(gone.map(|broker| (broker.id, now)));
        departed.retain(|id, since| is_away(*id) && now.duration_since(*since) < TOLD_FOR);
    }

    /// Whether a broker was in service a moment ago.
    #[must_use]
    pub(crate) fn has(&self, id: BrokerId, now: Instant) -> bool {
        let departed = self.0.borrow();
        departed.get(&id).is_some_and(|since| now.duration_since(*since) < TOLD_FOR)
    }
}

#[cfg(test)]
mod tests {
    use controller::image::replay::Replay;
    use controller::records::MetadataRecord;
    use controller::records::metadata::{FenceBrokerRecord, RegisterBrokerRecord};
    use protocol_compat::ids::Offset;

    use super::*;
    use crate::runtime::clock::monotonic;

    /// O12.
    #[test]
    fn a_broker_that_is_out_of_service_is_told_of_for_a_moment() {
        let mut replay = Replay::default();
        let mut apply = |record| {
            replay.apply(Offset(0), &record).expect("a record that fits");
            replay.image().clone()
        };
        let registered = RegisterBrokerRecord { broker_id: 1, ..RegisterBrokerRecord::default() };
        let epoch = registered.broker_epoch;
        let before = apply(MetadataRecord::RegisterBroker(RegisterBrokerRecord {
            fenced: false,
            ..registered
        }));
        let after = apply(MetadataRecord::FenceBroker(FenceBrokerRecord { id: 1, epoch }));
        let (departed, now) = (Departed::default(), monotonic());
        let has = |at| departed.has(BrokerId(1), at);
        assert!(!has(now));
        departed.note(&before, &after, now);
        assert_eq!([has(now), has(now + TOLD_FOR)], [true, false]);
        departed.note(&after, &before, now);
        assert!(!has(now), "it is back");
    }
}
