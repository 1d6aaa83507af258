//! Who votes in the quorum: what the control records of log and snapshots say, or what is set.

use std::collections::{BTreeMap, BTreeSet};

use protocol_compat::batch::BatchRef;
use protocol_compat::ids::{BrokerId, DirectoryId, Offset};

use super::batch::{self, Content};
use super::quorum::Status;
use super::quorum_store::QuorumState;
use super::snapshot::{SnapshotContent, SnapshotId};
use crate::bootstrap::METADATA_DIR;
use crate::controller::{ControllerConfig, QuorumConfig};
use crate::error::ControllerError;
use crate::records::control::{ControlRecord, Voter};

/// Each with its directory, where that is known.
pub(super) type Voters = BTreeMap<BrokerId, Option<DirectoryId>>;

/// What the control records of log and snapshot say.
#[derive(Clone, Debug, Default)]
pub(super) struct Said {
    pub(super) kraft_version: i16,
    /// The voter set, where the log has it.
    pub(super) voters: Option<Vec<Voter>>,
    /// Where it stands, at most.
    pub(super) voters_at: Offset,
    /// Voters that the newest LeaderChange names.
    leader_change_voters: Option<Vec<BrokerId>>,
}

impl Said {
    pub(super) fn of_snapshot(id: SnapshotId, content: &SnapshotContent) -> Self {
        Self {
            kraft_version: content.kraft_version,
            voters: content.voters.clone(),
            voters_at: Offset(id.end_offset.0 - 1),
            leader_change_voters: None,
        }
    }

    pub(super) fn hear(&mut self, at: Offset, records: Vec<ControlRecord>) {
        for record in records {
            match record {
                ControlRecord::LeaderChange { voters, .. } => {
                    self.leader_change_voters = Some(voters);
                }
                ControlRecord::KRaftVersion(level) => self.kraft_version = level,
                ControlRecord::Voters(voters) => {
                    (self.voters, self.voters_at) = (Some(voters), at);
                }
                ControlRecord::SnapshotHeader { .. } | ControlRecord::SnapshotFooter => {}
            }
        }
    }
}

/// What they have said, and where: what is truncated takes its word back, and a snapshot says what counted where it ends.
#[derive(Clone, Debug)]
pub(super) struct History {
    before: Said,
    later: Vec<(Offset, Said)>,
}

impl History {
    pub(super) fn new(before: Said) -> Self {
        Self { before, later: Vec::new() }
    }

    /// What counts now.
    pub(super) fn now(&self) -> &Said {
        self.later.last().map_or(&self.before, |(_, said)| said)
    }

    /// What counted before an offset.
    pub(super) fn before(&self, offset: Offset) -> &Said {
        let at = self.later.partition_point(|(at, _)| *at < offset);
        at.checked_sub(1).map_or(&self.before, |last| &self.later[last].1)
    }

    pub(super) fn hear(&mut self, at: Offset, records: Vec<ControlRecord>) {
        let mut said = self.now().clone();
        said.hear(at, records);
        self.later.push((at, said));
    }

    pub(super) fn truncate(&mut self, offset: Offset) {
        self.later.retain(|(at, _)| *at < offset);
    }

    /// Nobody asks for anything before this any more.
    pub(super) fn forget(&mut self, offset: Offset) {
        self.before = self.before(offset).clone();
        self.later.retain(|(at, _)| *at >= offset);
    }
}

/// Who votes: as the log says, or else as is set.
pub(super) fn voters_of(said: &Said, fixed: &Voters) -> Voters {
    match &said.voters {
        Some(voters) => voters.iter().map(|voter| (voter.id, Some(voter.directory))).collect(),
        None => fixed.clone(),
    }
}

pub(super) fn control_records(
    raw: &BatchRef<'_>,
) -> Result<Option<Vec<ControlRecord>>, ControllerError> {
    if !raw.header.attributes.is_control() {
        return Ok(None);
    }
    match batch::decode(&raw.header, raw.bytes)?.content {
        Content::Control(records) => Ok(Some(records)),
        Content::Data(_) => Ok(None),
    }
}

