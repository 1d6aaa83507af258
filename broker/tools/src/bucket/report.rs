//! The result of a verification, as text or JSON.

use std::ops::RangeInclusive;

use indicatif::HumanBytes;
use kelda_objects::Store;
use kelda_tiered::TopicIdPartition;
use serde_json::{Value, json};

use crate::{counted, say};

/// The most problems, and the most orphans of each cause, in the text. JSON has all of them.
const LINES_MAX: usize = 20;

/// Why some records may not be readable.
pub(super) struct Fault {
    /// Scripts select problems by this name.
    kind: &'static str,
    key: Option<String>,
    text: String,
}

impl Fault {
    fn of_object(kind: &'static str, key: &str, text: &str) -> Self {
        Self { kind, key: Some(key.to_owned()), text: format!("{key} {text}") }
    }

    pub(super) fn missing(key: &str) -> Self {
        Self::of_object("missing", key, "does not exist")
    }

    pub(super) fn size(key: &str, bytes: u64, expected: u64) -> Self {
        Self::of_object("size", key, &format!("has {bytes} bytes instead of {expected}"))
    }

    pub(super) fn damaged(key: &str, reason: &str) -> Self {
        Self::of_object("damaged", key, &format!("is damaged: {reason}"))
    }

    pub(super) fn gap() -> Self {
        let text = "neither the leader's disk nor a finished segment has these offsets".to_owned();
        Self { kind: "gap", key: None, text }
    }

    pub(super) fn unchecked() -> Self {
        let text = "the partition has no leader, so it was not checked for gaps".to_owned();
        Self { kind: "unchecked", key: None, text }
    }
}

pub(super) struct Problem {
    pub(super) partition: TopicIdPartition,
    pub(super) offsets: Option<RangeInclusive<i64>>,
    pub(super) fault: Fault,
}

/// Why no partition uses an object.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Cause {
    /// The only cause that proves the object obsolete.
    Deleted,
    NoTopic,
    Unrecorded,
}

impl Cause {
    fn name(self) -> &'static str {
        match self {
            Self::Deleted => "deleted",
            Self::NoTopic => "no_topic",
            Self::Unrecorded => "unrecorded",
        }
    }

    fn explanation(self) -> &'static str {
        match self {
            Self::Deleted => "of deleted segments, which --delete-orphans removes",
            Self::NoTopic => "of topics that were deleted, or lost with the cluster's metadata",
            Self::Unrecorded => {
                "of unrecorded segments, which another cluster or a restore may need"
            }
        }
    }
}

pub(super) struct Orphan {
    pub(super) key: String,
    pub(super) bytes: u64,
    pub(super) cause: Cause,
    pub(super) is_removed: bool,
}

#[derive(Default)]
pub(super) struct Report {
    has_checksums: bool,
    other_objects: usize,
    pub(super) partitions: usize,
    pub(super) segments: usize,
    pub(super) bytes: u64,
    /// Segments whose upload or deletion has started and not finished.
    pub(super) unfinished: usize,
    pub(super) problems: Vec<Problem>,
    pub(super) orphans: Vec<Orphan>,
}

impl Report {
    pub(super) fn new(has_checksums: bool, other_objects: usize) -> Self {
        Self { has_checksums, other_objects, ..Self::default() }
    }

    pub(super) fn print(&self, store: &Store, is_json: bool) {
        if is_json {
            return say!("{}", self.object(store));
        }
        say!(
            "Checked the {} of {} ({}) of {} in {store}: {}, {}.",
            if self.has_checksums { "sizes and checksums" } else { "sizes" },
            counted(self.segments, "segment"),
            HumanBytes(self.bytes),
            counted(self.partitions, "partition"),
            counted(self.problems.len(), "problem"),
            counted(self.orphans.len(), "orphan"),
        );
        if self.unfinished > 0 {
            say!("Skipped {} in upload or deletion.", counted(self.unfinished, "segment"));
        }
        excerpt("Problems", &self.problems, |it| {
            let offsets =
                it.offsets.as_ref().map(|it| format!(", offsets {} to {}", it.start(), it.end()));
            format!("{}{}: {}", it.partition, offsets.unwrap_or_default(), it.fault.text)
        });
        let list = |verb: &str, explanation: &str, selects: &dyn Fn(&Orphan) -> bool| {
            let orphans = Vec::from_iter(self.orphans.iter().filter(|it| selects(it)));
            let bytes = HumanBytes(orphans.iter().fold(0, |sum, it| it.bytes.saturating_add(sum)));
            let title =
                format!("{verb} {} ({bytes}) {explanation}", counted(orphans.len(), "orphan"));
            excerpt(&title, &orphans, |it| it.key.clone());
        };
        list("Removed", "of deleted segments", &|it| it.is_removed);
        for cause in [Cause::Deleted, Cause::NoTopic, Cause::Unrecorded] {
            list("Kept", cause.explanation(), &|it| it.cause == cause && !it.is_removed);
        }
    }

    fn object(&self, store: &Store) -> Value {
        let problems = self.problems.iter().map(|Problem { partition, offsets, fault }| {
            json!({
                "kind": fault.kind, "topic": &*partition.topic, "partition": partition.partition.0,
                "first_offset": offsets.as_ref().map(RangeInclusive::start),
                "last_offset": offsets.as_ref().map(RangeInclusive::end),
                "key": fault.key, "text": fault.text,
            })
        });
        let orphans = self.orphans.iter().map(|it| {
            json!({
                "key": it.key, "bytes": it.bytes, "cause": it.cause.name(),
                "removed": it.is_removed,
            })
        });
        json!({
            "store": store.to_string(),
            "checksums": self.has_checksums,
            "partitions": self.partitions,
            "segments": self.segments,
            "bytes": self.bytes,
            "unfinished_segments": self.unfinished,
            "other_objects": self.other_objects,
            "problems": problems.collect::<Value>(),
            "orphans": orphans.collect::<Value>(),
        })
    }
}

fn excerpt<T>(title: &str, items: &[T], line: impl Fn(&T) -> String) {
    if items.is_empty() {
        return;
    }
    say!("");
    say!("{title}:");
    items.iter().take(LINES_MAX).for_each(|item| say!("  {}", line(item)));
    if items.len() > LINES_MAX {
        say!("  ... and {} more; --json lists all.", items.len() - LINES_MAX);
    }
}
