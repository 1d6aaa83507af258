//! Has the brokers that share an ISR with this one probe each other.
//!
//! The table has a fault only once it has delayed records. A member of an idle partition's ISR may
//! therefore be frozen, or be unable to reach the member that would lead next.

use std::collections::{BTreeMap, BTreeSet};

use controller::facts::{Cause, Fact, Scope};
use futures_util::future::join_all;
use kelda_client::admin::Condition;
use protocol_compat::ids::BrokerId;

use super::Local;
use crate::net::dial::Destination;
use crate::net::probe::{self, Outcome};

/// What a broker has responded: whether a disk is full, and whether it reaches each of its partners.
type Report = Option<(bool, Vec<(BrokerId, Outcome)>)>;

pub(super) async fn probe(local: &Local) -> Vec<Fact> {
    let (own, image) = (local.config.node_id, local.controller.image());
    let mut partners = BTreeMap::<_, BTreeSet<_>>::new();
    let isrs = image.topics().iter().flat_map(|topic| topic.partitions()).map(|(_, it)| &it.isr);
    for isr in isrs.filter(|isr| isr.len() > 1 && isr.contains(&own)) {
        for id in isr {
            let others = isr.iter().copied().filter(|it| it != id && ![*it, *id].contains(&own));
            partners.entry(*id).or_default().extend(others);
        }
    }
    let ask = async |id, targets: BTreeSet<BrokerId>| -> Report {
        let to = Destination::broker(&local.config, &local.cluster_id, image.broker(id)?)?;
        let link = probe::link(&local.security.to_brokers, to);
        let findings = probe::health(&link).await?;
        let mut outcomes = Vec::new();
        for target in targets {
            outcomes.push((target, probe::Request::of_serving(target).send_on(&link, false).await));
        }
        Some((findings.iter().any(|it| it.condition() == Some(Condition::DiskFull)), outcomes))
    };
    let reports =
        join_all(partners.into_iter().map(async |(id, targets)| (id, ask(id, targets).await)));
    judge(own, &reports.await)
}

fn judge(own: BrokerId, reports: &[(BrokerId, Report)]) -> Vec<Fact> {
    // Writes fail already if this broker is full too, and its restart may bring the remedy.
    let has_space = !reports.iter().any(|(id, it)| *id == own && matches!(it, Some((true, _))));
    // The dead link to a broker that others reach may be this broker's own fault.
    let outcomes = || {
        reports.iter().flat_map(|(from, it)| it.iter().flat_map(|it| &it.1).map(|it| (*from, it)))
    };
    let is_reached = |id| outcomes().any(|(_, it)| *it == (id, Outcome::Reached));
    let unfit = reports.iter().filter(|it| it.0 != own).filter_map(|(id, report)| match report {
        Some((is_full, _)) => (*is_full && has_space).then_some((*id, Cause::Full, Scope::Broker)),
        None => (!is_reached(*id)).then_some((*id, Cause::Silent, Scope::Broker)),
    });
    let dead = outcomes().filter(|(_, it)| matches!(it.1, Outcome::Unreached(_)));
    unfit.chain(dead.map(|(from, it)| (it.0, Cause::Unreachable, Scope::SeenBy(from)))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broker_is_unfit_if_it_is_full_or_nobody_reaches_it() {
        let [own, two, three] = [1, 2, 3].map(BrokerId);
        let (free, full, failed) = (Some(false), Some(true), Outcome::Unreached(String::new()));
        for (own_disk, disk, link, expected) in [
            (free, free, Outcome::Reached, &[][..]),
            (free, full, Outcome::Reached, &[Cause::Full]),
            (full, full, Outcome::Reached, &[]),
            (free, None, Outcome::Reached, &[]),
            (free, None, failed.clone(), &[Cause::Silent, Cause::Unreachable]),
            (free, free, failed, &[Cause::Unreachable]),
        ] {
            let alone = |disk: Option<bool>| disk.map(|it| (it, Vec::new()));
            let reports = [
                (own, alone(own_disk)),
                (two, Some((false, vec![(three, link)]))),
                (three, alone(disk)),
            ];
            let found = Vec::from_iter(judge(own, &reports).into_iter().map(|it| (it.0, it.1)));
            assert_eq!(
                found,
                Vec::from_iter(expected.iter().map(|it| (three, *it))),
                "{own_disk:?}, {disk:?}"
            );
        }
    }
}