/// Who votes where the log does not say it. Refuses a quorum that this node cannot be part of as it is set.
pub(super) fn check_voters(
    config: &ControllerConfig,
    state: Option<&QuorumState>,
    said: &Said,
    status: Status,
) -> Result<Voters, ControllerError> {
    if said.kraft_version > 0 {
        // An incomplete log may end at a voter set from before this node got its directory.
        if status != Status::Recovering {
            check_own_place(config, said.voters.as_deref().unwrap_or_default())?;
        }
        return Ok(Voters::new());
    }
    let fixed = match &config.quorum {
        QuorumConfig::Joined(known) => {
            return Ok(known.iter().map(|(id, ..)| (*id, None)).collect());
        }
        QuorumConfig::Static(voters) => voters.iter().map(|(id, ..)| *id).collect(),
        QuorumConfig::Dynamic => vec![config.node_id],
    };
    if matches!(config.quorum, QuorumConfig::Static(_)) {
        check_fixed(config, &fixed)?;
    }
    let promised = state.and_then(|state| state.voters.as_ref());
    let recorded = promised.or(said.leader_change_voters.as_ref());
    // A recovering node does not stand for election, and its log may end before the upgrade.
    let would_lead_alone = config.is_controller
        && config.quorum == QuorumConfig::Dynamic
        && status != Status::Recovering;
    if let Some(recorded) = recorded.filter(|voters| would_lead_alone && **voters != fixed) {
        let why = "without controller.quorum.voters: keep that setting until this node has \
                   replicated the upgrade to kraft.version 1";
        return Err(refuse(config, recorded, why));
    }
    if let Some(promised) = promised.filter(|_| config.is_controller) {
        check_same(config, promised, &fixed)?;
    }
    // A former voter that is now a broker. Its log ends before the change.
    let was_voter = |voters: &[BrokerId]| {
        !config.is_controller && voters.len() > 1 && voters.contains(&config.node_id)
    };
    match recorded {
        Some(voters) if !was_voter(voters) => check_fixed(config, voters)?,
        Some(voters) if promised.is_some() => {
            let why = format!(
                "not a controller: add that role to process.roles. If the other nodes no longer \
                 list this voter, remove {METADATA_DIR}/quorum-state here"
            );
            return Err(refuse(config, voters, &why));
        }
        _ => {}
    }
    Ok(fixed.into_iter().map(|id| (id, None)).collect())
}

/// A controller that counts other voters than the others do would lead by itself, and take from them what they have.
fn check_same(
    config: &ControllerConfig,
    promised: &[BrokerId],
    set: &[BrokerId],
) -> Result<(), ControllerError> {
    let all = |ids: &[BrokerId]| ids.iter().copied().collect::<BTreeSet<_>>();
    if all(promised) == all(set) {
        return Ok(());
    }
    let advice = if all(promised).symmetric_difference(&all(set)).count() > 1 {
        "Add or remove only one voter at a time, because a new voter cannot vote until it has \
         caught up; see \"Changing a static quorum\" in docs/cluster.md"
            .to_owned()
    } else {
        format!(
            "To add or remove this one voter, stop all nodes and remove \
             {METADATA_DIR}/quorum-state on each"
        )
    };
    let set: Vec<_> = set.iter().map(ToString::to_string).collect();
    let why = format!(
        "configured with the voters {}: controller.quorum.voters must be identical on all nodes. \
         {advice}",
        set.join(", ")
    );
    Err(refuse(config, promised, &why))
}

fn refuse(config: &ControllerConfig, voters: &[BrokerId], why: &str) -> ControllerError {
    let voters: Vec<_> = voters.iter().map(ToString::to_string).collect();
    ControllerError::Refused(format!(
        "the metadata quorum has the voters {}, and this is node {}, {why}",
        voters.join(", "),
        config.node_id
    ))
}

/// With `controller.quorum.voters` all controllers vote, and nobody else does.
fn check_fixed(config: &ControllerConfig, voters: &[BrokerId]) -> Result<(), ControllerError> {
    let has_place = voters.contains(&config.node_id) == config.is_controller;
    if has_place && (voters == [config.node_id] || config.peers.is_some()) {
        return Ok(());
    }
    let why = if config.is_controller {
        "a controller: controller.quorum.voters must be identical on all nodes"
    } else {
        "not a controller: add that role to process.roles, or remove the node from the voters"
    };
    Err(refuse(config, voters, why))
}

