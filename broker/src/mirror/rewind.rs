//! Moves the groups that this broker coordinates back before the records that a resync replaces.
//!
//! A leader notes the offset, each coordinator lowers its groups' offsets to it, and the manager
//! notes that all have done so. Only then does the leader truncate. After a crash or a failover at
//! any step, a group may repeat records, but it skips none.

use std::rc::Rc;

use protocol_compat::ids::PartitionIndex;
use protocol_compat::system_topics::OFFSETS;
use serde_json::json;

use super::link::LocalLink;
use super::rules::rewinds::{self, Rewinds};
use super::source::GroupOffsets;
use super::{groups, report};
use crate::coordination::host;
use crate::core::Core;
use crate::runtime::{concurrent, lock};

/// Applies the rewinds up to `id` in the partitions of the offsets topic that this broker leads.
pub(super) async fn apply(
    core: &Rc<Core>,
    link: &LocalLink,
    rewinds: &Rewinds,
    id: i64,
) -> Result<(), String> {
    let known = lock(&link.source.health).rewound_shards.clone().filter(|it| it.0 == id);
    let (mut done, mut outcome) = (known.map(|it| it.1).unwrap_or_default(), Ok(()));
    for shard in host::shards(core) {
        if !done.contains(&shard.0) {
            match apply_in(core, shard, rewinds).await {
                Ok(()) => done.push(shard.0),
                Err(problem) => outcome = Err(problem),
            }
        }
    }
    lock(&link.source.health).rewound_shards = Some((id, done));
    outcome
}

async fn apply_in(core: &Rc<Core>, shard: PartitionIndex, rewinds: &Rewinds) -> Result<(), String> {
    let listed = groups::list(core, shard).await?;
    let rewind = async |(id, has_members): (&String, &bool)| {
        let failed = |problem| format!("group {id} cannot be moved back: {problem}");
        let is_replaced = |name: &_| rewinds.0.contains_key(name);
        let offsets = groups::offsets(core, id, is_replaced).await.map_err(failed)?.into_iter();
        let lowered = GroupOffsets::from_iter(offsets.filter_map(|(name, (offset, _))| {
            rewinds.lowered(&name, offset).map(|limit| (name, (limit, "".into())))
        }));
        if lowered.is_empty() {
            return Ok(());
        }
        if *has_members {
            return Err(failed("it has members here, which you must stop".to_owned()));
        }
        groups::commit(core, id, &lowered).await.map_err(failed)?;
        let (group, partitions) = (kelda_client::escape::line(id), lowered.len());
        tracing::info!(%group, partitions, "moved a group back before the records that a resync replaces");
        Ok(())
    };
    concurrent::map(&listed, rewind).await.into_iter().collect()
}

/// Lets the leaders truncate once all coordinators have applied their rewinds.
pub(super) async fn end(core: &Rc<Core>, link: &LocalLink) {
    let Some(pending) = link.rewinds(core).pending_id() else { return };
    let cluster = report::collect(core, link).await;
    let count = core.image().topics().by_name(OFFSETS.name).map_or(0, |it| it.partition_count());
    let reports = cluster.responses().filter_map(|it| it.health.rewound_shards.as_ref());
    if let Some(id) = rewinds::completed(reports, count) {
        let _ = link.submit(core, &json!({"op": "rewound", "id": id.min(pending)})).await;
    }
}
