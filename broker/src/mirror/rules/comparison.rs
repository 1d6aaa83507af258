//! The one comparison of a source and its copy, for every command and for the console.
//!
//! It begins with what the link selects at the source, not with what it copies. [`super::acls`] has
//! the ACLs, and [`super::batches`] the records, which only a verification reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller::config_defs::is_topic_config;
use controller::dead_letters;
use controller::mirror::{Cause, LinkSettings, MirrorLink, MirroredTopic, Phase};
use kelda_client::mirror::{CopyState, PartitionStatus};
use storage::mutation::Safeguard;

use super::bounds::ENTRY_BYTES;

pub(crate) type Configs = BTreeMap<String, String>;

/// The uncopied topics that are named for one group.
const UNCOPIED_MAX: usize = 10;
pub(crate) const MIN_ISR: &str = "min.insync.replicas";

/// The configs of a topic at the source.
#[derive(Clone, PartialEq, Debug, Default)]
pub(crate) struct SourceConfigs {
    /// The effective values of those that a link copies.
    pub(crate) copied: Configs,
    pub(crate) min_isr: Option<usize>,
    /// The topic states its minimum ISR, instead of inheriting it.
    pub(crate) states_min_isr: bool,
    /// The topic's own values of the others.
    pub(crate) others: Configs,
}

impl SourceConfigs {
    pub(crate) fn size_bytes(&self) -> usize {
        let all = self.copied.iter().chain(&self.others);
        all.map(|(name, value)| ENTRY_BYTES + name.len() + value.len()).sum()
    }

