//! A member of a classic consumer group, as Java's consumer is one: it joins, leads where it is told to, beats and commits. The parts
//! are given out by the rule that Java's consumers prefer, `range`: each topic's partitions in a row to members by their ids.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    GroupId, HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    SyncGroupRequest,
};
use kafka_protocol::protocol::StrBytes;
use kelda_client::admin::{Cluster, Committed, Committer, Place, assigned, failed, subscribed};
use kelda_client::client::text;
use kelda_client::connect::Connect;
use kelda_client::error::CliError;
use protocol_compat::ErrorCode;

const SESSION_MS: i32 = 45_000;
/// Others have this long to join again.
const REBALANCE_MS: i32 = 45_000;
const BEAT: Duration = Duration::from_secs(3);

/// One consumer of a group.
pub(crate) struct Membership {
    cluster: Cluster,
    group: String,
    /// What it reads.
    topics: BTreeSet<String>,
    /// As the leader: what the whole group reads, and the partitions that it has given out.
    shared: (BTreeSet<String>, BTreeSet<Place>),
    id: StrBytes,
    generation: i32,
    beaten: Instant,
}

impl Membership {
    /// Someone who is to join a group.
    pub(crate) fn new(connect: &Connect, group: &str) -> Result<Self, CliError> {
        Ok(Self {
            cluster: Cluster::connect(connect)?,
            group: group.to_owned(),
            topics: BTreeSet::new(),
            shared: Default::default(),
            id: text(""),
            generation: -1,
            beaten: Instant::now(),
        })
    }

    /// Whether topics came, went or grew since it joined.
    pub(crate) fn is_outdated(&mut self, topics: &BTreeSet<String>) -> Result<bool, CliError> {
        Ok(*topics != self.topics || self.cluster.places(&self.shared.0)? != self.shared.1)
    }

    /// Joins to read these topics, again where it has before; gives its part.
    pub(crate) fn join(&mut self, topics: BTreeSet<String>) -> Result<BTreeSet<Place>, CliError> {
        self.topics = topics;
        let group = GroupId(text(&self.group));
        loop {
            let protocol = JoinGroupRequestProtocol::default()
                .with_name(text("range"))
                .with_metadata(subscription(&self.topics));
            let join = JoinGroupRequest::default()
                .with_group_id(group.clone())
                .with_session_timeout_ms(SESSION_MS)
                .with_rebalance_timeout_ms(REBALANCE_MS)
                .with_member_id(self.id.clone())
                .with_protocol_type(text("consumer"))
                .with_protocols(vec![protocol]);
            let joined = self.cluster.ask(&self.group, &join, 7, |answer| answer.error_code)?;
            match ErrorCode::from_code(joined.error_code) {
                Some(ErrorCode::None) => {}
                Some(ErrorCode::MemberIdRequired) => {
                    self.id = joined.member_id;
                    continue;
                }
                Some(ErrorCode::UnknownMemberId) => {
                    self.id = text("");
                    continue;
                }
                _ => return Err(failed(&self.group, joined.error_code, None)),
            }
            self.id.clone_from(&joined.member_id);
            self.generation = joined.generation_id;
            self.shared = Default::default();
            let parts = if joined.leader == self.id { self.share(&joined)? } else { Vec::new() };
            let sync = SyncGroupRequest::default()
                .with_group_id(group.clone())
                .with_generation_id(self.generation)
                .with_member_id(self.id.clone())
                .with_assignments(parts);
            let synced = self.cluster.ask(&self.group, &sync, 4, |answer| answer.error_code)?;
            self.beaten = Instant::now();
            match ErrorCode::from_code(synced.error_code) {
                Some(ErrorCode::None) => return Ok(assigned(&synced.assignment)),
                Some(
                    ErrorCode::RebalanceInProgress
                    | ErrorCode::IllegalGeneration
                    | ErrorCode::UnknownMemberId,
                ) => {}
                _ => return Err(failed(&self.group, synced.error_code, None)),
            }
        }
    }

    /// What each member gets, if this one leads.
    fn share(
        &mut self,
        joined: &JoinGroupResponse,
    ) -> Result<Vec<SyncGroupRequestAssignment>, CliError> {
        let members: BTreeMap<StrBytes, BTreeSet<String>> = joined
            .members
            .iter()
            .map(|member| {
                (member.member_id.clone(), subscribed(&member.metadata).unwrap_or_default())
            })
            .collect();
        let topics = members.values().flatten().cloned().collect();
        let places = self.cluster.places(&topics)?;
        self.shared = (topics, places);
        let parts = range(&members, &self.shared.1).into_iter().map(|(id, part)| {
            SyncGroupRequestAssignment::default()
                .with_member_id(id)
                .with_assignment(assignment(&part))
        });
        Ok(parts.collect())
    }

