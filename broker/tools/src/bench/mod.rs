//! `kelda bench`: a lean load generator for any Kafka broker.
//!
//! ```text
//!   cluster.rs   makes the topic, finds the leaders
//!   frames.rs    encodes all requests once; a load sends the same bytes again and again
//!   worker.rs    one thread and one blocking socket for each connection: a write for all free slots, a read for all answers
//!   run.rs       warm-up, measured window, progress line, CPU and memory of the broker at both ends of the window
//!   report.rs    numbers, as text or JSON
//!   connections.rs, handshakes.rs, commits.rs, rebalance.rs, transactions.rs   loads that need more than the same bytes again
//! ```
//!
//! The generator must cost far less than what it measures: no record is encoded while it runs, answers are checked at
//! fixed places, and what a Fetch brings is copied once, into one buffer. It reports its own CPU time beside the broker's.

/// Prints a result, which may have several lines.
macro_rules! result {
    ($($words:tt)*) => {
        crate::output::print_raw(format!($($words)*).as_bytes())
    };
}

mod cluster;
mod commits;
mod connections;
mod frames;
mod handshakes;
mod process;
mod rebalance;
mod report;
mod run;
mod transactions;
mod worker;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use kelda_client::connect::{Connect, PropertyArgs};
use kelda_client::error::CliError;
use protocol_compat::compression::Codec;

use crate::produce::codec;
use frames::{FetchShape, ProduceShape};

pub use cluster::wait_until_served;
pub use commits::wait_until_loaded;

/// Benchmark a Kafka cluster.
#[derive(Debug, Args)]
pub struct Bench {
    #[command(subcommand)]
    load: Load,
}

#[derive(Debug, Subcommand)]
enum Load {
    /// Measure Produce throughput.
    Produce(Produce),
    /// Measure Fetch throughput on recently produced records.
    Fetch(Fetch),
    /// Measure the throughput of ApiVersions or Metadata requests.
    Requests(Requests),
    /// Measure Produce latency at a fixed rate.
    Paced(Paced),
    /// Measure the cost of many mostly idle connections.
    Connections(Connections),
    /// Measure the rate of new connections, each with its TLS handshake and SASL login.
    Handshakes(handshakes::Handshakes),
    /// Measure Produce throughput over many partitions.
    Partitions(Partitions),
    /// Measure OffsetCommit throughput.
    Commits(commits::Commits),
    /// Measure rebalance time as members join and leave groups.
    Rebalance(rebalance::Rebalance),
    /// Measure the throughput of short transactions.
    Transactions(transactions::Transactions),
}

#[derive(Clone, Debug, Args)]
struct Common {
    /// Bootstrap servers: a comma-separated list of `[SCHEME://]HOST[:PORT]`. Default: the client
    /// property bootstrap.servers, or localhost:9092.
    #[arg(long, short, visible_alias = "bootstrap-server", env = "KAFKA_BOOTSTRAP_SERVERS")]
    bootstrap: Option<String>,
    #[command(flatten)]
    properties: PropertyArgs,
    /// Measurement time: seconds, or a duration such as 2min.
    #[arg(long, short, default_value_t = 10.0, value_parser = seconds)]
    duration: f64,
    /// Warm-up time: seconds, or a duration such as 2min.
    #[arg(long, short, default_value_t = 2.0, value_parser = seconds)]
    warmup: f64,
    /// Measure the CPU time and memory of these local broker processes.
    #[arg(long, value_delimiter = ',', value_name = "PID,...")]
    pid: Vec<u32>,
    /// Print one JSON object.
    #[arg(long)]
    json: bool,
    /// Do not print progress.
    #[arg(long, short)]
    quiet: bool,
}

