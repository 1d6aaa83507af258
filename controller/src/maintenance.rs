//! Maintenance mode: a broker keeps its replicas, but leads a partition only if no other can.
//!
//! The mode is an ordinary dynamic broker config. Replica lists do not change, so the broker is the
//! preferred leader again as soon as the config is removed. A demotion has the
//! same effect through a config of its own.

use protocol_compat::ids::BrokerId;

use crate::image::{ConfigResource, MetadataImage};

/// The per-broker config that enables maintenance mode.
pub const MAINTENANCE: &str = "kelda.maintenance";

/// The per-broker config in which the controller records why it has demoted the broker.
pub const DEMOTED: &str = "kelda.demoted";

/// The evidence for a broker's demotion, while that lasts.
#[must_use]
pub fn demotion(image: &MetadataImage, id: BrokerId) -> Option<&str> {
    image.configs().get(&ConfigResource::broker(id), DEMOTED).map(|it| &**it)
}

/// Whether a broker is in maintenance mode.
#[must_use]
pub fn is_in_maintenance(image: &MetadataImage, id: BrokerId) -> bool {
    let value = image.configs().get(&ConfigResource::broker(id), MAINTENANCE);
    value.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
}

#[cfg(test)]
mod tests {
    use kafka_protocol::messages::alter_partition_reassignments_request::{
        ReassignablePartition, ReassignableTopic,
    };
    use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, TopicName};

    use super::*;
    use crate::decide::testkit::Bed;
    use crate::decide::{reassignments, text};
    use crate::image::configs::ConfigResourceKind;
    use crate::records::MetadataRecord;
    use crate::records::metadata::ConfigRecord;

    fn set(bed: &mut Bed, is_enabled: bool) {
        bed.commit(&[MetadataRecord::Config(ConfigRecord {
            resource_type: ConfigResourceKind::Broker as i8,
            resource_name: "1".to_owned(),
            name: MAINTENANCE.to_owned(),
            value: is_enabled.then(|| "true".to_owned()),
        })]);
        bed.heal(0);
    }

    fn leaders(bed: &Bed, topic: &str) -> [Option<i32>; 3] {
        [0, 1, 2].map(|index| bed.partition(topic, index).leader.map(|id| id.0))
    }

    #[test]
    fn a_reassignment_does_not_elect_a_broker_in_maintenance() {
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("t", &[&[2, 1, 3]]);
        set(&mut bed, true);
        let target = ReassignablePartition::default().with_replicas(Some(vec![1.into(), 3.into()]));
        let topic = ReassignableTopic::default()
            .with_name(TopicName(text("t")))
            .with_partitions(vec![target]);
        let request = AlterPartitionReassignmentsRequest::default()
            .with_allow_replication_factor_change(true)
            .with_topics(vec![topic]);
        bed.decide(|context, _, _| reassignments::alter(context, &request));
        assert_eq!(bed.partition("t", 0).leader, Some(BrokerId(3)));
    }

    #[test]
    fn a_broker_in_maintenance_leads_only_as_a_last_resort() {
        let assignment: &[&[i32]] = &[&[1, 3, 2], &[2, 1, 3], &[1, 2, 3]];
        let mut bed = Bed::new();
        bed.brokers(&[1, 2, 3]);
        bed.assigned("old", assignment);
        bed.set_isr("old", 2, &[1]);
        set(&mut bed, true);
        assert_eq!(leaders(&bed, "old"), [3, 2, 1].map(Some));
        bed.assigned("new", assignment);
        assert_eq!(leaders(&bed, "new"), [3, 2, 2].map(Some));
        bed.set_fenced(2, true);
        assert_eq!(leaders(&bed, "new"), [3, 3, 3].map(Some));
        set(&mut bed, false);
        assert_eq!(leaders(&bed, "new"), [1, 3, 1].map(Some));
    }
}
