//! Follows the source's topics, partitions, configs and ACLs. One broker does this for the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use controller::acl::ResourceType;
use controller::mirror::{self, Phase};
use protocol_compat::ErrorCode;
use serde_json::{Value, json};
use tokio::time::Instant;

use super::link::{LinkTopics, LocalLink};
use super::manager::is_manager;
use super::rules::marks::Named;
use super::rules::selection::covered;
use super::source::{Address, SourceView, explain};
use crate::core::Core;
use crate::runtime::lock;

const INTERVAL: Duration = Duration::from_secs(1);
/// How often configs and ACLs are read, and the time that each topic adds to that.
const SURVEY_INTERVAL: Duration = Duration::from_secs(10);
const TIME_PER_TOPIC: Duration = Duration::from_millis(10);
const TOPICS_PER_REQUEST: usize = 200;
const PARTITIONS_PER_REQUEST: usize = 10_000;
const ACLS_MAX: usize = 10_000;

pub(super) const TASK: &str = "topics";

type Configs = BTreeMap<String, String>;

/// The first of the link's topics in some phases that has more partitions at the source. With
/// `needs_all_topics`, a selected topic that does not exist here counts too.
pub(super) fn first_missing<'a>(
    core: &Core,
    link: &LocalLink,
    view: &'a SourceView,
    topics: &LinkTopics,
    is_included: impl Fn(Phase) -> bool,
    needs_all_topics: bool,
) -> Option<&'a str> {
    let image = core.image();
    let selection = link.selection().ok();
    let selection = selection.filter(|_| needs_all_topics && !link.definition().is_closed);
    let mut missing =
        view.topics.iter().filter(|(name, source)| match image.topics().by_name(name) {
            Some(local) => {
                local.partition_count() < source.partitions.len()
                    && topics.get(*name).is_some_and(|(_, it)| is_included(it.phase))
            }
            None => selection.as_ref().is_some_and(|it| it.has_topic(name)),
        });
    missing.next().map(|(name, _)| &**name)
}

/// The source's partitions of the link's topics in some phases. Fails if [`first_missing`] finds one.
pub(super) fn source_partitions(
    core: &Core,
    link: &LocalLink,
    view: &SourceView,
    topics: &LinkTopics,
    is_included: impl Fn(Phase) -> bool,
    needs_all_topics: bool,
) -> Result<Vec<Named>, String> {
    link.selection()?;
    if let Some(name) = first_missing(core, link, view, topics, &is_included, needs_all_topics) {
        link.source.outdated.notify_one();
        return Err(format!("topic {name} has partitions that are not copied yet"));
    }
    let is_own = |name: &str| topics.get(name).is_some_and(|(_, it)| is_included(it.phase));
    let own = view.topics.iter().filter(|(name, _)| is_own(name));
    let partitions = own.flat_map(|(name, source)| {
        (0..).zip(&source.partitions).map(|(index, _)| (Arc::clone(name), index))
    });
    Ok(partitions.collect())
}

#[derive(Default)]
struct Follower {
    /// The source's configs that the controller has accepted.
    sent: BTreeMap<Arc<str>, Configs>,
    /// The topics whose configs the login may not read, with the error code.
    unreadable: BTreeMap<Arc<str>, i16>,
    acls: Option<Value>,
    turn: usize,
}