#[derive(Clone, Debug, Args)]
struct TopicArgs {
    /// Topic to use, created if missing. Default: a temporary topic.
    #[arg(long)]
    topic: Option<String>,
    /// Config for a new topic, such as kelda.durability=page-cache. Repeatable.
    #[arg(long, value_name = "NAME=VALUE")]
    topic_config: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum AcksArg {
    /// Do not wait for a response.
    #[value(name = "0")]
    Zero,
    /// Wait for the leader.
    #[value(name = "1")]
    One,
    /// Wait for all in-sync replicas.
    #[value(name = "all", alias = "-1")]
    All,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
enum Api {
    /// ApiVersions.
    ApiVersions,
    /// Metadata without topics.
    Metadata,
}

#[derive(Clone, Debug, Args)]
struct BatchArgs {
    /// Records per batch.
    #[arg(long, short, default_value_t = 500)]
    records: usize,
    /// Value size in bytes.
    #[arg(long, short, default_value_t = 100)]
    size: usize,
    /// Required acknowledgements.
    #[arg(long, short, value_enum, default_value = "1")]
    acks: AcksArg,
    /// Compression codec: none, gzip, snappy, lz4 or zstd.
    #[arg(long, short = 'z', default_value = "none", value_parser = codec)]
    compression: Codec,
}

#[derive(Clone, Debug, Args)]
struct Produce {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    #[command(flatten)]
    batch: BatchArgs,
    /// Number of connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// In-flight requests per connection.
    #[arg(long, short = 'i', default_value_t = 5)]
    in_flight: usize,
    /// Number of partitions.
    #[arg(long, short, default_value_t = 2)]
    partitions: i32,
    /// Partitions per request.
    #[arg(long, default_value_t = 1)]
    partitions_per_request: usize,
}

#[derive(Clone, Debug, Args)]
struct Paced {
    #[command(flatten)]
    produce: Produce,
    /// Requests per second per connection.
    #[arg(long, default_value_t = 500.0, value_parser = number)]
    rate: f64,
}

#[derive(Clone, Debug, Args)]
struct Fetch {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    #[command(flatten)]
    batch: BatchArgs,
    /// Number of connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// In-flight requests per connection.
    #[arg(long, short = 'i', default_value_t = 1)]
    in_flight: usize,
    /// Number of partitions.
    #[arg(long, short, default_value_t = 2)]
    partitions: i32,
    /// Partitions per request.
    #[arg(long, default_value_t = 1)]
    partitions_per_request: usize,
    /// Maximum bytes per partition in a response.
    #[arg(long, default_value_t = 1 << 20)]
    partition_max_bytes: i32,
    /// Megabytes to write to the topic first.
    #[arg(long, default_value_t = 256)]
    preload_mb: usize,
    /// Requests per second per connection. Default: unlimited.
    #[arg(long, value_parser = number)]
    rate: Option<f64>,
    /// Discard fetched data in the kernel instead of copying it.
    #[arg(long)]
    discard: bool,
    /// Write each batch in a transaction, abort one in ten, and fetch with read_committed.
    #[arg(long)]
    transactional: bool,
}

#[derive(Clone, Debug, Args)]
struct Requests {
    #[command(flatten)]
    common: Common,
    /// The request to send.
    #[arg(long, value_enum, default_value = "api-versions")]
    api: Api,
    /// Number of connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// In-flight requests per connection.
    #[arg(long, short = 'i', default_value_t = 1)]
    in_flight: usize,
}

#[derive(Clone, Debug, Args)]
struct Connections {
    #[command(flatten)]
    common: Common,
    /// Connections to hold open.
    #[arg(long, short = 'n', default_value_t = 5000)]
    connections: usize,
    /// Total requests per second, sent round-robin.
    #[arg(long, default_value_t = 1000.0, value_parser = number)]
    rate: f64,
}

#[derive(Clone, Debug, Args)]
struct Partitions {
    #[command(flatten)]
    common: Common,
    #[command(flatten)]
    topic: TopicArgs,
    /// Number of partitions.
    #[arg(long, short, default_value_t = 1000)]
    partitions: i32,
    /// Partitions per request.
    #[arg(long, default_value_t = 100)]
    partitions_per_request: usize,
    /// Records per batch.
    #[arg(long, short, default_value_t = 1)]
    records: usize,
    /// Value size in bytes.
    #[arg(long, short, default_value_t = 100)]
    size: usize,
    /// Required acknowledgements.
    #[arg(long, short, value_enum, default_value = "all")]
    acks: AcksArg,
    /// Number of connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// In-flight requests per connection.
    #[arg(long, short = 'i', default_value_t = 2)]
    in_flight: usize,
}

fn interval(rate: f64) -> Result<Duration, CliError> {
    if rate > 0.0 && rate <= 1e6 {
        Ok(Duration::from_secs_f64(1.0 / rate))
    } else {
        Err(CliError::Usage("--rate: expected requests per second".to_owned()))
    }
}

impl AcksArg {
    fn wire(self) -> i16 {
        match self {
            Self::Zero => 0,
            Self::One => 1,
            Self::All => -1,
        }
    }
}

impl Common {
    fn endpoint(&self) -> Result<cluster::Endpoint, CliError> {
        let connect = Connect::new(
            self.bootstrap.as_deref(),
            &self.properties.load_for(self.bootstrap.as_deref())?,
        )?;
        Ok(cluster::Endpoint { address: connect.bootstrap_server, security: connect.security })
    }

    fn duration(&self) -> Duration {
        Duration::from_secs_f64(self.duration.clamp(0.1, 86_400.0))
    }

    fn warmup(&self) -> Duration {
        Duration::from_secs_f64(self.warmup.clamp(0.0, 86_400.0))
    }
}

impl Bench {
    /// Runs the load.
    ///
    /// # Errors
    /// The broker cannot be reached, or answers with errors.
    pub fn run(self) -> Result<(), CliError> {
        match self.load {
            Load::Produce(produce) => produce.run("produce", None),
            Load::Paced(paced) => {
                let interval = interval(paced.rate)?;
                paced.produce.run("paced", Some(interval))
            }
            Load::Partitions(partitions) => Produce {
                common: partitions.common,
                topic: partitions.topic,
                batch: BatchArgs {
                    records: partitions.records,
                    size: partitions.size,
                    acks: partitions.acks,
                    compression: Codec::None,
                },
                connections: partitions.connections,
                in_flight: partitions.in_flight,
                partitions: partitions.partitions,
                partitions_per_request: partitions.partitions_per_request,
            }
            .run("partitions", None),
            Load::Fetch(fetch) => fetch.run(),
            Load::Requests(requests) => requests.run(),
            Load::Connections(connections) => connections.run(),
            Load::Handshakes(handshakes) => handshakes.run(),
            Load::Commits(commits) => commits.run(),
            Load::Rebalance(rebalance) => rebalance.run(),
            Load::Transactions(transactions) => transactions.run(),
        }
    }
}

impl Produce {
    fn shape(&self) -> ProduceShape {
        ProduceShape {
            records: self.batch.records.max(1),
            size_bytes: self.batch.size,
            acks: self.batch.acks.wire(),
            compression: self.batch.compression,
            partitions_per_request: self.partitions_per_request.max(1),
        }
    }

    fn run(self, name: &str, interval: Option<Duration>) -> Result<(), CliError> {
        let shape = self.shape();
        let topic = cluster::Topic::open(&self.common.endpoint()?, &self.topic, self.partitions)?;
        let plan = run::Plan {
            name: name.to_owned(),
            connections: self.connections.max(1),
            in_flight: self.in_flight.max(1),
            interval,
            limit: None,
            sets: topic.each_leader(|partitions| {
                frames::produce(&topic.name, partitions, &shape, self.in_flight)
            })?,
        };
        let measured = run::run(&plan, &self.common)?;
        report::print(&plan.name, &measured, &self.common);
        topic.close()
    }
}

impl Fetch {
    fn run(self) -> Result<(), CliError> {
        let bootstrap = self.common.endpoint()?;
        if self.discard && bootstrap.security.has_tls() {
            return Err(CliError::Usage("--discard: TLS must decrypt every byte".to_owned()));
        }
        let topic = cluster::Topic::open(&bootstrap, &self.topic, self.partitions)?;
        let shape = ProduceShape {
            records: self.batch.records.max(1),
            size_bytes: self.batch.size,
            acks: 1,
            compression: self.batch.compression,
            partitions_per_request: 1,
        };
        let mut batches = 0;
        let sets = topic.each_leader(|partitions| {
            let set = frames::produce(&topic.name, partitions, &shape, 5)?;
            batches = (self.preload_mb << 20).div_ceil(set.bytes_per_request.max(1))
                / partitions.len().max(1);
            Ok(set)
        })?;
        let batches = batches.max(1);
        let batch_bytes = sets.first().map_or(1, |(_, set)| set.bytes_per_request);
        if self.transactional {
            transactions::write(&bootstrap, &topic, batches, &shape)?;
        } else {
            let limit = u64::try_from(batches * topic.partition_count()).unwrap_or(u64::MAX);
            run::run_to_limit(&run::Plan {
                name: "preload".to_owned(),
                // One for each broker, so that each partition gets the same number of batches.
                connections: sets.len(),
                in_flight: 5,
                interval: None,
                limit: Some(limit),
                sets,
            })?;
        }
        let fetch = FetchShape {
            partitions_per_request: self.partitions_per_request.max(1),
            partition_max_bytes: self.partition_max_bytes,
            is_discarding: self.discard,
            batches,
            records_per_batch: shape.records,
            batch_bytes,
            is_transactional: self.transactional,
        };
        let plan = run::Plan {
            name: "fetch".to_owned(),
            connections: self.connections.max(1),
            in_flight: self.in_flight.max(1),
            interval: self.rate.map(interval).transpose()?,
            limit: None,
            sets: topic.each_leader(|partitions| {
                frames::fetch(&topic.name, partitions, &fetch, self.in_flight)
            })?,
        };
        let measured = run::run(&plan, &self.common)?;
        report::print(&plan.name, &measured, &self.common);
        topic.close()
    }
}

impl Requests {
    fn run(self) -> Result<(), CliError> {
        let address = self.common.endpoint()?.first()?;
        let set = match self.api {
            Api::ApiVersions => frames::api_versions(self.in_flight),
            Api::Metadata => frames::metadata(self.in_flight),
        }?;
        let plan = run::Plan {
            name: "requests".to_owned(),
            connections: self.connections.max(1),
            in_flight: self.in_flight.max(1),
            interval: None,
            limit: None,
            sets: vec![(address, std::sync::Arc::new(set))],
        };
        let measured = run::run(&plan, &self.common)?;
        report::print(&plan.name, &measured, &self.common);
        Ok(())
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(_) => number(text),
        Err(_) => crate::time::parse_duration(text).map(|it| it.as_secs_f64()),
    }
}

/// Programs compute values such as 12.345, so only a fraction that looks like thousands is refused.
fn number(text: &str) -> Result<f64, String> {
    if text.contains(',') || text.ends_with("00") {
        kelda_client::units::check_amount(text)?;
    }
    text.parse().map_err(|_| "expected a number".to_owned())
}
