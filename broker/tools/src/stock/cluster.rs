//! `kafka-cluster` and `kafka-metadata-quorum`.

use std::path::{Path, PathBuf};

use clap::{Args, Parser, Subcommand};
use kafka_protocol::messages::describe_quorum_response::{
    DescribeQuorumResponse, PartitionData as Quorum, ReplicaState,
};
use kafka_protocol::messages::{
    BrokerId, DescribeClusterRequest, RemoveRaftVoterRequest, UnregisterBrokerRequest,
};
use kelda_client::client::Client;
use kelda_client::clock::wall_clock;
use kelda_client::connect::empty;
use kelda_client::error::CliError;
use kelda_client::membership;
use protocol_compat::ids::{Uuid, from_base64, to_base64};

use super::columns::{Column, print};
use super::properties::Properties;
use super::refused;
use crate::node_config::load;
use crate::say;

#[derive(Debug, Args)]
pub(super) struct Server {
    /// Comma-separated bootstrap servers.
    #[arg(long, short = 'b')]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long, visible_alias = "config")]
    command_config: Option<PathBuf>,
}

fn connect(bootstrap: &str, config: Option<&Path>) -> Result<Client, CliError> {
    Properties::of_client(config, &[])?.connect(bootstrap, "adminclient-1")?.client()
}

#[derive(Debug, Parser)]
#[command(name = "kafka-cluster")]
pub(super) enum ClusterTool {
    /// Print the id of the cluster.
    ClusterId(Server),
    /// List the endpoints of the brokers.
    ListEndpoints(Server),
    /// Unregister a permanently stopped broker.
    Unregister {
        #[command(flatten)]
        server: Server,
        /// The broker id.
        #[arg(long, short = 'i')]
        id: i32,
    },
}

impl ClusterTool {
    pub(super) fn run(self) -> Result<(), CliError> {
        let (Self::ClusterId(server)
        | Self::ListEndpoints(server)
        | Self::Unregister { server, .. }) = &self;
        let mut client = connect(&server.bootstrap_server, server.command_config.as_deref())?;
        if let Self::Unregister { id, .. } = self {
            let request = UnregisterBrokerRequest::default().with_broker_id(BrokerId(id));
            let answer = client.call(&request)?;
            if answer.error_code != 0 {
                let why = refused(answer.error_code, answer.error_message.as_deref());
                let twice = format!("{why}\njava.util.concurrent.ExecutionException: {why}");
                return Err(CliError::Failed(twice));
            }
            say!("Broker {id} is no longer registered.");
            return Ok(());
        }
        let answer = client.call(&DescribeClusterRequest::default())?;
        if answer.error_code != 0 {
            let why = refused(answer.error_code, answer.error_message.as_deref());
            return Err(CliError::Failed(why));
        }
        if let Self::ClusterId(_) = self {
            say!("Cluster ID: {}", answer.cluster_id.as_str());
            return Ok(());
        }
        let columns = [
            Column::wide("ID", 10),
            Column::wide("HOST", 9),
            Column::wide("PORT", 10),
            Column::wide("RACK", 10),
            Column::wide("STATE", 10),
            Column::wide("ENDPOINT_TYPE", 15),
        ];
        let rows = answer.brokers.iter().map(|broker| {
            vec![
                broker.broker_id.0.to_string(),
                broker.host.to_string(),
                broker.port.to_string(),
                broker.rack.as_deref().unwrap_or("null").to_owned(),
                if broker.is_fenced { "fenced" } else { "unfenced" }.to_owned(),
                "broker".to_owned(),
            ]
        });
        print(&columns, &rows.collect::<Vec<_>>());
        Ok(())
    }
}

