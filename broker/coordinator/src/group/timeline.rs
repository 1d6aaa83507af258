//! What happened in groups, for people: who joined, left or timed out, why each rebalance, how long it took.
//!
//! Kept in memory alone, and bounded: a group's oldest events are forgotten first, and so are the oldest of all groups
//! together. A new coordinator begins with empty timelines.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use protocol_compat::ids::Timestamp;
use serde::{Deserialize, Serialize};

use super::timeline_message::{Protocol, protocol};
use crate::shard::Now;

/// Events of one group.
const OF_GROUP_MAX: usize = 200;
/// Events of all groups of a shard: some megabytes.
const OF_SHARD_MAX: usize = 20_000;
/// How long the timeline of a deleted or expired group is kept after its last event.
const RETENTION_MS: i64 = 3_600_000;
/// Members that are told of one by one between two generations. In a crowd the others are counted.
const ONE_BY_ONE_MAX: u32 = 20;
/// Longest words of a client that are kept.
const WORDS_MAX: usize = 200;

/// Why a member is there no longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Silence {
    /// No heartbeat in its session time-out.
    Session,
    /// It did not join the rebalance in time.
    Join,
    /// It did not ask for its part in time.
    Sync,
    /// It did not give up partitions in time.
    Revoke,
}

/// Something that happened.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
#[allow(missing_docs, reason = "the fields say what they are, here and in JSON")]
pub enum Happening {
    /// This broker has read the group from its log.
    Loaded { members: usize },
    /// The group follows another protocol from now on.
    Became {
        #[serde(deserialize_with = "protocol")]
        protocol: Protocol,
    },
    /// A member joined for the first time.
    Joined { member: Arc<str>, client: Arc<str>, host: Arc<str>, instance: Option<Arc<str>> },
    /// A static member came back under another id.
    Returned { member: Arc<str>, instance: Arc<str>, before: Arc<str>, host: Arc<str> },
    /// A member left by itself, or was taken out by an administrator.
    Left { member: Arc<str>, reason: Option<Arc<str>> },
    /// A member was taken out for its silence.
    TimedOut { member: Arc<str>, silence: Silence, after_ms: u64 },
    /// More of the three above than are told one by one.
    Crowd { joined: u32, left: u32, timed_out: u32 },
    /// Members are to join again.
    Rebalancing { generation: i32, reason: Arc<str> },
    /// All members have their parts.
    Stable { generation: i32, members: usize, assignor: Arc<str>, took_ms: u64 },
    /// The last member is gone.
    Empty { generation: i32 },
    /// Offsets were committed by someone who is no member.
    OffsetsSet { partitions: usize, client: Arc<str>, host: Arc<str> },
    /// Records were removed that the group had not read.
    Lost { topic: Arc<str>, partitions: usize, records: u64, topic_deleted: bool },
    /// The group was deleted, with its offsets.
    Deleted,
}

/// So many of them.
struct Count(usize, &'static str);

impl fmt::Display for Count {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}{}", self.0, self.1, if self.0 == 1 { "" } else { "s" })
    }
}

