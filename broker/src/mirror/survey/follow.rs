//! Asks the controller for the topics, partitions, configs and ACLs that the copy lacks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use controller::mirror::{
    self, Cause, Change, GroupHome, MirroredTopic, SettingsChange, SourceTopic,
};
use controller::stated::Files;
use protocol_compat::ErrorCode;
use tokio::time::Instant;

use super::facts::{self, TOPICS_PER_REQUEST};
use super::{Depth, Surveyor, held_by};
use crate::core::Core;
use crate::mirror::groups;
use crate::mirror::halt::{Failure, Subject};
use crate::mirror::link::LocalLink;
use crate::mirror::rules::acls::Resources;
use crate::mirror::rules::bounds::REPLICA_BYTES;
use crate::mirror::source::{Address, SourceView};

/// How long records are copied while requests for the ACLs fail for a reason that may pass.
const UNKNOWN_ACLS_TIME: Duration = Duration::from_secs(60);
const PARTITIONS_PER_REQUEST: usize = 10_000;
const ACLS_PER_REQUEST: usize = 2_000;

/// Whether the controller has decided against a change, as opposed to not having decided.
fn is_refusal(failure: &Failure) -> bool {
    let is_final = |code| ErrorCode::from_code(code).is_some_and(|it| !it.is_retriable());
    matches!(failure, Failure::Controller(code, _) if is_final(*code))
}

/// The partitions that a link may still create. Without a limit, a source could take the memory
/// of this cluster's own topics.
struct Room {
    left: usize,
    replicas_max: usize,
}

impl Room {
    fn of(core: &Core, link: &LocalLink) -> Self {
        let (image, replicas_max) = (core.image(), core.shared.memory.bytes() / REPLICA_BYTES);
        let all = image.topics().iter().flat_map(|it| it.partitions());
        let replicas: usize = all.map(|(_, it)| it.replicas.len()).sum();
        let own = core.config().settings.explicit();
        let factor = link.definition().settings.new_replication_factor(Files::new(&image, &own));
        let left = replicas_max.saturating_mul(image.brokers().count()).saturating_sub(replicas);
        Self { left: left / usize::from(factor.unsigned_abs()).max(1), replicas_max }
    }

    fn take(&mut self, partitions: usize) -> Result<(), Failure> {
        self.left =
            self.left.checked_sub(partitions).ok_or(Failure::Replicas(self.replicas_max))?;
        Ok(())
    }
}

