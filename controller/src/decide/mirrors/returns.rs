//! The start, the cancellation and the end of a return, each for some of a link's topics.

use std::collections::BTreeSet;

use protocol_compat::ids::TopicId;

use super::{Decided, Editor, invalid};
use crate::error::RequestError;
use crate::mirror::{self, GroupHome, MirroredTopic, PartitionNote, Phase};

impl Editor<'_, '_> {
    /// The named topics, which must be in these phases, or else all topics in them.
    pub(super) fn selected(
        &self,
        names: Option<&[String]>,
        (is_meant, what): (fn(Phase) -> bool, &str),
    ) -> Result<Vec<(TopicId, MirroredTopic)>, RequestError> {
        let mut topics = mirror::topics_of(self.context.image, self.name);
        topics.retain(|_, (_, topic)| is_meant(topic.phase));
        let Some(names) = names else { return Ok(topics.into_values().collect()) };
        let take = |name: &String| {
            let missing = || invalid(format!("Mirror {} does not {what} topic {name}.", self.name));
            topics.remove(name.as_str()).ok_or_else(missing)
        };
        BTreeSet::from_iter(names).into_iter().map(take).collect()
    }

    pub(super) fn start_return(
        &mut self,
        names: Option<&[String]>,
        (is_final, translates): (bool, bool),
    ) -> Decided {
        self.check_idle()?;
        let (image, link) = (self.context.image, self.name);
        let topics = self.selected(names, (|phase| !phase.is_copying(), "have a promoted"))?;
        if topics.iter().any(|(_, it)| it.phase == Phase::FailedOver) {
            return Err(invalid(format!(
                "Mirror {link} has failed over, so its source may have records that no client can \
                 remove. Only a Kelda source can follow this cluster, with a mirror of its own."
            )));
        }
        if topics.is_empty() {
            return Err(invalid(format!("Mirror {link} has no promoted topic.")));
        }
        // The last step makes the topics read-only, and could not end without every broker.
        let stops_writes = is_final && topics.iter().any(|(_, it)| it.phase != Phase::Returning);
        if stops_writes || translates || names.is_some() {
            self.check_upgraded()?;
        }
        for (id, topic) in topics {
            // Only a cancellation makes a topic writable again, because it also admits the groups.
            let is_final = is_final || topic.phase == Phase::Returning;
            let phase = if is_final { Phase::Returning } else { Phase::PreparingReturn };
            let (epoch, translates) = (self.raise(id), translates || topic.translates);
            self.set_topic(id, &MirroredTopic { phase, epoch, translates, ..topic });
            for (index, note) in mirror::notes(image, id) {
                self.set_note(
                    id,
                    index,
                    &PartitionNote { stopped: None, is_closing: false, ..note },
                );
            }
        }
        Ok(())
    }

    /// The notes stay, so that the return can start again where it was.
    pub(super) fn cancel_return(&mut self, names: Option<&[String]>) -> Decided {
        let topics = self.selected(names, (Phase::is_writing_back, "return"))?;
        let ids = BTreeSet::from_iter(topics.iter().map(|(id, _)| *id));
        for (id, topic) in topics {
            self.remove_followers(id, true);
            let (phase, epoch) = (Phase::Promoted, self.raise(id));
            self.set_topic(id, &MirroredTopic { phase, epoch, translates: false, ..topic });
            for (index, note) in mirror::notes(self.context.image, id) {
                let is_closing = self.is_upgraded && note.may_have_open_transactions();
                self.set_note(id, index, &PartitionNote { is_closing, ..note });
            }
        }
        self.settle_leaving(&ids, false);
        Ok(())
    }

    /// An earlier release ends a return for all topics, once its groups have left.
    pub(super) fn end_whole_return(&mut self, seen_epoch: i32) {
        let topics = self.topics_in(|phase| phase == Phase::Returning);
        let groups = mirror::groups_of(self.context.image, self.name);
        if topics.iter().map(|(_, topic)| topic.epoch).max() == Some(seen_epoch)
            && groups.values().all(|home| *home != GroupHome::Leaving)
        {
            self.end_return(topics);
        }
    }

    pub(super) fn end_return_of(&mut self, seen: &[(String, i32)]) {
        let mut topics = mirror::topics_of(self.context.image, self.name);
        let ended = seen.iter().filter_map(|(name, epoch)| {
            topics
                .remove(name.as_str())
                .filter(|(_, it)| it.phase == Phase::Returning && it.epoch == *epoch)
        });
        self.end_return(ended.collect());
    }

    /// The source has all records and offsets, so the topics become its copies again. A translated
    /// partition has them at other offsets, and needs a resync.
    fn end_return(&mut self, topics: Vec<(TopicId, MirroredTopic)>) {
        let ids = BTreeSet::from_iter(topics.iter().map(|(id, _)| *id));
        for (id, topic) in topics {
            for (index, note) in mirror::notes(self.context.image, id) {
                let resync = note.translation.map(|_| PartitionNote::of_resync(topic.cut));
                self.set_note(id, index, &resync.unwrap_or_default());
            }
            let (phase, epoch, since_ms) = (Phase::Mirroring, self.raise(id), self.now_ms);
            let (returned_epoch, translates, has_old_records) = (epoch, false, false);
            let awaits_acls = self.needs_acls();
            let topic = MirroredTopic { translates, has_old_records, awaits_acls, ..topic };
            let topic =
                MirroredTopic { phase, epoch, since_ms, cut: None, returned_epoch, ..topic };
            self.set_topic(id, &topic);
            (self.link.is_closed, self.link.has_failed_over) = (false, false);
        }
        self.settle_leaving(&ids, true);
    }
}