impl fmt::Display for Happening {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Loaded { members } => {
                write!(
                    f,
                    "this broker coordinates the group now; it has {}",
                    Count(*members, "member")
                )
            }
            Self::Became { protocol } => write!(f, "it is a {protocol} group now"),
            Self::Joined { member, client, host, instance } => {
                write!(f, "{member} joined: client {client} at {}", host.trim_start_matches('/'))?;
                instance.as_ref().map_or(Ok(()), |instance| write!(f, ", instance {instance}"))
            }
            Self::Returned { member, instance, before, host } => write!(
                f,
                "instance {instance} is back at {} as {member}; it was {before}",
                host.trim_start_matches('/')
            ),
            Self::Left { member, reason } => {
                write!(f, "{member} left")?;
                reason.as_ref().map_or(Ok(()), |reason| write!(f, ": {reason}"))
            }
            Self::TimedOut { member, silence, after_ms } => {
                let what = match silence {
                    Silence::Session => "no heartbeat",
                    Silence::Join => "it did not join again",
                    Silence::Sync => "it did not ask for its part",
                    Silence::Revoke => "it did not give up partitions",
                };
                write!(f, "{member} is out: {what} within {after_ms} ms")
            }
            Self::Crowd { joined, left, timed_out } => {
                write!(f, "{joined} more joined, {left} left, {timed_out} timed out")
            }
            Self::Rebalancing { generation, reason } => {
                write!(f, "generation {generation} ends: {reason}")
            }
            Self::Stable { generation, members, assignor, took_ms } => write!(
                f,
                "generation {generation} is stable: {}, {assignor}, after {took_ms} ms",
                Count(*members, "member")
            ),
            Self::Empty { generation } => {
                write!(f, "generation {generation} is empty: no member is left")
            }
            Self::OffsetsSet { partitions, client, host } => write!(
                f,
                "offsets of {} were set by client {client} at {}, no member",
                Count(*partitions, "partition"),
                host.trim_start_matches('/')
            ),
            Self::Lost { topic, partitions, records, topic_deleted } => {
                let why =
                    if *topic_deleted { "the topic was deleted" } else { "they were removed" };
                write!(
                    f,
                    "lost {records} records in {} of {topic}: {why} before the group had committed them",
                    Count(*partitions, "partition")
                )
            }
            Self::Deleted => write!(f, "the group was deleted"),
        }
    }
}

/// An event with its time.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Event {
    /// When, in milliseconds since 1970.
    pub at_ms: i64,
    /// What.
    #[serde(flatten)]
    pub what: Happening,
    /// The same for people.
    pub text: String,
}

/// One group's, as it is told.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Told {
    /// The group.
    pub group: Arc<str>,
    /// Older events that are forgotten.
    pub dropped: u64,
    /// The events, oldest first.
    pub events: Vec<Event>,
}

/// What metrics tell of a group's past.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Past {
    /// Generations that became stable.
    pub rebalances: u64,
    /// How long they took together.
    pub rebalance_time: Duration,
    /// Records lost, by topic.
    pub lost: BTreeMap<Arc<str>, u64>,
}

#[derive(Debug, Default)]
struct Timeline {
    events: VecDeque<(u64, Timestamp, Happening)>,
    dropped: u64,
    told_one_by_one: u32,
    /// When the rebalance under way began.
    began: Option<Instant>,
    past: Past,
}

/// The timelines of a shard.
#[derive(Debug, Default)]
pub struct Timelines {
    groups: BTreeMap<Arc<str>, Timeline>,
    /// The group of each event by the event's number, oldest first; also of events that are forgotten already.
    order: VecDeque<(u64, Arc<str>)>,
    next: u64,
}

/// Milliseconds.
#[must_use]
pub fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Words of a client, as long as they may be; none for what says nothing.
#[must_use]
pub fn words(text: Option<&str>) -> Option<Arc<str>> {
    let text = text.filter(|text| !text.is_empty())?;
    let end = text.char_indices().map(|(at, _)| at).take_while(|at| *at <= WORDS_MAX).last()?;
    Some(if text.len() > WORDS_MAX { &text[..end] } else { text }.into())
}

impl Timelines {
    /// Adds an event; false where it only goes on with the last one.
    pub fn tell(&mut self, now: Now, group: &Arc<str>, what: Happening) -> bool {
        let timeline = self.groups.entry(Arc::clone(group)).or_default();
        let Some(what) = timeline.admit(now, what) else { return false };
        let number = self.next;
        self.next += 1;
        timeline.events.push_back((number, now.wall, what));
        if timeline.events.len() > OF_GROUP_MAX {
            timeline.events.pop_front();
            timeline.dropped += 1;
        }
        self.order.push_back((number, Arc::clone(group)));
        if self.order.len() > OF_SHARD_MAX
            && let Some((number, oldest)) = self.order.pop_front()
            && let Some(timeline) = self.groups.get_mut(&oldest)
            && timeline.events.front().is_some_and(|(first, _, _)| *first == number)
        {
            timeline.events.pop_front();
            timeline.dropped += 1;
        }
        true
    }

    /// Tells that a group is to be assigned anew, unless it is in the middle of it.
    pub fn rebalance(
        &mut self,
        now: Now,
        group: &Arc<str>,
        generation: i32,
        reason: impl FnOnce() -> Arc<str>,
    ) {
        if !self.is_rebalancing(group) {
            self.tell(now, group, Happening::Rebalancing { generation, reason: reason() });
        }
    }

