//! Builds a [`Node`] from its directory.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use protocol_compat::batch::BatchIter;
use protocol_compat::ids::{BrokerId, LeaderEpoch, Offset};
use storage::disk::FileSystem;

use super::snapshots::load;
use super::{Node, Opened, Task, check_features, replay_log};
use crate::bootstrap::{BOOTSTRAP_CHECKPOINT, METADATA_DIR};
use crate::controller::{ControllerConfig, QuorumConfig};
use crate::error::ControllerError;
use crate::image::replay::Replay;
use crate::raft::disk::Disk;
use crate::raft::lineage::Lineage;
use crate::raft::log_port::{LogPort, OpenLog};
use crate::raft::quorum::messages::{Batches, LogEnd, Replica};
use crate::raft::quorum::{LogEnds, Quorum, Start, Status};
use crate::raft::quorum_store::{QuorumStore, create_dir};
use crate::raft::recent::{RecentLog, end_of};
use crate::raft::voters::{History, Said, check_voters, control_records, voters_of};
use crate::raft::{recovery, snapshot};
use crate::records::MetadataRecord;

impl Node {
    /// Reads everything. `now` is monotonic, in milliseconds.
    pub(crate) fn open(
        config: &ControllerConfig,
        fs: Arc<dyn FileSystem>,
        open_log: Box<OpenLog>,
        now: u64,
    ) -> Result<Opened, ControllerError> {
        let dir = config.metadata_log_dir.join(METADATA_DIR);
        create_dir(fs.as_ref(), &dir)?;
        let found = recovery::recover(config, fs.as_ref(), &dir)?;
        let snapshots = snapshot::list(fs.as_ref(), &dir)?;
        let mut log = open_log(Arc::clone(&fs), dir.clone(), config)?;

        let (mut said, mut replay) = (History::new(Said::default()), Replay::default());
        let (mut bootstrap, mut newest) = (Vec::new(), None);
        if let Some((id, content)) = found.snapshot {
            if id.end_offset > log.range()?.end {
                log.reset(id.end())?;
            }
            said = History::new(Said::of_snapshot(id, &content));
            if id.end_offset.0 == 0 {
                bootstrap = content.records;
            } else {
                (replay, newest) = (load(id, &content)?, Some(id));
            }
        }
        if bootstrap.is_empty() {
            bootstrap = read_bootstrap(config, fs.as_ref())?;
        }
        let from = Offset(replay.image().offset().0 + 1);
        // The first segment may begin before the oldest snapshot ends.
        let first = log.range()?.start;
        let begin = snapshots.iter().find(|id| first.0 > 0 && id.end_offset >= first);
        let begin = begin.map(|id| id.end()).unwrap_or_default();
        let mut lineage = Lineage::default();
        // An earlier release that ran on this directory has dropped the stored id.
        let stored = found.state.quorum_id.as_ref().and_then(|id| id.parse().ok());
        lineage.quorum_id = stored.or_else(|| crate::history::quorum_id(replay.image()));
        let (recent, mut log_ends, bytes_since_snapshot) =
            read_log(log.as_mut(), begin, from, &mut said, &mut lineage)?;
        let restored_from = found.state.restored_from.map(LeaderEpoch);
        lineage.restored_from = restored_from.filter(|backup| *backup >= recent.end().epoch);
        if let Some(id) = newest {
            log_ends.set_snapshot(recent.begin(), id.end());
        }
        // What a restart finds must be durable before it counts.
        log.flush(recent.end().max(found.end))?;
        let (counts, election) = (said.now(), found.state.election());
        let fixed_voters = check_voters(config, election.as_ref(), counts, found.state.status)?;
        // What this release cannot read or serve is refused before anything is promised.
        let mut ahead = replay.clone();
        replay_log(&recent, &mut ahead, recent.end().offset)?;
        ahead.set_kraft_version(counts.kraft_version);
        check_features(&ahead)?;

        let me = Replica { id: config.node_id, directory: Some(config.directory_id) };
        let joined = match &config.quorum {
            QuorumConfig::Joined(known) => &**known,
            QuorumConfig::Static(_) | QuorumConfig::Dynamic => &[],
        };
        let mut known: BTreeSet<_> =
            fixed_voters.keys().chain(joined.iter().map(|(id, ..)| id)).copied().collect();
        let former: BTreeSet<_> = match &found.state.voters[..] {
            [] => known.iter().copied().chain([me.id]).collect(),
            voters => voters.iter().map(|voter| BrokerId(voter.id)).collect(),
        };
        known.extend(&former);
        known.extend(config.peers.iter().flat_map(|peers| peers.bootstrap_servers()));
        let epoch = election.as_ref().map_or_else(|| recent.end().epoch, |state| state.epoch);
        let leader = election.as_ref().and_then(|state| state.leader);
        let voted = election.as_ref().and_then(|state| state.voted);
        let voted = voted.map(|(id, directory)| Replica { id, directory });
        let start = Start {
            me,
            timeouts: config.timeouts,
            seed: config.seed,
            epoch,
            leader,
            voted,
            status: found.state.status,
            former_voters: former.into_iter().collect(),
            log: log_ends,
            may_vote: config.is_controller,
            voters: voters_of(counts, &fixed_voters),
            voters_at: counts.voters_at,
            known: known.into_iter().collect(),
            high_watermark: from,
        };
        let mut out = Vec::new();
        let names = config.static_configs.get("controller.listener.names");
        let listener = names.and_then(|names| names.split(',').next()).unwrap_or("CONTROLLER");
        let mut node = Self {
            listener: listener.trim().to_ascii_uppercase(),
            disk: Disk::new(Arc::clone(&fs), dir.clone(), log, recent.end().offset),
            fs,
            dir,
            recent,
            quorum: Quorum::new(now, start, &mut out),
            peers: config.peers.clone(),
            me,
            fixed_voters,
            is_static: matches!(config.quorum, QuorumConfig::Static(_)),
            said,
            lineage,
            state: found.state,
            barrier: None,
            held: VecDeque::new(),
            watchdog: super::Watchdog::default(),
            warn_at: None,
            ahead: Some(ahead),
            snapshot: newest,
            download: Vec::new(),
            needs_snapshot: false,
            bytes_since_snapshot,
            bootstrap,
        };
        node.publish_lineage();
        node.introduce();
        // Who was asked knows better than this log where the controllers are.
        for (id, host, port) in joined.iter().filter(|(id, ..)| *id != me.id) {
            if let Some(peers) = &node.peers {
                peers.meet(*id, host, *port);
            }
        }
        if node.quorum.status() == Status::Recovering {
            tracing::warn!(
                "this controller lost metadata and does not vote until it has caught up"
            );
        }
        if QuorumStore::new(&node.dir).load(&*node.fs).ok() != Some(election) {
            node.store_state(now, epoch, leader, voted, node.quorum.status());
        }
        let tasks = node.carry_out(now, out)?;
        if !matches!(tasks[..], [Task::Lead { .. }, ..]) {
            // Who follows reads the log again, as far as it is committed.
            node.ahead = None;
        }
        Ok(Opened { node, replay, tasks })
    }
}

