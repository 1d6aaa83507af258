//! `kafka-storage`: log directories before a broker has them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use clap::Parser;
use controller::bootstrap::random_id;
use kelda_client::error::CliError;
use kelda_config::properties::parse;
use protocol_compat::ids::to_base64;

use crate::new_node::NewNode;
use crate::node_config::load;
use crate::releases::{DEFAULT_RELEASE, METADATA_VERSION, levels};
use crate::say;

#[derive(Debug, Parser)]
#[command(name = "kafka-storage")]
pub(super) enum Storage {
    /// Print a new id for a cluster or a directory.
    RandomUuid,
    /// Format the log directories of a server.properties.
    Format {
        #[arg(long, short = 't')]
        cluster_id: String,
        #[arg(long, short)]
        config: PathBuf,
        #[command(flatten)]
        how: NewNode,
    },
    /// Show the log directories of a server.properties.
    Info {
        #[arg(long, short)]
        config: PathBuf,
    },
    /// Show the feature levels of a release.
    VersionMapping {
        #[arg(long, short, default_value = DEFAULT_RELEASE)]
        release_version: String,
    },
}

impl Storage {
    pub(super) fn run(self) -> Result<(), CliError> {
        match self {
            Self::RandomUuid => {
                say!("{}", to_base64(random_id()));
                Ok(())
            }
            Self::Info { config } => info(&load(Some(&config), &[])?.log_dirs),
            Self::VersionMapping { release_version } => version_mapping(&release_version),
            Self::Format { cluster_id, config, how } => how.format(Some(&config), Some(cluster_id)),
        }
    }
}

fn version_mapping(release: &str) -> Result<(), CliError> {
    for (name, level) in levels(release)? {
        match name {
            METADATA_VERSION => say!("{name}={level} ({release})"),
            _ => say!("{name}={level}"),
        }
    }
    Ok(())
}

/// Says what is in log directories; fails where one is not as a broker needs it.
fn info(directories: &[PathBuf]) -> Result<(), CliError> {
    let (mut found, mut problems, mut metadata) = (Vec::new(), Vec::new(), None);
    for directory in directories {
        let path = directory.display();
        if !directory.is_dir() {
            problems.push(format!("{path} does not exist"));
            continue;
        }
        found.push(path.to_string());
        match std::fs::read(directory.join("meta.properties"))
            .ok()
            .and_then(|file| parse(&file).ok())
        {
            Some(properties) => metadata = Some(properties),
            None => problems.push(format!("{path} is not formatted.")),
        }
    }
    let print = |one: &str, many: &str, lines: &[String]| match lines {
        [] => {}
        lines => {
            say!("Found {}:", if lines.len() == 1 { one } else { many });
            lines.iter().for_each(|line| say!("  {line}"));
            say!("");
        }
    };
    print("log directory", "log directories", &found);
    if let Some(properties) = metadata {
        let all: BTreeMap<_, _> =
            properties.into_iter().map(|property| (property.name, property.value)).collect();
        let all = all.iter().map(|(name, value)| format!("{name}={value}"));
        say!("Found metadata: {{{}}}", all.collect::<Vec<_>>().join(", "));
        say!("");
    }
    print("problem", "problems", &problems);
    if problems.is_empty() { Ok(()) } else { Err(CliError::Said) }
}