    /// Adds to `copied` the configs that only some links follow. `ours` has the copy's overrides,
    /// which need a value also if the source states none.
    pub(crate) fn adopt(
        &mut self,
        settings: &LinkSettings,
        ours: &Configs,
        default_min_isr: usize,
    ) {
        let name = dead_letters::ENABLED;
        if settings.follows_config(name) {
            let unset = || ours.contains_key(name).then(|| false.to_string());
            let value = self.others.remove(name).or_else(unset);
            self.copied.extend(value.map(|it| (name.to_owned(), it)));
        }
        let is_followed =
            settings.follows_config(MIN_ISR) && !Safeguard::CopiedMinIsr.is_disabled();
        // A lower default of the source must not weaken this cluster's.
        let value = match self.min_isr.filter(|_| is_followed) {
            Some(theirs) if self.states_min_isr || theirs > default_min_isr => Some(theirs),
            Some(_) => ours.contains_key(MIN_ISR).then_some(default_min_isr),
            None => None,
        };
        self.copied.extend(value.map(|it| (MIN_ISR.to_owned(), it.to_string())));
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Shape<'a> {
    pub(crate) id: Option<&'a str>,
    pub(crate) partitions: usize,
    pub(crate) replicas: usize,
}

/// To whom a local topic belongs.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Owner<'a> {
    Cluster,
    OtherLink { name: &'a str, has_same_source: bool },
    Link(Phase),
}

/// A topic that the link selects or has.
pub(crate) fn of_topic(
    (name, link): (&str, &MirrorLink),
    source: Option<Shape<'_>>,
    local: Option<(Shape<'_>, Owner<'_>)>,
) -> Vec<Cause> {
    let is_ignored = Safeguard::WholeComparison.is_disabled();
    let (source, local, phase) = match (source, local) {
        (None, Some((_, Owner::Link(phase)))) => return vec![absence(phase, Cause::Deleted)],
        (None, _) => return Vec::new(),
        (_, Some((_, Owner::OtherLink { has_same_source: true, name }))) => {
            return vec![Cause::OtherMirror { mirror: name.to_owned() }];
        }
        (Some(source), Some((local, Owner::Link(phase)))) => (source, local, phase),
        (_, Some((_, Owner::Cluster))) if link.is_closed => return vec![Cause::OwnAfterCut],
        _ if link.has_failed_over => return vec![Cause::AfterFailover],
        _ if link.is_closed => return vec![Cause::AfterPromotion],
        (Some(_), None) => return vec![Cause::NotCreated],
        _ if is_ignored => return Vec::new(),
        (Some(_), Some((_, Owner::OtherLink { name, .. }))) => {
            return vec![Cause::OtherSource { mirror: name.to_owned() }];
        }
        (Some(source), Some((local, Owner::Cluster))) => {
            let extra = (local.partitions > source.partitions).then_some(Cause::ExtraPartitions);
            return Vec::from_iter(
                [Cause::ExistsHere { mirror: name.to_owned() }].into_iter().chain(extra),
            );
        }
    };
    let is_recreated = source.id.zip(local.id).is_some_and(|(theirs, ours)| theirs != ours);
    let partitions = match source.partitions.cmp(&local.partitions) {
        std::cmp::Ordering::Less => Some(absence(phase, Cause::ExtraPartitions)),
        _ if is_recreated => None,
        std::cmp::Ordering::Greater if phase.is_copying() => Some(Cause::NotCreated),
        std::cmp::Ordering::Greater => Some(Cause::LatePartitions),
        std::cmp::Ordering::Equal => None,
    };
    let (theirs, ours) = (source.replicas, local.replicas);
    let replicas =
        (ours < theirs && phase.is_copying()).then_some(Cause::FewerReplicas { theirs, ours });
    [is_recreated.then_some(Cause::Recreated), partitions, replicas].into_iter().flatten().collect()
}

/// The source of a promoted topic is expected to go away.
fn absence(phase: Phase, cause: Cause) -> Cause {
    if phase.is_copying() || phase == Phase::FailedOver { cause } else { Cause::NoWayBack }
}

/// The configs of a topic that is being copied. `ours` has its overrides, and `min_isr` its effective value.
pub(crate) fn of_configs(
    settings: &LinkSettings,
    theirs: &SourceConfigs,
    (ours, min_isr): (&Configs, usize),
) -> Vec<Cause> {
    let other = |name: &str, theirs: &str, ours: &str| Cause::OtherConfig {
        name: name.to_owned(),
        theirs: theirs.to_owned(),
        ours: ours.to_owned(),
    };
    let (wanted, mut causes) = (settings.followed_configs(&theirs.copied), Vec::new());
    if wanted.iter().any(|(name, value)| ours.get(name) != Some(value)) {
        causes.push(Cause::StaleConfigs);
    }
    for (name, value) in &theirs.copied {
        match wanted.get(name) {
            Some(own) if own != value => causes.push(other(name, value, own)),
            None if !is_topic_config(name, value) => {
                causes.push(Cause::InvalidConfig { name: name.clone(), theirs: value.clone() });
            }
            _ => {}
        }
    }
    if let Some(theirs) =
        theirs.min_isr.filter(|it| min_isr < *it && !theirs.copied.contains_key(MIN_ISR))
    {
        causes.push(other(MIN_ISR, &theirs.to_string(), &min_isr.to_string()));
    }
    let others = theirs.others.iter().filter(|(name, value)| ours.get(*name) != Some(*value));
    causes.extend(
        others.map(|(name, value)| other(name, value, ours.get(name).map_or("(default)", |it| it))),
    );
    causes
}

/// A copy cannot commit on more replicas than it has. `replicas` are the source's and the copy's.
pub(crate) fn of_min_isr(
    settings: &LinkSettings,
    theirs: &SourceConfigs,
    replicas: (usize, usize),
) -> Option<Cause> {
    let (theirs, ours) = (theirs.min_isr?.min(replicas.0), replicas.1);
    let is_followed = settings.follows_config(MIN_ISR) && !settings.configs.contains_key(MIN_ISR);
    (is_followed && ours < theirs).then_some(Cause::LowerMinIsr { theirs, ours })
}

/// The configs of a promoted topic. After a return, the source's count again on both sides.
pub(crate) fn of_promoted_configs(
    settings: &LinkSettings,
    theirs: &Configs,
    ours: &Configs,
) -> Vec<Cause> {
    let limit = |value: &str| value.parse::<u64>().unwrap_or(u64::MAX);
    let deletes =
        theirs.get("cleanup.policy").is_some_and(|it| it.contains("delete")) && !settings.keep;
    let wanted = settings.followed_configs(theirs);
    let compare = |(name, value): (&String, &String)| {
        let own = ours.get(name).filter(|own| *own != value)?;
        let is_shorter = match name.as_str() {
            "retention.ms" | "retention.bytes" => deletes && limit(value) < limit(own),
            "cleanup.policy" => value.split(',').any(|policy| !own.contains(policy.trim())),
            _ => false,
        };
        let is_replaced = wanted.get(name).is_some_and(|wanted| wanted != own);
        let (name, theirs, ours) = (name.clone(), value.clone(), own.clone());
        match is_shorter {
            true => Some(Cause::ShorterAtSource { name, theirs, ours }),
            false => is_replaced.then_some(Cause::ChangedHere { name, theirs, ours }),
        }
    };
    theirs.iter().filter_map(compare).collect()
}

/// The offset ranges of a topic that is being copied, as its leaders know them.
pub(crate) fn of_records(
    topic: &MirroredTopic,
    settings: &LinkSettings,
    partitions: &[PartitionStatus],
) -> Vec<Cause> {
    let copying = partitions.iter().filter(|it| it.state == CopyState::Copying && !settings.keep);
    let late =
        copying.filter_map(|it| u64::try_from(it.log_start.checked_sub(it.source_start?)?).ok());
    let (late, skipped) = (late.fold(0, u64::saturating_add), topic.skipped_offsets);
    let count = partitions.iter().map(|it| it.expiring).fold(0, u64::saturating_add);
    let is_overdue = partitions.iter().any(|it| it.is_overdue);
    let causes = [
        (count > 0).then_some(if is_overdue {
            Cause::Overdue { count }
        } else {
            Cause::Expiring { count }
        }),
        topic.awaits_acls.then_some(Cause::StaleAcls).filter(|_| settings.acls),
        (skipped > 0).then_some(Cause::SkippedRecords { count: skipped }),
        (late > 0).then_some(Cause::StartsLater { count: late }),
        // An empty copy has no record by which to notice another topic.
        (late > 0
            && topic.source_id.is_none()
            && topic.returned_epoch == 0
            && !topic.has_old_records)
            .then_some(Cause::MaybeRecreated),
        topic.is_unawaited.then_some(Cause::Unawaited),
    ];
    causes.into_iter().flatten().collect()
}

/// A partition that clients write to here.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CutPartition {
    /// The source may have this cluster's records up to here.
    pub(crate) common_end: i64,
    pub(crate) log_start: i64,
    pub(crate) source_end: i64,
    /// Once a return has begun: how far the source was read, and its records up to there that no
    /// return has written.
    pub(crate) scanned: Option<(i64, u64)>,
    pub(crate) needs_translation: bool,
    /// It has transactions, and the source cannot keep their offsets.
    pub(crate) has_unequal_transactions: bool,
}

