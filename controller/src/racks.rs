//! The rules that count racks (docs/self-healing.md#racks).

use protocol_compat::ids::BrokerId;

use crate::image::MetadataImage;

/// The topic and broker config with the number of racks that an ISR must span.
pub const MIN_INSYNC_RACKS: &str = "kelda.min.insync.racks";
/// The topic and broker config with the rack whose replicas come first.
pub const LEADER_RACK: &str = "kelda.leader.rack";

/// The brokers that fail together. A broker without a rack is a zone of its own.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Zone<'a>(Result<&'a str, BrokerId>);

impl<'a> Zone<'a> {
    /// The zone of a broker with this `broker.rack`.
    #[must_use]
    pub fn new(id: BrokerId, rack: Option<&'a str>) -> Self {
        Self(rack.ok_or(id))
    }

    /// The zone with which a broker is registered. Without a registration, it is a zone of its own.
    #[must_use]
    pub fn of(image: &'a MetadataImage, id: BrokerId) -> Self {
        Self::new(id, image.broker(id).and_then(|it| it.rack.as_deref()))
    }
}

/// The number of zones that the ISR of one partition must span. Any ISR meets the default.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct MinRacks(Option<Box<Spread>>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Spread {
    needed: u32,
    /// Each replica, with a bit for its zone.
    zones: Vec<(BrokerId, u64)>,
}

impl Spread {
    fn count(&self, ids: impl Iterator<Item = BrokerId>) -> u32 {
        let bit = |id| self.zones.iter().find(|it| it.0 == id).map_or(0, |it| it.1);
        ids.fold(0, |bits, id| bits | bit(id)).count_ones()
    }
}

impl MinRacks {
    /// Applies [`MIN_INSYNC_RACKS`] to a partition. It needs no more zones than its replicas span without
    /// the `transient` ones, so that a reassignment into a further rack stops no write. `zone` is `None`
    /// for a broker that is not registered, which counts for no zone.
    pub fn new<'a>(
        setting: u32,
        (replicas, transient): (&[BrokerId], &[BrokerId]),
        zone: impl Fn(BrokerId) -> Option<Zone<'a>>,
    ) -> Self {
        if setting <= 1 {
            return Self::default();
        }
        let all = Vec::from_iter(replicas.iter().map(|id| zone(*id)));
        let bit = |own: &Option<Zone<'_>>| {
            u64::from(own.is_some()) << all.iter().take(63).take_while(|it| *it != own).count()
        };
        let zones = replicas.iter().copied().zip(all.iter().map(bit)).collect();
        let mut spread = Spread { needed: setting, zones };
        let lasting = replicas.iter().copied().filter(|id| !transient.contains(id));
        spread.needed = setting.min(spread.count(lasting));
        Self((spread.needed > 1).then(|| Box::new(spread)))
    }

    /// As [`Self::new`], with the registrations of an image.
    #[must_use]
    pub fn of(image: &MetadataImage, setting: u32, replicas: (&[BrokerId], &[BrokerId])) -> Self {
        Self::new(setting, replicas, |id| Some(Zone::new(id, image.broker(id)?.rack.as_deref())))
    }

    /// Whether these replicas span enough zones.
    #[inline]
    pub fn is_met_by(&self, members: impl IntoIterator<Item = BrokerId>) -> bool {
        self.0.as_ref().is_none_or(|it| it.count(members.into_iter()) >= it.needed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_isr_needs_as_many_zones_as_the_setting_and_the_lasting_replicas_allow() {
        let ids = |ids: &[i32]| Vec::from_iter(ids.iter().copied().map(BrokerId));
        let racks = [Some("a"), Some("a"), Some("b"), None, None];
        let zone = |id: BrokerId| Some(Zone::new(id, *racks.get(id.0 as usize)?));
        for (setting, replicas, transient, isr, expected) in [
            (1, &[0, 1, 2][..], &[][..], &[0][..], true),
            (2, &[0, 1, 2], &[], &[0, 1], false),
            (2, &[0, 1, 2], &[], &[1, 2], true),
            (3, &[0, 1, 2], &[], &[1, 2], true),
            (2, &[0, 1], &[], &[0], true),
            (2, &[0, 1, 2], &[2], &[0, 1], true),
            (2, &[3, 4], &[], &[3], false),
            (2, &[0, 1, 9], &[], &[0, 1], true),
        ] {
            let min = MinRacks::new(setting, (&ids(replicas), &ids(transient)), zone);
            assert_eq!(min.is_met_by(ids(isr)), expected, "{setting}, {replicas:?}, {isr:?}");
        }
    }
}