pub(super) async fn run(core: Rc<Core>, link: Rc<LocalLink>) {
    let (mut follower, mut views) = (Follower::default(), link.source.view.subscribe());
    let (mut done, mut next_survey, mut settings) = (None, Instant::now(), None);
    loop {
        link.resumed().await;
        let (view, definition) = (Arc::clone(&views.borrow_and_update()), link.definition());
        if settings.replace(definition.settings.clone()).as_ref() != Some(&definition.settings) {
            (follower, next_survey) = (Follower::default(), Instant::now());
        }
        let (state, is_survey) =
            (Some((view.clone(), link.generation.get())), next_survey <= Instant::now());
        if !is_manager(&core) || definition.has_failed_over {
            (follower, done) = (Follower::default(), None);
            lock(&link.source.health).conflicts.clear();
            [TASK, "configs", "acls"].into_iter().for_each(|task| link.source.report(task, Ok(())));
        } else if let Some(via) =
            view.brokers.values().nth(follower.turn % view.brokers.len().max(1))
            && (is_survey || !is_same(&done, &state))
        {
            let outcome = follower.follow_topics(&core, &link, (&view, via), is_survey).await;
            follower.turn += usize::from(outcome.is_err());
            // A failure is repeated with the next survey at the latest.
            let is_retried = outcome.is_err() && is_survey;
            done = state.filter(|_| !is_retried);
            link.source.report(TASK, outcome);
            if is_survey {
                link.source.report("acls", follower.follow_acls(&core, &link, via).await);
                let count = u32::try_from(follower.sent.len()).unwrap_or(u32::MAX);
                next_survey = Instant::now() + SURVEY_INTERVAL + TIME_PER_TOPIC * count;
            }
        }
        tokio::select! {
            _ = views.changed() => {}
            () = link.pause(INTERVAL) => {}
        }
    }
}

fn is_same(a: &Option<(Arc<SourceView>, u64)>, b: &Option<(Arc<SourceView>, u64)>) -> bool {
    a.as_ref().zip(b.as_ref()).is_some_and(|(a, b)| Arc::ptr_eq(&a.0, &b.0) && a.1 == b.1)
}

impl Follower {
    async fn follow_topics(
        &mut self,
        core: &Core,
        link: &LocalLink,
        (view, via): (&SourceView, &Address),
        is_survey: bool,
    ) -> Result<(), String> {
        let (image, selection, topics) = (core.image(), link.selection()?, link.topics(core));
        let (is_closed, mut due, mut conflicts) =
            (link.definition().is_closed, BTreeMap::new(), Vec::new());
        for (name, source) in &view.topics {
            let count = image.topics().by_name(name).map(|it| it.partition_count());
            let is_new = match (topics.get(name), count) {
                (Some((_, topic)), Some(count)) if topic.phase.is_copying() => {
                    source.partitions.len() > count
                        || topic.source_id.is_none() && source.id.is_some()
                }
                (None, None) if selection.has_topic(name) && !is_closed => true,
                (None, Some(_)) if selection.has_topic(name) && !is_closed => {
                    conflicts.push(name.to_string());
                    continue;
                }
                _ => continue,
            };
            if is_new || is_survey {
                due.insert(name, (is_new, count));
            }
        }
        lock(&link.source.health).conflicts = conflicts;
        self.sent.retain(|name, _| topics.contains_key(name));
        self.unreadable.retain(|name, _| topics.contains_key(name));
        let (mut outcome, mut changes) = (Ok(()), Vec::new());
        for names in Vec::from_iter(due.keys().copied()).chunks(TOPICS_PER_REQUEST) {
            let mut described = link.client.configs(via, names).await?;
            for name in names {
                let (is_new, count) = due[name];
                let described = described
                    .remove(&***name)
                    .unwrap_or_else(|| Err(ErrorCode::UnknownTopicOrPartition.code()));
                let configs = match described {
                    Ok(configs) => {
                        self.unreadable.remove(*name);
                        configs
                    }
                    Err(code)
                        if ErrorCode::from_code(code).is_some_and(ErrorCode::is_retriable) =>
                    {
                        outcome =
                            Err(format!("topic {name}: {}", explain(code, "DESCRIBE_CONFIGS")));
                        continue;
                    }
                    Err(code) => {
                        self.unreadable.insert(Arc::clone(name), code);
                        // The topic may be compacted, so the default retention must not apply to it.
                        Configs::from_iter(
                            count.is_none().then(|| ("retention.ms".to_owned(), "-1".to_owned())),
                        )
                    }
                };
                // A stopped copy may be of another topic, whose configs could compact it.
                let is_stopped = || {
                    let mut partitions =
                        image.topics().by_name(name).into_iter().flat_map(|topic| {
                            topic
                                .partitions()
                                .map(|(index, _)| mirror::note(&image, topic.id(), index))
                        });
                    partitions.any(|note| note.stopped.is_some())
                };
                if (is_new || self.sent.get(*name) != Some(&configs)) && !is_stopped() {
                    changes.push((*name, count.unwrap_or(0), configs));
                }
            }
        }
        let unreadable = self.unreadable.first_key_value().map(|(name, code)| {
            let (count, why) = (self.unreadable.len(), explain(*code, "DESCRIBE_CONFIGS"));
            format!("the configs of {count} topics such as {name} are not copied: {why}")
        });
        link.source.report("configs", unreadable.map_or(Ok(()), Err));
        self.submit(core, link, view, &changes).await.and(outcome)
    }

