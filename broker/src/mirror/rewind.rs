//! Moves the groups that this broker coordinates back before the records that a resync replaces.
//!
//! A leader notes the offset, each coordinator lowers its groups' offsets to it, and the manager
//! notes that all have done so. Only then does the leader truncate. After a crash or a failover at
//! any step, a group may repeat records, but it skips none.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;

use controller::mirror::Change;
use kelda_coordinator::share::ShareRequest;
use protocol_compat::ids::PartitionIndex;
use protocol_compat::system_topics::OFFSETS;

use super::halt::{Failure, Subject};
use super::link::LocalLink;
use super::rules::homes::Topics;
use super::rules::rewinds::{self, Rewinds};
use super::source::GroupOffsets;
use super::{groups, report, shares};
use crate::coordination::host;
use crate::core::Core;
use crate::runtime::{concurrent, lock};
use crate::share::state;

/// The partitions in which a group has moved, or the topics in which its members keep it from that.
enum Moved {
    Partitions(usize),
    Blocked(Topics),
}

/// Applies the pending rewinds in the partitions of the offsets topic that this broker leads.
pub(super) async fn apply(core: &Rc<Core>, link: &LocalLink) -> Result<(), Failure> {
    let rewinds = link.rewinds(core);
    let Some(id) = rewinds.pending_id() else { return Ok(()) };
    let known = lock(&link.source.health).rewound_shards.clone().filter(|it| it.0 == id);
    let (mut done, mut outcome) = (known.map(|it| it.1).unwrap_or_default(), Ok(()));
    let (mut partly_done, mut blocked) = (Vec::new(), Topics::new());
    for shard in
        host::shards(core).into_iter().filter(|it| !done.contains(&it.0)).collect::<Vec<_>>()
    {
        match apply_in(core, shard, &rewinds, &mut blocked).await {
            Ok(None) => done.push(shard.0),
            Ok(Some(group)) => {
                partly_done.push(shard.0);
                outcome = Err(Failure::MembersHere.of(Subject::Rewind(group)));
            }
            Err(failure) => outcome = Err(failure),
        }
    }
    let mut health = lock(&link.source.health);
    health.partly_rewound =
        Some(((id, partly_done), blocked.iter().map(ToString::to_string).collect()));
    health.rewound_shards = Some((id, done));
    outcome
}

/// Returns a group whose members have added to `blocked`.
async fn apply_in(
    core: &Rc<Core>,
    shard: PartitionIndex,
    rewinds: &Rewinds,
    blocked: &mut Topics,
) -> Result<Option<String>, Failure> {
    let mut blocker = None;
    for is_share in [false, true] {
        let listed = groups::list(core, shard, is_share).await?;
        let rewind = async |(id, has_members): (&String, &bool)| match is_share {
            true => rewind_share_group(core, (id, *has_members), rewinds).await,
            false => rewind_group(core, (id, *has_members), rewinds).await,
        };
        for (id, moved) in listed.keys().zip(concurrent::map(&listed, rewind).await) {
            match moved.map_err(|it| it.of(Subject::Rewind(id.clone())))? {
                Moved::Partitions(0) => {}
                Moved::Partitions(partitions) => {
                    let group = kelda_client::escape::line(id);
                    tracing::info!(%group, partitions, "moved a group back before the records that a resync replaces");
                }
                Moved::Blocked(mut topics) => {
                    blocked.append(&mut topics);
                    blocker = Some(id.clone());
                }
            }
        }
    }
    Ok(blocker)
}

async fn rewind_group(
    core: &Rc<Core>,
    (id, has_members): (&str, bool),
    rewinds: &Rewinds,
) -> Result<Moved, Failure> {
    let offsets = groups::offsets(core, id, true, |name| rewinds.limit(name).is_some()).await?;
    let lowered = GroupOffsets::from_iter(offsets.into_iter().filter_map(|(name, (offset, _))| {
        rewinds.lowered(&name, offset).map(|limit| (name, (limit, "".into())))
    }));
    // The members of a group do not consume a topic in which it follows the source.
    let image = core.image();
    let follows = |name: &str| {
        image
            .topics()
            .by_name(name)
            .is_some_and(|it| controller::mirror::follows(&image, it.id(), id))
    };
    let read =
        Topics::from_iter(lowered.keys().filter(|it| !follows(&it.0)).map(|it| Arc::clone(&it.0)));
    match lowered.len() {
        0 => Ok(Moved::Partitions(0)),
        _ if has_members && !read.is_empty() => {
            Ok(Moved::Blocked(lowered.into_keys().map(|it| it.0).collect()))
        }
        count => groups::commit(core, id, &lowered, read.is_empty())
            .await
            .map(|()| Moved::Partitions(count)),
    }
}

/// As [`rewind_group`]. The group also forgets what it has acknowledged beyond its start offset.
async fn rewind_share_group(
    core: &Rc<Core>,
    (id, has_members): (&str, bool),
    rewinds: &Rewinds,
) -> Result<Moved, Failure> {
    let (group, mut count, mut blocked) = (Arc::<str>::from(id), 0, Topics::new());
    for (topic, (name, indexes)) in &shares::partitions(core, id).await?.topics {
        for index in indexes {
            let Some(limit) = rewinds.limit(&(Arc::clone(name), index.0)) else { continue };
            let key = state::key(&group, *topic, index.0);
            let found = state::ask(core, &key, ShareRequest::Look(key.clone())).await;
            let ahead = found.map_err(Failure::Coordinator)?.filter(|it| {
                it.start_offset > limit || it.batches.iter().any(|batch| batch.last >= limit)
            });
            let Some(ahead) = ahead else { continue };
            if has_members {
                blocked.insert(Arc::clone(name));
                continue;
            }
            let start = ahead.start_offset.min(limit);
            state::initialize(core, key, start).await.map_err(Failure::Coordinator)?;
            count += 1;
        }
    }
    Ok(if blocked.is_empty() { Moved::Partitions(count) } else { Moved::Blocked(blocked) })
}

/// Lets the leaders truncate once all coordinators have applied their rewinds.
pub(super) async fn end(core: &Rc<Core>, link: &LocalLink) {
    let Some(pending) = link.rewinds(core).pending_id() else { return };
    let cluster = report::collect(core, link).await;
    let count = core.image().topics().by_name(OFFSETS.name).map_or(0, |it| it.partition_count());
    let whole = || cluster.responses().filter_map(|it| it.health.rewound_shards.as_ref());
    let partial = || {
        cluster
            .responses()
            .filter_map(|it| it.health.partly_rewound.as_ref())
            .filter(|it| !it.0.1.is_empty())
    };
    let Some(id) = rewinds::completed(whole().chain(partial().map(|it| &it.0)), count) else {
        return;
    };
    let except = BTreeSet::from_iter(partial().flat_map(|it| it.1.iter().cloned()));
    let rewinds = link.rewinds(core);
    if rewinds
        .0
        .iter()
        .any(|(name, it)| it.pending_id.is_some_and(|own| own <= id) && !except.contains(&*name.0))
    {
        let _ = link
            .submit(
                core,
                &Change::Rewound { id: id.min(pending), except: except.into_iter().collect() },
            )
            .await;
    }
}
