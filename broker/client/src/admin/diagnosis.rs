//! The one diagnosis that `cluster status`, `doctor`, `health` and the console show.
//!
//! It joins what Kafka's APIs show of a cluster with what each Kelda node reports about itself.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use super::{Area, Broker, Cluster, Condition, Finding, NodeHealth, Problem, Status, examples};
use crate::connect::Connect;
use crate::report;

/// The number of brokers that are asked for their reports at a time.
const THREADS_MAX: usize = 64;

/// What an operator should do about a cluster or a node.
#[derive(Default, Debug)]
pub struct Diagnosis {
    /// Causes come before their effects.
    pub problems: Vec<Problem>,
    /// What needs attention, although the cluster is healthy with it.
    pub warnings: Vec<Problem>,
}

impl Cluster {
    /// Adds the report of each broker to the problems of `status`. Each must respond `within` this
    /// time. `known` is a report from an admin listener.
    #[must_use]
    pub fn diagnose(
        &self,
        status: &Status,
        within: Duration,
        known: Option<&NodeHealth>,
    ) -> Diagnosis {
        let mut reports = reports(&self.connect, within, status);
        reports.retain(|id, _| known.is_none_or(|it| it.node != Some(*id)));
        let reports = known.into_iter().chain(reports.values());
        let is_full = |it: &Finding| it.condition() == Some(Condition::DiskFull);
        let full = reports.clone().filter(|it| it.findings.iter().any(is_full));
        let full = Vec::from_iter(full.filter_map(|it| it.node));
        Diagnosis::join(status.problems_beside(&full), reports)
    }
}

impl Diagnosis {
    /// The diagnosis of one node, with its own words as the texts.
    #[must_use]
    pub fn of_node(report: &NodeHealth) -> Self {
        use Condition::{NoClusterAction, NoQuorumLeader, WaitingForQuorum};
        // A node that the controllers deny cannot tell whether the quorum runs.
        let is_denied = report.findings.iter().any(|it| it.condition() == Some(NoClusterAction));
        let is_guess = |it: &Finding| {
            is_denied && matches!(it.condition(), Some(WaitingForQuorum | NoQuorumLeader))
        };
        let [problems, warnings] = [false, true].map(|is_warning| {
            group(
                report.findings.iter().filter(|it| it.is_warning() == is_warning && !is_guess(it)),
            )
        });
        Self { problems, warnings }
    }

    /// Adds the reports of nodes to the problems of a cluster, without repeating one of those.
    pub fn join<'a>(
        problems: Vec<Problem>,
        reports: impl IntoIterator<Item = &'a NodeHealth>,
    ) -> Self {
        let (shown, mut all) = (problems.len(), Self { problems, warnings: Vec::new() });
        for report in reports {
            let node =
                report.node.map_or_else(|| "the node".to_owned(), |id| format!("broker {id}"));
            let name = |it: Problem| Problem { text: format!("{node} reports: {}", it.text), ..it };
            let Self { mut problems, warnings } = Self::of_node(report);
            problems.retain(|new| all.problems[..shown].iter().all(|it| it.fix != new.fix));
            all.problems.extend(problems.into_iter().map(name));
            all.warnings.extend(warnings.into_iter().map(name));
        }
        all.problems.sort_by_key(|it| Area::ALL.iter().position(|area| *area == it.area));
        all
    }

    /// `healthy`, `degraded`, or `unavailable` if a problem is an outage.
    #[must_use]
    pub fn health(&self) -> &'static str {
        match self.problems.iter().map(|problem| problem.is_outage).max() {
            None => "healthy",
            Some(false) => "degraded",
            Some(true) => "unavailable",
        }
    }

    /// The problems and the warnings as text, each with its fix.
    pub fn paragraphs(&self) -> impl Iterator<Item = [String; 2]> {
        let problems = self.problems.iter().map(|it| ("Problem", it));
        let all = problems.chain(self.warnings.iter().map(|it| ("Warning", it)));
        all.map(|(kind, it)| [format!("{kind}: {}", it.text), format!("Fix:     {}", it.fix)])
    }
}

/// One problem for all findings that have the same fix.
fn group<'a>(findings: impl Iterator<Item = &'a Finding>) -> Vec<Problem> {
    let mut groups: Vec<(Problem, Vec<String>)> = Vec::new();
    for problem in findings.map(Finding::problem) {
        match groups.iter_mut().find(|(first, _)| first.fix == problem.fix) {
            Some((_, texts)) => texts.push(problem.text),
            None => groups.push((problem.clone(), vec![problem.text])),
        }
    }
    groups.into_iter().map(|(first, texts)| Problem { text: examples(texts), ..first }).collect()
}

/// `None` for a Kafka broker, a denied request, or an address that another broker has now.
fn report_of(connect: &Connect, broker: &Broker) -> Option<NodeHealth> {
    let json = report::health(&mut connect.client_of(&broker.address).ok()?).ok()??;
    NodeHealth::decode(&json).filter(|report| report.node == Some(broker.id))
}

/// Also asks the fenced brokers: one that still responds knows why it is fenced.
fn reports(connect: &Connect, within: Duration, status: &Status) -> BTreeMap<i32, NodeHealth> {
    let connect = &Connect { timeout: within.as_secs().max(1), ..connect.clone() };
    let brokers = status.brokers.iter().filter(|it| it.error.is_none()).map(|it| &it.broker);
    let mut reports = BTreeMap::new();
    for brokers in Vec::from_iter(brokers).chunks(THREADS_MAX) {
        thread::scope(|scope| {
            let jobs = brokers.iter().flat_map(|broker| {
                let job = move || Some((broker.id, report_of(connect, broker)?));
                thread::Builder::new().spawn_scoped(scope, job)
            });
            reports.extend(Vec::from_iter(jobs).into_iter().filter_map(|job| job.join().ok()?));
        });
    }
    reports
}