/// With the voters in the log controllers come and go: one may have no vote yet.
fn check_own_place(config: &ControllerConfig, voters: &[Voter]) -> Result<(), ControllerError> {
    let ids: Vec<_> = voters.iter().map(|voter| voter.id).collect();
    let own = voters.iter().find(|voter| voter.id == config.node_id);
    if own.is_some() && !config.is_controller {
        if ids.len() == 1 {
            return Err(refuse(config, &ids, "not a controller: add that role to process.roles"));
        }
        // The voter may have been removed while it was stopped. The leader's log decides.
        tracing::warn!(
            "the local metadata log names this node as a voter, but process.roles lacks the \
             controller role: the node starts only if the quorum has removed the voter"
        );
    }
    if ids != [config.node_id] && config.peers.is_none() {
        return Err(refuse(
            config,
            &ids,
            "which cannot reach them: listeners must have one of controller.listener.names",
        ));
    }
    let is_on_its_own = config.quorum == QuorumConfig::Dynamic
        && config.peers.as_ref().is_some_and(|peers| peers.bootstrap_servers().is_empty());
    if is_on_its_own && ids.len() > 1 {
        tracing::warn!(
            "controller.quorum.bootstrap.servers names no other controller: with an empty disk, \
             this node would start a new cluster"
        );
    }
    let Some(own) = own.filter(|own| own.directory != config.directory_id) else { return Ok(()) };
    let what = format!(
        "the voter set names directory {} of node {}, and {} has directory.id {}",
        own.directory,
        own.id,
        config.metadata_log_dir.display(),
        config.directory_id
    );
    if voters.len() == 1 {
        return Err(ControllerError::Refused(what));
    }
    tracing::warn!(
        "{what}: this node cannot vote until the old voter is removed and the new one added with \
         kafka-metadata-quorum"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol_compat::ids::{LeaderEpoch, Uuid};

    #[test]
    fn a_controller_that_is_set_to_other_voters_than_it_had_is_refused() {
        let directory = DirectoryId(Uuid::from_u128(1));
        let config = ControllerConfig::new(BrokerId(3), "c".into(), "/d".into(), directory);
        let voters = |ids: &[i32]| Some(ids.iter().copied().map(BrokerId).collect());
        let check = |voters| {
            let state = QuorumState { epoch: LeaderEpoch(4), leader: None, voted: None, voters };
            check_voters(&config, Some(&state), &Said::default(), Status::Voting)
                .map_err(|error| error.to_string())
        };
        // As if the line with all voters were forgotten.
        let refused = check(voters(&[1, 2, 3])).expect_err("others vote, too");
        assert!(refused.contains("has the voters 1, 2, 3"), "{refused}");
        assert!(refused.contains("without controller.quorum.voters"), "{refused}");
        assert!(check(voters(&[3])).is_ok());
        // Removing quorum-state does not make it the only voter either.
        let said = Said { leader_change_voters: voters(&[1, 2, 3]), ..Said::default() };
        assert!(check_voters(&config, None, &said, Status::Voting).is_err());
    }

    #[test]
    fn a_recovering_controller_accepts_a_log_that_names_its_former_directory() {
        let directory = |id| DirectoryId(Uuid::from_u128(id));
        let config = ControllerConfig::new(BrokerId(1), "c".into(), "/d".into(), directory(2));
        let former = crate::raft::snapshot::new_voter(BrokerId(1), directory(1), &[]);
        let said = Said { kraft_version: 1, voters: Some(vec![former]), ..Said::default() };
        assert!(check_voters(&config, None, &said, Status::Voting).is_err());
        assert!(check_voters(&config, None, &said, Status::Recovering).is_ok());
    }

    #[test]
    fn what_is_truncated_takes_its_word_back() {
        let word = |id| {
            vec![ControlRecord::LeaderChange { leader: id, voters: vec![id], granted: vec![] }]
        };
        let (one, two, three) = (BrokerId(1), BrokerId(2), BrokerId(3));
        let heard = |said: &Said| said.leader_change_voters.clone();
        let mut history = History::new(Said::default());
        history.hear(Offset(10), word(one));
        history.hear(Offset(20), word(two));
        history.hear(Offset(30), word(three));
        assert_eq!(heard(history.before(Offset(10))), None);
        assert_eq!(heard(history.before(Offset(20))), Some(vec![one]));
        // A snapshot that ends behind the first two was written.
        history.forget(Offset(25));
        history.truncate(Offset(30));
        assert_eq!(heard(history.now()), Some(vec![two]));
        assert_eq!(heard(history.before(Offset(25))), Some(vec![two]));
    }
}
