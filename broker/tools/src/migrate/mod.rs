//! `kelda migrate`: prepares the replacement of a Kafka cluster's nodes (docs/migration.md).

mod facts;
mod findings;

use std::path::PathBuf;

use clap::{Args, Subcommand};
use kelda_client::admin::Cluster;
use kelda_client::connect::ConnectArgs;
use kelda_client::error::CliError;
use serde_json::json;

use self::facts::{ClusterFacts, NodeFacts};
use self::findings::Report;
use crate::{counted, say};

#[derive(Debug, Args)]
pub(super) struct Migrate {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List what blocks a move from Kafka to Kelda, and the order of the steps. Changes nothing,
    /// and exits with 1 if there are blockers.
    Check {
        /// The server.properties of a node. On that node's machine, its log directories are
        /// checked too.
        file: PathBuf,
        /// Print a JSON object.
        #[arg(long)]
        json: bool,
    },
}

impl Migrate {
    pub(super) fn run(self) -> Result<(), CliError> {
        let Action::Check { file, json } = self.action;
        let node = NodeFacts::read(&file)?;
        let cluster = ClusterFacts::read(&mut Cluster::connect(&self.connect.load()?)?)?;
        let Report { summary, blockers, warnings, steps, unchecked } =
            findings::report(&cluster, &node);
        if json {
            let report = json!({
                "summary": summary, "blockers": blockers, "warnings": warnings, "steps": steps,
            });
            say!("{report}");
        } else {
            say!("{summary}");
            print("Blockers", &blockers, |_| "-".to_owned());
            print("Warnings", &warnings, |_| "-".to_owned());
            print("Steps", &steps, |number| format!("{number}."));
        }
        match (blockers.len(), unchecked) {
            (0, 0) => Ok(()),
            (0, _) => Err(CliError::Incomplete("a log directory was not checked".to_owned())),
            (count, _) => Err(CliError::Failed(format!("found {}", counted(count, "blocker")))),
        }
    }
}

fn print(title: &str, lines: &[String], bullet: impl Fn(usize) -> String) {
    say!("");
    say!("{title}:{}", if lines.is_empty() { " none" } else { "" });
    for (number, line) in (1..).zip(lines) {
        say!("  {} {line}", bullet(number));
    }
}
