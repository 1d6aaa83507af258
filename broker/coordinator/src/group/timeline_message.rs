//! Reads and filters [`Told`], the JSON message that carries a group's timeline.

use bytes::Bytes;
use serde::de::{Deserialize, Deserializer, Error};

use super::timeline::{Happening, Told};

const PROTOCOLS: &[&str] = &["classic", "consumer", "share", "streams"];

/// The name of a group protocol. Without the alias, serde would borrow it from the input.
pub(super) type Protocol = &'static str;

pub(super) fn protocol<'de, D: Deserializer<'de>>(input: D) -> Result<Protocol, D::Error> {
    let name = String::deserialize(input)?;
    let known = PROTOCOLS.iter().copied().find(|it| *it == name);
    known.ok_or_else(|| Error::unknown_variant(&name, PROTOCOLS))
}

impl Happening {
    /// The value of `event` in JSON.
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Loaded { .. } => "loaded",
            Self::Became { .. } => "became",
            Self::Joined { .. } => "joined",
            Self::Returned { .. } => "returned",
            Self::Left { .. } => "left",
            Self::TimedOut { .. } => "timed_out",
            Self::Crowd { .. } => "crowd",
            Self::Rebalancing { .. } => "rebalancing",
            Self::Stable { .. } => "stable",
            Self::Empty { .. } => "empty",
            Self::OffsetsSet { .. } => "offsets_set",
            Self::Lost { .. } => "lost",
            Self::Deleted => "deleted",
        }
    }

    /// The topic that the event discloses.
    fn topic(&self) -> Option<&str> {
        // No `..` and no wildcard arm: a new event or field must not compile until it is classified.
        match self {
            Self::Lost { topic, partitions: _, records: _, topic_deleted: _ } => Some(topic),
            Self::Loaded { members: _ }
            | Self::Became { protocol: _ }
            | Self::Joined { member: _, client: _, host: _, instance: _ }
            | Self::Returned { member: _, instance: _, before: _, host: _ }
            | Self::Left { member: _, reason: _ }
            | Self::TimedOut { member: _, silence: _, after_ms: _ }
            | Self::Crowd { joined: _, left: _, timed_out: _ }
            | Self::Rebalancing { generation: _, reason: _ }
            | Self::Stable { generation: _, members: _, assignor: _, took_ms: _ }
            | Self::Empty { generation: _ }
            | Self::OffsetsSet { partitions: _, client: _, host: _ }
            | Self::Deleted => None,
        }
    }
}

impl Told {
    /// An encoded timeline without the events about topics that are not visible. `None` if `json`
    /// is not a valid timeline.
    #[must_use]
    pub fn filter_json(json: Bytes, is_visible: impl Fn(&str) -> bool) -> Option<Bytes> {
        let mut timeline: Self = serde_json::from_slice(&json).ok()?;
        let count = timeline.events.len();
        timeline.events.retain(|event| event.what.topic().is_none_or(&is_visible));
        if timeline.events.len() == count {
            return Some(json);
        }
        // On the wire, a filtered timeline has its keys in alphabetical order.
        Some(serde_json::to_value(timeline).ok()?.to_string().into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every kind of event, in the format of 0.4.0.
    const RECORDED: &str = include_str!("../../testdata/timeline.json");
    /// The same for a caller that may not describe the topic `secret`.
    const FILTERED: &str = include_str!("../../testdata/timeline-filtered.json");

    #[test]
    fn a_recorded_timeline_round_trips() {
        let timeline: Told = serde_json::from_str(RECORDED).unwrap();
        assert_eq!(serde_json::to_string(&timeline).unwrap(), RECORDED);
        for event in timeline.events {
            assert_eq!(serde_json::to_value(&event).unwrap()["event"], event.what.kind());
            assert_eq!(event.what.to_string(), event.text);
        }
    }

    #[test]
    fn only_the_events_of_hidden_topics_are_removed() {
        assert_eq!(Told::filter_json(RECORDED.into(), |_| true).unwrap(), RECORDED);
        assert_eq!(Told::filter_json(RECORDED.into(), |it| it != "secret").unwrap(), FILTERED);
        assert!(RECORDED.contains("secret") && !FILTERED.contains("secret"));
    }

    #[test]
    fn a_timeline_that_cannot_be_read_does_not_pass() {
        for (from, to) in [
            (r#""topic":"secret""#, r#""name":"secret""#),
            (r#""topic":"secret""#, r#""topic":["secret"]"#),
            (r#""event":"lost""#, r#""event":"skipped""#),
            (r#""protocol":"classic""#, r#""protocol":"secret""#),
            (r#""events""#, r#""entries""#),
        ] {
            let json = RECORDED.replace(from, to);
            assert_eq!(Told::filter_json(json.into(), |it| it != "secret"), None, "{to}");
        }
    }
}
