//! A group of any protocol, and what the shard must know of each: a protocol more is a variant more, and the compiler says
//! where it has to be answered for.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Instant;

use protocol_compat::ErrorCode;

use super::api::{OffsetCommit, OffsetFetch, RequestContext};
use super::classic::ClassicGroup;
use super::consumer::ConsumerGroup;
use super::share::ShareGroup;
use super::streams::StreamsGroup;
use super::{Fx, GroupResponse};
use crate::shard::{Now, Token};

/// The protocols by which members of a group agree.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum GroupKind {
    /// JoinGroup and SyncGroup: clients assign. Also groups that only hold offsets.
    Classic,
    /// ConsumerGroupHeartbeat: the coordinator assigns (KIP-848).
    Consumer,
    /// ShareGroupHeartbeat: members read the same partitions side by side (KIP-932).
    Share,
    /// StreamsGroupHeartbeat: the coordinator assigns tasks of a topology (KIP-1071).
    Streams,
}

impl GroupKind {
    /// Kafka's name of it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Classic => "classic",
            Self::Consumer => "consumer",
            Self::Share => "share",
            Self::Streams => "streams",
        }
    }
}

/// Which committed offsets of a group may expire.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Expiry {
    /// Retention counts from the commit or, where this is later, from this time in milliseconds.
    pub since: i64,
    /// Topics that the group reads: their offsets stay.
    pub read: BTreeSet<Arc<str>>,
}

/// Which topics the members of a group read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Readers {
    /// These.
    Of(BTreeSet<Arc<str>>),
    /// Their subscriptions cannot be read: any topic may be among them.
    Unknown,
}

impl Readers {
    /// Whether a topic may be read.
    #[must_use]
    pub fn read(&self, topic: &str) -> bool {
        match self {
            Self::Of(topics) => topics.contains(topic),
            Self::Unknown => true,
        }
    }
}

/// A group.
#[derive(Debug)]
pub enum Group {
    /// Of [`GroupKind::Classic`].
    Classic(ClassicGroup),
    /// Of [`GroupKind::Consumer`].
    Consumer(ConsumerGroup),
    /// Of [`GroupKind::Share`].
    Share(ShareGroup),
    /// Of [`GroupKind::Streams`].
    Streams(StreamsGroup),
}

/// The groups of a shard, by name.
pub type Groups = BTreeMap<Arc<str>, Group>;

/// The group of this name, if it is a classic one.
#[must_use]
pub fn classic<'a>(groups: &'a Groups, id: &str) -> Option<&'a ClassicGroup> {
    match groups.get(id)? {
        Group::Classic(group) => Some(group),
        Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => None,
    }
}

/// As [`classic`].
#[must_use]
pub(crate) fn classic_mut<'a>(groups: &'a mut Groups, id: &str) -> Option<&'a mut ClassicGroup> {
    match groups.get_mut(id)? {
        Group::Classic(group) => Some(group),
        Group::Consumer(_) | Group::Share(_) | Group::Streams(_) => None,
    }
}

/// The group of this name, if it is a consumer group.
#[must_use]
pub fn consumer<'a>(groups: &'a Groups, id: &str) -> Option<&'a ConsumerGroup> {
    match groups.get(id)? {
        Group::Consumer(group) => Some(group),
        Group::Classic(_) | Group::Share(_) | Group::Streams(_) => None,
    }
}

/// As [`consumer`].
#[must_use]
pub(crate) fn consumer_mut<'a>(groups: &'a mut Groups, id: &str) -> Option<&'a mut ConsumerGroup> {
    match groups.get_mut(id)? {
        Group::Consumer(group) => Some(group),
        Group::Classic(_) | Group::Share(_) | Group::Streams(_) => None,
    }
}

/// The group of this name, if it is a share group.
pub(crate) fn share<'a>(groups: &'a Groups, id: &str) -> Option<&'a ShareGroup> {
    if let Group::Share(group) = groups.get(id)? { Some(group) } else { None }
}

/// The group of this name, if it is a share group.
#[must_use]
pub fn share_mut<'a>(groups: &'a mut Groups, id: &str) -> Option<&'a mut ShareGroup> {
    match groups.get_mut(id)? {
        Group::Share(group) => Some(group),
        Group::Classic(_) | Group::Consumer(_) | Group::Streams(_) => None,
    }
}

impl Group {
    /// Its protocol.
    #[must_use]
    pub fn kind(&self) -> GroupKind {
        match self {
            Self::Classic(_) => GroupKind::Classic,
            Self::Consumer(_) => GroupKind::Consumer,
            Self::Share(_) => GroupKind::Share,
            Self::Streams(_) => GroupKind::Streams,
        }
    }

