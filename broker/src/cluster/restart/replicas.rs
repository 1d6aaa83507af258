//! Asks the brokers that share an ISR with this one whether they could go on without it.
//!
//! An ISR shrinks only after a fault has delayed records. A member may therefore be frozen, have a
//! full disk, or be unable to reach the member that would lead next.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use kelda_client::admin::Condition;
use protocol_compat::ids::BrokerId;

use super::Local;
use super::costs::Faults;
use crate::net::dial::Destination;
use crate::net::probe::{self, Outcome};

/// The connections that one broker tries. That covers every pair in a cluster of six.
const PROBES_MAX: usize = 4;

/// Each other member of this broker's ISRs, with some of the members that remain beside it.
fn partners<'a>(
    isrs: impl Iterator<Item = &'a [BrokerId]>,
    own: BrokerId,
) -> BTreeMap<BrokerId, BTreeSet<BrokerId>> {
    let mut partners = BTreeMap::<_, BTreeSet<_>>::new();
    for isr in isrs.filter(|isr| isr.contains(&own)) {
        let others = || isr.iter().copied().filter(|id| *id != own);
        for id in others() {
            let known = partners.entry(id).or_default();
            for other in others().filter(|other| *other != id) {
                if known.len() < PROBES_MAX {
                    known.insert(other);
                }
            }
        }
    }
    partners
}

pub(super) async fn faults(local: &Local) -> Faults {
    let (own, image) = (local.config.node_id, local.controller.image());
    let partitions = image.topics().iter().flat_map(|topic| topic.partitions());
    let partners = partners(partitions.map(|(_, it)| &it.isr[..]), own);
    let dialer = &local.security.to_brokers;
    if partners.is_empty() {
        return Faults::default();
    }
    let locate = |id| Destination::broker(&local.config, &local.cluster_id, image.broker(id)?);
    let is_full = |id| async move {
        let Some(to) = locate(id) else { return (id, None) };
        let findings = probe::health(dialer, to).await;
        (id, findings.map(|all| all.iter().any(|it| it.condition() == Some(Condition::DiskFull))))
    };
    let connects = |(from, target)| async move {
        let request = probe::Request::of_serving(target);
        let Some(to) = locate(from) else { return (from, target, Outcome::Silent) };
        (from, target, request.send(dialer, to).await)
    };
    let pairs = partners.iter().flat_map(|(from, all)| all.iter().map(|to| (*from, *to)));
    let brokers = partners.keys().copied().chain([own]);
    let (disks, links) =
        tokio::join!(join_all(brokers.map(is_full)), join_all(pairs.map(connects)));
    judge(own, &disks, &links)
}

/// `disks` says of each broker whether a disk is full, or is `None` if it did not respond.
fn judge(
    own: BrokerId,
    disks: &[(BrokerId, Option<bool>)],
    links: &[(BrokerId, BrokerId, Outcome)],
) -> Faults {
    // Writes fail already if this broker is full too, and its restart may bring the remedy.
    let has_space = !disks.contains(&(own, Some(true)));
    // The dead link to a broker that others reach may be this broker's own fault.
    let is_reached = |id| links.iter().any(|(_, to, it)| *to == id && *it == Outcome::Reached);
    let unfit = disks.iter().filter(|(id, is_full)| {
        *id != own && is_full.map_or_else(|| !is_reached(*id), |is_full| is_full && has_space)
    });
    let dead = links.iter().filter(|(.., it)| matches!(it, Outcome::Unreached(_)));
    Faults {
        unfit: unfit.map(|(id, _)| *id).collect(),
        dead_links: dead.flat_map(|(a, b, _)| [(*a, *b), (*b, *a)]).collect(),
        ..Faults::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_known_partner_does_not_take_the_place_of_a_new_one() {
        let isrs = [[1, 2, 3, 4, 5], [1, 2, 3, 4, 6]].map(|isr| isr.map(BrokerId));
        let found = partners(isrs.iter().map(|isr| &isr[..]), BrokerId(1));
        assert_eq!(found[&BrokerId(2)], BTreeSet::from([3, 4, 5, 6].map(BrokerId)));
    }

    #[test]
    fn a_broker_is_unfit_if_it_is_full_or_nobody_reaches_it() {
        let [own, two, three] = [1, 2, 3].map(BrokerId);
        let (free, full, failed) = (Some(false), Some(true), Outcome::Unreached(String::new()));
        for (own_disk, disk, link, is_unfit, is_dead) in [
            (free, free, Outcome::Reached, false, false),
            (free, full, Outcome::Reached, true, false),
            (full, full, Outcome::Reached, false, false),
            (free, None, Outcome::Reached, false, false),
            (free, None, failed.clone(), true, true),
            (free, free, failed, false, true),
        ] {
            let faults =
                judge(own, &[(own, own_disk), (two, free), (three, disk)], &[(two, three, link)]);
            assert_eq!(faults.unfit.contains(&three), is_unfit, "{own_disk:?}, {disk:?}");
            assert_eq!(faults.dead_links.contains(&(three, two)), is_dead);
        }
    }
}
