//! The table of facts about brokers (docs/self-healing.md). [`crate::ranking`] turns it into decisions.
//!
//! Each broker reports what it observes in its heartbeats. The active controller merges those
//! reports, and returns the table with each response. A Kafka controller ignores both fields.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes};
use kafka_protocol::messages::BrokerHeartbeatRequest;
use protocol_compat::ids::{BrokerEpoch, BrokerId, DirectoryId, Uuid};
use protocol_compat::private_tags;

use self::Cause::*;
use crate::image::MetadataImage;
use crate::maintenance::{demotion, is_in_maintenance};

/// The tagged field that asks for the table, and that has it in a response.
pub const TAG: i32 = private_tags::FACTS.number;
const ACCUSATIONS: i32 = private_tags::ACCUSATIONS.number;
const FULL_DIRECTORIES: i32 = private_tags::FULL_DIRECTORIES.number;

/// Why a broker or a replica is less fit than others, in the order of severity.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Cause {
    /// It copies a replica, which delays its other partitions.
    CatchingUp,
    /// As a leader, it has just lost a fetcher's connection, or its response is late.
    Missed,
    /// A reassignment removes the replica.
    Removing,
    /// It waits for a safe stop.
    Stopping,
    /// It acknowledges records much later than the other replicas.
    Slow,
    /// It has just started, and clients may not have connected again.
    Reconnecting,
    /// It is in maintenance mode.
    Maintenance,
    /// The controller has demoted it.
    Demoted,
    /// Its disk rejects producers.
    LowSpace,
    /// Its disk rejects replicated records too.
    Full,
    /// As a follower, it lacks records and sends no Fetch request.
    Silent,
    /// A new connection to it fails.
    Unreachable,
    /// It serves requests, but is fenced because it cannot reach the active controller.
    Stale,
    /// It is fenced or in controlled shutdown.
    Dead,
}

/// The causes that messages carry. The position of each is its number, so new ones go last.
const REPORTED: [Cause; 8] = [Unreachable, Slow, Full, Stopping, Stale, LowSpace, Dead, Demoted];

fn number(cause: Cause) -> u8 {
    (0..).zip(REPORTED).find(|it| it.1 == cause).map_or(u8::MAX, |it| it.0)
}

/// Where a fact holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scope {
    /// For the whole broker.
    Broker,
    /// For the replicas in one log directory.
    Directory(DirectoryId),
    /// In the view of one broker, which may be the subject itself.
    SeenBy(BrokerId),
}

/// A broker, what ails it, and where.
pub type Fact = (BrokerId, Cause, Scope);

/// What one broker has observed of an incarnation of a broker.
pub type Observation = (BrokerId, BrokerEpoch, Cause);

/// Of two brokers with the same causes, the one with the earlier facts ranks better.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Facts(pub Vec<Fact>);

impl Facts {
    /// Adds the facts that the metadata has.
    #[must_use]
    pub fn with_metadata(mut self, image: &MetadataImage) -> Self {
        for broker in image.brokers() {
            let causes = [
                is_in_maintenance(image, broker.id).then_some(Maintenance),
                demotion(image, broker.id).map(|_| Demoted),
                (!broker.is_active()).then_some(Dead),
            ];
            self.0.extend(causes.into_iter().flatten().map(|it| (broker.id, it, Scope::Broker)));
        }
        self
    }

    /// Whether a broker has this cause in any scope.
    #[must_use]
    pub fn has(&self, id: BrokerId, cause: Cause) -> bool {
        self.0.iter().any(|it| (it.0, it.1) == (id, cause))
    }

    /// The brokers that see this cause in a broker.
    pub(crate) fn witnesses(&self, id: BrokerId, cause: Cause) -> impl Iterator<Item = BrokerId> {
        self.0.iter().filter_map(move |fact| match *fact {
            (_, _, Scope::SeenBy(witness)) if (fact.0, fact.1) == (id, cause) => Some(witness),
            _ => None,
        })
    }

    /// Adds the table to the tagged fields of a response, unless it is empty.
    pub(crate) fn attach(&self, tags: &mut BTreeMap<i32, Bytes>) {
        let mut field = Vec::new();
        for (id, cause, scope) in self.0.iter().filter(|it| REPORTED.contains(&it.1)) {
            let (witness, directory) = match *scope {
                Scope::Broker => (-1, Uuid::nil()),
                Scope::Directory(directory) => (-1, directory.0),
                Scope::SeenBy(witness) => (witness.0, Uuid::nil()),
            };
            field.put_i32(id.0);
            field.put_u8(number(*cause));
            field.put_i32(witness);
            field.put_u128(directory.as_u128());
        }
        tags.extend((!field.is_empty()).then(|| (TAG, field.into())));
    }

