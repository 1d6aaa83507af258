//! The one diagnosis that `cluster status`, `doctor` and `health` print.
//!
//! It joins what Kafka's APIs show of a cluster with what each Kelda node reports about itself,
//! through a client listener or, when it serves no clients, through its admin listener. The rules
//! and the fixes are in `kelda_client::admin`.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use kelda_client::admin::{Area, Broker, Cluster, Problem, Status, examples};
use kelda_client::client::bootstrap_servers;
use kelda_client::connect::Connect;
use kelda_client::error::CliError;
use kelda_client::{report, transport};
use serde_json::Value;

use crate::admin::Listener;

/// The number of brokers that are asked for their reports at a time.
const THREADS_MAX: usize = 64;
const WAITS_FOR_QUORUM: &str = "waiting for the metadata quorum";

/// What an operator should do about a cluster or a node.
#[derive(Default, Debug)]
pub(crate) struct Diagnosis {
    /// Causes come before their effects.
    pub(crate) problems: Vec<Problem>,
    /// What needs attention, although the cluster is healthy with it.
    pub(crate) warnings: Vec<Problem>,
}

/// What one node says about itself, a line for each item.
#[derive(Default)]
pub(crate) struct Report {
    node: Option<i64>,
    problems: Vec<String>,
    warnings: Vec<String>,
}

impl Report {
    fn parse(json: &[u8]) -> Option<Self> {
        let object: Value = serde_json::from_slice(json).ok()?;
        let lines = |name: &str| {
            let lines = object[name].as_array().into_iter().flatten();
            lines.filter_map(Value::as_str).map(str::to_owned).collect()
        };
        let node = object["node"].as_i64();
        Some(Self { node, problems: lines("problems"), warnings: lines("warnings") })
    }

    /// The body of a health check. An unreachable peer is a problem only if the node is not ready.
    pub(crate) fn of_readiness(body: &str) -> Self {
        let mut lines: Vec<_> = body.lines().map(str::to_owned).collect();
        let (is_ready, has_details) = (body.starts_with("ready"), lines.len() > 1);
        lines.retain(|line| line != "ready" && !(has_details && line == "degraded"));
        // The quorum may well be running.
        if lines.iter().any(|line| line.contains("lacks CLUSTER_ACTION")) {
            lines.retain(|line| !line.contains("the metadata quorum"));
        }
        if is_ready {
            Self { warnings: lines, ..Self::default() }
        } else {
            Self { problems: lines, ..Self::default() }
        }
    }

    /// Adds the warnings of a running broker. Other nodes and earlier releases report none.
    pub(crate) fn with_warnings(mut self, listener: &Listener) -> Self {
        let response = listener.get("/diagnosis");
        if matches!(response, Err(CliError::Failed(_))) && listener.has_login() {
            self.warnings.push("the admin listener rejected the login".to_owned());
        }
        let body = response.ok().filter(|(status, _)| *status == 200);
        let Some(mut full) = body.and_then(|(_, body)| Self::parse(body.as_bytes())) else {
            return self;
        };
        let is_about_peer = |line: &String| line.starts_with("cannot reach ");
        if self.problems.iter().any(is_about_peer) {
            full.warnings.retain(|line| !is_about_peer(line));
        }
        Self { problems: self.problems, ..full }
    }

    /// `None` for a Kafka broker, a denied request, or an address that another broker has now.
    fn of_broker(connect: &Connect, broker: &Broker) -> Option<Self> {
        let json = report::health(&mut connect.client_of(&broker.address).ok()?).ok()??;
        Self::parse(&json).filter(|report| report.node == Some(broker.id.into()))
    }
}

impl Diagnosis {
    /// The diagnosis of one node, with its own words as the texts.
    pub(crate) fn of_report(report: &Report) -> Self {
        Self { problems: interpret(&report.problems), warnings: interpret(&report.warnings) }
    }

    /// The diagnosis of the node behind an admin listener.
    pub(crate) fn of_node(listener: &Listener) -> Self {
        let mut diagnosis = Self::default();
        diagnosis.add_node(listener);
        diagnosis
    }

    /// Connects to a cluster and diagnoses it. There is a diagnosis even if no broker responds.
    pub(crate) fn of_cluster(
        connect: &Connect,
        within: Duration,
        admin: Option<&Listener>,
    ) -> (Result<(Cluster, Status), CliError>, Self) {
        let connected = Cluster::connect_within(connect, within).and_then(|mut cluster| {
            let status = cluster.status(within)?;
            Ok((cluster, status))
        });
        let mut diagnosis = Self::default();
        match &connected {
            Ok((_, status)) => {
                diagnosis.problems = status.problems();
                let known = admin.and_then(|listener| diagnosis.add_node(listener));
                for (id, report) in reports(connect, within, status) {
                    if known != Some(id.into()) {
                        diagnosis.add(&format!("broker {id}"), &report);
                    }
                }
            }
            Err(error) => {
                diagnosis = admin.map(Self::of_node).unwrap_or_default();
                if diagnosis.problems.is_empty() && matches!(error, CliError::TimedOut(_)) {
                    diagnosis.problems.push(silence(connect, within));
                }
            }
        }
        diagnosis.problems.sort_by_key(|it| Area::ALL.iter().position(|area| *area == it.area));
        (connected, diagnosis)
    }