    /// A group is gone: what its metrics told ends, its events stay for a while.
    pub fn forget(&mut self, group: &str) {
        if let Some(timeline) = self.groups.get_mut(group) {
            timeline.past = Past::default();
            timeline.began = None;
        }
    }

    /// Drops the timelines of groups that are gone and of which no event is left.
    pub fn tidy(&mut self, is_there: impl Fn(&str) -> bool) {
        self.groups.retain(|group, timeline| !timeline.events.is_empty() || is_there(group));
    }

    /// Frees the timelines of removed groups that have had no event for [`RETENTION_MS`].
    pub(crate) fn expire(&mut self, now: Timestamp, exists: impl Fn(&str) -> bool) {
        let is_recent = |at: Timestamp| now.0.saturating_sub(at.0) < RETENTION_MS;
        self.groups.retain(|group, timeline| {
            exists(group) || timeline.events.back().is_some_and(|(_, at, _)| is_recent(*at))
        });
        self.order.retain(|(_, group)| self.groups.contains_key(group));
        self.order.shrink_to(self.order.len() * 2);
    }

    /// What happened in a group; `None` for one that nothing is known of.
    #[must_use]
    pub fn of(&self, group: &str) -> Option<Told> {
        let (group, timeline) = self.groups.get_key_value(group)?;
        let events = timeline.events.iter().map(|(_, at, what)| Event {
            at_ms: at.0,
            what: what.clone(),
            text: what.to_string(),
        });
        let (group, dropped) = (Arc::clone(group), timeline.dropped);
        Some(Told { group, dropped, events: events.collect() })
    }

    /// What metrics tell of a group's past.
    #[must_use]
    pub fn past(&self, group: &str) -> Past {
        self.groups.get(group).map(|timeline| timeline.past.clone()).unwrap_or_default()
    }

    /// Whether a rebalance of the group is under way.
    #[must_use]
    pub(crate) fn is_rebalancing(&self, group: &str) -> bool {
        self.groups.get(group).is_some_and(|timeline| timeline.began.is_some())
    }

    /// How long the rebalance of a group has taken until now.
    #[must_use]
    pub(crate) fn rebalancing_for(&self, now: Now, group: &str) -> Duration {
        let began = self.groups.get(group).and_then(|timeline| timeline.began);
        began.map_or(Duration::ZERO, |began| now.clock.saturating_duration_since(began))
    }
}

