//! Ends the logs of a plan at the newest recorded cut whose records the bucket has.
//!
//! Only two kinds of log lose records to a cut: those with a later commit marker, and those of the
//! group coordinators. Any other log keeps all that the bucket has, which can only repeat work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::{StreamExt, TryStreamExt, stream};
use kelda_objects::Store;
use protocol_compat::ids::{Offset, Timestamp};
use storage::mutation::Protection;

use super::Choice;
use super::partitions::{CONCURRENT_PARTITIONS, Limit, State, Storage, Surveyed, Wanted};
use super::plan::Findings;
use crate::cuts::{self, Cut, Extent, Name};
use crate::{Error, intact};

/// The newest cuts are read before the partitions, because a running cluster deletes them.
const READ_AHEAD: usize = 3;
/// The cuts that are tried, from the newest one that the logs reach.
const ATTEMPTS_MAX: usize = 8;
/// The partitions that a price names.
const NAMED_MAX: usize = 20;

/// The cuts up to the time of a state.
#[derive(Debug, Default)]
pub(super) struct Cuts {
    names: Vec<Name>,
    known: BTreeMap<usize, Option<(Arc<Cut>, i32)>>,
}

impl Cuts {
    pub(super) async fn read(store: &Store, at: Option<Timestamp>) -> Result<Self, Error> {
        let mut this = Self { names: cuts::list(store).await?, known: BTreeMap::new() };
        this.names.retain(|(time, _)| at.is_none_or(|at| *time <= at));
        for index in (0..this.names.len()).rev().take(READ_AHEAD) {
            let cut = this.get(store, index).await?;
            this.known.insert(index, cut);
        }
        Ok(this)
    }

    pub(super) fn are_all_after(&self, time: Timestamp) -> bool {
        self.names.first().is_none_or(|it| it.0 > time)
    }

    /// A cut and its generation; `None` if it is damaged.
    async fn get(&self, store: &Store, index: usize) -> Result<Option<(Arc<Cut>, i32)>, Error> {
        if let Some(known) = self.known.get(&index) {
            return Ok(known.clone());
        }
        let read = intact(cuts::read(store, self.names[index]).await, &mut Vec::new())?;
        Ok(read.map(|(cut, generation)| (Arc::new(cut), generation)))
    }
}

/// What a plan may assume of the operator's wishes.
#[derive(Clone, Copy, Debug)]
pub(super) struct Terms {
    pub(super) choice: Option<Choice>,
    /// The operator has named a time, or the restore abandons nothing in the bucket.
    pub(super) accepts_recent_cut: bool,
    /// How far a cut lies behind the last backup while all brokers work.
    pub(super) tolerance_ms: i64,
    /// The backup has the newest records of tiered topics too.
    pub(super) has_all_topics: bool,
}

/// What a cut would discard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Price {
    Nothing,
    Offsets,
    Records,
}

/// Whether the operator must choose between a cut and all records.
fn needs_choice(price: Price, lag_ms: i64, terms: Terms) -> bool {
    let is_recent = lag_ms <= terms.tolerance_ms;
    terms.choice.is_none()
        && match price {
            Price::Nothing => false,
            Price::Offsets => !is_recent,
            Price::Records => !(is_recent && terms.accepts_recent_cut),
        }
}

/// How a plan ends.
#[derive(Debug, Default)]
pub(super) struct Ending {
    /// The plan omits records that the bucket has.
    pub(super) discards: bool,
    /// Why the plan must not be carried out.
    pub(super) refusal: Option<&'static str>,
}

const UNCHOSEN: &str = "the newest complete cut lacks records that the bucket has, and nothing was \
                        changed: pass --consistent or --all-records";
const NO_CUT: &str = "the bucket has no complete cut, so transactions may be torn, and nothing was \
                      changed: pass --all-records, or an earlier time with --at";

/// What a partition has to do with transactions.
#[derive(Clone, Copy, Debug)]
struct Role {
    /// A cut is complete only if the bucket has the partition's records up to it.
    is_required: bool,
    is_transactional: bool,
}