    /// `changes` has each topic with its local partition count.
    async fn submit(
        &mut self,
        core: &Core,
        link: &LocalLink,
        view: &SourceView,
        changes: &[(&Arc<str>, usize, Configs)],
    ) -> Result<(), String> {
        let describe = |(name, count, configs): &(&Arc<str>, usize, Configs)| {
            let source = &view.topics[*name];
            let epoch = source.partitions.iter().map(|(_, epoch)| *epoch).max().unwrap_or(0);
            let partitions = source.partitions.len().min(count + PARTITIONS_PER_REQUEST);
            json!({"name": &***name, "id": source.id, "partitions": partitions, "epoch": epoch, "configs": configs})
        };
        let (mut outcome, mut parts) = (Ok(()), Vec::from_iter(changes.chunks(TOPICS_PER_REQUEST)));
        // One refused topic fails its request, so such a request is split.
        while let Some(part) = parts.pop() {
            let topics = Vec::from_iter(part.iter().map(describe));
            let change = json!({"op": "topics", "cluster_id": view.cluster_id, "topics": topics});
            match (link.submit(core, &change).await, part) {
                (Ok(()), _) => {
                    self.sent.extend(part.iter().map(|it| (Arc::clone(it.0), it.2.clone())))
                }
                (Err(problem), [(name, ..)]) => outcome = Err(format!("topic {name}: {problem}")),
                (Err(_), _) => parts.extend(part.chunks(part.len().div_ceil(2))),
            }
        }
        outcome
    }

    async fn follow_acls(
        &mut self,
        core: &Core,
        link: &LocalLink,
        via: &Address,
    ) -> Result<(), String> {
        let definition = link.definition();
        if !definition.settings.acls || definition.is_closed {
            return Ok(());
        }
        let failed = |problem| format!("the ACLs are not copied: {problem}");
        let resources = link.client.acls(via).await.map_err(failed)?;
        let topics = BTreeSet::from_iter(link.topics(core).keys().map(ToString::to_string));
        let groups = BTreeSet::from_iter(mirror::groups_of(&core.image(), &link.name).into_keys());
        let mut acls = BTreeSet::new();
        for resource in &resources {
            let names = match ResourceType::from_code(resource.resource_type) {
                ResourceType::Topic => &topics,
                ResourceType::Group => &groups,
                _ => continue,
            };
            for name in covered(names, resource.pattern_type, &resource.resource_name) {
                acls.extend(resource.acls.iter().map(|it| {
                    (
                        resource.resource_type,
                        name,
                        &*it.principal,
                        &*it.host,
                        it.operation,
                        it.permission_type,
                    )
                }));
                if acls.len() > ACLS_MAX {
                    return Err(failed(format!("there would be more than {ACLS_MAX}")));
                }
            }
        }
        let change = json!({"op": "acls", "acls": acls});
        if self.acls.as_ref() != Some(&change) {
            link.submit(core, &change).await.map_err(failed)?;
            self.acls = Some(change);
        }
        Ok(())
    }
}
