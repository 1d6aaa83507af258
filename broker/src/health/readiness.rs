//! The health of a node as one value. Every health route and `HEALTH_TAG` render it.

use kelda_client::admin::{Condition, Finding, NodeHealth};

#[derive(Clone, Default, Debug)]
pub(crate) struct Readiness {
    pub(crate) node: Option<i32>,
    /// Why the node serves no clients.
    pub(crate) cause: Option<Finding>,
    /// The nodes that this one cannot reach or use.
    pub(crate) peers: Vec<Finding>,
    pub(crate) others: Vec<Finding>,
}

/// The first line of a node that is not ready: a word for its state, and the details.
pub(crate) fn cause(condition: Condition, details: &str) -> Finding {
    let state = match condition {
        Condition::Stopping => return condition.into(),
        Condition::Stalled | Condition::VitalTaskStalled => "stalled",
        Condition::CutOff | Condition::StaleMetadata => "cut off",
        Condition::Recovering => "starting",
        Condition::Rejoining => "rejoining",
        _ => "not ready",
    };
    condition.finding(format!("{state}: {details}"))
}

/// As [`cause`], without details.
pub(crate) fn plain_cause(condition: Condition) -> Finding {
    cause(condition, condition.summary())
}

impl Readiness {
    /// The problems of a node that is ready nevertheless. A full disk fails no health check,
    /// because the node still serves the reads and deletions that end it.
    fn degradations(&self) -> impl Iterator<Item = &Finding> {
        let counts = |it: &Finding| !it.is_warning() && it.condition() != Some(Condition::DiskFull);
        self.others.iter().filter(move |it| self.cause.is_none() && counts(it))
    }

    pub(crate) fn is_degraded(&self) -> bool {
        self.degradations().next().is_some()
    }

    /// The body of `/readyz` and `/healthz`.
    pub(crate) fn text(&self) -> String {
        let state = if self.is_degraded() { "degraded" } else { "ready" };
        let first = self.cause.as_ref().map_or(state, Finding::text);
        let details = self.degradations().chain(&self.peers).map(Finding::text);
        [first].into_iter().chain(details).flat_map(|line| [line, "\n"]).collect()
    }

    pub(crate) fn report(self) -> NodeHealth {
        let is_ready = self.cause.is_none();
        let peers = self.peers.into_iter().map(|it| it.on_node(is_ready));
        NodeHealth::new(self.node, self.cause.into_iter().chain(peers).chain(self.others).collect())
    }

    /// What a client without the admin login may know: the fixed summary of each line.
    pub(crate) fn without_details(&self) -> Self {
        fn summaries<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<Finding> {
            let mut conditions = Vec::from_iter(findings.filter_map(Finding::condition));
            conditions.sort_unstable();
            conditions.dedup_by_key(|it| it.summary());
            conditions.into_iter().map(Finding::from).collect()
        }
        let cause = self.cause.as_ref().and_then(Finding::condition);
        let (mut peers, others) = (summaries(self.peers.iter()), summaries(self.degradations()));
        if cause.is_some_and(|it| it != Condition::Stopping) || peers.len() + others.len() > 0 {
            peers.push(Condition::DetailsHidden.into());
        }
        Self { node: None, cause: cause.map(plain_cause), peers, others }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_summary_keeps_the_state_and_the_kinds_of_problem() {
        let summary = |cause, others| {
            Readiness { cause, others, ..Readiness::default() }.without_details().text()
        };
        assert_eq!(summary(None, vec![Condition::SetAsideData.finding("/secret")]), "ready\n");
        assert_eq!(summary(Some(plain_cause(Condition::Stopping)), vec![]), "stopping\n");
        for (cause, others, expected) in [
            (Some(plain_cause(Condition::Recovering)), vec![], "starting: recovering logs"),
            (
                Some(cause(Condition::Stalled, "/secret")),
                vec![],
                "stalled: a core or a log directory makes no progress",
            ),
            (
                None,
                vec![Condition::NoPartitionLeader.finding("secret"); 2],
                "degraded\npartitions have no leader",
            ),
        ] {
            assert_eq!(
                summary(cause, others),
                format!("{expected}\nthe details require the admin login\n")
            );
        }
    }

    #[test]
    fn no_condition_loses_its_severity_or_its_fix_with_its_details() {
        for condition in Condition::ALL {
            let full =
                Readiness { cause: Some(cause(*condition, "secret")), ..Readiness::default() };
            let json = full.without_details().report().encode();
            assert!(!json.contains("secret"));
            let found = &NodeHealth::of_readiness(&json).findings[0];
            assert_eq!(*found, condition.finding(found.text()));
        }
    }
}