fn extent<'a>(cut: &'a Cut, it: &Wanted) -> Option<&'a Extent> {
    cut.get(&(it.name.topic_id, it.name.partition))
}

/// The lowest offset that a transaction has committed for each partition, by its index in `wanted`.
fn inputs<'a>(
    wanted: &[Wanted],
    all: impl Iterator<Item = &'a Surveyed>,
) -> BTreeMap<usize, Offset> {
    let names =
        wanted.iter().enumerate().map(|(at, it)| ((&*it.name.topic, it.name.partition), at));
    let (names, mut lowest) = (BTreeMap::from_iter(names), BTreeMap::new());
    for (topic, index, offset) in all.flat_map(|it| &it.groups).flat_map(|it| it.inputs()) {
        if let Some(at) = names.get(&(topic, index)) {
            lowest.entry(*at).and_modify(|it: &mut Offset| *it = offset.min(*it)).or_insert(offset);
        }
    }
    lowest
}

/// The partitions of a plan, before any of them ends at a cut.
struct Logs<'a> {
    wanted: &'a [Wanted],
    all: &'a [Surveyed],
    roles: Vec<Role>,
    /// Transactions span several partitions.
    may_tear: bool,
}

impl<'a> Logs<'a> {
    fn new(wanted: &'a [Wanted], all: &'a [Surveyed], newest: &Cut, terms: Terms) -> Self {
        let inputs = inputs(wanted, all.iter());
        let role = |(at, (it, Surveyed { draft, .. })): (usize, (&Wanted, &Surveyed))| {
            let is_transactional = it.storage != Storage::Nowhere
                && (draft.committed.0 > 0
                    || extent(newest, it).is_some_and(|it| it.is_transactional));
            let is_required = match it.storage {
                Storage::Segments => {
                    terms.has_all_topics || is_transactional || inputs.contains_key(&at)
                }
                storage => storage == Storage::Chunks,
            };
            Role { is_required, is_transactional }
        };
        let roles = Vec::from_iter(wanted.iter().zip(all).enumerate().map(role));
        let may_tear = roles.iter().filter(|it| it.is_transactional).count() > 1;
        Self { wanted, all, roles, may_tear }
    }

    /// The partitions whose records end before a cut.
    fn behind(&self, cut: &Cut) -> impl Iterator<Item = (usize, Offset)> {
        let ends = self.wanted.iter().map(|it| extent(cut, it).filter(|it| it.start < it.end));
        let ends = ends.enumerate().filter_map(|(at, it)| Some((at, it?.end)));
        ends.filter(|(at, end)| self.roles[*at].is_required && self.all[*at].draft.reach < *end)
    }
}

/// A cut, and the partitions that it changes.
struct Found {
    index: usize,
    cut: Arc<Cut>,
    changed: BTreeMap<usize, Surveyed>,
}

