//! `kelda cluster add-controller` and `remove-controller`, for a dynamic quorum.

use std::path::PathBuf;

use clap::Args;
use kelda_client::connect::ConnectArgs;
use kelda_client::refusal::check;
use kelda_client::{CliError, membership};
use protocol_compat::ErrorCode;

use super::print::Report;
use super::session::Session;
use super::voters;
use crate::{new_node, node_config, say};

#[derive(Debug, Args)]
pub(crate) struct AddController {
    /// The server.properties of the new controller, which must be running on this host.
    file: PathBuf,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveController {
    /// The node id of the voter.
    id: i32,
    /// Remove the voter. Without this flag, the command only checks that a majority would remain.
    #[arg(long)]
    execute: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

impl AddController {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let config = node_config::load(Some(&self.file), &[])?;
        let (directory, endpoints) = new_node::own_place(&config).ok_or_else(|| {
            CliError::Failed(
                "cannot read meta.properties in the metadata log directory: start the controller \
                 first, and run this as its user and in its working directory"
                    .to_owned(),
            )
        })?;
        let request = membership::add(config.node_id, directory, &endpoints);
        let response = self.connect.load()?.client()?.call(&request)?;
        if response.error_code == ErrorCode::DuplicateVoter.code() {
            return Err(CliError::Failed(format!(
                "node {} is already a voter. After a change of its disk, remove it first",
                config.node_id
            )));
        }
        check(response.error_code, response.error_message.as_deref())?;
        say!("Added voter {}.", config.node_id);
        Ok(())
    }
}

impl RemoveController {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let (session, id) = (&mut Session::open(&self.connect)?, self.id);
        let voters = voters::plan(session, &[id], "remove the voter")?;
        if voters.keeps(id) {
            return Err(CliError::Failed(
                "the quorum is static; see \"Adding and removing controllers\" in docs/cluster.md"
                    .to_owned(),
            ));
        }
        if voters.is_empty() {
            return Err(CliError::NotFound(format!(
                "node {id} is not a voter; see `kelda cluster status`"
            )));
        }
        Report::of(false, |report| {
            voters.describe(report);
            if self.execute {
                return voters.remove(session, report);
            }
            report.note("Add --execute to remove it.");
            Ok(())
        })
    }
}
