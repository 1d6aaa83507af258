//! Changes of the homes of a link's groups.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::TopicId;

use super::Editor;
use crate::mirror::{self, GroupHome, Phase};

const GROUP_BYTES_MAX: usize = 2_000;

/// The topics in which each group follows the source, and whether it leaves with all of its topics.
type Followers = BTreeMap<String, Vec<(TopicId, bool)>>;

fn follower_key(topic: TopicId, group: &str) -> String {
    format!("{}{topic}.{group}", mirror::FOLLOWER)
}

impl Editor<'_, '_> {
    fn home(&self, group: &str) -> Option<GroupHome> {
        mirror::home(self.context.image, self.name, group)
    }

    /// The first link that sees a group has the key that earlier releases read.
    pub(super) fn set_home(&mut self, group: &str, home: Option<GroupHome>) {
        let first = mirror::group(self.context.image, group);
        let is_first = first.map_or_else(|| self.home(group).is_none(), |it| it.0 == self.name);
        let key = match is_first {
            true => format!("{}{group}", mirror::GROUP),
            false => format!("{}{}.{group}", mirror::HOME, self.name),
        };
        match home {
            None => self.remove(&key),
            Some(home) if is_first => self.set(&key, &(self.name, home)),
            Some(home) if self.is_upgraded => self.set(&key, &home),
            Some(_) => {}
        }
    }

    fn followers(&self) -> Followers {
        let mut all = Followers::new();
        for (id, _) in self.topics_in(|_| true) {
            for (group, is_whole) in mirror::followers(self.context.image, id) {
                all.entry(group).or_default().push((id, is_whole));
            }
        }
        all
    }

    fn unfollow(&mut self, group: &str, followers: &Followers) {
        for (topic, _) in followers.get(group).into_iter().flatten() {
            self.remove(&follower_key(*topic, group));
        }
    }

    /// No group follows the source in this topic any more.
    pub(super) fn remove_followers(&mut self, topic: TopicId) {
        for (group, _) in mirror::followers(self.context.image, topic) {
            self.remove(&follower_key(topic, &group));
        }
    }

    /// Applies the moves that still fit the link's state; the brokers repeat the others.
    pub(super) fn move_groups(&mut self, moves: Vec<(String, Option<GroupHome>)>) {
        use GroupHome::{Here, Leaving, Source};
        let is_returning = !self.topics_in(|phase| phase == Phase::Returning).is_empty();
        let followers = self.followers();
        for (group, to) in moves {
            let fits = match (self.home(&group), to) {
                (None, Some(Source)) => !self.link.has_failed_over,
                // Brokers of earlier releases return a group in these two steps.
                (None | Some(Here), Some(Leaving)) | (Some(Leaving), Some(Source)) => is_returning,
                (None | Some(Source | Here), Some(Here)) => self.is_upgraded || !is_returning,
                (Some(Source), None) => true,
                (Some(Here), None) => !self.link.is_closed,
                _ => false,
            };
            if fits && group.len() <= GROUP_BYTES_MAX {
                self.set_home(&group, to);
                self.unfollow(&group, &followers);
            }
        }
    }

    /// Gives groups that are here, or unknown, a new home and topics in which they follow the source.
    pub(super) fn follow_in_topics(
        &mut self,
        groups: impl Iterator<Item = (String, Vec<String>, bool)>,
        (home, is_meant): (GroupHome, fn(Phase) -> bool),
    ) {
        let topics = mirror::topics_of(self.context.image, self.name);
        for (group, names, is_whole) in groups.filter(|it| it.0.len() <= GROUP_BYTES_MAX) {
            let meant = names.iter().filter_map(|name| topics.get(name.as_str()));
            let ids = Vec::from_iter(meant.filter(|it| is_meant(it.1.phase)).map(|it| it.0));
            let before = self.home(&group);
            if ids.is_empty() || before.is_some_and(|it| it != GroupHome::Here && it != home) {
                continue;
            }
            if before != Some(home) {
                self.set_home(&group, Some(home));
            }
            ids.into_iter().for_each(|id| self.set(&follower_key(id, &group), &is_whole));
        }
    }

    /// Settles the leaving groups whose last returning topics are among the `ended` ones.
    pub(super) fn settle_leaving(&mut self, ended: &BTreeSet<TopicId>, has_returned: bool) {
        let returning = self.topics_in(|phase| phase == Phase::Returning).into_iter();
        let left = BTreeSet::from_iter(returning.map(|it| it.0).filter(|id| !ended.contains(id)));
        let followers = self.followers();
        for (group, home) in mirror::groups_of(self.context.image, self.name) {
            let own = followers.get(&group).map_or(&[][..], Vec::as_slice);
            // An earlier release has not recorded the group's topics.
            let is_open = own.is_empty() && !left.is_empty();
            if home != GroupHome::Leaving || is_open || own.iter().any(|it| left.contains(&it.0)) {
                continue;
            }
            let is_whole = own.is_empty() || own.iter().any(|it| it.1 && ended.contains(&it.0));
            if has_returned && is_whole {
                self.set_home(&group, Some(GroupHome::Source));
                self.unfollow(&group, &followers);
                continue;
            }
            self.set_home(&group, Some(GroupHome::Here));
        }
        for (group, own) in followers.iter().filter(|_| !has_returned) {
            for (id, _) in own.iter().filter(|it| left.contains(&it.0) && it.1) {
                self.set(&follower_key(*id, group), &false);
            }
        }
    }
}