impl Surveyor {
    pub(super) async fn follow_topics(
        &mut self,
        core: &Core,
        link: &LocalLink,
        (view, via): (&SourceView, &Address),
        depth: Depth,
    ) -> Result<(), Failure> {
        let (image, selection, topics) = (core.image(), link.selection()?, link.topics(core));
        let (definition, mut due, mut followed) = (link.definition(), Vec::new(), BTreeSet::new());
        for (name, source) in &view.topics {
            let count = image.topics().by_name(name).map(|it| it.partition_count());
            let is_new = match (topics.get(name), count) {
                (Some((_, topic)), _) if facts::may_return(topic.phase) => false,
                // A stopped copy may be of another topic, whose configs could compact it.
                (Some((id, topic)), _) if facts::is_frozen(&image, view, name, (*id, topic)) => {
                    continue;
                }
                (Some((_, topic)), Some(count)) => {
                    source.partitions.len() > count
                        || topic.source_id.is_none() && source.id.is_some()
                }
                (None, None) if view.selects(&selection, name) && !definition.is_closed => true,
                _ => continue,
            };
            followed.insert(name);
            if depth != Depth::News || is_new && !self.refusals.contains_key(name) {
                due.push((name, is_new, count));
            }
        }
        self.described.retain(|name, _| followed.contains(name));
        self.refusals.retain(|name, _| followed.contains(name));
        let names = due.iter().map(|it| it.0);
        let mut described =
            facts::describe((core, &definition.settings), (&link.client, via), names).await?;
        let (mut changes, mut room) = (Vec::new(), None);
        for (name, is_new, count) in due {
            let configs = described.remove(name).unwrap_or(Err(Failure::Incomplete("configs")));
            let mut topic = SourceTopic::default();
            match &configs {
                Ok(configs) => topic.configs.clone_from(&configs.copied),
                Err(failure) if !failure.is_lasting() => {
                    self.described.insert(Arc::clone(name), configs);
                    continue;
                }
                // The topic may be compacted, so the default retention must not apply to it.
                Err(_) => topic
                    .configs
                    .extend(count.is_none().then(|| ("retention.ms".into(), "-1".into()))),
            }
            self.described.insert(Arc::clone(name), configs);
            if topics.get(name).is_some_and(|(_, it)| facts::may_return(it.phase)) {
                self.refusals.remove(name);
                continue;
            }
            let (source, own) = (&view.topics[name], facts::overrides(&image, name));
            let wanted = definition.settings.followed_configs(&topic.configs);
            if is_new || wanted.iter().any(|(name, value)| own.get(name) != Some(value)) {
                (topic.name, topic.id) = (name.to_string(), source.id.clone());
                topic.partitions =
                    source.partitions.len().min(count.unwrap_or(0) + PARTITIONS_PER_REQUEST);
                topic.epoch = source.partitions.iter().map(|(_, epoch)| *epoch).max().unwrap_or(0);
                let added = topic.partitions.saturating_sub(count.unwrap_or(0));
                if added > 0
                    && let Err(failure) =
                        room.get_or_insert_with(|| Room::of(core, link)).take(added)
                {
                    self.refusals.insert(Arc::clone(name), failure.to_string());
                    continue;
                }
                changes.push(topic);
            } else {
                self.refusals.remove(name);
            }
        }
        // One refused topic fails its request, so such a request is split.
        let mut parts = Vec::from_iter(changes.chunks(TOPICS_PER_REQUEST).rev());
        while let Some(part) = parts.pop() {
            let change =
                Change::Topics { cluster_id: view.cluster_id.clone(), topics: part.to_vec() };
            match (link.submit(core, &change).await, part) {
                (Ok(()), _) => {
                    part.iter().for_each(|it| drop(self.refusals.remove(it.name.as_str())))
                }
                (Err(failure), _) if !is_refusal(&failure) => return Err(failure),
                (Err(failure), [topic]) => {
                    drop(self.refusals.insert(topic.name.as_str().into(), failure.to_string()))
                }
                (Err(_), _) => parts.extend(part.chunks(part.len().div_ceil(2))),
            }
        }
        Ok(())
    }

    /// Makes the records wait once the ACLs cannot be followed, or a copy is open to more clients.
    pub(super) async fn follow_acls(
        &mut self,
        core: &Core,
        link: &LocalLink,
        source: (&SourceView, &Address),
        depth: Depth,
    ) -> Result<(), Failure> {
        let outcome = self.copy_acls(core, link, source, depth).await;
        let since = self.acls_failing_since.take().unwrap_or_else(Instant::now);
        self.acls_failing_since = outcome.is_err().then_some(since);
        let is_held = held_by(&self.of_acls);
        let must_wait = |name: &str| match outcome {
            Ok(()) => is_held(name),
            Err(_) => since.elapsed() >= UNKNOWN_ACLS_TIME,
        };
        let is_open = |it: &MirroredTopic| it.phase.is_copying() && !it.awaits_acls;
        // This stops all topics, and the next survey lets the others go on.
        if link.topics(core).iter().any(|(name, (_, it))| is_open(it) && must_wait(name))
            && mirror::is_upgraded(&core.image())
        {
            link.submit(core, &Change::AclsUnknown).await?;
        }
        outcome
    }

