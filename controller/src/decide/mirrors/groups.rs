//! Changes of the homes and the configs of a link's groups.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::ids::TopicId;

use super::{Decided, Editor, SETTINGS_BYTES_MAX, invalid};
use crate::decide::configs::replace_of_group;
use crate::mirror::{self, Configs, GroupHome, Phase};

const GROUP_BYTES_MAX: usize = 2_000;

/// The topics in which each group follows the source: see [`mirror::followers`].
type Followers = BTreeMap<String, Vec<(TopicId, Option<bool>)>>;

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
        let is_held = home == Some(GroupHome::Source) && !self.link.is_closed;
        self.set_awaits_acls(group, is_held && self.link.settings.acls && self.is_upgraded);
        match home {
            None => self.remove(&key),
            Some(home) if is_first => self.set(&key, &(self.name, home)),
            Some(home) if self.is_upgraded => self.set(&key, &home),
            Some(_) => {}
        }
    }

    fn released_key(&self, group: &str) -> String {
        format!("{}{}.{group}", mirror::RELEASED, self.name)
    }

    /// Admits the groups that consume at the source, for a failover.
    pub(super) fn release_groups(&mut self) {
        let image = self.context.image;
        // An earlier controller would leave the key to the next link of this name.
        let is_recorded = mirror::copy_whole(image);
        for (group, home) in mirror::groups_of(image, self.name) {
            if home == GroupHome::Source {
                self.set_home(&group, Some(GroupHome::Here));
                if is_recorded {
                    self.set(&self.released_key(&group), &true);
                }
            }
        }
    }

    /// Sets the source's configs of a group that has not moved here, and removes those that the
    /// link has copied and the source no longer has.
    pub(super) fn follow_group_configs(&mut self, group: &str, theirs: Configs) -> Decided {
        let (image, settings) = (self.context.image, &self.link.settings);
        if settings.group_configs != Some(true)
            || self.link.has_failed_over
            || group.len() > GROUP_BYTES_MAX
            || self.home(group).is_some_and(|it| it != GroupHome::Source)
        {
            return Ok(());
        }
        let rival = mirror::links(image).find(|(name, link)| {
            link.settings.cluster_id != settings.cluster_id
                && !mirror::copied_group_configs(image, name, group).is_empty()
        });
        if let Some((name, _)) = rival {
            return Err(invalid(format!("Mirror {name} copies them from another cluster.")));
        }
        if serde_json::json!(theirs).to_string().len() > SETTINGS_BYTES_MAX {
            return Err(invalid(format!("The configs exceed {SETTINGS_BYTES_MAX} bytes.")));
        }
        let copied = mirror::copied_group_configs(image, self.name, group);
        let mut all = mirror::group_configs(image, group);
        all.retain(|name, _| !copied.contains_key(name));
        all.extend(theirs.clone());
        self.records.extend(replace_of_group(self.context, group, all)?);
        let key = format!("{}{}.{group}", mirror::GROUP_CONFIGS, self.name);
        match theirs.is_empty() {
            _ if theirs == copied => {}
            true => self.remove(&key),
            false => self.set(&key, &theirs),
        }
        Ok(())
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

    /// No group follows the source in this topic any more, or with `only_leaving` none that was to return.
    pub(super) fn remove_followers(&mut self, topic: TopicId, only_leaving: bool) {
        for (group, leaves) in mirror::followers(self.context.image, topic) {
            if leaves.is_some() || !only_leaving {
                self.remove(&follower_key(topic, &group));
            }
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
                if (self.home(&group), to) == (Some(Source), None) {
                    self.release_acls(&group);
                }
                if to.is_some() && mirror::is_released(self.context.image, self.name, &group) {
                    self.remove(&self.released_key(&group));
                }
                self.set_home(&group, to);
                self.unfollow(&group, &followers);
            }
        }
    }

    /// Gives groups that are here, or unknown, a new home and topics in which they follow the source.
    pub(super) fn follow_in_topics(
        &mut self,
        groups: impl Iterator<Item = (String, Vec<String>, Option<bool>)>,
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
            let own = Vec::from_iter(
                followers.get(&group).into_iter().flatten().filter_map(|it| Some((it.0, it.1?))),
            );
            // An earlier release has not recorded the group's topics.
            let is_open = if own.is_empty() {
                !left.is_empty()
            } else {
                own.iter().any(|it| left.contains(&it.0))
            };
            let is_whole = own.is_empty() || own.iter().any(|it| it.1 && ended.contains(&it.0));
            let kept = own.iter().filter(|it| has_returned || !ended.contains(&it.0));
            match home {
                GroupHome::Leaving
                    if is_open && !has_returned && own.iter().any(|it| ended.contains(&it.0)) =>
                {
                    kept.for_each(|(id, _)| self.set(&follower_key(*id, &group), &false));
                }
                GroupHome::Leaving if !is_open && has_returned && is_whole => {
                    self.set_home(&group, Some(GroupHome::Source));
                    self.unfollow(&group, &followers);
                }
                GroupHome::Leaving if !is_open => {
                    self.set_home(&group, Some(GroupHome::Here));
                    kept.for_each(|(id, _)| self.set(&follower_key(*id, &group), &None::<bool>));
                }
                _ => {}
            }
        }
    }
}