    /// The table of a response, without the causes that this release does not know.
    #[must_use]
    pub fn read(tags: &BTreeMap<i32, Bytes>) -> Self {
        let read = |mut bytes: &[u8]| {
            let (id, cause) = (bytes.get_i32(), REPORTED.get(usize::from(bytes.get_u8()))?);
            let scope = match (bytes.get_i32(), bytes.get_u128()) {
                (-1, 0) => Scope::Broker,
                (-1, directory) => Scope::Directory(DirectoryId(Uuid::from_u128(directory))),
                (witness, _) => Scope::SeenBy(BrokerId(witness)),
            };
            Some((BrokerId(id), *cause, scope))
        };
        Self(entries(tags, TAG, 25).filter_map(read).collect())
    }

    /// The facts of a heartbeat that concern the registered incarnations.
    pub(crate) fn of_heartbeat(request: &BrokerHeartbeatRequest, image: &MetadataImage) -> Self {
        let (sender, tags) = (BrokerId(request.broker_id.0), &request.unknown_tagged_fields);
        let directory = |mut id: &[u8]| DirectoryId(Uuid::from_u128(id.get_u128()));
        let low = || entries(tags, FULL_DIRECTORIES, 16).map(directory).map(Scope::Directory);
        let mut facts = Vec::from_iter(low().map(|scope| (sender, LowSpace, scope)));
        for mut bytes in entries(tags, ACCUSATIONS, 13) {
            let (id, epoch) = (BrokerId(bytes.get_i32()), BrokerEpoch(bytes.get_i64()));
            let is_current = image.broker(id).is_some_and(|it| it.epoch == epoch);
            match REPORTED.get(usize::from(bytes.get_u8())).filter(|_| is_current) {
                Some(Full) => facts.extend(low().map(|scope| (id, Full, scope))),
                Some(&it @ (Stopping | Stale)) => facts.push((id, it, Scope::Broker)),
                Some(&it @ (Unreachable | Slow)) => facts.push((id, it, Scope::SeenBy(sender))),
                _ => {}
            }
        }
        Self(facts)
    }
}

/// Adds a broker's observations and its log directories with low space to its heartbeat.
pub fn report(request: &mut BrokerHeartbeatRequest, observed: &[Observation], low: &[DirectoryId]) {
    let mut accusations = Vec::new();
    for (id, epoch, cause) in observed.iter().filter(|it| REPORTED.contains(&it.2)) {
        accusations.put_i32(id.0);
        accusations.put_i64(epoch.0);
        accusations.put_u8(number(*cause));
    }
    let directories = Vec::from_iter(low.iter().flat_map(|id| id.0.into_bytes()));
    let fields = [(ACCUSATIONS, accusations), (FULL_DIRECTORIES, directories)];
    let fields = fields.into_iter().filter(|(_, field)| !field.is_empty());
    request.unknown_tagged_fields.extend(fields.map(|(tag, field)| (tag, field.into())));
}

fn entries(tags: &BTreeMap<i32, Bytes>, tag: i32, size: usize) -> impl Iterator<Item = &[u8]> {
    tags.get(&tag).into_iter().flat_map(move |field| field.chunks_exact(size))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::decide::testkit::{Bed, directory};

    #[test]
    fn the_table_is_read_as_it_was_written() {
        let scopes = [Scope::Broker, Scope::Directory(directory(1)), Scope::SeenBy(BrokerId(0))];
        let all = REPORTED.into_iter().flat_map(|it| scopes.map(|scope| (BrokerId(7), it, scope)));
        let (facts, mut tags) = (Facts(all.collect()), BTreeMap::new());
        facts.attach(&mut tags);
        assert_eq!(Facts::read(&tags), facts);
    }

    #[test]
    fn a_heartbeat_reports_only_the_registered_incarnations() {
        let ([one, two], mut bed) = ([1, 2].map(BrokerId), Bed::new());
        bed.brokers(&[1, 2]);
        let observed = [(two, 0, Slow), (two, 9, Unreachable), (one, 0, Full)];
        let mut request = BrokerHeartbeatRequest::default().with_broker_id(1.into());
        report(&mut request, &observed.map(|it| (it.0, BrokerEpoch(it.1), it.2)), &[directory(1)]);
        // Release 0.5.0 reads these bytes.
        let released = [0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 0, 1];
        assert!(request.unknown_tagged_fields[&ACCUSATIONS].starts_with(&released));
        let disk = Scope::Directory(directory(1));
        assert_eq!(
            Facts::of_heartbeat(&request, bed.image()).0,
            [(one, LowSpace, disk), (two, Slow, Scope::SeenBy(one)), (one, Full, disk)]
        );
    }
}
