//! Finds the topics that a group consumes, including those in which it has never committed.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::messages::ConsumerGroupDescribeRequest;

use super::groups::describe_request;
use super::{Cluster, Group, Listed, Place, SHARE};
use crate::client::ClientError;
use crate::error::CliError;

type Held = BTreeMap<String, BTreeSet<String>>;

/// A classic group shows no assignments in these states, and Kafka shows no subscriptions either.
const REBALANCING: [&str; 2] = ["PreparingRebalance", "CompletingRebalance"];

impl Listed {
    /// The groups that keep their positions as committed offsets.
    pub(super) fn ids_with_offsets<'a>(groups: &[&'a Self]) -> Vec<&'a str> {
        groups.iter().filter(|it| it.kind != SHARE).map(|it| it.id.as_str()).collect()
    }

    /// Whether the group divides whole topics among its members, and commits their offsets.
    /// Consumers that assign partitions themselves never join their group, so it has no protocol.
    #[must_use]
    pub fn consumes_whole_topics(&self) -> bool {
        matches!(self.protocol_type.as_str(), "consumer" | "streams")
    }

    /// The topics of which the group consumes every partition.
    pub(super) fn consumed_topics<'a>(
        &self,
        mut held: BTreeSet<String>,
        committed: impl Iterator<Item = &'a Place>,
    ) -> BTreeSet<String> {
        held.extend(committed.map(|(topic, _)| topic.clone()));
        held.retain(|_| self.consumes_whole_topics());
        held
    }
}

impl Group {
    /// The group as a list shows it.
    #[must_use]
    pub fn listed(&self) -> Listed {
        let (id, state) = (self.id.clone(), self.state.clone());
        Listed { id, kind: self.kind.to_owned(), state, protocol_type: self.protocol_type.clone() }
    }

    /// `None` if a rebalance hides them.
    pub(super) fn held_topics(&self) -> Option<BTreeSet<String>> {
        let is_hidden =
            self.listed().consumes_whole_topics() && REBALANCING.contains(&self.state.as_str());
        let places = self.members.iter().flat_map(|member| {
            member.partitions.iter().chain(member.target.iter().flat_map(|(_, places)| places))
        });
        let held = || Some(places.map(|(topic, _)| topic.clone()).collect());
        if is_hidden { self.subscribed.clone() } else { held() }
    }
}

impl Cluster {
    /// The topics that the members of each group hold. A group with an error is left out.
    pub fn held_topics(&mut self, groups: &[&Listed]) -> Held {
        let (live, idle): (Vec<&Listed>, Vec<_>) =
            groups.iter().partition(|it| it.consumes_whole_topics() && it.state != "Empty");
        let mut held = Held::from_iter(idle.iter().map(|it| (it.id.clone(), BTreeSet::new())));
        // The requests for single groups retry, and work on older brokers.
        let _ = self.add_held_topics(&live, &mut held);
        for group in live {
            if !held.contains_key(&group.id) {
                match self.describe(&group.id) {
                    Ok(it) => {
                        let topics = it.unwrap_or_default().held_topics();
                        held.extend(topics.map(|topics| (group.id.clone(), topics)));
                    }
                    Err(CliError::TimedOut(_)) => break,
                    Err(_) => {}
                }
            }
        }
        held
    }

    /// Describes the classic and the consumer groups with one request to each coordinator.
    fn add_held_topics(&mut self, groups: &[&Listed], held: &mut Held) -> Result<(), ClientError> {
        for kind in ["classic", "consumer"] {
            let of_kind = groups.iter().filter(|it| it.kind == kind);
            let ids = Vec::from_iter(of_kind.map(|it| it.id.as_str()));
            if ids.is_empty() {
                continue;
            }
            for (address, ids) in self.coordinators_of(&ids)? {
                let found: Vec<Group> = if kind == "classic" {
                    let found = self.call(&address, &describe_request(ids))?.groups.into_iter();
                    found.filter(|it| it.error_code == 0).map(Group::from).collect()
                } else {
                    let request = ConsumerGroupDescribeRequest::default().with_group_ids(ids);
                    let found = self.call(&address, &request)?.groups.into_iter();
                    found.filter(|it| it.error_code == 0).map(Group::from).collect()
                };
                held.extend(found.iter().filter_map(|it| Some((it.id.clone(), it.held_topics()?))));
            }
        }
        Ok(())
    }
}
