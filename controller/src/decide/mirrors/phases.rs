//! Changes of the side that writes to a link's topics.

use std::collections::BTreeSet;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, TopicId};
use protocol_compat::system_topics::{self, SCHEMAS};

use super::{Decided, Editor, invalid, note_key, note_removals};
use crate::error::RequestError;
use crate::history;
use crate::image::{PartitionImage, TopicImage, snapshot_io};
use crate::mirror::{
    self, GroupHome, MirroredTopic, PartitionNote, Phase, Promotion, Rewind, StopCause,
};

const REASON_CHARS_MAX: usize = 2_000;

impl Editor<'_, '_> {
    pub(super) fn topics_in(
        &self,
        is_selected: impl Fn(Phase) -> bool,
    ) -> Vec<(TopicId, MirroredTopic)> {
        let all = mirror::topics_of(self.context.image, self.name).into_values();
        all.filter(|(_, topic)| is_selected(topic.phase)).collect()
    }

    pub(super) fn set_topic(&mut self, id: TopicId, topic: &MirroredTopic) {
        self.set(&format!("{}{id}", mirror::TOPIC), topic);
    }

    /// An epoch that follows the clock is also above those that the source has reached meanwhile.
    pub(super) fn epoch_above(&self, known: i32) -> i32 {
        history::epoch_after_loss(LeaderEpoch(known), self.now_ms).0
    }

    pub(super) fn raise_partition(
        &mut self,
        topic: &TopicImage,
        index: PartitionIndex,
        epoch: i32,
    ) {
        let Some(before) = topic.partition(index) else { return };
        let partition = PartitionImage {
            leader_epoch: LeaderEpoch(epoch),
            partition_epoch: before.partition_epoch.saturating_add(1),
            ..PartitionImage::clone(before)
        };
        self.records.push(snapshot_io::partition(topic, index, &partition));
    }

    /// Gives all partitions of a topic one new leader epoch, and returns it.
    fn raise(&mut self, id: TopicId) -> i32 {
        let Some(topic) = self.context.image.topics().by_id(id) else { return 0 };
        let known = topic.partitions().map(|(_, it)| it.leader_epoch.0).max().unwrap_or(0);
        let epoch = self.epoch_above(known);
        topic.partitions().for_each(|(index, _)| self.raise_partition(topic, index, epoch));
        epoch
    }

    fn cut(&mut self, (id, topic): (TopicId, MirroredTopic), phase: Phase) {
        let epoch = self.raise(id);
        let cut = Some((epoch, self.now_ms));
        self.set_topic(id, &MirroredTopic { phase, epoch, cut, ..topic });
        for (index, note) in mirror::notes(self.context.image, id) {
            // The next resync must also remove what an unfinished one has left.
            let PartitionNote { cut_epoch, needs_new_copy, .. } = note;
            let kept = PartitionNote { cut_epoch, needs_new_copy, ..PartitionNote::default() };
            match kept == PartitionNote::default() {
                true => self.remove(&note_key(id, index)),
                false => self.set(&note_key(id, index), &kept),
            }
        }
    }

    fn check_resumed(&self) -> Decided {
        if self.link.settings.paused {
            return Err(invalid(format!("Mirror {} is paused: resume it first.", self.name)));
        }
        Ok(())
    }

    fn check_idle(&self) -> Decided {
        if self.link.promotion.is_some() {
            return Err(invalid(format!("Mirror {} is being promoted.", self.name)));
        }
        self.check_resumed()
    }

    pub(super) fn verify(&mut self) -> Decided {
        self.check_resumed()?;
        self.link.verification = Some(self.context.next_offset);
        self.link.is_verification_cancelled = false;
        Ok(())
    }

    pub(super) fn cancel_verification(&mut self) {
        self.link.is_verification_cancelled |= self.link.verification.take().is_some();
    }

    pub(super) fn promote(
        &mut self,
        names: Option<Vec<String>>,
        quiet_ms: u64,
        timeout_ms: u64,
    ) -> Decided {
        self.check_idle()?;
        let mut topics = mirror::topics_of(self.context.image, self.name);
        topics.retain(|_, (_, topic)| topic.phase == Phase::Mirroring);
        if let Some(names) = &names {
            if let Some(name) = names.iter().find(|name| !topics.contains_key(name.as_str())) {
                return Err(invalid(format!("Mirror {} does not copy topic {name}.", self.name)));
            }
            let names = BTreeSet::from_iter(names.iter().map(String::as_str));
            topics.retain(|name, _| names.contains(&**name));
        }
        if topics.is_empty() {
            return Err(invalid(format!("Mirror {} has no topic to promote.", self.name)));
        }
        for (id, topic) in topics.into_values() {
            self.set_topic(id, &MirroredTopic { phase: Phase::Promoting, ..topic });
        }
        let (id, is_whole) = (self.context.next_offset, names.is_none());
        self.link.promotion = Some(Promotion { id, first_id: id, quiet_ms, timeout_ms, is_whole });
        self.link.promotion_failure = None;
        Ok(())
    }

