//! The banners of the cluster page: one for each cause, with its effects.

use std::collections::BTreeSet;

use kelda_client::admin::{Area, Diagnosis, Problem, QuorumState, Status};
use maud::{Markup, html};

use crate::html;

struct Banner {
    causes: Vec<Problem>,
    effects: Vec<Problem>,
}

/// The areas whose problems all follow from the brokers that are down.
fn explained(status: &Status) -> Vec<Area> {
    let is_down = |it: &&kelda_client::admin::BrokerStatus| {
        it.broker.is_fenced || (it.error.is_some() && !it.is_rejected)
    };
    let down = BTreeSet::from_iter(status.brokers.iter().filter(is_down).map(|it| it.broker.id));
    let is_quorum_explained = match &status.quorum {
        QuorumState::Active(quorum) => {
            quorum.voters.iter().all(|it| quorum.is_fetching(it) || down.contains(&it.id))
        }
        // The voters are unknown.
        _ => false,
    };
    let is_explained = |place, is_offline: bool| {
        status.partitions.get(place).is_some_and(|it| {
            let mut missing = it.replicas.iter().filter(|id| !it.isr.contains(id));
            if is_offline {
                it.replicas.iter().any(|id| down.contains(id))
            } else {
                missing.all(|id| down.contains(id))
            }
        })
    };
    let are_partitions_explained = status.offline.iter().all(|place| is_explained(place, true))
        && status.under_replicated.iter().all(|place| is_explained(place, false));
    let areas = [(Area::Quorum, is_quorum_explained), (Area::Partitions, are_partitions_explained)];
    areas
        .into_iter()
        .filter(|(_, is_explained)| *is_explained && !down.is_empty())
        .map(|(area, _)| area)
        .collect()
}

fn group(status: &Status) -> Vec<Banner> {
    let (explained, problems) = (explained(status), status.problems());
    let (causes, others): (Vec<_>, Vec<_>) =
        problems.into_iter().partition(|it| it.area == Area::Brokers);
    let (effects, others): (Vec<_>, Vec<_>) =
        others.into_iter().partition(|it| explained.contains(&it.area));
    let first = (!causes.is_empty()).then_some(Banner { causes, effects });
    first
        .into_iter()
        .chain(others.into_iter().map(|it| Banner { causes: vec![it], effects: Vec::new() }))
        .collect()
}

pub(super) fn banners(status: &Status, diagnosis: &Diagnosis) -> Markup {
    let of_status = status.problems();
    let reported = diagnosis.problems.iter().filter(|it| !of_status.contains(it));
    let reported = reported.map(|it| Banner { causes: vec![it.clone()], effects: Vec::new() });
    html! {
        @for Banner { causes, effects } in group(status).into_iter().chain(reported) {
            div class={ "notice " (if causes.iter().chain(&effects).any(|it| it.is_outage) { "bad" } else { "warn" }) } {
                @for cause in &causes { p { b { (html::prose(&cause.text)) } br; "Fix: " (html::prose(&cause.fix)) } }
                @if !effects.is_empty() {
                    p { "As a result:" }
                    ul {
                        @for effect in &effects {
                            // An outage may need more than the broker's return.
                            li { (html::prose(&effect.text)) @if effect.is_outage { ". Fix: " (html::prose(&effect.fix)) } }
                        }
                    }
                }
            }
        }
        @for it in &diagnosis.warnings {
            div.notice { p { "Warning: " b { (html::prose(&it.text)) } br; "Fix: " (html::prose(&it.fix)) } }
        }
    }
}

#[cfg(test)]
mod tests {
    use kelda_client::admin::{Broker, BrokerStatus, Partition, Quorum, QuorumMember};

    use super::*;

    #[test]
    fn only_the_effects_of_a_dead_broker_share_its_banner() {
        let sizes = |isr: Vec<i32>| {
            let broker = |id: i32| BrokerStatus {
                broker: Broker { id, address: id.to_string(), is_fenced: id == 3, rack: None },
                ..BrokerStatus::default()
            };
            let voter =
                |id| QuorumMember { id, lag: (id != 3).then_some(0), last_fetch_ms_ago: None };
            let place = ("t".to_owned(), 0);
            let partition =
                Partition { leader: Some(1), replicas: vec![1, 2, 3], isr, offline: Vec::new() };
            let status = Status {
                brokers: (1..=3).map(broker).collect(),
                quorum: QuorumState::Active(Quorum {
                    leader: 1,
                    voters: (1..=3).map(voter).collect(),
                    ..Quorum::default()
                }),
                partitions: [(place.clone(), partition)].into(),
                under_replicated: vec![place],
                ..Status::default()
            };
            Vec::from_iter(group(&status).iter().map(|it| (it.causes.len(), it.effects.len())))
        };
        assert_eq!(sizes(vec![1, 2]), [(1, 2)]);
        assert_eq!(sizes(vec![1]), [(1, 1), (1, 0)]);
    }
}
