//! Changes of the side that writes to a link's topics.

use std::collections::BTreeSet;

use protocol_compat::ErrorCode;
use protocol_compat::ids::{LeaderEpoch, PartitionIndex, TopicId};
use protocol_compat::system_topics::{self, SCHEMAS};

use super::{Decided, Editor, invalid};
use crate::error::RequestError;
use crate::history;
use crate::image::{PartitionImage, TopicImage, snapshot_io};
use crate::mirror::{self, GroupHome, MirroredTopic, PartitionNote, Phase, Promotion, StopCause};

const REASON_CHARS_MAX: usize = 2_000;

/// Whether no comparison can tell which of a stopped partition's records are right.
fn is_unusable(cause: StopCause) -> bool {
    matches!(cause, StopCause::Recreated | StopCause::Stale)
}

impl Editor<'_, '_> {
    pub(super) fn topics_in(
        &self,
        is_selected: impl Fn(Phase) -> bool,
    ) -> Vec<(TopicId, MirroredTopic)> {
        let all = mirror::topics_of(self.context.image, self.name).into_values();
        all.filter(|(_, topic)| is_selected(topic.phase)).collect()
    }

    pub(super) fn set_topic(&mut self, id: TopicId, topic: &MirroredTopic) {
        let topic = if self.is_upgraded { topic.clone() } else { topic.in_format_4() };
        self.set(&format!("{}{id}", mirror::TOPIC), &topic);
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
    pub(super) fn raise(&mut self, id: TopicId) -> i32 {
        let Some(topic) = self.context.image.topics().by_id(id) else { return 0 };
        let known = topic.partitions().map(|(_, it)| it.leader_epoch.0).max().unwrap_or(0);
        let epoch = self.epoch_above(known);
        topic.partitions().for_each(|(index, _)| self.raise_partition(topic, index, epoch));
        epoch
    }

    fn cut(&mut self, (id, topic): (TopicId, MirroredTopic), phase: Phase) {
        let epoch = self.raise(id);
        let cut = Some((epoch, self.now_ms));
        let topic = MirroredTopic { is_unawaited: false, awaits_acls: false, ..topic };
        self.set_topic(id, &MirroredTopic { phase, epoch, cut, ..topic });
        for (index, note) in mirror::notes(self.context.image, id) {
            // The next resync must also remove what an unfinished one has left.
            let PartitionNote { cut_epoch, cut_ms, needs_new_copy, .. } = note;
            let needs_new_copy = needs_new_copy || note.stopped.is_some_and(|it| is_unusable(it.0));
            let kept = PartitionNote { cut_epoch, cut_ms, needs_new_copy, ..Default::default() };
            self.set_note(id, index, &kept);
        }
    }

    fn check_resumed(&self) -> Decided {
        if self.link.settings.paused {
            return Err(invalid(format!("Mirror {} is paused: resume it first.", self.name)));
        }
        Ok(())
    }

    pub(super) fn check_idle(&self) -> Decided {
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
        (quiet_ms, timeout_ms): (u64, u64),
        allows_expiry: bool,
    ) -> Decided {
        self.check_idle()?;
        let topics =
            self.selected(names.as_deref(), (|phase| phase == Phase::Mirroring, "copy"))?;
        if topics.is_empty() {
            return Err(invalid(format!("Mirror {} has no topic to promote.", self.name)));
        }
        for (id, topic) in topics {
            self.set_topic(id, &MirroredTopic { phase: Phase::Promoting, ..topic });
        }
        let (id, is_whole) = (self.context.next_offset, names.is_none());
        self.link.promotion =
            Some(Promotion { id, first_id: id, quiet_ms, timeout_ms, is_whole, allows_expiry });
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
        self.link.accepted.clear();
        self.link.is_closed |= promotion.is_whole && failure.is_none();
        self.link.promotion_failure = failure.map(|it| it.chars().take(REASON_CHARS_MAX).collect());
    }

    pub(super) fn fail_over(&mut self) -> Decided {
        for topic in self.topics_in(Phase::is_copying) {
            self.cut(topic, Phase::FailedOver);
        }
        self.cancel_return(None)?;
        self.topics_in(|_| true).into_iter().for_each(|(id, _)| self.remove_followers(id, false));
        self.release_groups();
        if self.link.promotion.take().is_some() {
            self.link.promotion_failure = Some("a failover has replaced it".to_owned());
        }
        (self.link.is_closed, self.link.has_failed_over) = (true, true);
        self.cancel_verification();
        Ok(())
    }

    pub(super) fn resync(&mut self, names: &[String]) -> Decided {
        self.check_idle()?;
        let (image, mut was_written, mut ids) = (self.context.image, false, BTreeSet::new());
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
            self.remove_followers(topic.id(), true);
            ids.insert(topic.id());
        }
        self.settle_leaving(&ids, false);
        if was_written {
            (self.link.is_closed, self.link.has_failed_over) = (false, false);
            // Their offsets may refer to records that are set aside. Idle groups follow the source again.
            for (group, home) in mirror::groups_of(image, self.name) {
                if home == GroupHome::Here {
                    self.set_home(&group, None);
                }
            }
        }
        Ok(())
    }

    fn resync_topic(&mut self, topic: &TopicImage, before: Option<MirroredTopic>) {
        let (id, epoch) = (topic.id(), self.raise(topic.id()));
        let before = before.filter(|it| it.link == self.name);
        let was_copying = before.as_ref().is_some_and(|it| it.phase.is_copying());
        let notes = mirror::notes(self.context.image, id);
        // The next id of the source's topic counts, so no partition may keep the old topic's records.
        let is_recreated =
            notes.iter().any(|it| matches!(it.1.stopped, Some((StopCause::Recreated, _))));
        // A leader may have stopped at the records of a new topic before it has seen its id.
        let is_stopped =
            is_recreated || was_copying && notes.iter().any(|it| it.1.stopped.is_some());
        for (index, _) in topic.partitions() {
            let old = mirror::note(self.context.image, id, index);
            let mut note = PartitionNote::of_resync(before.as_ref().and_then(|it| it.cut));
            if old.cut_epoch.is_some() {
                (note.cut_epoch, note.cut_ms) = (old.cut_epoch, None);
            }
            note.needs_new_copy = old.needs_new_copy
                || is_recreated
                || was_copying && old.stopped.is_some_and(|it| is_unusable(it.0));
            note.needs_source_start = was_copying && !old.needs_resync;
            self.set_note(id, index, &note);
        }
        let was_writing_back = before.as_ref().is_some_and(|it| it.phase.is_writing_back());
        let returned_epoch = before.as_ref().map_or(0, |it| it.returned_epoch);
        let topic = MirroredTopic {
            link: self.name.to_owned(),
            phase: Phase::Mirroring,
            first_epoch: before.as_ref().map_or(0, |it| it.first_epoch),
            source_id: before.and_then(|it| it.source_id).filter(|_| !is_stopped),
            epoch,
            since_ms: self.now_ms,
            cut: None,
            returned_epoch: if was_writing_back { epoch } else { returned_epoch },
            has_old_records: true,
            is_unawaited: false,
            skipped_offsets: 0,
            translates: false,
            awaits_acls: self.needs_acls(),
        };
        self.set_topic(id, &topic);
    }
}
