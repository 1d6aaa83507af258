//! Decides from the reports of a node's peers whether they reach it.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::health::rejoin::Reach;
use crate::net::probe::Outcome;
use crate::runtime::peers::Node;

/// Twice the time for which Kubernetes' DNS keeps an address. What lasts longer is a fault of the
/// network, and a broken link to a few peers must not keep a node out for ever.
pub(super) const PATIENCE: Duration = Duration::from_secs(60);

/// `reports` lacks the peers that may be down. A silent one runs, but has given no result.
pub(super) fn judge(reports: &BTreeMap<Node, Outcome>, since_start: Duration) -> Reach {
    let count = |wanted| reports.values().filter(|it| **it == wanted).count();
    let failures = BTreeMap::from_iter(reports.iter().filter_map(|(peer, report)| match report {
        Outcome::Unreached(reason) => Some((peer.clone(), reason.clone())),
        _ => None,
    }));
    let is_reached = if since_start < PATIENCE {
        failures.is_empty() && count(Outcome::Silent) == 0
    } else {
        // Each listener is judged by itself, and the node counts as reaching its own.
        [true, false].into_iter().all(|of_brokers| {
            let own = reports.iter().filter(|it| matches!(it.0, Node::Broker(_)) == of_brokers);
            let failed = own.clone().filter(|it| failures.contains_key(it.0)).count();
            failed <= own.filter(|it| *it.1 == Outcome::Reached).count()
        })
    };
    match (is_reached, failures.is_empty()) {
        (true, _) => Reach::Reached,
        (false, true) => Reach::Unknown,
        (false, false) => Reach::Unreached(failures),
    }
}

#[cfg(test)]
mod tests {
    use protocol_compat::ids::BrokerId;

    use super::*;

    /// The states before and after [`PATIENCE`]. A capital letter is the report of a controller.
    fn states(reports: &str) -> String {
        let reports =
            BTreeMap::from_iter((0..).map(BrokerId).zip(reports.chars()).map(|(id, it)| {
                let peer = if it.is_uppercase() { Node::Controller(id) } else { Node::Broker(id) };
                match it.to_ascii_lowercase() {
                    'y' => (peer, Outcome::Reached),
                    'n' => (peer, Outcome::Unreached("timed out".to_owned())),
                    'w' => (peer, Outcome::Silent),
                    _ => (peer, Outcome::UnknownNode),
                }
            }));
        let letter = |since_start| match judge(&reports, since_start) {
            Reach::Reached => 'y',
            Reach::Unreached(_) => 'n',
            Reach::Unknown => '?',
        };
        String::from_iter([Duration::ZERO, PATIENCE].map(letter))
    }

    #[test]
    fn all_running_peers_must_reach_a_node_at_first_and_later_half_of_them() {
        for (reports, expected) in [
            ("", "yy"),
            ("yyYY", "yy"),
            ("yYA", "yy"),
            ("yw", "?y"),
            ("yn", "ny"),
            ("n", "nn"),
            ("nw", "nn"),
            ("nnYY", "nn"),
            ("yyyyNN", "nn"),
        ] {
            assert_eq!(states(reports), expected, "{reports}");
        }
    }
}
