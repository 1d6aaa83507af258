//! What a topology needs: topics that must be there, how many partitions those of the application itself get, and so how many
//! tasks each part has.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use protocol_compat::ErrorCode;
use protocol_compat::codec::streams as wire;

use super::Problem;
use crate::group::Refused;
use crate::group::classic::text;
use crate::group::topics::Topics;

/// Parts that a topology may have (Kelda's own bound): finding partition counts takes a step for each, as often as there are parts.
const SUBTOPOLOGIES_MAX: usize = 1_000;
/// Names of topics in all parts together (Kelda's own bound).
const TOPICS_MAX: usize = 10_000;

/// A group's topology, with what is often asked of it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// As members said it.
    pub topology: Arc<wire::Topology>,
    /// All topics that it needs.
    pub required: BTreeSet<Arc<str>>,
    /// Topics that it reads, each with the part that does.
    pub sources: BTreeMap<Arc<str>, Arc<str>>,
}

impl Plan {
    /// Looks through a topology.
    #[must_use]
    pub fn new(topology: Arc<wire::Topology>) -> Self {
        let (mut required, mut sources) = (BTreeSet::new(), BTreeMap::new());
        for part in &topology.subtopologies {
            let id: Arc<str> = part.subtopology_id.as_str().into();
            for name in sources_of(part) {
                let name: Arc<str> = name.into();
                required.insert(Arc::clone(&name));
                sources.insert(name, Arc::clone(&id));
            }
            required.extend(part.state_changelog_topics.iter().map(|t| Arc::from(t.name.as_str())));
        }
        Self { topology, required, sources }
    }
}

/// A part as it runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Part {
    /// How many tasks it has: one for each partition of the source that has most.
    pub tasks: i32,
    /// Its tasks have state, so that standby tasks make sense.
    pub is_stateful: bool,
    /// Topics that it reads.
    pub sources: BTreeSet<Arc<str>>,
}

/// A topology held against the topics that there are.
#[derive(Clone, PartialEq, Debug)]
pub struct Configured {
    /// Of these topics.
    pub metadata_hash: i64,
    /// The parts by their ids; empty where their topics are not right.
    pub parts: BTreeMap<Arc<str>, Part>,
    /// Partitions that the application's own topics have or get.
    pub counts: BTreeMap<Arc<str>, i32>,
    /// What is to be created.
    pub missing: BTreeMap<Arc<str>, CreatableTopic>,
    /// Why there are no tasks yet.
    pub problem: Option<Problem>,
}

fn sources_of(part: &wire::Subtopology) -> impl Iterator<Item = &str> {
    let own = part.repartition_source_topics.iter().map(|topic| topic.name.as_str());
    part.source_topics.iter().map(|name| name.as_str()).chain(own)
}

fn invalid(message: impl Into<String>) -> Refused {
    Refused::new(ErrorCode::StreamsInvalidTopology, message)
}

/// What no topology may have, whatever topics there are.
pub(super) fn check(topology: &wire::Topology) -> Result<(), Refused> {
    if topology.epoch < 0 {
        return Err(invalid(format!("Topology epoch {} is negative.", topology.epoch)));
    }
    let parts = &topology.subtopologies;
    if parts.iter().any(|part| !part.source_topic_regex.is_empty()) {
        let message = "Regular expressions for source topics are not supported yet.";
        return Err(Refused::new(ErrorCode::InvalidRequest, message));
    }
    for topic in parts.iter().flat_map(|part| &part.state_changelog_topics) {
        if topic.partitions != 0 {
            return Err(invalid(format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            )));
        }
    }
    let names = |part: &wire::Subtopology| {
        sources_of(part).count()
            + part.state_changelog_topics.len()
            + part.repartition_sink_topics.len()
            + part.copartition_groups.len()
    };
    if parts.len() > SUBTOPOLOGIES_MAX || parts.iter().map(names).sum::<usize>() > TOPICS_MAX {
        return Err(invalid(format!(
            "A topology may have {SUBTOPOLOGIES_MAX} subtopologies and {TOPICS_MAX} topics."
        )));
    }
    let ids: BTreeSet<&str> = parts.iter().map(|part| part.subtopology_id.as_str()).collect();
    if ids.len() < parts.len() {
        return Err(invalid("Two subtopologies have the same id."));
    }
    if let Some(part) = parts.iter().find(|part| sources_of(part).next().is_none()) {
        return Err(invalid(format!(
            "No source topics found for subtopology {}",
            part.subtopology_id
        )));
    }
    Ok(())
}