/// Loads the log from `begin` on. Also returns its epochs and its size after the snapshot.
fn read_log(
    log: &mut dyn LogPort,
    begin: LogEnd,
    snapshot: Offset,
    said: &mut History,
    lineage: &mut Lineage,
) -> Result<(RecentLog, LogEnds, u64), ControllerError> {
    let (mut recent, mut ends) = (RecentLog::new(begin), LogEnds::new(begin, Vec::new(), None));
    let mut size = 0;
    while recent.end().offset < log.range()?.end {
        let from = recent.end().offset;
        let batches = Batches::read(log.read(from)?)
            .map_err(|error| ControllerError::Corrupt(error.to_string()))?;
        for batch in BatchIter::new(batches.bytes()).flatten() {
            if batch.header.last_offset() >= snapshot {
                size += batch.bytes.len() as u64;
                if let Some(records) = control_records(&batch)? {
                    said.hear(batch.header.base_offset, records);
                }
            }
            lineage.append(recent.end().epoch, &batch.header);
            recent.append(&batch);
            ends.append(end_of(&batch));
        }
        if recent.end().offset <= from {
            return Err(ControllerError::Corrupt(format!("no readable batch at offset {from}")));
        }
        recent.evict(snapshot, begin);
    }
    Ok((recent, ends, size))
}

/// The records of a format before 4.4, which stand beside the log.
fn read_bootstrap(
    config: &ControllerConfig,
    fs: &dyn FileSystem,
) -> Result<Vec<MetadataRecord>, ControllerError> {
    let path = config.metadata_log_dir.join(BOOTSTRAP_CHECKPOINT);
    match snapshot::read_bootstrap(fs, &path) {
        Err(ControllerError::Corrupt(problem)) => {
            tracing::warn!("ignoring a damaged file that only a new cluster needs: {problem}");
            Ok(Vec::new())
        }
        result => Ok(result?.map(|content| content.records).unwrap_or_default()),
    }
}
