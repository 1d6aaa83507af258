//! Gathers the facts for [a resync's rules](super::rules::resync), and sets records aside.

use std::rc::Rc;

use protocol_compat::ids::Offset;

use super::copier::Copier;
use super::halt::{Failure, Halt};
use super::link::LocalLink;
use super::rules::resync::{Removal, Resync};
use crate::core::Core;
use crate::log_dirs::space::Need;
use crate::partition::{mirrored, place};
use crate::remote_log::rebuild;
use crate::runtime::tasks::{self, Task};

pub(super) fn facts(core: &Core, link: &LocalLink, copier: &Copier) -> Result<Resync, Halt> {
    let (partition, note) = (copier.leader()?, &copier.note);
    let (config, replica) = (partition.topic.config(), partition.replica.borrow());
    let (log, (start, end)) = (replica.log(), copier.source.get().unwrap_or_default());
    let cut = note.cut_epoch.and_then(|epoch| mirrored::start_of_epoch(log, epoch));
    // No leader knows how far the cleaners of its followers have come, unless all had to wait.
    let since_ms = partition.topic.mirrored().map_or(i64::MAX, |it| it.since_ms);
    let was_held = note
        .cut_ms
        .is_some_and(|ms| since_ms.saturating_sub(ms) < mirrored::drill_ms(&partition) / 2);
    let (is_compacted, cleaned) = (config.log.cleanup_policy.compact, log.first_dirty_offset());
    let cleaned_until = match cut.filter(|_| was_held) {
        _ if !is_compacted => cleaned.unwrap_or_default(),
        Some(cut) => cut.max(cleaned.unwrap_or_default()),
        None => Offset(i64::MAX),
    };
    let age_ms = core.wall_clock().0.saturating_sub(mirrored::newest_ms(log).unwrap_or(0));
    Ok(Resync {
        log: log.log_start_offset()..log.staged(),
        source: start..end,
        cut,
        keeps: link.definition().settings.keep,
        needs_new_copy: note.needs_new_copy,
        needs_source_start: note.needs_source_start,
        rewind: note.rewind,
        cleaned_until,
        is_stale: is_compacted && age_ms > config.log.delete_retention_ms,
    })
}

/// Takes the next step of a removal. A new copier continues after each.
pub(super) fn remove(
    core: &Rc<Core>,
    link: &Rc<LocalLink>,
    copier: &Rc<Copier>,
    removal: Removal,
) -> Result<(), Halt> {
    let partition = copier.leader()?;
    let replica = partition.replica.borrow();
    let log = replica.log();
    let (first, to) = match removal {
        Removal::Rewind(offset) => {
            link.note(copier.key, copier.leader_epoch, |it| it.rewind_to = Some(offset.0));
            return Err(Halt::Done);
        }
        Removal::AwaitRewind => return Err(Halt::Done),
        Removal::Truncate(offset) => (offset, Ok(offset)),
        Removal::Restart(offset) => (log.log_start_offset(), Err(offset)),
    };
    let bytes = log.bytes_copied_by_truncation(first);
    if bytes > 0 && !partition.space.take_for(Need::Recovery, bytes) {
        return Err(Failure::NoSpaceToSetAside.into());
    }
    let (name, end, is_remote) =
        (partition.name(), log.staged(), to.is_ok() && first < log.local_log_start_offset());
    tracing::warn!(partition = %name, from = %first, %end, "setting aside the records that the mirror's source lacks");
    if let Some(end) = Some(log.local_log_start_offset()).filter(|start| first < *start) {
        tracing::warn!(partition = %name, from = %first, %end, "only the bucket has these of the replaced records, until retention deletes them");
    }
    drop(replica);
    if !is_remote {
        place::truncate_as_leader(core, &partition, to);
        return Err(Halt::Done);
    }
    let (truncation, link, copier) =
        (rebuild::truncate_as_leader(core, &partition, first), Rc::clone(link), Rc::clone(copier));
    tasks::spawn(Task::Step, async move {
        if let Err(code) = truncation.await
            && link.is_assigned(&copier)
        {
            link.dispatcher.halt(&link, &copier, Failure::Read(first, code).into());
        }
    });
    Err(Halt::Done)
}