/// Whether two topologies have the same subtopologies. Clients list copartition groups and their
/// topics in no fixed order (KAFKA-21302).
pub(super) fn is_same(a: &wire::Topology, b: &wire::Topology) -> bool {
    let [a, b] = [a, b].map(|topology| {
        let mut parts = topology.subtopologies.clone();
        parts.sort_by(|a, b| a.subtopology_id.as_str().cmp(b.subtopology_id.as_str()));
        let parts = parts.into_iter().map(|mut part| {
            let groups = std::mem::take(&mut part.copartition_groups).into_iter().map(|it| {
                let mut lists =
                    [it.source_topics, it.source_topic_regex, it.repartition_source_topics];
                lists.iter_mut().for_each(|indexes| indexes.sort_unstable());
                lists
            });
            let mut groups: Vec<_> = groups.collect();
            groups.sort_unstable();
            (part, groups)
        });
        parts.collect::<Vec<_>>()
    });
    a == b
}

/// Up to three names, and how many more there are.
fn named<'a>(names: impl ExactSizeIterator<Item = &'a Arc<str>>) -> String {
    const SHOWN: usize = 3;
    let more = names.len().saturating_sub(SHOWN);
    let shown = names.take(SHOWN).map(|name| &**name).collect::<Vec<_>>().join(", ");
    if more == 0 { shown } else { format!("{shown} and {more} additional topics") }
}

/// Why a topology cannot run now.
enum Fault {
    /// It never can: the member is refused.
    Refused(Refused),
    /// The topics are not right: members are told, and wait.
    Problem(Problem),
}

impl From<Refused> for Fault {
    fn from(refused: Refused) -> Self {
        Self::Refused(refused)
    }
}

impl From<Problem> for Fault {
    fn from(problem: Problem) -> Self {
        Self::Problem(problem)
    }
}

/// Holds a topology against the topics that there are.
///
/// # Errors
/// A topology that can never run.
pub(super) fn configure(
    plan: &Plan,
    metadata_hash: i64,
    topics: &Topics,
) -> Result<Configured, Refused> {
    let mut configured = Configured {
        metadata_hash,
        parts: BTreeMap::new(),
        counts: BTreeMap::new(),
        missing: BTreeMap::new(),
        problem: None,
    };
    match (Counts { plan, topics, own: BTreeMap::new() }).find(&mut configured) {
        Ok(()) => {}
        Err(Fault::Refused(refused)) => return Err(refused),
        Err(Fault::Problem(problem)) => {
            configured.parts.clear();
            configured.missing.clear();
            configured.problem = Some(problem);
        }
    }
    Ok(configured)
}

struct Counts<'a> {
    plan: &'a Plan,
    topics: &'a Topics,
    /// Partitions of the application's own topics.
    own: BTreeMap<Arc<str>, i32>,
}

