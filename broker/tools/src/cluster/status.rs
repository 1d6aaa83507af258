//! `kelda cluster status`.

use std::time::Duration;

use clap::Args;
use indicatif::HumanBytes;
use kelda_client::admin::{
    BrokerStatus, Diagnosis, LogDir, PROBE_TIMEOUT, Place, Quorum, QuorumMember, QuorumState,
    Status,
};
use kelda_client::client::name_of;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use kelda_client::escape;
use serde_json::{Value, json};

use crate::admin::Listener;
use crate::diagnosis;
use crate::group::table;
use crate::{counted, say};

#[derive(Debug, Args)]
pub(super) struct Command {
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    probe: Probe,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// How `cluster status` and `doctor` query the nodes.
#[derive(Debug, Args)]
pub(crate) struct Probe {
    /// The time within which the active controller and each broker must respond: seconds, or a
    /// duration such as 2min.
    #[arg(
        long,
        value_name = "SECONDS",
        default_value_t = PROBE_TIMEOUT.as_secs(),
        value_parser = parse_wait
    )]
    wait: u64,
    /// Also query this admin listener, on which a node that serves no clients gives the reason.
    /// Start with https:// for TLS.
    #[arg(long, value_name = "HOST:PORT")]
    admin: Option<String>,
}

fn parse_wait(text: &str) -> Result<u64, String> {
    let seconds = crate::time::parse_seconds(text)?;
    if seconds <= 3600 { Ok(seconds) } else { Err("expected at most one hour".to_owned()) }
}

impl Probe {
    pub(crate) fn within(&self) -> Duration {
        Duration::from_secs(self.wait)
    }

    pub(crate) fn admin(&self, connect: &ConnectArgs) -> Result<Option<Listener>, CliError> {
        self.admin
            .as_ref()
            .map(|admin| Listener::new(admin, connect.properties.load()?))
            .transpose()
    }
}

impl Command {
    pub(super) fn run(self) -> Result<(), CliError> {
        let (connect, admin) = (self.connect.load()?, self.probe.admin(&self.connect)?);
        let (connected, diagnosis) =
            diagnosis::of_cluster(&connect, self.probe.within(), admin.as_ref());
        let (_, status) = connected.inspect_err(|_| {
            diagnosis.paragraphs().flatten().for_each(|line| errln!("{}", escape::line(&line)));
        })?;
        let problems = diagnosis.problems.len();
        // The absence of problems proves nothing about what could not be checked.
        let is_unknown = problems == 0 && !gaps(&status).is_empty();
        let health = if is_unknown { "unknown" } else { diagnosis.health() };
        if self.json {
            say!("{}", to_json(&status, &diagnosis, health));
        } else {
            print(&status, health);
            for [text, fix] in diagnosis.paragraphs() {
                ["", &text, &fix].iter().for_each(|line| say!("{line}"));
            }
        }
        if is_unknown {
            return Err(CliError::Failed(format!("not checked: {}", gaps(&status).join("; "))));
        }
        match problems {
            0 => Ok(()),
            _ => Err(CliError::Unhealthy(format!(
                "the cluster is {health}: {}",
                counted(problems, "problem")
            ))),
        }
    }
}

/// What could not be checked, and why.
fn gaps(status: &Status) -> Vec<String> {
    let denied = "the quorum and the disks: the ACLs deny DESCRIBE on the cluster";
    let denied = (status.quorum == QuorumState::Denied).then(|| denied.to_owned());
    denied.into_iter().chain(status.gaps.iter().cloned()).collect()
}

fn broker_state(status: &BrokerStatus) -> &'static str {
    match (status.broker.is_fenced, &status.error) {
        (true, _) => "fenced",
        (_, Some(_)) => "unreachable",
        _ if status.is_in_maintenance => "maintenance",
        _ if status.is_cordoned => "cordoned",
        _ => "active",
    }
}

fn directory_state(directory: &LogDir) -> &'static str {
    match directory.error_code {
        0 if directory.is_full() => "full",
        0 => "online",
        _ => "offline",
    }
}

