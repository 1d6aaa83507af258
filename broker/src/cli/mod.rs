//! The command line of `kelda`.
//!
//! `serve` runs a broker, `format` prepares one; `topic`, `group`, `txn`, `produce` and `consume` talk to any cluster over the Kafka protocol; `bench` loads one. Answers go to stdout,
//! errors to stderr with what to do next; exit codes are in [`CliError`].

mod admin;
pub mod client;
mod connect;
mod consume;
mod format;
mod group;
mod health;
mod log;
mod new_node;
mod produce;
mod reader;
mod releases;
mod scram;
mod sender;
mod serve;
mod stock;
mod time;
mod topic;
mod txn;

use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

pub use client::{Client, ClientError};
pub(crate) use topic::{create_topic, delete_topics};

#[derive(Debug, Parser)]
#[command(name = "kelda", version, about = "A Kafka-compatible broker", propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a broker.
    Serve(serve::Serve),
    /// Format the log directories of a node that is to be part of a cluster.
    Format(new_node::Format),
    /// Create, list, describe, alter and delete topics of any Kafka cluster.
    Topic(topic::Topic),
    /// List, describe, reset and delete groups of any Kafka cluster; the timeline of each.
    Group(group::Command),
    /// List, describe and end transactions of any Kafka cluster; find those that hang.
    Txn(txn::Txn),
    /// Send lines or files to a topic of any Kafka cluster.
    Produce(produce::Produce),
    /// Print the records of a topic of any Kafka cluster.
    Consume(consume::Consume),
    /// Dump, verify and repair the files of a log directory.
    Log(log::Log),
    /// Load any Kafka broker and measure it.
    Bench(crate::bench::Bench),
    /// Ask a broker of this machine, by its admin port, whether it is ready.
    Health(health::Health),
    /// Print what makes a shell complete these commands: `source <(kelda completions bash)`.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the version.
    Version,
}

/// Prints a line; ends the process where nobody reads any more, such as behind `| head`, and that is no failure.
macro_rules! say {
    ($($words:tt)*) => {
        $crate::cli::print_line(&format!($($words)*))
    };
}
pub(crate) use say;

fn print_line(line: &str) {
    if writeln!(std::io::stdout(), "{line}").is_err() {
        std::process::exit(0);
    }
}

/// So many of something: `1 record`, `2 records`.
fn counted(count: impl TryInto<u64>, what: &str) -> String {
    let count = count.try_into().unwrap_or(u64::MAX);
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// Why a command failed, with its exit code.
#[derive(Debug, thiserror::Error)]
pub enum CliError {
    /// Something failed: 1.
    #[error("{0}")]
    Failed(String),
    /// Something failed, and has been told already: 1.
    #[error("")]
    Said,
    /// The command makes no sense: 2.
    #[error("{0}")]
    Usage(String),
    /// What was named does not exist: 3.
    #[error("{0}")]
    NotFound(String),
    /// The broker is not ready: 6.
    #[error("{0}")]
    Unhealthy(String),
    /// The broker could not be reached or did not answer in time: 5.
    #[error("{0}")]
    TimedOut(String),
}

impl CliError {
    fn code(&self) -> u8 {
        match self {
            Self::Failed(_) | Self::Said => 1,
            Self::Usage(_) => 2,
            Self::NotFound(_) => 3,
            Self::TimedOut(_) => 5,
            Self::Unhealthy(_) => 6,
        }
    }
}

impl From<ClientError> for CliError {
    fn from(error: ClientError) -> Self {
        match error {
            ClientError::Unreachable { .. } | ClientError::TimedOut { .. } => {
                Self::TimedOut(error.to_string())
            }
            _ => Self::Failed(error.to_string()),
        }
    }
}

/// Runs the command that the process was given.
#[must_use]
pub fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    let called_as = arguments.first().map(Path::new).and_then(Path::file_name);
    let called_as = called_as.unwrap_or_default().to_string_lossy();
    if let Some(result) = stock::run(&called_as, arguments.clone()) {
        return exit(&called_as, result);
    }
    let result = match Cli::parse_from(&arguments).command {
        Command::Serve(serve) => serve.run(),
        Command::Format(format) => format.run(),
        Command::Topic(topic) => topic.run(),
        Command::Group(group) => group.run(),
        Command::Txn(txn) => txn.run(),
        Command::Produce(produce) => produce.run(),
        Command::Consume(consume) => consume.run(),
        Command::Log(log) => log.run(),
        Command::Bench(bench) => bench.run(),
        Command::Health(health) => health.run(),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kelda", &mut script);
            say!("{}", String::from_utf8_lossy(&script).trim_end());
            Ok(())
        }
        Command::Version => {
            println!("kelda {}", env!("CARGO_PKG_VERSION"));
            Ok(())
        }
    };
    exit("kelda", result)
}

fn exit(program: &str, result: Result<(), CliError>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            if !matches!(error, CliError::Said) {
                eprintln!("{program}: {error}");
            }
            ExitCode::from(error.code())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_consistent() {
        Cli::command().debug_assert();
        let parse = |words: &[&str]| Cli::try_parse_from(words).map(|_| ());
        parse(&["kelda", "serve"]).expect("no file");
        parse(&["kelda", "serve", "f", "--override", "a=b", "--override", "c=d"]).expect("fine");
        parse(&["kelda", "topic", "create", "t", "-p", "3", "-c", "a=b"]).expect("fine");
        parse(&["kelda", "topic", "list", "--bootstrap-server", "h:1"]).expect("fine");
        parse(&["kelda", "topic", "alter", "t", "--partitions", "3"]).expect("fine");
        parse(&["kelda", "topic", "alter", "t", "--config", "a=b", "--delete-config", "c"])
            .expect("fine");
        assert!(parse(&["kelda", "topic", "alter", "t"]).is_err(), "no change");
        assert!(parse(&["kelda", "topic", "list", "--timeout", "0"]).is_err(), "no time");
        parse(&["kelda", "group", "list", "--state", "Empty", "--json"]).expect("fine");
        parse(&["kelda", "group", "lag"]).expect("fine");
        parse(&["kelda", "txn", "list", "--state", "Ongoing", "--longer-than", "5m"])
            .expect("fine");
        parse(&["kelda", "txn", "abort", "t", "0", "--start-offset", "7"]).expect("fine");
        let reset = |words: &[&str]| parse(&[&["kelda", "group", "reset", "g"], words].concat());
        reset(&["-t", "t:0,1", "--shift-by", "-5"]).expect("fine");
        reset(&["--all-topics", "--by-duration", "PT1H", "--execute"]).expect("fine");
        assert!(reset(&["--all-topics"]).is_err(), "no way");
        assert!(reset(&["--to-latest"]).is_err(), "no scope");
        assert!(reset(&["--all-topics", "--to-latest", "--to-earliest"]).is_err(), "two ways");
        assert!(parse(&["kelda", "topic", "create"]).is_err());
        parse(&["kelda", "consume", "t", "-o", "-5", "-e", "-f", "%k %s\n"]).expect("fine");
        parse(&["kelda", "produce", "t", "-K", ":", "-z", "zstd", "-H", "a=b"]).expect("fine");
        assert!(parse(&["kelda", "produce", "t", "-z", "rar"]).is_err());
        assert!(parse(&["kelda", "consume", "t", "-J", "-f", "%s"]).is_err());
    }
}
