//! What the leaders record about their partitions.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::{PartitionIndex, TopicId};

use super::{Editor, note_key};
use crate::mirror::{self, NoteChange, PRODUCERS_MAX, PartitionNote, Phase, Rewind};

const TEXT_CHARS_MAX: usize = 1_000;

/// The note after a leader's change. `next_id` is above the ids of all earlier rewinds.
fn changed(mut note: PartitionNote, change: NoteChange, next_id: i64) -> PartitionNote {
    if change.is_resynced && note.needs_resync {
        return PartitionNote::default();
    }
    note.needs_resync |= change.needs_resync;
    if let Some(offset) = change.rewind_to
        && note.needs_resync
        && note.rewind.is_none_or(|it| it.offset > offset)
    {
        note.rewind = Some(Rewind { offset, pending_id: Some(next_id) });
    }
    if let Some((cause, reason)) = change.stopped {
        note.stopped.get_or_insert_with(|| (cause, reason.chars().take(TEXT_CHARS_MAX).collect()));
    }
    if let Some((count, producer)) = change.producer
        && count == note.producers.len()
        && count < PRODUCERS_MAX
        && producer.0.as_ref().is_none_or(|id| id.len() <= 100)
    {
        note.producers.push(producer);
    }
    if let Some((replaced, translation)) = change.translation
        && replaced == note.translation.as_ref().map(|it| it.producer.0)
        && translation.aborted.len() <= PRODUCERS_MAX
    {
        note.translation = Some(translation);
        let has_room = note.earlier_producers.len() < PRODUCERS_MAX;
        note.earlier_producers.extend(replaced.filter(|_| has_room));
    }
    note.needs_translation |= change.needs_translation || note.translation.is_some();
    note.is_closing &= !change.is_closed;
    note
}

impl Editor<'_, '_> {
    pub(super) fn set_note(&mut self, id: TopicId, index: PartitionIndex, note: &PartitionNote) {
        let note = if self.is_upgraded { note.clone() } else { note.in_format_4() };
        match note == PartitionNote::default() {
            _ if note == mirror::note(self.context.image, id, index) => {}
            true => self.remove(&note_key(id, index)),
            false => self.set(&note_key(id, index), &note),
        }
    }

    /// Only the current leader counts: a resync may have settled what an earlier one found.
    pub(super) fn change_notes(&mut self, changes: Vec<NoteChange>) {
        let (image, mut notes) = (self.context.image, BTreeMap::new());
        let mut skipped = BTreeMap::<_, u64>::new();
        for change in changes {
            let index = PartitionIndex(change.partition);
            let topic = change.topic.parse().ok().and_then(|id| image.topics().by_id(id));
            let is_own = |id| mirror::topic(image, id).is_some_and(|it| it.link == self.name);
            let Some(topic) = topic.filter(|it| is_own(it.id())) else { continue };
            let count = skipped.entry(topic.id()).or_default();
            *count = count.saturating_add(change.skipped_offsets);
            if topic.partition(index).is_some_and(|it| it.leader_epoch.0 == change.leader_epoch) {
                let key = (topic.id(), index, change.leader_epoch);
                let note = notes.remove(&key).unwrap_or_else(|| mirror::note(image, key.0, index));
                notes.insert(key, changed(note, change, self.context.next_offset));
            }
        }
        for ((id, index, epoch), note) in notes {
            // Followers notice a truncation only in a new epoch. The one after a resync makes them
            // forget the high watermark of the removed records.
            if note.needs_resync != mirror::note(image, id, index).needs_resync
                && let Some(topic) = image.topics().by_id(id)
            {
                self.raise_partition(topic, index, epoch.saturating_add(1));
            }
            self.set_note(id, index, &note);
        }
        for (id, count) in skipped.into_iter().filter(|(_, count)| *count > 0) {
            let Some(mut topic) = mirror::topic(image, id) else { continue };
            topic.skipped_offsets = topic.skipped_offsets.saturating_add(count);
            self.set_topic(id, &topic);
        }
    }

    pub(super) fn end_rewinds(&mut self, last_id: i64, except: &[String]) {
        let (image, except) =
            (self.context.image, BTreeSet::from_iter(except.iter().map(|it| &**it)));
        let topics = mirror::topics_of(image, self.name).into_iter();
        let copied = topics.filter(|(_, (_, topic))| Phase::is_copying(topic.phase));
        for (_, (id, _)) in copied.filter(|(name, _)| !except.contains(&**name)) {
            for (index, mut note) in mirror::notes(image, id) {
                if let Some(rewind) = &mut note.rewind {
                    rewind.pending_id.take_if(|it| *it <= last_id);
                }
                self.set_note(id, index, &note);
            }
        }
    }
}