fn voter_state(quorum: &Quorum, voter: &QuorumMember) -> &'static str {
    match voter.id == quorum.leader {
        true => "leader",
        false if quorum.is_fetching(voter) => "follower",
        false => "unreachable",
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

fn section(head: &[&str], rows: impl Iterator<Item = Vec<String>>) {
    let rows: Vec<_> = rows.collect();
    if !rows.is_empty() {
        say!("");
        table(head, &rows);
    }
}

fn print(status: &Status, health: &str) {
    say!("Cluster     {} is {health}", status.cluster_id);
    match &status.quorum {
        QuorumState::Active(it) => say!(
            "Quorum      leader {}, epoch {}, high watermark {}",
            it.leader,
            it.epoch,
            it.high_watermark
        ),
        QuorumState::Lost(_) => say!("Quorum      no active controller"),
        QuorumState::Denied => say!("Quorum      unknown: not authorized"),
        QuorumState::Unsupported => say!("Quorum      unknown: the broker lacks DescribeQuorum"),
    }
    say!(
        "Partitions  {} in {}: {} offline, {} below min ISR, {} under-replicated, {} reassigning",
        status.partitions.len(),
        counted(status.topics().len(), "topic"),
        status.offline.len(),
        status.under_min_isr.len(),
        status.under_replicated.len(),
        status.reassignments.len()
    );
    gaps(status).iter().for_each(|gap| say!("Unchecked   {gap}"));
    if let QuorumState::Active(quorum) = &status.quorum {
        let rows = quorum.voters.iter().map(|voter| {
            let fetch = voter.last_fetch_ms_ago.filter(|_| voter.id != quorum.leader);
            vec![
                voter.id.to_string(),
                voter_state(quorum, voter).to_owned(),
                or_dash(voter.lag),
                or_dash(fetch.map(|ms| format!("{ms} ms ago"))),
            ]
        });
        section(&["VOTER", "STATE", "LAG", "LAST FETCH"], rows);
    }
    let brokers = status.brokers.iter().map(|it| {
        vec![
            it.broker.id.to_string(),
            broker_state(it).to_owned(),
            it.broker.address.clone(),
            or_dash(it.broker.rack.as_ref()),
            it.leaders.to_string(),
            it.replicas.to_string(),
        ]
    });
    section(&["BROKER", "STATE", "ADDRESS", "RACK", "LEADERS", "REPLICAS"], brokers);
    let directories = status.brokers.iter().flat_map(|it| {
        it.log_dirs.iter().map(|directory| {
            vec![
                it.broker.id.to_string(),
                directory_state(directory).to_owned(),
                directory.path.clone(),
                HumanBytes(directory.log_bytes()).to_string(),
                or_dash(directory.usable_bytes.map(HumanBytes)),
                or_dash(directory.total_bytes.map(HumanBytes)),
            ]
        })
    });
    section(&["BROKER", "STATE", "LOG DIRECTORY", "LOGS", "FREE", "TOTAL"], directories);
}

fn quorum_json(state: &QuorumState) -> Value {
    let quorum = match state {
        QuorumState::Active(quorum) => quorum,
        QuorumState::Lost(reason) => return json!({"state": "lost", "error": reason}),
        QuorumState::Denied => return json!({"state": "denied"}),
        QuorumState::Unsupported => return json!({"state": "unsupported"}),
    };
    let member = |it: &QuorumMember| {
        json!({
            "id": it.id,
            "fetching": quorum.is_fetching(it),
            "lag": it.lag,
            "last_fetch_ms_ago": it.last_fetch_ms_ago,
        })
    };
    json!({
        "state": "active",
        "leader": quorum.leader,
        "epoch": quorum.epoch,
        "high_watermark": quorum.high_watermark,
        "voters": quorum.voters.iter().map(member).collect::<Value>(),
        "observers": quorum.observers.iter().map(member).collect::<Value>(),
    })
}

fn broker_json(status: &BrokerStatus) -> Value {
    let log_dirs = status.log_dirs.iter().map(|it| {
        json!({
            "path": it.path,
            "state": directory_state(it),
            "error": (it.error_code != 0).then(|| name_of(it.error_code)),
            "replicas": it.replicas.len(),
            "log_bytes": it.log_bytes(),
            "usable_bytes": it.usable_bytes,
            "total_bytes": it.total_bytes,
        })
    });
    json!({
        "id": status.broker.id,
        "address": status.broker.address,
        "rack": status.broker.rack,
        "state": broker_state(status),
        "cordoned": status.is_cordoned,
        "error": status.error,
        "leaders": status.leaders,
        "replicas": status.replicas,
        "log_dirs": log_dirs.collect::<Value>(),
    })
}

fn to_json(status: &Status, diagnosis: &Diagnosis, health: &str) -> Value {
    let partition = |place: &Place| {
        let it = status.partitions.get(place).cloned().unwrap_or_default();
        json!({
            "topic": place.0,
            "partition": place.1,
            "leader": it.leader,
            "replicas": it.replicas,
            "isr": it.isr,
        })
    };
    let problems = diagnosis.problems.iter().map(
        |it| json!({"area": it.area.name(), "outage": it.is_outage, "text": it.text, "fix": it.fix}),
    );
    let warnings = diagnosis
        .warnings
        .iter()
        .map(|it| json!({"area": it.area.name(), "text": it.text, "fix": it.fix}));
    json!({
        "cluster_id": status.cluster_id,
        "health": health,
        "quorum": quorum_json(&status.quorum),
        "brokers": status.brokers.iter().map(broker_json).collect::<Value>(),
        "topics": status.topics().len(),
        "partitions": status.partitions.len(),
        "offline": status.offline.iter().map(partition).collect::<Value>(),
        "under_min_isr": status.under_min_isr.iter().map(partition).collect::<Value>(),
        "under_replicated": status.under_replicated.iter().map(partition).collect::<Value>(),
        "reassigning": status.reassignments.keys().map(partition).collect::<Value>(),
        "unchecked": gaps(status),
        "problems": problems.collect::<Value>(),
        "warnings": warnings.collect::<Value>(),
    })
}