    /// `healthy`, `degraded`, or `unavailable` if a problem is an outage.
    pub(crate) fn health(&self) -> &'static str {
        match self.problems.iter().map(|problem| problem.is_outage).max() {
            None => "healthy",
            Some(false) => "degraded",
            Some(true) => "unavailable",
        }
    }

    /// The problems and the warnings as text, each with its fix.
    pub(crate) fn paragraphs(&self) -> impl Iterator<Item = [String; 2]> {
        let problems = self.problems.iter().map(|it| ("Problem", it));
        let all = problems.chain(self.warnings.iter().map(|it| ("Warning", it)));
        all.map(|(kind, it)| [format!("{kind}: {}", it.text), format!("Fix:     {}", it.fix)])
    }

    /// Returns the id of the node, if it reports one.
    fn add_node(&mut self, listener: &Listener) -> Option<i64> {
        match listener.get("/readyz") {
            Ok((_, body)) => {
                let report = Report::of_readiness(&body).with_warnings(listener);
                let name = report.node.map(|id| format!("broker {id}"));
                self.add(name.as_deref().unwrap_or("the node"), &report);
                report.node
            }
            Err(error) => {
                self.warnings.push(Problem {
                    area: Area::Brokers,
                    is_outage: false,
                    text: format!("not checked: the node's own report: {error}"),
                    fix: "pass --admin and the client properties for that listener".to_owned(),
                });
                None
            }
        }
    }

    /// Adds a node's report, without what the status of the cluster has shown already.
    fn add(&mut self, node: &str, report: &Report) {
        let Self { mut problems, warnings } = Self::of_report(report);
        let is_from_status = |it: &Problem| !it.text.contains(" reports: ");
        problems
            .retain(|new| !self.problems.iter().any(|it| it.fix == new.fix && is_from_status(it)));
        let name = |it: Problem| Problem { text: format!("{node} reports: {}", it.text), ..it };
        self.problems.extend(problems.into_iter().map(name));
        self.warnings.extend(warnings.into_iter().map(name));
    }
}

/// One problem for all lines that have the same fix.
fn interpret(lines: &[String]) -> Vec<Problem> {
    let mut groups: Vec<(Problem, Vec<String>)> = Vec::new();
    for line in lines {
        let problem = Problem::recognize(line).unwrap_or_else(|| Problem {
            area: Area::Brokers,
            is_outage: false,
            text: String::new(),
            fix: "read the node's log; with an admin login, details need the client properties \
                  kelda.admin.username and kelda.admin.password"
                .to_owned(),
        });
        match groups.iter_mut().find(|(first, _)| first.fix == problem.fix) {
            Some((_, texts)) => texts.push(line.clone()),
            None => groups.push((problem, vec![line.clone()])),
        }
    }
    groups.into_iter().map(|(first, texts)| Problem { text: examples(texts), ..first }).collect()
}

/// Also asks the fenced brokers: one that still responds knows why it is fenced.
fn reports(connect: &Connect, within: Duration, status: &Status) -> BTreeMap<i32, Report> {
    let connect = &Connect { timeout: within.as_secs().max(1), ..connect.clone() };
    let brokers = status.brokers.iter().filter(|it| it.error.is_none()).map(|it| &it.broker);
    let mut reports = BTreeMap::new();
    for brokers in Vec::from_iter(brokers).chunks(THREADS_MAX) {
        thread::scope(|scope| {
            let jobs = brokers.iter().flat_map(|broker| {
                let job = move || Some((broker.id, Report::of_broker(connect, broker)?));
                thread::Builder::new().spawn_scoped(scope, job)
            });
            reports.extend(Vec::from_iter(jobs).into_iter().filter_map(|job| job.join().ok()?));
        });
    }
    reports
}

/// Why no bootstrap server responds. A broker binds its ports at once, but serves them only after
/// it has reached the active controller.
fn silence(connect: &Connect, within: Duration) -> Problem {
    let mut servers = bootstrap_servers(&connect.bootstrap_server);
    let listening = servers.find(|server| transport::connect(&**server, within).is_ok());
    match listening.zip(Problem::recognize(WAITS_FOR_QUORUM)) {
        Some((server, problem)) => Problem {
            text: format!(
                "no quorum, unless the broker is recovering its logs or hangs: {server} accepts \
                 connections, but does not respond; --admin HOST:PORT asks the node why"
            ),
            ..problem
        },
        None => Problem {
            area: Area::Brokers,
            is_outage: true,
            text: "no bootstrap server accepts connections".to_owned(),
            fix: "start the broker, or pass its address with -b HOST:PORT; if it does not start, \
                  run `kelda doctor FILE` on its host"
                .to_owned(),
        },
    }
}
