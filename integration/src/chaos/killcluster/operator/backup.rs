//! The procedures of `docs/backup.md`.

use anyhow::{Context, Result};

use super::clients::EVENTS;
use super::episode::Episode;

/// Restores a single node or a whole cluster, while the clients stay alive.
pub(super) fn restore(it: &mut Episode) -> Result<()> {
    put_backup_back(it)?;
    for id in it.nodes.ids() {
        it.nodes.kelda(id, "log mark-restored data")?.exited(0)?;
    }
    let ids = it.shuffled();
    it.nodes.start(&ids)
}

/// Without `kelda log mark-restored`, leader epochs and transactional epochs can repeat, so the operator
/// restarts the transactional applications. Producer ids must still be unique.
pub(super) fn restore_without_command(it: &mut Episode) -> Result<()> {
    put_backup_back(it)?;
    it.clients.forget_epochs();
    it.nodes.start(&it.nodes.ids())
}

/// Takes a backup, lets the cluster move on, loses every disk, and copies the backup to new ones.
fn put_backup_back(it: &mut Episode) -> Result<()> {
    it.begin()?;
    let (ids, backup) = (it.shuffled(), it.clients.ledger.now());
    let is_snapshot = it.random.bool();
    if is_snapshot {
        // A copy of frozen processes' files is what a snapshot of one instant contains.
        ids.iter().for_each(|id| it.nodes.cluster.node(*id).freeze());
    } else {
        it.nodes.stop(&ids);
    }
    ids.iter().try_for_each(|id| it.nodes.shell(*id, "cp -a data backup").map(drop))?;
    if is_snapshot {
        ids.iter().for_each(|id| it.nodes.cluster.node(*id).thaw());
        it.clients.work(1)?;
        // The restart uses up epochs and a block of producer ids that the backup does not know.
        it.nodes.stop(&ids[..1]);
        it.nodes.start(&ids[..1])?;
    } else {
        it.nodes.start(&ids)?;
    }
    it.nodes.await_healthy()?;
    it.lead_all(ids[0])?;
    it.clients.add_producers();
    it.clients.work(2)?;
    it.nodes.kill(&ids);
    it.clients.ledger.report_restore(backup);
    ids.iter().try_for_each(|id| it.nodes.shell(*id, "rm -r data; cp -a backup data").map(drop))
}

/// Restores a damaged sealed segment from a backup, which loses nothing.
pub(super) fn restore_segment(it: &mut Episode) -> Result<()> {
    it.begin()?;
    it.clients.work(3)?;
    it.nodes.stop(&[1]);
    let mut sealed = it.segments(1, EVENTS);
    sealed.pop();
    let segment = it.random.choice(sealed).context("no sealed segment")?;
    it.nodes.shell(1, &format!("cp {segment} backup.log"))?;
    it.damage_segment(1, &segment)?;
    it.nodes.start(&[1])?;
    it.await_offline(1, EVENTS)?;
    it.nodes.stop(&[1]);
    it.nodes.kelda(1, "log verify data")?.exited(1)?;
    it.nodes.shell(1, &format!("cp backup.log {segment}"))?;
    it.nodes.kelda(1, "log verify data")?.exited(0)?;
    it.nodes.start(&[1])
}
