//! Gathers the [`Diagnosis`] of `cluster status`, `doctor` and `health`, also from the admin listener
//! of a node that serves no clients.

use std::time::Duration;

use kelda_client::admin::{Area, Cluster, Condition, Diagnosis, NodeHealth, Problem, Status};
use kelda_client::client::bootstrap_servers;
use kelda_client::connect::Connect;
use kelda_client::error::CliError;
use kelda_client::transport;

use crate::admin::Listener;

/// The report of the node behind an admin listener.
pub(crate) fn report_of(listener: &Listener) -> Result<NodeHealth, CliError> {
    let mut report = NodeHealth::of_readiness(&listener.get("/readyz?format=json")?.1);
    if report.node.is_some() {
        return Ok(report);
    }
    // Only this route rejects a wrong login, and has the warnings of releases up to 0.4.0.
    match listener.get("/diagnosis") {
        Ok((200, body)) => {
            if let Some(full) = NodeHealth::decode(body.as_bytes()).filter(|it| it.node.is_some()) {
                report.findings.retain(|it| !it.is_warning());
                let known = Vec::from_iter(report.findings.iter().map(|it| it.condition()));
                report.node = full.node;
                report.findings.extend(
                    full.findings.into_iter().filter(|it| !known.contains(&it.condition())),
                );
            }
        }
        Err(CliError::Failed(_)) if listener.has_login() => {
            report
                .findings
                .push(Condition::DetailsHidden.finding("the admin listener rejected the login"));
        }
        _ => {}
    }
    Ok(report)
}

/// The diagnosis of the node behind an admin listener.
pub(crate) fn of_node(listener: &Listener) -> Diagnosis {
    with_report(Some(listener), |report| Diagnosis::join(Vec::new(), report))
}

/// Connects to a cluster and diagnoses it. There is a diagnosis even if no broker responds.
pub(crate) fn of_cluster(
    connect: &Connect,
    within: Duration,
    admin: Option<&Listener>,
) -> (Result<(Cluster, Status), CliError>, Diagnosis) {
    let connected = Cluster::connect_within(connect, within).and_then(|mut cluster| {
        let status = cluster.status(within)?;
        Ok((cluster, status))
    });
    let mut diagnosis = match &connected {
        Ok((cluster, status)) => {
            with_report(admin, |report| cluster.diagnose(status, within, report))
        }
        Err(_) => admin.map(of_node).unwrap_or_default(),
    };
    if diagnosis.problems.is_empty() && matches!(connected, Err(CliError::TimedOut(_))) {
        diagnosis.problems.push(silence(connect, within));
    }
    (connected, diagnosis)
}

/// Passes the listener's report to `diagnose`, and warns if the listener gives none.
fn with_report(
    admin: Option<&Listener>,
    diagnose: impl FnOnce(Option<&NodeHealth>) -> Diagnosis,
) -> Diagnosis {
    let report = admin.map(report_of).transpose();
    let mut diagnosis = diagnose(report.as_ref().ok().and_then(Option::as_ref));
    diagnosis.warnings.extend(report.err().map(|error| Problem {
        area: Area::Brokers,
        is_outage: false,
        text: format!("not checked: the node's own report: {error}"),
        fix: "pass --admin and the client properties for that listener".to_owned(),
    }));
    diagnosis
}

/// Why no bootstrap server responds. A broker binds its ports at once, but serves them only after
/// it has reached the active controller.
fn silence(connect: &Connect, within: Duration) -> Problem {
    let mut servers = bootstrap_servers(&connect.bootstrap_server);
    let listening = servers.find(|server| transport::connect(&**server, within).is_ok());
    match listening {
        Some(server) => Problem {
            text: format!(
                "no quorum, unless the broker is recovering its logs or hangs: {server} accepts \
                 connections, but does not respond; --admin HOST:PORT asks the node why"
            ),
            area: Area::Quorum,
            is_outage: true,
            fix: Condition::WaitingForQuorum.fix().to_owned(),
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
