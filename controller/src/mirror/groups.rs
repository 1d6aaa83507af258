//! Where each group consumes.
//!
//! A group has a home in each link that has seen it. One whose home is here may still follow the
//! source in single topics, such as those of a later wave.

use std::collections::BTreeMap;

use protocol_compat::ids::TopicId;
use serde::{Deserialize, Serialize};

use super::{AWAITS_ACLS, Configs, FOLLOWER, GROUP, GROUP_CONFIGS, HOME, RELEASED, entries, get};
use crate::image::MetadataImage;
use crate::image::configs::{ConfigResource, ConfigResourceKind};

/// The cluster in which a selected group consumes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum GroupHome {
    /// Its offsets follow the source's, and its members wait.
    Source,
    /// Its offsets are being written back, and its members wait.
    Leaving,
    /// The mirror leaves it alone, except in the topics in which it [`follows`] the source.
    Here,
}

/// The first link that has seen a group at its source, and the group's home there.
#[must_use]
pub fn group(image: &MetadataImage, id: &str) -> Option<(String, GroupHome)> {
    get(image, &format!("{GROUP}{id}"))
}

/// A group's home in one link.
#[must_use]
pub fn home(image: &MetadataImage, link: &str, id: &str) -> Option<GroupHome> {
    let first = group(image, id).filter(|(of, _)| of == link);
    first.map(|(_, home)| home).or_else(|| get(image, &format!("{HOME}{link}.{id}")))
}

/// The groups of a link.
#[must_use]
pub fn groups_of(image: &MetadataImage, link: &str) -> BTreeMap<String, GroupHome> {
    let (first, prefix) = (entries::<(String, GroupHome)>(image, GROUP), format!("{HOME}{link}."));
    let first = first.filter(|(_, (of, _))| of == link).map(|(id, (_, home))| (id, home));
    entries(image, &prefix).chain(first).map(|(id, home)| (id.to_owned(), home)).collect()
}

/// Whether a group must stay at the source, because the link has not copied its ACLs yet.
#[must_use]
pub fn awaits_acls(image: &MetadataImage, link: &str, id: &str) -> bool {
    get::<bool>(image, &format!("{AWAITS_ACLS}{link}.{id}")).is_some()
}

/// The groups that [`awaits_acls`] is true of.
#[must_use]
pub fn groups_awaiting_acls(image: &MetadataImage, link: &str) -> Vec<String> {
    entries::<bool>(image, &format!("{AWAITS_ACLS}{link}.")).map(|it| it.0.to_owned()).collect()
}

/// The groups that followed the source until a failover, and have got no home since. After a resync
/// they follow it again, also if it has deleted them.
#[must_use]
pub fn released_groups(image: &MetadataImage, link: &str) -> Vec<String> {
    entries::<bool>(image, &format!("{RELEASED}{link}.")).map(|it| it.0.to_owned()).collect()
}

pub(crate) fn is_released(image: &MetadataImage, link: &str, id: &str) -> bool {
    get::<bool>(image, &format!("{RELEASED}{link}.{id}")).is_some()
}

/// Whether a group's offsets in a topic follow the source although its home is here.
#[must_use]
pub fn follows(image: &MetadataImage, topic: TopicId, id: &str) -> bool {
    get::<Option<bool>>(image, &format!("{FOLLOWER}{topic}.{id}")).is_some()
}

/// The groups that [`follows`] is true of. A group whose offsets are returning has a flag, which
/// says whether it leaves with all of its topics.
#[must_use]
pub fn followers(image: &MetadataImage, topic: TopicId) -> Vec<(String, Option<bool>)> {
    let prefix = format!("{FOLLOWER}{topic}.");
    entries(image, &prefix).map(|(id, leaves)| (id.to_owned(), leaves)).collect()
}

/// A group's configs in this cluster.
#[must_use]
pub fn group_configs(image: &MetadataImage, id: &str) -> Configs {
    let resource = ConfigResource { kind: ConfigResourceKind::Group, name: id.into() };
    let all = image.configs().of(&resource).into_iter().flatten();
    all.map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

/// The configs that a link has given a group. It removes no others, and a return writes back what differs.
#[must_use]
pub fn copied_group_configs(image: &MetadataImage, link: &str, id: &str) -> Configs {
    get(image, &format!("{GROUP_CONFIGS}{link}.{id}")).unwrap_or_default()
}

/// The groups that have [`copied_group_configs`].
#[must_use]
pub fn configured_groups(image: &MetadataImage, link: &str) -> Vec<String> {
    let prefix = format!("{GROUP_CONFIGS}{link}.");
    entries::<Configs>(image, &prefix).map(|it| it.0.to_owned()).collect()
}
