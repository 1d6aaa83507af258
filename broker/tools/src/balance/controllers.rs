//! `kelda cluster add-controller` and `remove-controller`, for a dynamic quorum.

use std::path::PathBuf;

use clap::Args;
use kelda_client::admin::preview::Preview;
use kelda_client::client::Client;
use kelda_client::connect::{ConnectArgs, empty};
use kelda_client::refusal::check;
use kelda_client::{CliError, membership};
use protocol_compat::ErrorCode;
use protocol_compat::ids::{BrokerId, DirectoryId};

use super::print::Report;
use super::session::Session;
use super::voters::{self, Voters};
use crate::consent::{Acts, Plans};
use crate::{counted, new_node, node_config, say};

const STATIC_QUORUM: &str =
    "the quorum is static; see \"Adding and removing controllers\" in docs/cluster.md";

#[derive(Debug, Args)]
pub(crate) struct AddController {
    /// The server.properties of the new controller, which must be running on this host.
    file: PathBuf,
    #[command(flatten)]
    acts: Acts,
    #[command(flatten)]
    connect: ConnectArgs,
}

#[derive(Debug, Args)]
pub(crate) struct RemoveController {
    /// The node id of the voter.
    id: i32,
    #[command(flatten)]
    plans: Plans,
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
        let client = &mut self.connect.load()?.client()?;
        if self.acts.consent().is_dry_run() {
            let voters = counted(check_addition(client, config.node_id, directory)? + 1, "voter");
            say!("Would add voter {}. The quorum would have {voters}.", config.node_id);
            return Ok(());
        }
        let response = client.call(&membership::add(config.node_id, directory, &endpoints))?;
        if response.error_code == ErrorCode::DuplicateVoter.code() {
            return Err(already_a_voter(config.node_id));
        }
        check(response.error_code, response.error_message.as_deref())?;
        say!("Added voter {}.", config.node_id);
        Ok(())
    }
}

fn already_a_voter(id: BrokerId) -> CliError {
    CliError::Failed(format!(
        "node {id} is already a voter. After a change of its disk, remove it first"
    ))
}

/// AddRaftVoter cannot validate only, so this repeats the controller's checks of the quorum.
/// Returns the number of voters.
fn check_addition(
    client: &mut Client,
    id: BrokerId,
    directory: DirectoryId,
) -> Result<usize, CliError> {
    let response = client.call(&membership::describe())?;
    check(response.error_code, response.error_message.as_deref())?;
    let quorum = response.topics.iter().flat_map(|it| &it.partitions).next().ok_or_else(empty)?;
    check(quorum.error_code, quorum.error_message.as_deref())?;
    if quorum.current_voters.iter().any(|it| it.replica_directory_id.is_nil()) {
        return Err(CliError::Failed(STATIC_QUORUM.to_owned()));
    }
    if quorum.current_voters.iter().any(|it| it.replica_id.0 == id.0) {
        return Err(already_a_voter(id));
    }
    let mut observers = quorum.observers.iter();
    if !observers.any(|it| it.replica_id.0 == id.0 && it.replica_directory_id == directory.0) {
        return Err(CliError::Failed(format!(
            "node {id} does not fetch from the active controller: start it, and check its \
             controller.quorum.bootstrap.servers"
        )));
    }
    Ok(quorum.current_voters.len())
}

impl RemoveController {
    pub(crate) fn run(self) -> Result<(), CliError> {
        let (session, consent) = (&mut Session::open(&self.connect)?, self.plans.consent());
        let voters = self.plan(session)?;
        Report::of(false, |report| {
            voters.describe(report);
            if consent.is_dry_run() {
                report.note("Add --execute to remove it.");
                return Ok(());
            }
            let preview = |voters: &Voters| voters.warn(Preview::new(&self.id.to_string()));
            consent.confirm_plan(voters, || self.plan(session), preview)?.remove(session, report)
        })
    }

    fn plan(&self, session: &mut Session) -> Result<Voters, CliError> {
        let id = self.id;
        let voters = voters::plan(session, &[id], "remove the voter")?;
        if voters.keeps(id) {
            return Err(CliError::Failed(STATIC_QUORUM.to_owned()));
        }
        if voters.is_empty() {
            return Err(CliError::NotFound(format!(
                "node {id} is not a voter; see `kelda cluster status`"
            )));
        }
        Ok(voters)
    }
}