    /// Its name.
    #[must_use]
    pub fn id(&self) -> &Arc<str> {
        match self {
            Self::Classic(group) => &group.id,
            Self::Consumer(group) => &group.id,
            Self::Share(group) => &group.id,
            Self::Streams(group) => &group.id,
        }
    }

    /// Where it stands, as Kafka spells it.
    #[must_use]
    pub fn state(&self) -> &'static str {
        match self {
            Self::Classic(group) => group.state.name(),
            Self::Consumer(group) => group.state(),
            Self::Share(group) => group.state(),
            Self::Streams(group) => group.state(),
        }
    }

    /// `consumer`, `connect`, ...; empty for a group that only holds offsets.
    #[must_use]
    pub fn protocol_type(&self) -> &str {
        match self {
            Self::Classic(group) => group.protocol_type.as_deref().unwrap_or_default(),
            Self::Consumer(_) => "consumer",
            Self::Share(_) => "share",
            Self::Streams(_) => "streams",
        }
    }

    /// How many member ids it has given out that have not joined.
    #[must_use]
    pub(crate) fn invited_count(&self) -> usize {
        if let Self::Classic(group) = self { group.invited.len() } else { 0 }
    }

    /// How many members it has.
    #[must_use]
    pub(crate) fn member_count(&self) -> usize {
        match self {
            Self::Classic(group) => group.members.len(),
            Self::Consumer(group) => group.member_count(),
            Self::Share(group) => group.member_count(),
            Self::Streams(group) => group.member_count(),
        }
    }

    /// Whether it may be deleted.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        match self {
            Self::Classic(group) => group.is_empty(),
            Self::Consumer(group) => group.member_count() == 0,
            Self::Share(group) => group.member_count() == 0,
            Self::Streams(group) => group.member_count() == 0,
        }
    }

    /// When something of it is due next.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        match self {
            Self::Classic(group) => group.next_deadline(),
            Self::Consumer(group) => group.next_deadline(),
            Self::Share(group) => group.next_deadline(),
            Self::Streams(group) => group.next_deadline(),
        }
    }

    /// Whether an offset may be committed by who asks, whose session goes on then.
    ///
    /// # Errors
    /// The code for every partition of the request.
    pub(crate) fn check_commit(
        &mut self,
        now: Now,
        context: &RequestContext,
        request: &OffsetCommit,
    ) -> Result<(), ErrorCode> {
        match self {
            Self::Classic(group) => group.check_commit(now, request),
            Self::Consumer(group) => group.check_commit(context, request),
            // What it has read is kept elsewhere.
            Self::Share(_) => Err(ErrorCode::GroupIdNotFound),
            Self::Streams(group) => group.check_commit(context, request),
        }
    }

    /// Whether offsets may be read by who asks.
    ///
    /// # Errors
    /// The code for the whole group.
    pub fn check_fetch(&self, request: &OffsetFetch) -> Result<(), ErrorCode> {
        match self {
            Self::Classic(_) | Self::Share(_) => Ok(()),
            Self::Consumer(group) => group.check_fetch(request),
            Self::Streams(group) => group.check_fetch(request),
        }
    }

    /// Which of its offsets may expire; `None` for none.
    #[must_use]
    pub fn expiry(&self) -> Option<Expiry> {
        match self {
            Self::Classic(group) => group.expiry(),
            Self::Consumer(group) => Some(group.expiry()),
            Self::Share(_) => None,
            Self::Streams(group) => Some(group.expiry()),
        }
    }

    /// Whose offsets may not be deleted.
    ///
    /// # Errors
    /// NON_EMPTY_GROUP where members are there that read no topics, but work by a protocol of their own.
    pub fn readers(&self) -> Result<Readers, ErrorCode> {
        match self {
            Self::Classic(group) => group.readers(),
            Self::Consumer(group) => Ok(Readers::Of(group.topics().into_iter().cloned().collect())),
            Self::Share(_) => Err(ErrorCode::GroupIdNotFound),
            Self::Streams(group) => Ok(Readers::Of(group.topics().cloned().collect())),
        }
    }

    /// The records that take the group away, but for its offsets.
    pub(crate) fn put_tombstones(&self, fx: &mut Fx) {
        match self {
            Self::Classic(group) => group.put_tombstones(fx),
            Self::Consumer(group) => group.put_tombstones(fx),
            Self::Share(group) => group.put_tombstones(fx),
            Self::Streams(group) => group.put_tombstones(fx),
        }
    }

    /// Takes back the requests that wait for something, answered with `code`.
    pub fn give_up(&mut self, code: ErrorCode, out: &mut Vec<(Token, GroupResponse)>) {
        match self {
            Self::Classic(group) => group.give_up(code, out),
            // Their members never wait.
            Self::Consumer(_) | Self::Share(_) | Self::Streams(_) => {}
        }
    }
}