#[derive(Debug, Parser)]
#[command(name = "kafka-metadata-quorum")]
pub(super) struct MetadataQuorum {
    /// Comma-separated bootstrap servers.
    #[arg(long)]
    bootstrap_server: String,
    /// A file of client properties.
    #[arg(long)]
    command_config: Option<PathBuf>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Describe the metadata quorum.
    Describe {
        /// Show the leader, epoch, high watermark and voters.
        #[arg(long, required_unless_present = "replication", conflicts_with = "replication")]
        status: bool,
        /// Show the log end offset and lag of each node.
        #[arg(long)]
        replication: bool,
        /// Print relative times instead of timestamps.
        #[arg(long, requires = "replication")]
        human_readable: bool,
    },
    /// Add a voter. Pass its server.properties as --command-config.
    AddController {
        /// Show the change without applying it.
        #[arg(long)]
        dry_run: bool,
    },
    /// Remove a voter.
    RemoveController {
        #[arg(long, short = 'i')]
        controller_id: i32,
        #[arg(long, short = 'd', value_parser = from_base64)]
        controller_directory_id: Uuid,
        /// Show the change without applying it.
        #[arg(long)]
        dry_run: bool,
    },
}

impl MetadataQuorum {
    pub(super) fn run(self) -> Result<(), CliError> {
        let (status, human_readable) = match self.action {
            Action::Describe { status, human_readable, .. } => (status, human_readable),
            Action::AddController { dry_run } => return self.add(dry_run),
            Action::RemoveController { controller_id, controller_directory_id, dry_run } => {
                return self.remove(controller_id, controller_directory_id, dry_run);
            }
        };
        let mut client = connect(&self.bootstrap_server, self.command_config.as_deref())?;
        let answer = client.call(&membership::describe())?;
        if answer.error_code != 0 {
            let why = refused(answer.error_code, answer.error_message.as_deref());
            return Err(CliError::Failed(why));
        }
        let quorum = answer.topics.iter().flat_map(|topic| &topic.partitions).next();
        let quorum = quorum.ok_or_else(empty)?;
        if status {
            let cluster = client.call(&DescribeClusterRequest::default())?;
            print_status(cluster.cluster_id.as_str(), &answer, quorum);
        } else {
            print_replication(quorum, human_readable);
        }
        Ok(())
    }
}

impl MetadataQuorum {
    fn add(&self, dry_run: bool) -> Result<(), CliError> {
        let file = self.command_config.as_deref();
        let file = file.ok_or_else(|| {
            CliError::Usage(
                "pass the controller's server.properties as --command-config".to_owned(),
            )
        })?;
        let config = load(Some(file), &[])?;
        let (directory, endpoints) = crate::new_node::own_place(&config).ok_or_else(|| {
            CliError::Failed("this controller's log directory is not formatted yet".to_owned())
        })?;
        let listed = endpoints.iter().map(|it| format!("{}://{}:{}", it.name, it.host, it.port));
        let listed = listed.collect::<Vec<_>>().join(", ");
        let id = config.node_id;
        if !dry_run {
            let request = membership::add(id, directory, &endpoints);
            let answer = connect(&self.bootstrap_server, Some(file))?.call(&request)?;
            succeeded(answer.error_code, answer.error_message.as_deref())?;
        }
        let done = if dry_run { "DRY RUN of adding" } else { "Added" };
        say!("{done} controller {id} with directory id {directory} and endpoints: {listed}");
        Ok(())
    }

    fn remove(&self, id: i32, directory: Uuid, dry_run: bool) -> Result<(), CliError> {
        if !dry_run {
            let request = RemoveRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_voter_id(id)
                .with_voter_directory_id(directory);
            let mut client = connect(&self.bootstrap_server, self.command_config.as_deref())?;
            let answer = client.call(&request)?;
            succeeded(answer.error_code, answer.error_message.as_deref())?;
        }
        let done = if dry_run { "DRY RUN of removing" } else { "Removed" };
        say!("{done} KRaft controller {id} with directory id {}", to_base64(directory));
        Ok(())
    }
}

fn succeeded(code: i16, message: Option<&str>) -> Result<(), CliError> {
    if code == 0 { Ok(()) } else { Err(CliError::Failed(refused(code, message))) }
}

