//! When a copier follows another leader of the source, and which log start offset it assumes.

use std::time::Duration;

use protocol_compat::ids::Offset;

use crate::mirror::halt::Failure;

/// The least time that a copier stays with a leader, unless that refuses it or has an older epoch.
const LEADER_TIME: Duration = Duration::from_secs(60);

/// Whether a copier moves to the `named` leader although the leader epoch is unchanged. A service
/// may name another leader in each response, so the copier first stays for [`LEADER_TIME`].
pub(crate) fn changes_leader<Address: PartialEq>(
    (current, current_epoch): (&Address, i32),
    (named, named_epoch): (&Address, i32),
    stayed: Option<Duration>,
) -> bool {
    named != current && named_epoch == current_epoch && stayed.is_none_or(|it| it >= LEADER_TIME)
}

/// The source's log start offset after a Fetch response. A negative `reported` offset means that
/// the response has none, so the `known` one stays.
pub(crate) fn fetched_start(
    reported: i64,
    known: Offset,
    position: Offset,
) -> Result<Offset, Failure> {
    match Offset(reported) {
        Offset(..0) => Ok(known.min(position)),
        start if start > position => Err(Failure::StartsBeyond(start)),
        start => Ok(start),
    }
}

/// The log start offset from a ListOffsets response. An error or an offset beyond the position is
/// left to the next Fetch response, which has the same error or is out of range.
pub(crate) fn listed_start(listed: Result<i64, i16>, position: Offset) -> Option<Offset> {
    listed.ok().map(Offset).filter(|start| *start <= position)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copier_stays_with_its_leader_for_a_while() {
        for (named, epoch, seconds, expected) in [
            ("b", 5, Some(60), true),
            ("b", 5, None, true),
            ("b", 5, Some(59), false),
            ("a", 5, Some(60), false),
            ("b", 4, Some(60), false),
            // The dispatcher follows a newer epoch at once.
            ("b", 6, Some(60), false),
        ] {
            let stayed = seconds.map(Duration::from_secs);
            let changes = changes_leader((&"a", 5), (&named, epoch), stayed);
            assert_eq!(changes, expected, "{named} {epoch} {seconds:?}");
        }
    }

    #[test]
    fn a_missing_log_start_offset_keeps_the_known_one() {
        for (reported, known, expected) in [
            (0, 3, Some(0)),
            (10, 3, Some(10)),
            (11, 3, None),
            (-1, 3, Some(3)),
            (-1, 12, Some(10)),
        ] {
            let start = fetched_start(reported, Offset(known), Offset(10));
            assert_eq!(start.ok(), expected.map(Offset), "{reported} {known}");
        }
    }

    #[test]
    fn a_listed_log_start_offset_never_passes_the_position() {
        for (listed, expected) in
            [(Ok(4), Some(4)), (Ok(10), Some(10)), (Ok(11), None), (Err(6), None)]
        {
            assert_eq!(listed_start(listed, Offset(10)), expected.map(Offset), "{listed:?}");
        }
    }
}
