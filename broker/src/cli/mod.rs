//! The command tree of `kelda`. Every command except `serve` is in `kelda_tools`.

// The print macros panic if the write fails.
#![deny(clippy::print_stdout, clippy::print_stderr)]

mod man;
mod serve;
mod server_start;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{CommandFactory, Parser, Subcommand};

use kelda_client::CliError;
use kelda_client::escape;
use kelda_tools::{Tool, say, stock, version};

#[derive(Debug, Parser)]
#[command(name = "kelda", version = version::get(), about = "A Kafka-compatible broker", propagate_version = true)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
#[allow(clippy::large_enum_variant, reason = "a process has one")]
enum Command {
    /// Run a broker.
    Serve(serve::Serve),
    #[command(flatten)]
    Tool(Tool),
    /// List, show, register, check and delete the schemas of any schema registry.
    Schema(kelda_tools::Schemas),
    /// List, set and unset the configs of topics, brokers, the cluster and groups.
    Config(kelda_tools::Configs),
    /// List, set and unset the quotas of users, client ids and IP addresses.
    Quota(kelda_tools::Quotas),
    /// Save the connection settings of clusters under names, for --profile.
    Profile(kelda_tools::Profiles),
    /// Restore a node of a lost cluster, or one topic, from the backup in the object store.
    Restore(kelda_tools::Restore),
    /// Copy another Kafka cluster at the same offsets; promote the copy, fail over to it, and go back.
    Mirror(kelda_tools::Mirror),
    /// Read a pod's zone and address from Kubernetes, and guard rollouts. The Helm chart runs these.
    Pod(kelda_tools::Pod),
    /// Print a shell completion script: `source <(kelda completions bash)`.
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command.
    Man {
        /// The directory to write to, such as ~/.local/share/man/man1.
        directory: PathBuf,
    },
    /// Print the version.
    Version,
}

/// Runs the command that the process was given.
#[must_use]
pub fn main() -> ExitCode {
    let arguments: Vec<_> = std::env::args_os().collect();
    let called_as = arguments.first().map(Path::new).and_then(Path::file_name);
    let called_as = called_as.unwrap_or_default().to_string_lossy();
    if let Some(result) = stock::run(&called_as, arguments.clone(), server_start::run) {
        return exit(&called_as, result);
    }
    let result = match Cli::parse_from(&arguments).command {
        Command::Serve(serve) => serve.run(),
        Command::Tool(tool) => tool.run_with(crate::server::preflight::run),
        Command::Schema(schemas) => schemas.run(),
        Command::Config(configs) => configs.run(),
        Command::Quota(quotas) => quotas.run(),
        Command::Profile(profiles) => profiles.run(),
        Command::Restore(restore) => restore.run(),
        Command::Mirror(mirror) => mirror.run(),
        Command::Pod(pod) => pod.run(),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kelda", &mut script);
            String::from_utf8_lossy(&script).trim_end().lines().for_each(|line| say!("{line}"));
            Ok(())
        }
        Command::Man { directory } => man::write(Cli::command(), &directory),
        Command::Version => {
            say!("kelda {}", version::get());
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
                kelda_client::errln!("{program}: {}", escape::lines(&error.to_string()));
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