    pub(super) fn end_promotion(&mut self, id: i64, failure: Option<String>) {
        let is_meant = |it: &mut Promotion| it.id == id || it.first_id == id && failure.is_some();
        let Some(promotion) = self.link.promotion.take_if(is_meant) else { return };
        for (id, topic) in self.topics_in(|phase| phase == Phase::Promoting) {
            match failure {
                Some(_) => self.set_topic(id, &MirroredTopic { phase: Phase::Mirroring, ..topic }),
                None => self.cut((id, topic), Phase::Promoted),
            }
        }
        self.link.is_closed |= promotion.is_whole && failure.is_none();
        self.link.promotion_failure = failure.map(|it| it.chars().take(REASON_CHARS_MAX).collect());
    }

    /// The notes stay, so that the return can start again where it was.
    pub(super) fn cancel_return(&mut self) {
        for (id, topic) in self.topics_in(Phase::is_writing_back) {
            let epoch = self.raise(id);
            self.set_topic(id, &MirroredTopic { phase: Phase::Promoted, epoch, ..topic });
        }
        self.admit_groups(GroupHome::Leaving);
    }

    fn admit_groups(&mut self, from: GroupHome) {
        for (group, home) in mirror::groups_of(self.context.image, self.name) {
            if home == from {
                self.set(&format!("{}{group}", mirror::GROUP), &(self.name, GroupHome::Here));
            }
        }
    }

    pub(super) fn fail_over(&mut self) {
        for topic in self.topics_in(Phase::is_copying) {
            self.cut(topic, Phase::FailedOver);
        }
        self.cancel_return();
        self.admit_groups(GroupHome::Source);
        if self.link.promotion.take().is_some() {
            self.link.promotion_failure = Some("a failover has replaced it".to_owned());
        }
        (self.link.is_closed, self.link.has_failed_over) = (true, true);
        self.cancel_verification();
    }

    pub(super) fn resync(&mut self, names: &[String]) -> Decided {
        self.check_idle()?;
        let (image, mut was_written) = (self.context.image, false);
        for name in BTreeSet::from_iter(names) {
            let topic = image.topics().by_name(name).ok_or_else(|| {
                let message = format!("Topic {name} does not exist.");
                RequestError::new(ErrorCode::UnknownTopicOrPartition, message)
            })?;
            let before = mirror::topic(image, topic.id());
            let is_foreign =
                before.as_ref().is_some_and(|it| ![self.name, ""].contains(&&*it.link));
            let is_schemas = name == SCHEMAS.name && self.link.settings.schemas;
            if is_foreign || system_topics::rules(name).owner.is_some() && !is_schemas {
                return Err(invalid(format!(
                    "Topic {name} cannot belong to mirror {}.",
                    self.name
                )));
            }
            was_written |= before.as_ref().is_none_or(|it| !it.phase.is_copying());
            self.resync_topic(topic, before);
        }
        if was_written {
            (self.link.is_closed, self.link.has_failed_over) = (false, false);
            // Their offsets may refer to records that are set aside. Idle groups follow the source again.
            for (group, home) in mirror::groups_of(image, self.name) {
                if home != GroupHome::Source {
                    self.remove(&format!("{}{group}", mirror::GROUP));
                }
            }
        }
        Ok(())
    }