impl State {
    /// Ends the logs at a cut unless the operator wants all records, and closes their transactions.
    pub(super) async fn settle(
        &mut self,
        (wanted, all): (&[Wanted], &mut [Surveyed]),
        terms: Terms,
        findings: &mut Findings,
    ) -> Result<Ending, Error> {
        let newest = self.cuts.known.values().rev().flatten().next().cloned();
        let newest =
            newest.filter(|it| it.1 >= self.branch() && !Protection::ConsistentCut.is_disabled());
        let has_cuts = newest.is_some();
        let newest = newest.map(|it| it.0).unwrap_or_default();
        let logs = Logs::new(wanted, all, &newest, terms);
        let has_groups =
            all.iter().any(|it| it.groups.is_some() && !it.draft.log.chunks.is_empty());
        let mut found = None;
        if has_cuts && (logs.may_tear || has_groups) {
            found = self.find(&logs).await?;
        }
        let behind = logs.behind(&newest).map(|(at, end)| {
            let draft = &all[at].draft;
            format!("  {} lacks the offsets {} to {}", draft.name, draft.reach, end.0 - 1)
        });
        let (behind, may_tear) = (abridged(behind.collect()), logs.may_tear);
        let mut ending = Ending::default();
        let Some(Found { index, cut, mut changed }) = found else {
            if may_tear && (has_cuts || terms.choice == Some(Choice::Consistent)) {
                findings.choice.push("--consistent: the bucket has no complete cut".to_owned());
                findings.choice.extend([all_records(may_tear)].into_iter().chain(behind));
                ending.refusal = (terms.choice != Some(Choice::AllRecords)).then_some(NO_CUT);
            } else if may_tear {
                findings.notes.push("the bucket has no cut: transactions may be torn".to_owned());
            }
            all.iter_mut().for_each(|it| it.close(&[]));
            return Ok(ending);
        };

        let discarded = changed.iter().map(|(at, new)| (&all[*at], new.draft.reach));
        let discarded = Vec::from_iter(discarded.filter(|(old, end)| old.draft.reach > *end));
        let price = match discarded.iter().map(|it| it.0.groups.is_none()).max() {
            None => Price::Nothing,
            Some(false) => Price::Offsets,
            Some(true) => Price::Records,
        };
        let last = all.iter().filter_map(|it| it.date).max().unwrap_or_default();
        let age_ms = |index: usize| last.0.saturating_sub(self.cuts.names[index].0.0).max(0);
        // An idle cluster records no cut, so the next one tells when the backup fell behind.
        let lag_ms = age_ms((index + 1).min(self.cuts.names.len() - 1));
        ending.refusal = needs_choice(price, lag_ms, terms).then_some(UNCHOSEN);
        if price != Price::Nothing && (ending.refusal.is_some() || terms.choice.is_some()) {
            findings.choice.push(format!(
                "--consistent: transactions and group offsets are those of {} s before the last \
                 backup, and the restore discards:",
                age_ms(index).unsigned_abs().div_ceil(1_000)
            ));
            let lines = discarded.iter().map(|(Surveyed { draft, .. }, end)| {
                format!("  {}: offsets {end} to {}", draft.name, draft.reach.0 - 1)
            });
            findings.choice.extend(abridged(lines.collect()));
            findings.choice.extend([all_records(may_tear)].into_iter().chain(behind));
        }
        if price != Price::Nothing && terms.choice == Some(Choice::AllRecords) {
            changed.clear();
        } else {
            ending.discards = price != Price::Nothing;
            findings.is_at_cut = may_tear;
        }
        for (at, new) in changed {
            let old = std::mem::replace(&mut all[at], new).draft;
            let draft = &mut all[at].draft;
            draft.report_missing(draft.reach..old.reach, "after the cut");
            draft.findings.damage = old.findings.damage;
            let lines = draft.findings.missing.drain(..).chain(old.findings.missing);
            let mut seen = BTreeSet::new();
            draft.findings.missing =
                Vec::from_iter(lines).into_iter().filter(|it| seen.insert(it.clone())).collect();
            draft.epoch = draft.epoch.max(old.epoch);
        }
        for (it, surveyed) in wanted.iter().zip(all) {
            surveyed.close(extent(&cut, it).map_or(&[], |it| &it.commits));
        }
        Ok(ending)
    }

    async fn find(&mut self, logs: &Logs<'_>) -> Result<Option<Found>, Error> {
        // The logs reach all cuts below `low`, and none from `high` on.
        let (mut low, mut high) = (0, self.cuts.names.len());
        while low < high {
            let is_known = self.cuts.known.contains_key(&(high - 1));
            let probe = if is_known { high - 1 } else { low.midpoint(high) };
            let cut = self.cuts.get(&self.store, probe).await?;
            if cut.is_some_and(|it| it.1 < self.branch() || logs.behind(&it.0).next().is_none()) {
                low = probe + 1;
            } else {
                high = probe;
            }
        }
        for index in (0..low).rev().take(ATTEMPTS_MAX) {
            let cut = self.cuts.get(&self.store, index).await?;
            let Some((cut, _)) = cut.filter(|it| it.1 >= self.branch()) else { continue };
            if logs.behind(&cut).next().is_none()
                && let Some(changed) = self.plan_at(logs, index, &cut).await?
            {
                return Ok(Some(Found { index, cut, changed }));
            }
        }
        Ok(None)
    }