impl Counts<'_> {
    fn there(&self, topic: &str) -> Option<i32> {
        self.topics.id(topic).map(|id| self.topics.partition_count(id))
    }

    /// Partitions that a topic has, or is to get.
    fn of(&self, topic: &str) -> Option<i32> {
        self.there(topic).or_else(|| self.own.get(topic).copied())
    }

    fn find(mut self, to: &mut Configured) -> Result<(), Fault> {
        let plan = self.plan;
        let parts = &plan.topology.subtopologies;
        let external = parts.iter().flat_map(|part| &part.source_topics);
        let missing: BTreeSet<Arc<str>> = external
            .filter(|name| self.topics.id(name).is_none())
            .map(|name| Arc::from(name.as_str()))
            .collect();
        if !missing.is_empty() {
            let names = named(missing.iter());
            return Err(Problem::MissingSourceTopics(names).into());
        }
        self.repartition()?;
        for part in parts {
            for group in &part.copartition_groups {
                self.partition_alike(part, group)?;
            }
        }
        for part in parts {
            let most = sources_of(part).filter_map(|name| self.of(name)).max();
            let most = most.filter(|count| *count > 0).ok_or_else(|| {
                invalid(format!("No source topics found for subtopology {}", part.subtopology_id))
            })?;
            for topic in &part.state_changelog_topics {
                self.own.insert(topic.name.as_str().into(), most);
            }
            let sources = sources_of(part).map(Arc::from).collect();
            let is_stateful = !part.state_changelog_topics.is_empty();
            let part_id = part.subtopology_id.as_str().into();
            to.parts.insert(part_id, Part { tasks: most, is_stateful, sources });
        }
        for topic in parts.iter().flat_map(|part| {
            part.repartition_source_topics.iter().chain(&part.state_changelog_topics)
        }) {
            let name: Arc<str> = topic.name.as_str().into();
            let decided = self.own.get(&name).copied().unwrap_or(topic.partitions);
            let due = if topic.partitions == 0 { decided } else { topic.partitions };
            match self.there(&name) {
                Some(found) if found != due => {
                    return Err(Problem::IncorrectlyPartitioned(format!(
                        "Existing topic {name} has different number of partitions: expected {due}, found {found}"
                    ))
                    .into());
                }
                Some(_) => {}
                None => {
                    to.missing.insert(Arc::clone(&name), creatable(topic, due));
                }
            }
            to.counts.insert(name, due);
        }
        if !to.missing.is_empty() {
            to.problem = Some(Problem::MissingInternalTopics(named(to.missing.keys())));
        }
        Ok(())
    }

    /// Topics between parts get as many partitions as the sources of the part that writes them.
    fn repartition(&mut self) -> Result<(), Refused> {
        let plan = self.plan;
        let parts = &plan.topology.subtopologies;
        let sources = || parts.iter().flat_map(|part| &part.repartition_source_topics);
        for topic in sources().filter(|topic| topic.partitions != 0) {
            self.own.insert(topic.name.as_str().into(), topic.partitions);
        }
        loop {
            let (mut is_open, mut has_moved) = (false, false);
            for part in parts {
                for sink in &part.repartition_sink_topics {
                    if self.own.contains_key(sink.as_str()) {
                        continue;
                    }
                    let own = part.repartition_source_topics.iter();
                    let own = own.filter_map(|topic| self.own.get(topic.name.as_str()).copied());
                    let external = part.source_topics.iter().filter_map(|name| self.of(name));
                    match own.chain(external).max() {
                        Some(count) => {
                            self.own.insert(sink.as_str().into(), count);
                            has_moved = true;
                        }
                        None => is_open = true,
                    }
                }
            }
            if !is_open {
                break;
            }
            if !has_moved {
                return Err(invalid(
                    "Failed to compute number of partitions for all repartition topics. There may be loops in the topology that cannot be resolved.",
                ));
            }
        }
        if sources().any(|topic| !self.own.contains_key(topic.name.as_str())) {
            return Err(invalid(
                "Failed to compute number of partitions for all repartition topics, because a repartition source topic is never used as a sink topic.",
            ));
        }
        Ok(())
    }

    /// Sources that are joined must have the same number of partitions: those of the application take that of the others.
    fn partition_alike(
        &mut self,
        part: &wire::Subtopology,
        group: &wire::CopartitionGroup,
    ) -> Result<(), Fault> {
        let at = |place: &i16| usize::try_from(*place).unwrap_or(usize::MAX);
        let external = group.source_topics.iter().map(|place| part.source_topics.get(at(place)));
        let own = group.repartition_source_topics.iter();
        let own = own.map(|place| part.repartition_source_topics.get(at(place)));
        let (Some(external), Some(own)) =
            (external.collect::<Option<Vec<_>>>(), own.collect::<Option<Vec<_>>>())
        else {
            return Err(invalid("A copartition group refers to an unknown source topic.").into());
        };
        let count = |name: &str| self.of(name).unwrap_or(0);
        let different = |names: &mut dyn Iterator<Item = &str>| {
            let counts: BTreeMap<&str, i32> = names.map(|name| (name, count(name))).collect();
            let counts = counts.iter().map(|(name, count)| format!("{name}={count}"));
            let list = counts.collect::<Vec<_>>().join(", ");
            Fault::from(Problem::IncorrectlyPartitioned(format!(
                "Following topics do not have the same number of partitions: [{{{list}}}]"
            )))
        };
        let same = |names: &[&str]| names.windows(2).all(|pair| count(pair[0]) == count(pair[1]));
        let external: Vec<&str> = external.into_iter().map(|name| name.as_str()).collect();
        let fixed: Vec<&str> =
            own.iter().filter(|t| t.partitions != 0).map(|t| t.name.as_str()).collect();
        let due = match (external.first(), fixed.first()) {
            (Some(_), _) if !same(&external) => {
                return Err(different(&mut external.iter().copied()));
            }
            (None, Some(_)) if !same(&fixed) => {
                return Err(different(&mut fixed.iter().copied()));
            }
            (Some(first), _) | (None, Some(first)) => count(first),
            (None, None) => own.iter().map(|topic| count(&topic.name)).max().unwrap_or(0),
        };
        for topic in &own {
            let has = count(&topic.name);
            if topic.partitions != 0 && has != due {
                return Err(Problem::IncorrectlyPartitioned(format!(
                    "Number of partitions [{has}] of repartition topic [{}] doesn't match number of partitions [{due}] of the source topic.",
                    topic.name
                ))
                .into());
            }
        }
        self.own.extend(own.into_iter().map(|topic| (Arc::from(topic.name.as_str()), due)));
        Ok(())
    }
}

fn creatable(topic: &wire::TopicInfo, partitions: i32) -> CreatableTopic {
    let configs = topic.topic_configs.iter().map(|config| {
        CreatableTopicConfig::default()
            .with_name(text(&config.key))
            .with_value(Some(text(&config.value)))
    });
    // Without a number of its own it has the broker's default.
    let replicas = if topic.replication_factor == 0 { -1 } else { topic.replication_factor };
    CreatableTopic::default()
        .with_name(TopicName(text(&topic.name)))
        .with_num_partitions(partitions)
        .with_replication_factor(replicas)
        .with_configs(configs.collect())
}