    fn resync_topic(&mut self, topic: &TopicImage, before: Option<MirroredTopic>) {
        let (id, mut is_recreated) = (topic.id(), false);
        let epoch = self.raise(id);
        for (index, _) in topic.partitions() {
            let note = mirror::note(self.context.image, id, index);
            let cause = note.stopped.map(|(cause, _)| cause);
            is_recreated |= cause == Some(StopCause::Recreated);
            let needs_new_copy = note.needs_new_copy
                || matches!(cause, Some(StopCause::Recreated | StopCause::Stale));
            let cut = before.as_ref().filter(|it| it.link == self.name).and_then(|it| it.cut);
            let cut_epoch = note.cut_epoch.or_else(|| cut.map(|(epoch, _)| epoch));
            let note = PartitionNote {
                needs_resync: true,
                needs_new_copy,
                cut_epoch,
                ..Default::default()
            };
            self.set(&note_key(id, index), &note);
        }
        let before = before.filter(|it| it.link == self.name);
        let was_writing_back = before.as_ref().is_some_and(|it| it.phase.is_writing_back());
        let returned_epoch = before.as_ref().map_or(0, |it| it.returned_epoch);
        let topic = MirroredTopic {
            link: self.name.to_owned(),
            phase: Phase::Mirroring,
            first_epoch: before.as_ref().map_or(0, |it| it.first_epoch),
            source_id: before.and_then(|it| it.source_id).filter(|_| !is_recreated),
            epoch,
            since_ms: self.now_ms,
            cut: None,
            returned_epoch: if was_writing_back { epoch } else { returned_epoch },
        };
        self.set_topic(id, &topic);
    }

    pub(super) fn end_rewinds(&mut self, last_id: i64) {
        let image = self.context.image;
        for (id, _) in self.topics_in(Phase::is_copying) {
            for (index, mut note) in mirror::notes(image, id) {
                let is_seen =
                    |it: &mut Rewind| it.pending_id.take_if(|it| *it <= last_id).is_some();
                if note.rewind.as_mut().is_some_and(is_seen) {
                    self.set(&note_key(id, index), &note);
                }
            }
        }
    }

    pub(super) fn start_return(&mut self, is_final: bool) -> Decided {
        self.check_idle()?;
        let (image, link) = (self.context.image, self.name);
        if !self.topics_in(|phase| phase == Phase::FailedOver).is_empty() {
            return Err(invalid(format!(
                "Mirror {link} has failed over, so its source may have records that no client can \
                 remove. Only a Kelda source can follow this cluster, with a mirror of its own."
            )));
        }
        let topics = self.topics_in(|phase| !phase.is_copying());
        if topics.is_empty() {
            return Err(invalid(format!("Mirror {link} has no promoted topic.")));
        }
        let phase = if is_final { Phase::Returning } else { Phase::PreparingReturn };
        for (id, topic) in topics {
            let epoch = self.raise(id);
            self.set_topic(id, &MirroredTopic { phase, epoch, ..topic });
            for (index, _) in image.topics().by_id(id).iter().flat_map(|it| it.partitions()) {
                let mut note = mirror::note(image, id, index);
                if note.stopped.take().is_some() {
                    self.set(&note_key(id, index), &note);
                }
            }
        }
        Ok(())
    }

    /// The source has all records and offsets, so the topics become its copies again.
    pub(super) fn end_return(&mut self, seen_epoch: i32) {
        let topics = self.topics_in(|phase| phase == Phase::Returning);
        let groups = mirror::groups_of(self.context.image, self.name);
        if topics.iter().map(|(_, topic)| topic.epoch).max() != Some(seen_epoch)
            || groups.values().any(|home| *home == GroupHome::Leaving)
        {
            return;
        }
        for (id, topic) in topics {
            let (phase, epoch, since_ms) = (Phase::Mirroring, self.raise(id), self.now_ms);
            let returned_epoch = epoch;
            let topic =
                MirroredTopic { phase, epoch, since_ms, cut: None, returned_epoch, ..topic };
            self.set_topic(id, &topic);
            self.records.extend(note_removals(self.context.image, id));
        }
        (self.link.is_closed, self.link.has_failed_over) = (false, false);
    }

    /// Applies the moves that still fit the link's state; the brokers repeat the others.
    pub(super) fn move_groups(&mut self, moves: Vec<(String, Option<GroupHome>)>) {
        use GroupHome::{Here, Leaving, Source};
        let is_returning = !self.topics_in(|phase| phase == Phase::Returning).is_empty();
        for (group, to) in moves {
            let known = mirror::group(self.context.image, &group);
            if known.as_ref().is_some_and(|(link, _)| link != self.name) {
                continue;
            }
            let fits = match (known.map(|(_, home)| home), to) {
                (None, Some(Source)) => !self.link.has_failed_over,
                (None | Some(Here), Some(Leaving)) | (Some(Leaving), Some(Source)) => is_returning,
                (None | Some(Source), Some(Here)) => !is_returning,
                (Some(Source), None) => true,
                (Some(Here), None) => !self.link.is_closed,
                _ => false,
            };
            let key = format!("{}{group}", mirror::GROUP);
            match to {
                _ if !fits || group.len() > REASON_CHARS_MAX => {}
                Some(home) => self.set(&key, &(self.name, home)),
                None => self.remove(&key),
            }
        }
    }
}