pub(crate) fn of_cut(phase: Phase, partitions: &[CutPartition]) -> Vec<Cause> {
    let late = |it: &CutPartition| match it.scanned {
        Some((end, count)) if count > 0 || end >= it.source_end => count,
        _ if it.needs_translation => 0,
        _ => it.source_end.saturating_sub(it.common_end).try_into().unwrap_or(0),
    };
    let count = partitions.iter().map(late).fold(0, u64::saturating_add);
    let is_partial =
        partitions.iter().any(|it| it.scanned.is_some_and(|(end, _)| end < it.source_end));
    let way_back = match phase {
        _ if phase != Phase::Promoted => None,
        _ if partitions.iter().any(|it| it.needs_translation) => Some(Cause::UnequalOffsets),
        _ if partitions.iter().any(|it| it.has_unequal_transactions) => {
            Some(Cause::UnequalTransactions)
        }
        _ => partitions
            .iter()
            .any(|it| it.source_end < it.log_start)
            .then_some(Cause::ExpiredAfterCut),
    };
    (count > 0)
        .then_some(Cause::LateRecords { count, is_partial })
        .into_iter()
        .chain(way_back)
        .collect()
}

/// What a topic at the source is to a link.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Coverage {
    /// The link copies it, or will.
    Copied,
    /// Another link copies it, or it has moved here.
    Elsewhere,
    Uncopied,
}