impl Timeline {
    /// Counts an event; gives it back if it is to be kept by itself.
    fn admit(&mut self, now: Now, what: Happening) -> Option<Happening> {
        let one = |is: bool| u32::from(is);
        let (joined, left, timed_out) = match &what {
            Happening::Joined { .. } => (true, false, false),
            Happening::Left { .. } => (false, true, false),
            Happening::TimedOut { .. } => (false, false, true),
            Happening::Rebalancing { .. } => {
                self.began.get_or_insert(now.clock);
                return Some(what);
            }
            Happening::Stable { took_ms, .. } => {
                self.past.rebalances += 1;
                self.past.rebalance_time += Duration::from_millis(*took_ms);
                self.began = None;
                self.told_one_by_one = 0;
                return Some(what);
            }
            Happening::Empty { .. } => {
                self.began = None;
                self.told_one_by_one = 0;
                return Some(what);
            }
            Happening::Lost { topic, partitions, records, topic_deleted } => {
                *self.past.lost.entry(Arc::clone(topic)).or_default() += records;
                // A group that is behind for long loses a little at a time.
                if let Some((
                    _,
                    _,
                    Happening::Lost { topic: t, partitions: p, records: r, topic_deleted: false },
                )) = self.events.back_mut()
                    && t == topic
                    && !topic_deleted
                {
                    *p = (*p).max(*partitions);
                    *r += records;
                    return None;
                }
                return Some(what);
            }
            Happening::OffsetsSet { .. } => {
                // Whoever commits again and again is told of once.
                let last = self.events.back().map(|(_, _, last)| last);
                return (last != Some(&what)).then_some(what);
            }
            Happening::Loaded { .. }
            | Happening::Became { .. }
            | Happening::Returned { .. }
            | Happening::Crowd { .. }
            | Happening::Deleted => return Some(what),
        };
        self.told_one_by_one += 1;
        if self.told_one_by_one <= ONE_BY_ONE_MAX {
            return Some(what);
        }
        if let Some((_, _, Happening::Crowd { joined: j, left: l, timed_out: t })) =
            self.events.back_mut()
        {
            *j += one(joined);
            *l += one(left);
            *t += one(timed_out);
            return None;
        }
        Some(Happening::Crowd { joined: one(joined), left: one(left), timed_out: one(timed_out) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn now() -> Now {
        Now { clock: Instant::now(), wall: Timestamp(5) }
    }

    fn left(member: &str) -> Happening {
        Happening::Left { member: member.into(), reason: None }
    }

    fn stable(generation: i32) -> Happening {
        Happening::Stable { generation, members: 1, assignor: "range".into(), took_ms: 7 }
    }

    #[test]
    fn crowds_are_counted_until_the_next_generation() {
        let (mut all, group) = (Timelines::default(), "g".into());
        for member in 0..50 {
            all.tell(now(), &group, left(&member.to_string()));
        }
        all.tell(now(), &group, stable(2));
        all.tell(now(), &group, left("x"));
        let told = all.of("g").expect("told").events;
        assert_eq!(told.len(), 23);
        assert_eq!(told[20].what, Happening::Crowd { joined: 0, left: 30, timed_out: 0 });
        assert_eq!(told[22].text, "x left");
        assert_eq!((all.past("g").rebalances, all.past("g").rebalance_time.as_millis()), (1, 7));
    }

    #[test]
    fn the_oldest_are_forgotten() {
        let mut all = Timelines::default();
        let (first, second): (Arc<str>, Arc<str>) = ("a".into(), "b".into());
        all.tell(now(), &first, stable(0));
        for generation in 0..250 {
            all.tell(now(), &second, stable(generation));
        }
        let told = all.of("b").expect("told");
        assert_eq!((told.dropped, told.events.len()), (50, OF_GROUP_MAX));
        for group in 0..OF_SHARD_MAX {
            all.tell(now(), &format!("other-{group}").into(), stable(1));
        }
        assert!(all.order.len() <= OF_SHARD_MAX);
        assert!(all.of("a").expect("known").events.is_empty());
        assert_eq!(all.of("b").expect("known").events, []);
        all.tidy(|group| group == "a");
        assert!(all.of("a").is_some() && all.of("b").is_none());
    }

    #[test]
    fn the_timeline_of_a_removed_group_expires() {
        let (mut all, start) = (Timelines::default(), now());
        for group in ["kept", "removed"] {
            all.tell(start, &group.into(), stable(0));
        }
        all.expire(Timestamp(start.wall.0 + RETENTION_MS - 1), |group| group == "kept");
        assert!(all.of("removed").is_some());
        all.expire(Timestamp(start.wall.0 + RETENTION_MS), |group| group == "kept");
        assert!(all.of("kept").is_some() && all.of("removed").is_none());
        assert_eq!(all.order.len(), 1);
    }

    #[test]
    fn clients_say_no_more_than_fits() {
        assert_eq!(words(None), None);
        assert_eq!(words(Some("")), None);
        assert_eq!(words(Some("why")).as_deref(), Some("why"));
        let long = "ä".repeat(500);
        assert!(words(Some(&long)).is_some_and(|words| words.len() <= WORDS_MAX));
    }

    #[test]
    fn events_are_json_with_their_text() {
        let (mut all, group) = (Timelines::default(), "g".into());
        let silence = Silence::Session;
        all.tell(now(), &group, Happening::TimedOut { member: "m".into(), silence, after_ms: 10 });
        let json = serde_json::to_value(all.of("g")).expect("JSON");
        let due = serde_json::json!({
            "at_ms": 5, "event": "timed_out", "member": "m", "silence": "session", "after_ms": 10,
            "text": "m is out: no heartbeat within 10 ms",
        });
        assert_eq!(json["events"][0], due);
    }
}