fn leader(quorum: &Quorum) -> Option<&ReplicaState> {
    quorum.current_voters.iter().find(|voter| voter.replica_id == quorum.leader_id)
}

fn print_status(cluster_id: &str, answer: &DescribeQuorumResponse, quorum: &Quorum) {
    let behind = |of: fn(&ReplicaState) -> i64| {
        let least = quorum.current_voters.iter().map(of).min();
        leader(quorum).map(of).zip(least).map_or(0, |(leader, least)| leader - least)
    };
    // One that has never caught up has no time.
    let has_time = |voter: &ReplicaState| voter.last_caught_up_timestamp >= 0;
    let behind_ms = if quorum.current_voters.iter().all(has_time) {
        behind(|replica| replica.last_caught_up_timestamp)
    } else {
        -1
    };
    let nodes = |replicas: &[ReplicaState]| {
        let nodes = replicas.iter().map(|replica| {
            let directory = match replica.replica_directory_id {
                id if id.is_nil() => String::new(),
                id => format!(", \"directoryId\": \"{}\"", to_base64(id)),
            };
            let node = answer.nodes.iter().find(|node| node.node_id == replica.replica_id);
            let endpoints = node.iter().flat_map(|node| &node.listeners).map(|listener| {
                format!(
                    "\"{}://{}:{}\"",
                    listener.name.as_str(),
                    listener.host.as_str(),
                    listener.port
                )
            });
            let endpoints = endpoints.collect::<Vec<_>>().join(", ");
            let endpoints = if endpoints.is_empty() {
                endpoints
            } else {
                format!(", \"endpoints\": [{endpoints}]")
            };
            format!("{{\"id\": {}{directory}{endpoints}}}", replica.replica_id.0)
        });
        format!("[{}]", nodes.collect::<Vec<_>>().join(", "))
    };
    for (name, value) in [
        ("ClusterId:", cluster_id.to_owned()),
        ("LeaderId:", quorum.leader_id.0.to_string()),
        ("LeaderEpoch:", quorum.leader_epoch.to_string()),
        ("HighWatermark:", quorum.high_watermark.to_string()),
        ("MaxFollowerLag:", behind(|replica| replica.log_end_offset).to_string()),
        ("MaxFollowerLagTimeMs:", behind_ms.to_string()),
        ("CurrentVoters:", nodes(&quorum.current_voters)),
        ("CurrentObservers:", nodes(&quorum.observers)),
    ] {
        say!("{name:<24}{value}");
    }
}

fn print_replication(quorum: &Quorum, human_readable: bool) {
    let now = wall_clock().0;
    let time = |ms: i64| {
        if human_readable && ms >= 0 { format!("{} ms ago", now - ms) } else { ms.to_string() }
    };
    let end = leader(quorum).map_or(0, |leader| leader.log_end_offset);
    let row = |replica: &ReplicaState, status: &str| {
        let status = if replica.replica_id == quorum.leader_id { "Leader" } else { status };
        [
            replica.replica_id.0.to_string(),
            to_base64(replica.replica_directory_id),
            replica.log_end_offset.to_string(),
            (end - replica.log_end_offset).to_string(),
            time(replica.last_fetch_timestamp),
            time(replica.last_caught_up_timestamp),
            status.to_owned(),
        ]
    };
    let head = [
        "NodeId",
        "DirectoryId",
        "LogEndOffset",
        "Lag",
        "LastFetchTimestamp",
        "LastCaughtUpTimestamp",
        "Status",
    ];
    let voters = quorum.current_voters.iter().map(|replica| row(replica, "Follower"));
    let observers = quorum.observers.iter().map(|replica| row(replica, "Observer"));
    let rows: Vec<_> =
        [head.map(str::to_owned)].into_iter().chain(voters).chain(observers).collect();
    let width = |at: usize| rows.iter().map(|row| row[at].len()).max().unwrap_or(0);
    for row in &rows {
        let cells = row.iter().enumerate().map(|(at, cell)| format!("{cell:0$}\t", width(at)));
        say!("{}", cells.collect::<String>());
    }
}