/// The topics in which a group has offsets at the source, and those in which it has them here.
pub(crate) fn of_group(
    is_selected: bool,
    (theirs, ours): (&BTreeSet<Arc<str>>, &BTreeSet<Arc<str>>),
    coverage: impl Fn(&str) -> Coverage,
) -> Vec<Cause> {
    let reads_copy = theirs.iter().any(|it| coverage(it) == Coverage::Copied);
    if !is_selected {
        return Vec::from_iter(reads_copy.then_some(Cause::UnselectedGroup));
    }
    let uncopied = theirs.iter().filter(|it| reads_copy && coverage(it) == Coverage::Uncopied);
    let uncopied =
        uncopied.take(UNCOPIED_MAX).map(|it| Cause::ReadsUncopied { topic: it.to_string() });
    let extra = ours.difference(theirs).filter(|it| coverage(it) == Coverage::Copied);
    uncopied.chain(extra.map(|it| Cause::ExtraOffsets { topic: it.to_string() })).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kinds(causes: &[Cause]) -> String {
        let kind = |it: &Cause| format!("{it:?}").split(' ').next().map(str::to_owned);
        Vec::from_iter(causes.iter().filter_map(kind)).join(" ")
    }

    #[test]
    fn every_selected_topic_is_accounted_for() {
        let shape = |id, partitions| Shape { id: Some(id), partitions, replicas: 3 };
        let other = |has_same_source| Owner::OtherLink { name: "two", has_same_source };
        let (copying, promoted) = (Owner::Link(Phase::Mirroring), Owner::Link(Phase::Promoted));
        for (source, local, is_closed, expected) in [
            (Some(("a", 2)), Some(copying), false, ""),
            (Some(("a", 2)), None, false, "NotCreated"),
            (Some(("a", 2)), None, true, "AfterPromotion"),
            (Some(("a", 2)), Some(Owner::Cluster), false, "ExistsHere"),
            (Some(("a", 2)), Some(Owner::Cluster), true, "OwnAfterCut"),
            (Some(("a", 1)), Some(Owner::Cluster), false, "ExistsHere ExtraPartitions"),
            (Some(("a", 2)), Some(other(true)), false, "OtherMirror"),
            (Some(("a", 2)), Some(other(false)), false, "OtherSource"),
            (Some(("a", 3)), Some(copying), false, "NotCreated"),
            (Some(("a", 3)), Some(promoted), true, "LatePartitions"),
            (Some(("a", 1)), Some(promoted), true, "NoWayBack"),
            (Some(("b", 3)), Some(copying), false, "Recreated"),
            (None, Some(copying), false, "Deleted"),
            (None, Some(promoted), true, "NoWayBack"),
        ] {
            let link = MirrorLink { is_closed, ..MirrorLink::default() };
            let sides =
                (source.map(|(id, count)| shape(id, count)), local.map(|it| (shape("a", 2), it)));
            assert_eq!(kinds(&of_topic(("one", &link), sides.0, sides.1)), expected, "{sides:?}");
        }
    }

    #[test]
    fn a_config_that_is_not_copied_is_named() {
        let one = |name: &str, value: &str| Configs::from([(name.to_owned(), value.to_owned())]);
        let (copied, others) = (one("retention.ms", "5"), one("preallocate", "true"));
        let theirs = SourceConfigs {
            copied: copied.clone(),
            min_isr: Some(2),
            states_min_isr: true,
            others,
        };
        let compare =
            |ours, min_isr| kinds(&of_configs(&LinkSettings::default(), &theirs, (ours, min_isr)));
        let (none, both) =
            (Configs::new(), Configs::from_iter(copied.into_iter().chain(theirs.others.clone())));
        assert_eq!(compare(&both, 2), "");
        assert_eq!(compare(&both, 1), "OtherConfig");
        assert_eq!(compare(&none, 2), "StaleConfigs OtherConfig");
    }

    #[test]
    fn a_copy_gets_a_minimum_isr_that_is_stated_or_higher_than_its_default() {
        let settings = LinkSettings::initial();
        for (theirs, states_min_isr, ours, expected) in [
            (1, true, None, Some("1")),
            (1, false, None, None),
            (3, false, None, Some("3")),
            (1, false, Some("3"), Some("2")),
        ] {
            let mut configs =
                SourceConfigs { min_isr: Some(theirs), states_min_isr, ..SourceConfigs::default() };
            let ours = Configs::from_iter(ours.map(|it| (MIN_ISR.to_owned(), it.to_owned())));
            configs.adopt(&settings, &ours, 2);
            assert_eq!(configs.copied.get(MIN_ISR).map(String::as_str), expected);
            assert_eq!(of_min_isr(&settings, &configs, (3, 2)).is_some(), theirs == 3);
            assert_eq!(of_min_isr(&settings, &configs, (1, 1)), None);
        }
    }

    #[test]
    fn a_return_must_not_shorten_what_a_topic_keeps() {
        let configs = |policy: &str, ms: &str| {
            Configs::from(
                [("cleanup.policy", policy), ("retention.ms", ms)]
                    .map(|(k, v)| (k.to_owned(), v.to_owned())),
            )
        };
        for (policy, ms, expected) in [
            ("delete", "5", ""),
            ("delete", "4", "ChangedHere"),
            ("delete", "6", "ShorterAtSource"),
            ("delete", "-1", "ShorterAtSource"),
            ("compact", "5", "ShorterAtSource"),
            ("compact,delete", "5", "ChangedHere"),
        ] {
            let causes = of_promoted_configs(
                &LinkSettings::default(),
                &configs("delete", "5"),
                &configs(policy, ms),
            );
            assert_eq!(kinds(&causes), expected, "{policy} {ms}");
        }
    }

    #[test]
    fn the_way_back_ends_where_the_source_cannot_reach_the_local_log() {
        let ready = CutPartition {
            common_end: 9,
            log_start: 9,
            source_end: 9,
            scanned: None,
            needs_translation: false,
            has_unequal_transactions: false,
        };
        for (partition, expected) in [
            (ready, ""),
            (CutPartition { has_unequal_transactions: true, ..ready }, "UnequalTransactions"),
            (CutPartition { source_end: 8, ..ready }, "ExpiredAfterCut"),
            (CutPartition { source_end: 10, ..ready }, "LateRecords"),
            (CutPartition { scanned: Some((9, 1)), ..ready }, "LateRecords"),
            // Only a marker lies beyond, or the source has sent nothing of it.
            (CutPartition { scanned: Some((10, 0)), source_end: 10, ..ready }, ""),
            (CutPartition { scanned: Some((9, 0)), source_end: 10, ..ready }, "LateRecords"),
            (CutPartition { source_end: 10, needs_translation: true, ..ready }, "UnequalOffsets"),
        ] {
            assert_eq!(kinds(&of_cut(Phase::Promoted, &[partition])), expected);
        }
        let unread = CutPartition { scanned: Some((12, 2)), source_end: 99, ..ready };
        let late = Cause::LateRecords { count: 2, is_partial: true };
        assert_eq!(of_cut(Phase::Promoted, &[unread]), [late]);
    }

    #[test]
    fn a_group_is_compared_in_both_directions() {
        let topics = |names: &str| BTreeSet::from_iter(names.split_whitespace().map(Arc::from));
        let coverage =
            |name: &str| if name == "copy" { Coverage::Copied } else { Coverage::Uncopied };
        for (is_selected, theirs, ours, expected) in [
            (true, "copy", "copy", ""),
            (true, "other", "", ""),
            (true, "copy other", "", "ReadsUncopied"),
            (true, "", "copy", "ExtraOffsets"),
            (false, "copy", "", "UnselectedGroup"),
        ] {
            assert_eq!(
                kinds(&of_group(is_selected, (&topics(theirs), &topics(ours)), coverage)),
                expected
            );
        }
    }
}
