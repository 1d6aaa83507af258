//! What a decommission does with brokers that are also voters of the metadata quorum.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kafka_protocol::messages::RemoveRaftVoterRequest;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::{Quorum, QuorumMember};
use kelda_client::connect::Failure;
use kelda_client::refusal::check;
use kelda_client::{CliError, membership};
use protocol_compat::ErrorCode;
use protocol_compat::ids::Uuid;
use serde_json::json;

use super::print::Report;
use super::session::Session;

/// A voter that has not fetched for this long counts as down.
const SILENCE_MAX_MS: i64 = 5_000;
/// A running voter fetches several times in this period.
const FETCH_WAIT: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The leaving brokers that are voters.
pub(super) struct Voters {
    /// Ids and directory ids, with the voters that are down first.
    removed: Vec<(i32, Uuid)>,
    /// The members of a static quorum, which cannot change.
    kept: Vec<i32>,
    remaining: Vec<i32>,
}

/// Fails if the voters that remain could not elect a controller.
pub(super) fn plan(
    session: &mut Session,
    leaving: &[i32],
    action: &str,
) -> Result<Voters, CliError> {
    let (quorum, response) = session.persist(|admin| {
        let (quorum, response) = (admin.quorum()?, admin.call_any(&membership::describe())?);
        let described = response.topics.into_iter().flat_map(|topic| topic.partitions).next();
        let described = described.filter(|partition| partition.error_code == 0);
        Ok((quorum, described.ok_or_else(|| Failure::Passing("no active controller".to_owned()))?))
    })?;
    let is_up = |voter: &QuorumMember| {
        voter.id == quorum.leader || voter.last_fetch_ms_ago.is_some_and(|ms| ms < SILENCE_MAX_MS)
    };
    let (mut going, staying): (Vec<_>, Vec<_>) =
        quorum.voters.iter().copied().partition(|voter| leaving.contains(&voter.id));
    going.sort_by_key(|voter| (is_up(voter), voter.id == quorum.leader));
    let mut remaining = Vec::from_iter(staying.iter().map(|voter| voter.id));
    remaining.sort_unstable();
    let mut voters = Voters { removed: Vec::new(), kept: Vec::new(), remaining };
    // In a static quorum, the followers may have directory ids, but the leader has none.
    let is_dynamic = response.current_voters.iter().all(|it| !it.replica_directory_id.is_nil());
    for QuorumMember { id, .. } in going {
        let state = response.current_voters.iter().find(|voter| voter.replica_id.0 == id);
        match state.filter(|_| is_dynamic).map(|voter| voter.replica_directory_id) {
            Some(directory) => voters.removed.push((id, directory)),
            None => voters.kept.push(id),
        }
    }
    if voters.removed.is_empty() {
        return Ok(voters);
    }
    let up = count_running(session, &quorum, leaving)?;
    if up * 2 <= staying.len() {
        return Err(CliError::Failed(format!(
            "cannot {action}: the metadata quorum would have no majority, with {up} of {} \
             remaining voters running; start or add a controller first",
            staying.len()
        )));
    }
    Ok(voters)
}

/// The remaining voters that fetch after `first` was described. A recent fetch proves nothing,
/// because a voter may have died since. The wait ends as soon as they are a majority.
fn count_running(
    session: &mut Session,
    first: &Quorum,
    leaving: &[i32],
) -> Result<usize, CliError> {
    let (began, mut before) = (Instant::now(), first.clone());
    loop {
        let now = session.persist(|admin| Ok(admin.quorum()?))?;
        if now.epoch != before.epoch {
            before.clone_from(&now);
        }
        let passed_ms = now.now_ms.zip(before.now_ms).map_or(0, |(now, before)| now - before);
        let staying = || now.voters.iter().filter(|it| !leaving.contains(&it.id));
        let has_fetched = |it: &QuorumMember| it.last_fetch_ms_ago.is_some_and(|ms| ms < passed_ms);
        let running = staying().filter(|it| it.id == now.leader || has_fetched(it)).count();
        if running * 2 > staying().count() || began.elapsed() >= FETCH_WAIT {
            return Ok(running);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

impl Voters {
    pub(super) fn describe(&self, report: &mut Report) {
        for (id, _) in &self.removed {
            let remaining = crate::counted(self.remaining.len(), "voter");
            report.note(&format!("Node {id} leaves the metadata quorum, which keeps {remaining}."));
        }
        for id in &self.kept {
            report.note(&format!(
                "Node {id} is a voter of a static quorum: keep it running, with \
                 process.roles=controller."
            ));
        }
    }

    /// Adds the removals to a preview.
    pub(super) fn warn(&self, preview: Preview) -> Preview {
        let removed = BTreeMap::from_iter(self.removed.iter().copied());
        let remaining = Vec::from_iter(self.remaining.iter().map(i32::to_string)).join(", ");
        let tolerated = crate::counted(self.remaining.len().saturating_sub(1) / 2, "failure");
        removed.keys().fold(preview.depends_on((&removed, &remaining)), |preview, id| {
            let text = format!(
                "Node {id} loses its vote. The remaining voters ({remaining}) tolerate {tolerated}."
            );
            preview.say(Weight::Caution, text)
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.removed.is_empty() && self.kept.is_empty()
    }

    /// Whether a node stays a voter.
    pub(super) fn keeps(&self, id: i32) -> bool {
        self.kept.contains(&id)
    }

    pub(super) fn remove(
        &self,
        session: &mut Session,
        report: &mut Report,
    ) -> Result<(), CliError> {
        for &(id, directory) in &self.removed {
            let request = RemoveRaftVoterRequest::default()
                .with_cluster_id(None)
                .with_voter_id(id)
                .with_voter_directory_id(directory);
            let removal = session.persist(|admin| {
                let response = admin.call_any(&request)?;
                if response.error_code != ErrorCode::VoterNotFound.code() {
                    check(response.error_code, response.error_message.as_deref())?;
                }
                Ok(())
            });
            removal.map_err(|error| match error {
                CliError::TimedOut(reason) => CliError::TimedOut(format!(
                    "{reason}; the removal of voter {id} may still take effect"
                )),
                other => other,
            })?;
            report.item("removed_voters", json!(id), &format!("Removed voter {id}."));
        }
        Ok(())
    }
}
