//! Which records a resync keeps, and which it sets aside. It keeps only what is proven to be the source's.

use std::ops::Range;

use controller::mirror::Rewind;
use protocol_compat::ids::Offset;
use storage::mutation::Safeguard;

use super::cursor::WINDOW;

#[derive(Clone, Debug, Default)]
pub(crate) struct Resync {
    /// Of both tiers.
    pub(crate) log: Range<Offset>,
    pub(crate) source: Range<Offset>,
    /// Clients, and the failover's markers, wrote here from this offset on.
    pub(crate) cut: Option<Offset>,
    /// The link keeps records that the source deletes.
    pub(crate) keeps: bool,
    pub(crate) needs_new_copy: bool,
    pub(crate) needs_source_start: bool,
    pub(crate) rewind: Option<Rewind>,
    /// A cleaner may have removed values because of records from this offset on, on some replica.
    pub(crate) cleaned_until: Offset,
    /// The log is compacted, and its last record is older than `delete.retention.ms`.
    pub(crate) is_stale: bool,
}

/// How a resync begins.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Start {
    /// Set aside the records from this offset on, or all.
    SetAside(Option<Offset>),
    /// Every record from `from` on must equal the source's. Without any that does, the log ends at `cut`.
    Forward { from: Offset, cut: Offset },
    /// Search for the last record that both sides have.
    Backward,
}

/// The next step in setting records aside.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Removal {
    /// No group may be beyond this offset first.
    Rewind(Offset),
    AwaitRewind,
    Truncate(Offset),
    /// Empty the log, and start it at this offset.
    Restart(Offset),
}

impl Resync {
    pub(crate) fn start(&self) -> Start {
        let Self { log, source, .. } = self;
        let starts_later = log.start > source.start;
        if log.is_empty() {
            return if starts_later { Start::SetAside(None) } else { Start::Backward };
        }
        if self.needs_new_copy || self.needs_source_start && starts_later && !self.keeps {
            return Start::SetAside(None);
        }
        let Some(cut) = self.cut.filter(|cut| *cut < log.end) else {
            // No comparison can show that these records are copies, and the log start would pass them.
            let is_unprovable = log.end <= source.start && !self.keeps;
            return if is_unprovable { Start::SetAside(None) } else { Start::Backward };
        };
        // An earlier pass has compared the records below the rewind.
        let compared = self.rewind.map_or(cut, |it| Offset(it.offset.saturating_sub(WINDOW)));
        let from = cut.max(compared).max(log.start).max(source.start);
        // Without `keep`, the records below the source's log start are deleted anyway.
        let is_provable = source.start <= cut.max(log.start) || !self.keeps;
        match is_provable && from < log.end.min(source.end) {
            true => Start::Forward { from, cut },
            false => Start::SetAside(Some(cut)),
        }
    }

    pub(crate) fn remove(&self, from: Option<Offset>) -> Removal {
        let from = from.filter(|from| self.cleaned_until <= *from && *from > self.log.start);
        let limit = from.unwrap_or(self.source.start);
        let rewind = self.rewind.filter(|it| it.offset <= limit.0);
        match (rewind, from) {
            _ if limit >= self.log.end || Safeguard::RewindFirst.is_disabled() => {}
            (None, _) => return Removal::Rewind(limit),
            (Some(it), _) if it.pending_id.is_some() => return Removal::AwaitRewind,
            _ => {}
        }
        from.map_or(Removal::Restart(limit), Removal::Truncate)
    }

    /// Whether a log that is a prefix of the source's must be copied anew all the same: the source may
    /// have written a tombstone for one of its keys, and removed that again.
    pub(crate) fn may_lack_tombstones(&self) -> bool {
        self.is_stale
            && self.log.start.max(self.source.start) < self.log.end
            && self.log.end < self.source.end
            && !Safeguard::FreshTombstones.is_disabled()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn facts(log: Range<i64>, source: Range<i64>, cut: Option<i64>) -> Resync {
        let offsets = |it: Range<i64>| Offset(it.start)..Offset(it.end);
        Resync {
            log: offsets(log),
            source: offsets(source),
            cut: cut.map(Offset),
            ..Resync::default()
        }
    }

    #[test]
    fn records_after_a_cut_stay_only_if_they_can_be_compared() {
        let forward = |from| Start::Forward { from: Offset(from), cut: Offset(10) };
        let (at_cut, all) = (Start::SetAside(Some(Offset(10))), Start::SetAside(None));
        for (resync, expected) in [
            (facts(0..20, 0..30, None), Start::Backward),
            (facts(0..10, 0..30, Some(10)), Start::Backward),
            (facts(0..20, 0..30, Some(10)), forward(10)),
            (facts(0..20, 15..30, Some(10)), forward(15)),
            (Resync { keeps: true, ..facts(0..20, 15..30, Some(10)) }, at_cut),
            (facts(0..20, 0..10, Some(10)), at_cut),
            (facts(0..20, 20..30, Some(10)), at_cut),
            (facts(20..20, 0..30, Some(20)), all),
            (facts(5..20, 0..30, None), Start::Backward),
            (Resync { needs_source_start: true, ..facts(5..20, 0..30, None) }, all),
            (Resync { needs_new_copy: true, ..facts(0..20, 0..30, None) }, all),
            (Resync { needs_new_copy: true, ..facts(0..0, 0..30, None) }, Start::Backward),
        ] {
            assert_eq!(resync.start(), expected, "{resync:?}");
        }
    }

    #[test]
    fn groups_move_back_before_any_record_goes() {
        let rewind = |json| serde_json::from_str(json).ok();
        let (pending, done) =
            (rewind(r#"{"offset":10,"pending_id":1}"#), rewind(r#"{"offset":10}"#));
        for (rewind, cleaned, from, expected) in [
            (None, 0, 10, Removal::Rewind(Offset(10))),
            (pending, 0, 10, Removal::AwaitRewind),
            (done, 0, 10, Removal::Truncate(Offset(10))),
            (done, 0, 9, Removal::Rewind(Offset(9))),
            (done, 11, 10, Removal::Rewind(Offset(2))),
            (rewind(r#"{"offset":2}"#), 11, 10, Removal::Restart(Offset(2))),
        ] {
            let resync =
                Resync { rewind, cleaned_until: Offset(cleaned), ..facts(0..20, 2..30, None) };
            assert_eq!(resync.remove(Some(Offset(from))), expected, "{resync:?}");
        }
    }

    #[test]
    fn an_old_compacted_prefix_is_kept_only_if_the_source_has_nothing_more() {
        for (source, expected) in [(0..20, false), (0..21, true), (20..30, false)] {
            assert_eq!(
                Resync { is_stale: true, ..facts(0..20, source, None) }.may_lack_tombstones(),
                expected
            );
        }
    }
}
