//! When a group follows the source, when it moves here, and when it returns.

use std::collections::BTreeSet;
use std::sync::Arc;

use controller::mirror::{GroupHome, Phase};

pub(crate) type Topics = BTreeSet<Arc<str>>;

/// A group, as one link sees it in this cluster.
#[derive(Clone, Debug, Default)]
pub(crate) struct LocalGroup {
    pub(crate) home: Option<GroupHome>,
    /// The link's topics in which it follows the source although it is here.
    pub(crate) following: Topics,
    pub(crate) has_members: bool,
    /// The topics in which it has offsets.
    pub(crate) topics: Topics,
    /// It consumes here for another link, or in a topic that is not a copy.
    pub(crate) is_settled: bool,
    /// It followed the source until a failover.
    pub(crate) was_held: bool,
}

impl LocalGroup {
    /// Whether it consumes in this cluster.
    pub(crate) fn is_in_use(&self) -> bool {
        self.has_members || self.is_settled
    }
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Placement {
    Unchanged,
    Home(Option<GroupHome>),
    /// It is here, and follows the source in these further topics.
    Follow(Topics),
}

/// `theirs` has the link's topics in which the source has offsets of the group, with their phases.
pub(crate) fn place(
    group: &LocalGroup,
    theirs: &[(Arc<str>, Phase)],
    is_listed: bool,
) -> Placement {
    let is_new = |(name, phase): &&(Arc<str>, Phase)| {
        // The offsets of an idle group that has not moved here are an earlier copy's.
        let is_own = group.topics.contains(name) && (group.has_members || group.home.is_some());
        phase.is_copying() && !is_own && !group.following.contains(name)
    };
    let new = Topics::from_iter(theirs.iter().filter(is_new).map(|it| Arc::clone(&it.0)));
    let is_followed = theirs.iter().any(|(name, _)| group.following.contains(name));
    match group.home {
        // A deleted group is held until it has lost its offsets here too.
        Some(GroupHome::Source) if theirs.is_empty() && !is_listed && group.topics.is_empty() => {
            Placement::Home(None)
        }
        None if theirs.is_empty() && (!group.was_held || group.is_in_use()) => Placement::Unchanged,
        None if !group.is_in_use() => Placement::Home(Some(GroupHome::Source)),
        None | Some(GroupHome::Here) if !new.is_empty() => Placement::Follow(new),
        None if is_followed => Placement::Follow(group.following.clone()),
        None => Placement::Home(Some(GroupHome::Here)),
        // A follower stays one while the source lacks its offsets, as after a topic's deletion.
        _ => Placement::Unchanged,
    }
}

/// Whether the source's offsets of a group in a topic replace the local ones.
pub(crate) fn follows(home: Option<GroupHome>, is_following: bool, phase: Phase) -> bool {
    let is_held =
        home == Some(GroupHome::Source) || is_following && home != Some(GroupHome::Leaving);
    is_held && !matches!(phase, Phase::Returning | Phase::FailedOver)
}

/// Whether a group should move here if it has no members at the source. `phases` are those of its
/// topics there. After a promotion the source may be switched off at any time, so it moves unasked.
pub(crate) fn wants_to_move(is_asked_for: bool, link_is_copying: bool, phases: &[Phase]) -> bool {
    let is_promoted = !link_is_copying && phases.iter().all(|it| *it == Phase::Promoted);
    (is_asked_for || is_promoted) && !phases.contains(&Phase::Returning)
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Departure {
    /// It has consumed none of the returning topics here.
    Stays,
    /// It keeps these topics from ending their return.
    Blocks(Topics),
    /// Its offsets in these topics go to the source. The flag says that no others stay here.
    Leaves(Topics, bool),
}

/// What a return of some topics means for a group. `is_mirrored` is true of the topics of any link.
pub(crate) fn depart(
    group: &LocalGroup,
    returning: &Topics,
    is_mirrored: impl Fn(&str) -> bool,
) -> Departure {
    let own = Topics::from_iter(group.topics.difference(&group.following).cloned());
    match &own & returning {
        topics if topics.is_empty() || group.home == Some(GroupHome::Source) => Departure::Stays,
        topics if group.has_members => Departure::Blocks(topics),
        topics => Departure::Leaves(topics, !own.difference(returning).any(|it| is_mirrored(it))),
    }
}

#[cfg(test)]
mod tests {
    use GroupHome::{Here, Leaving, Source};

    use super::*;

    fn topics(names: &str) -> Topics {
        names.split_whitespace().map(Arc::from).collect()
    }

    /// `flags` has `m` for members, `s` for a settled group, and `h` for one that was held.
    fn group(home: Option<GroupHome>, own: &str, following: &str, flags: &str) -> LocalGroup {
        let (has_members, is_settled) = (flags.contains('m'), flags.contains('s'));
        LocalGroup {
            home,
            following: topics(following),
            has_members,
            topics: topics(own),
            is_settled,
            was_held: flags.contains('h'),
        }
    }

    #[test]
    fn a_group_gets_the_offsets_that_it_has_not_written_itself() {
        use Placement::{Follow, Home, Unchanged};
        for (local, theirs, expected) in [
            (group(None, "", "", ""), "", Unchanged),
            (group(None, "", "", "h"), "", Home(Some(Source))),
            (group(None, "promoted", "", "hs"), "", Unchanged),
            (group(None, "copy", "", ""), "copy", Home(Some(Source))),
            (group(None, "copy", "", "m"), "copy", Home(Some(Here))),
            (group(None, "", "", "m"), "copy", Follow(topics("copy"))),
            (group(None, "copy promoted", "", "s"), "copy promoted", Follow(topics("copy"))),
            (group(Some(Here), "promoted", "", "m"), "copy promoted", Follow(topics("copy"))),
            (group(Some(Here), "copy", "", ""), "copy", Unchanged),
            (group(Some(Here), "", "copy", ""), "copy", Unchanged),
            (group(Some(Here), "copy", "copy", ""), "", Unchanged),
            (group(Some(Source), "copy", "", ""), "", Unchanged),
            (group(Some(Source), "", "", ""), "", Home(None)),
            (group(Some(Leaving), "", "", ""), "copy", Unchanged),
        ] {
            let phase =
                |name: &str| if name == "copy" { Phase::Mirroring } else { Phase::Promoted };
            let theirs =
                Vec::from_iter(topics(theirs).into_iter().map(|it| (Arc::clone(&it), phase(&it))));
            assert_eq!(place(&local, &theirs, false), expected, "{local:?} {theirs:?}");
        }
    }

    #[test]
    fn a_group_moves_unasked_only_after_the_last_promotion() {
        for (is_asked_for, is_copying, phase, expected) in [
            (true, true, Phase::Mirroring, true),
            (false, true, Phase::Promoted, false),
            (false, false, Phase::Promoted, true),
            (false, false, Phase::PreparingReturn, false),
            (true, false, Phase::Returning, false),
        ] {
            assert_eq!(wants_to_move(is_asked_for, is_copying, &[phase]), expected, "{phase:?}");
        }
        assert!(
            follows(Some(Here), true, Phase::Promoted)
                && !follows(Some(Here), false, Phase::Mirroring)
        );
        assert!(
            !follows(Some(Source), false, Phase::Returning)
                && !follows(Some(Leaving), true, Phase::Mirroring)
        );
    }

    #[test]
    fn a_group_returns_with_the_topics_that_it_has_consumed_here() {
        use Departure::{Blocks, Leaves, Stays};
        for (local, expected) in [
            (group(Some(Here), "a local", "", ""), Leaves(topics("a"), true)),
            (group(None, "a b", "", ""), Leaves(topics("a"), false)),
            (group(Some(Here), "a b", "b", ""), Leaves(topics("a"), true)),
            (group(Some(Here), "a", "", "m"), Blocks(topics("a"))),
            (group(Some(Here), "a b", "a", "m"), Stays),
            (group(Some(Source), "a", "", ""), Stays),
        ] {
            assert_eq!(depart(&local, &topics("a"), |it| it != "local"), expected, "{local:?}");
        }
    }
}