    /// Says that it is there, where it is time to; whether it has to join again.
    pub(crate) fn beat(&mut self) -> Result<bool, CliError> {
        if self.beaten.elapsed() < BEAT {
            return Ok(false);
        }
        let beat = HeartbeatRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone());
        let answer = self.cluster.ask(&self.group, &beat, 4, |answer| answer.error_code)?;
        self.beaten = Instant::now();
        Ok(answer.error_code != 0)
    }

    /// Where the group stands.
    /// Returns whether the coordinator accepted the offsets.
    pub(crate) fn committed(&mut self) -> Result<BTreeMap<Place, i64>, CliError> {
        self.cluster.offsets(&self.group)
    }

    /// Commits for its generation; nothing where another has begun, whose members read these records again.
    pub(crate) fn commit(
        &mut self,
        offsets: &BTreeMap<Place, Committed>,
    ) -> Result<bool, CliError> {
        let committer = Committer { member: self.id.clone(), generation: self.generation };
        let rejected = self.cluster.commit(&self.group, &committer, offsets)?;
        if let Some((_, reason)) = rejected.first() {
            errln!("kelda: the offset commit failed with {reason}; the group may repeat records");
        }
        Ok(rejected.is_empty())
    }

    /// Leaves, so that others have its part at once.
    pub(crate) fn leave(mut self) -> Result<(), CliError> {
        let member = MemberIdentity::default().with_member_id(self.id);
        let leave = LeaveGroupRequest::default()
            .with_group_id(GroupId(text(&self.group)))
            .with_members(vec![member]);
        self.cluster.ask(&self.group, &leave, 4, |answer| answer.error_code).map(drop)
    }
}

/// Gives out each topic's partitions in a row to those who read it, by their ids.
fn range(
    members: &BTreeMap<StrBytes, BTreeSet<String>>,
    places: &BTreeSet<Place>,
) -> BTreeMap<StrBytes, BTreeSet<Place>> {
    let mut parts: BTreeMap<_, BTreeSet<Place>> =
        members.keys().map(|id| (id.clone(), BTreeSet::new())).collect();
    let topics: BTreeSet<&String> = members.values().flatten().collect();
    for topic in topics {
        let mut own = places.iter().filter(|(name, _)| name == topic);
        let readers: Vec<_> = members.iter().filter(|(_, topics)| topics.contains(topic)).collect();
        let count = own.clone().count();
        for (at, (id, _)) in readers.iter().enumerate() {
            // The first ones have one more where it does not come out even.
            let size = count / readers.len() + usize::from(at < count % readers.len());
            parts.entry((*id).clone()).or_default().extend(own.by_ref().take(size).cloned());
        }
    }
    parts
}

fn put_text(out: &mut BytesMut, text: &str) {
    out.put_u16(u16::try_from(text.len()).unwrap_or_default());
    out.put_slice(text.as_bytes());
}

fn put_count(out: &mut BytesMut, count: usize) {
    out.put_i32(i32::try_from(count).unwrap_or_default());
}

/// What a member says of itself: version, topics, no data of a user's.
fn subscription(topics: &BTreeSet<String>) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(0);
    put_count(&mut out, topics.len());
    topics.iter().for_each(|topic| put_text(&mut out, topic));
    out.put_i32(-1);
    out.freeze()
}

/// What the leader says of a member's part: version, topics with their partitions, no data of a user's.
fn assignment(part: &BTreeSet<Place>) -> Bytes {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for (topic, index) in part {
        topics.entry(topic).or_default().push(*index);
    }
    let mut out = BytesMut::new();
    out.put_i16(0);
    put_count(&mut out, topics.len());
    for (topic, indexes) in topics {
        put_text(&mut out, topic);
        put_count(&mut out, indexes.len());
        indexes.into_iter().for_each(|index| out.put_i32(index));
    }
    out.put_i32(-1);
    out.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_members_say_is_understood() {
        let topics = BTreeSet::from(["a".to_owned(), "b".to_owned()]);
        assert_eq!(subscribed(&subscription(&topics)), Some(topics));
        let part = BTreeSet::from([("a".to_owned(), 0), ("a".to_owned(), 2), ("b".to_owned(), 1)]);
        assert_eq!(assigned(&assignment(&part)), part);
    }

    #[test]
    fn partitions_go_in_a_row_to_those_who_read_the_topic() {
        let members = BTreeMap::from([
            (text("m1"), BTreeSet::from(["a".to_owned()])),
            (text("m2"), BTreeSet::from(["a".to_owned(), "b".to_owned()])),
        ]);
        let places = (0..3).map(|index| ("a".to_owned(), index)).chain([("b".to_owned(), 0)]);
        let parts = range(&members, &places.collect());
        let part = |id| parts[&text(id)].iter().map(|(topic, index)| format!("{topic}{index}"));
        assert_eq!(part("m1").collect::<Vec<_>>(), ["a0", "a1"]);
        assert_eq!(part("m2").collect::<Vec<_>>(), ["a2", "b0"]);
    }
}