    /// Plans the partitions that a cut changes. `None` if the bucket lacks one of them as it was then.
    async fn plan_at(
        &mut self,
        logs: &Logs<'_>,
        index: usize,
        cut: &Cut,
    ) -> Result<Option<BTreeMap<usize, Surveyed>>, Error> {
        let (time, is_newest) = (self.cuts.names[index].0, index + 1 == self.cuts.names.len());
        let (none, mut changed, mut has_pieces) = (Extent::default(), BTreeMap::new(), false);
        // The offsets come first, because they tell which deleted inputs are needed again.
        for is_offsets in [true, false] {
            let groups = logs.all.iter().enumerate().map(|(at, it)| changed.get(&at).unwrap_or(it));
            let (inputs, mut limits) = (inputs(logs.wanted, groups), Vec::new());
            for (at, (wanted, Surveyed { draft, groups, .. })) in
                logs.wanted.iter().zip(logs.all).enumerate()
            {
                let Extent { start, end, settled, is_transactional, .. } =
                    *extent(cut, wanted).unwrap_or(&none);
                let needed = inputs.get(&at).map(|it| start.max(*it));
                let start = needed.filter(|it| *it < draft.log.log_start.min(end));
                // A log without transactional producers does not say where its last marker is.
                let is_remote =
                    is_transactional && draft.spans.last().is_some_and(|it| it.last >= end);
                let has_later_commit = logs.may_tear && (draft.committed > end || is_remote);
                let has_later_offsets = settled.is_some() || !is_newest && draft.reach > end;
                if groups.is_some() == is_offsets
                    && wanted.storage != Storage::Nowhere
                    && (has_later_commit || start.is_some() || is_offsets && has_later_offsets)
                {
                    limits.push((at, Limit { time, start, end, settled }));
                }
            }
            if !limits.is_empty() && !std::mem::replace(&mut has_pieces, true) {
                self.read_pieces(Some(time)).await?;
            }
            let plan = async |(at, limit): (usize, Limit)| {
                let surveyed = self.plan(&logs.wanted[at], None, Some(limit)).await?;
                let (draft, epoch) =
                    (&surveyed.draft, extent(cut, &logs.wanted[at]).and_then(|it| it.epoch));
                let is_exact = draft.reach >= limit.end
                    && limit.start.is_none_or(|it| draft.log.log_start <= it)
                    && draft.last_epoch.zip(epoch).is_none_or(|(own, recorded)| own == recorded);
                Ok::<_, Error>(is_exact.then_some((at, surveyed)))
            };
            let plans = stream::iter(limits).map(plan).buffered(CONCURRENT_PARTITIONS);
            let plans: Vec<_> = plans.try_collect().await?;
            let Some(plans) = plans.into_iter().collect::<Option<Vec<_>>>() else {
                return Ok(None);
            };
            changed.extend(plans);
        }
        Ok(Some(changed))
    }
}

fn all_records(may_tear: bool) -> String {
    let risk = match may_tear {
        true => "transactions may be committed in only some partitions, and group offsets may be",
        false => "group offsets may be",
    };
    format!("--all-records: the restore discards nothing, but {risk} ahead of their outputs")
}

fn abridged(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > NAMED_MAX {
        let rest = lines.split_off(NAMED_MAX).len();
        lines.push(format!("  and {rest} more partitions"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_discarded_only_by_choice_or_for_a_time_that_was_asked_for() {
        for (price, lag_ms, accepts_recent_cut, expected) in [
            (Price::Nothing, 99, false, false),
            (Price::Offsets, 10, false, false),
            (Price::Offsets, 11, true, true),
            (Price::Records, 0, false, true),
            (Price::Records, 10, true, false),
            (Price::Records, 11, true, true),
        ] {
            let terms =
                Terms { choice: None, accepts_recent_cut, tolerance_ms: 10, has_all_topics: true };
            assert_eq!(needs_choice(price, lag_ms, terms), expected, "{price:?} {lag_ms}");
            assert!(!needs_choice(
                price,
                lag_ms,
                Terms { choice: Some(Choice::AllRecords), ..terms }
            ));
        }
    }
}