    async fn copy_acls(
        &mut self,
        core: &Core,
        link: &LocalLink,
        (view, via): (&SourceView, &Address),
        depth: Depth,
    ) -> Result<(), Failure> {
        // The ACLs must be read after their resources were seen.
        let (topics, image) = (link.topics(core), core.image());
        self.acls_read = Some(Instant::now());
        let definition = link.definition();
        let is_selected = definition.settings.acls;
        if definition.is_closed {
            self.of_acls.retain(|it| matches!(it.cause, Cause::OtherAcls { .. }));
            return Ok(());
        }
        if definition.settings.awaits_authorizer() {
            let cause = select_acls(core, link, via).await?;
            self.of_acls = Vec::from_iter(cause.map(Cause::of_link));
            let due =
                topics.iter().filter(|(_, (_, it))| it.awaits_acls && self.of_acls.is_empty());
            let due = Vec::from_iter(due.map(|(name, (_, it))| (name.to_string(), it.epoch)));
            return release(core, link, &due).await;
        }
        // The source logs each request that it denies.
        if is_selected || depth == Depth::Asked || self.acls.is_none() {
            self.acls = match link.client.acls(via).await {
                Err(failure) if !failure.is_lasting() && is_selected => {
                    return Err(failure.of(Subject::Acls));
                }
                acls => Some(acls),
            };
        }
        let failed =
            |failure: &Failure| vec![Cause::FailedAcls { reason: failure.to_string() }.of_link()];
        let theirs = match &self.acls {
            Some(Ok(theirs)) => theirs,
            other => {
                let failure =
                    other.as_ref().and_then(|it| it.as_ref().err()).filter(|_| is_selected);
                self.of_acls = failure.map(failed).unwrap_or_default();
                return Ok(());
            }
        };
        let (mut resources, mut new) = (Resources::default(), Vec::new());
        for (name, (_, topic)) in topics.iter().filter(|(_, (_, it))| it.phase.is_copying()) {
            resources.topics.insert(name.to_string());
            // A broker that has described the topic also knows the ACLs that were created before it.
            let is_described = self
                .described
                .get(name)
                .is_none_or(|it| !it.as_ref().is_err_and(|it| !it.is_lasting()));
            if topic.awaits_acls && is_described {
                resources.new_topics.insert(name.to_string());
                new.push((name.to_string(), topic.epoch));
            }
        }
        for (id, home) in mirror::groups_of(&image, &link.name) {
            let is_held = home == GroupHome::Source;
            if is_held { &mut resources.groups } else { &mut resources.local_groups }.insert(id);
        }
        let held = mirror::groups_awaiting_acls(&image, &link.name);
        resources
            .new_groups
            .extend(held.iter().filter(|it| resources.groups.contains(*it)).cloned());
        let compare = || {
            facts::compare_acls(
                (core, &link.client),
                (&link.name, &definition),
                (&resources, view),
                theirs,
            )
        };
        let plan = compare();
        let created = plan.create.chunks(ACLS_PER_REQUEST).map(|it| (it.to_vec(), Vec::new()));
        let removed = plan.remove.chunks(ACLS_PER_REQUEST).map(|it| (Vec::new(), it.to_vec()));
        for (create, remove) in created.chain(removed) {
            match link.submit(core, &Change::AclChanges { create, remove }).await {
                Ok(()) => {}
                Err(failure) if is_refusal(&failure) => {
                    self.of_acls = failed(&failure);
                    return Ok(());
                }
                Err(failure) => return Err(failure.of(Subject::Acls)),
            }
        }
        if is_selected && !plan.is_incomplete {
            let is_held = held_by(&plan.differences);
            new.retain(|(name, _)| !is_held(name));
            release(core, link, &new).await?;
            groups::submit(core, link, &held, |groups| Change::AclsCopied {
                topics: Vec::new(),
                groups,
            })
            .await?;
        }
        let has_changed = !plan.create.is_empty() || !plan.remove.is_empty();
        self.of_acls = if has_changed { compare().differences } else { plan.differences };
        Ok(())
    }
}

/// Ends the wait of these topics' records, unless their epochs have changed.
async fn release(core: &Core, link: &LocalLink, topics: &[(String, i32)]) -> Result<(), Failure> {
    groups::submit(core, link, topics, |topics| Change::AclsCopied { topics, groups: Vec::new() })
        .await
}

/// Turns the copy of ACLs on once the source has an authorizer. Returns what the copy lacks then.
async fn select_acls(
    core: &Core,
    link: &LocalLink,
    via: &Address,
) -> Result<Option<Cause>, Failure> {
    match link.client.acls(via).await {
        Err(failure) if failure.lacks_authorizer() => {
            let reason = link.source.missing_login(&core.shared);
            return Ok(reason.map(|reason| Cause::Unprotected { reason }));
        }
        Err(failure) if !failure.is_lasting() => return Err(failure.of(Subject::Acls)),
        _ => {}
    }
    let settings = SettingsChange { acls: Some(true), ..SettingsChange::default() };
    match link.submit(core, &Change::Alter { settings }).await {
        Err(failure) if is_refusal(&failure) => {
            Ok(Some(Cause::Unprotected { reason: failure.to_string() }))
        }
        outcome => outcome.map(|()| Some(Cause::StaleAcls)),
    }
}
