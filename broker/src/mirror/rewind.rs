//! Moves the groups that this broker coordinates back before the records that a resync replaces.
//!
//! A leader notes the offset, each coordinator lowers its groups' offsets to it, and the manager
//! notes that all have done so. Only then does the leader truncate. After a crash or a failover at
//! any step, a group may repeat records, but it skips none.

use std::rc::Rc;
use std::sync::Arc;

use kelda_coordinator::group::{GroupRequestBody, GroupResponse};
use kelda_coordinator::share::ShareRequest;
use protocol_compat::ErrorCode;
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
use crate::share::state;

const HAS_MEMBERS: &str = "stop its members here, so that it can move back";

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
    let mut outcome = Ok(());
    for is_share in [false, true] {
        let listed = groups::list_kind(core, shard, is_share).await?;
        let rewind = async |(id, has_members): (&String, &bool)| {
            let moved = match is_share {
                true => rewind_share_group(core, (id, *has_members), rewinds).await,
                false => rewind_group(core, (id, *has_members), rewinds).await,
            };
            let partitions =
                moved.map_err(|it| format!("the resync waits for group {id}: {it}"))?;
            if partitions > 0 {
                let group = kelda_client::escape::line(id);
                tracing::info!(%group, partitions, "moved a group back before the records that a resync replaces");
            }
            Ok::<_, String>(())
        };
        outcome = outcome.and(concurrent::map(&listed, rewind).await.into_iter().collect());
    }
    outcome
}

/// Returns the number of partitions in which the group has moved.
async fn rewind_group(
    core: &Rc<Core>,
    (id, has_members): (&str, bool),
    rewinds: &Rewinds,
) -> Result<usize, String> {
    let offsets = groups::offsets(core, id, |name| rewinds.limit(name).is_some()).await?;
    let lowered = GroupOffsets::from_iter(offsets.into_iter().filter_map(|(name, (offset, _))| {
        rewinds.lowered(&name, offset).map(|limit| (name, (limit, "".into())))
    }));
    match lowered.len() {
        0 => Ok(0),
        _ if has_members => Err(HAS_MEMBERS.to_owned()),
        count => groups::commit(core, id, &lowered).await.map(|()| count),
    }
}

/// As [`rewind_group`]. The group also forgets what it has acknowledged beyond its start offset.
async fn rewind_share_group(
    core: &Rc<Core>,
    (id, has_members): (&str, bool),
    rewinds: &Rewinds,
) -> Result<usize, String> {
    let (group, mut count) = (Arc::<str>::from(id), 0);
    let request = groups::own(GroupRequestBody::ShareGroupPartitions(Arc::clone(&group)));
    let GroupResponse::ShareGroupPartitions(kept) = host::ask(core, id, request).await else {
        return Err(groups::failed(ErrorCode::UnknownServerError));
    };
    for (topic, (name, indexes)) in &kept.map_err(|it| groups::failed(it.code))?.topics {
        for index in indexes {
            let Some(limit) = rewinds.limit(&(Arc::clone(name), index.0)) else { continue };
            let key = state::key(&group, *topic, index.0);
            let found = state::ask(core, &key, ShareRequest::Look(key.clone())).await;
            let ahead = found.map_err(groups::failed)?.filter(|it| {
                it.start_offset > limit || it.batches.iter().any(|batch| batch.last >= limit)
            });
            let Some(ahead) = ahead else { continue };
            if has_members {
                return Err(HAS_MEMBERS.to_owned());
            }
            let start = ahead.start_offset.min(limit);
            state::initialize(core, key, start).await.map_err(groups::failed)?;
            count += 1;
        }
    }
    Ok(count)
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
