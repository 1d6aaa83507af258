//! Inspects the metadata log directory at startup and brings it back to a consistent state.
//!
//! Most damage is repaired exactly, from a copy, an older snapshot or the log. If synced records
//! are lost, a member of a cluster keeps the valid prefix and recovers from the leader, and a sole
//! voter refuses to start. The status is durable before any evidence of a loss is removed.

use std::path::{Path, PathBuf};

use protocol_compat::ids::{BrokerId, Offset};
use storage::disk::{DirEntry, FileSystem, OpenMode};
use storage::format::names::{self, PartitionDirKind, PartitionDirName};
use storage::format::{epoch_checkpoint, partition_metadata};
use storage::mutation::Safeguard;

use super::markers::{DURABLE_END, DurableEnd, KnownVoter, VOTER_STATE, VoterState, read_small};
use super::quorum::Status;
use super::quorum::messages::LogEnd;
use super::quorum_store::{self, QuorumState, QuorumStore, replace_file};
use super::scan::{self, Expected, Place, Scan, Segment};
use super::snapshot::{self, SnapshotContent, SnapshotId};
use crate::bootstrap::{METADATA_DIR, METADATA_TOPIC_ID};
use crate::controller::{ControllerConfig, QuorumConfig};
use crate::error::{ControllerError, io_error};

/// The result of reading every file of the directory.
#[derive(Debug)]
pub(crate) struct Inspection {
    dir: PathBuf,
    entries: Vec<DirEntry>,
    /// The state that [`Inspection::apply`] stores.
    pub(crate) state: VoterState,
    stored: Option<VoterState>,
    durable: Option<LogEnd>,
    /// The newest valid snapshot.
    pub(crate) snapshot: Option<(SnapshotId, SnapshotContent)>,
    damaged_snapshots: Vec<PathBuf>,
    segments: Vec<Segment>,
    /// The first byte of the log that is kept; `None` keeps no segment.
    keep_from: Option<Place>,
    scan: Scan,
    /// The end of the valid metadata.
    pub(crate) end: LogEnd,
    /// Damage that loses no record.
    pub(crate) repairable: Vec<String>,
    /// Damage that loses synced records.
    pub(crate) loss: Option<String>,
    /// The files that would reveal a lost vote or record are themselves damaged.
    is_unproven: bool,
}

/// Inspects and repairs the directory of a starting node.
pub(super) fn recover(
    config: &ControllerConfig,
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Inspection, ControllerError> {
    let mut found = Inspection::read(fs, dir)?;
    if Safeguard::DamageDetection.is_disabled() {
        found.loss = None;
    }
    if config.is_controller && found.is_sole_voter(config.node_id, &config.quorum) {
        found.check_alone()?;
        if std::mem::take(&mut found.state.loss_accepted) {
            found.state.skip_lost_epochs();
        }
        found.state.status = Status::Voting;
    } else if found.needs_recovery() {
        found.state.status = Status::Recovering;
    }
    for problem in &found.repairable {
        tracing::warn!("repairing the metadata log directory: {problem}");
    }
    if let Some(loss) = &found.loss {
        tracing::error!(
            "the metadata log is damaged: {loss}. This node sets the damaged part aside and fetches it from the leader"
        );
    }
    found.apply(fs)?;
    Ok(found)
}

impl Inspection {
    /// Changes nothing.
    pub(crate) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Self, ControllerError> {
        let entries = fs.list(dir).map_err(io_error("list", dir))?;
        let segment = |entry: &DirEntry| {
            let base = names::parse_file_name(&entry.name, names::LOG_SUFFIX)?;
            Some(Segment { path: dir.join(&entry.name), base, size: entry.size })
        };
        let stored = VoterState::load(fs, dir)?;
        let mut found = Self {
            dir: dir.to_owned(),
            segments: entries.iter().filter_map(segment).collect(),
            entries,
            state: stored.clone().unwrap_or_else(|| VoterState::new(Status::New)),
            stored,
            durable: DurableEnd::load(fs, dir)?,
            snapshot: None,
            damaged_snapshots: Vec::new(),
            keep_from: None,
            scan: Scan::default(),
            end: LogEnd::default(),
            repairable: Vec::new(),
            loss: None,
            is_unproven: false,
        };
        let file = match QuorumStore::new(dir).load(fs) {
            Err(ControllerError::Corrupt(problem)) => {
                found.repairable.push(problem);
                None
            }
            result => result?,
        };
        for id in found.snapshot_ids().into_iter().rev() {
            if let Some(content) = found.read_snapshot(fs, id)? {
                (found.end, found.snapshot) = (id.end(), Some((id, content)));
                break;
            }
        }
        let marked_epoch = found.state.election().map(|it| it.epoch);
        let entered = file.as_ref().zip(marked_epoch).map(|(file, marked)| file.epoch.max(marked));
        let epoch_max = entered.map(|epoch| epoch.max(found.durable.unwrap_or_default().epoch));
        found.read_log(
            fs,
            Expected { snapshot: found.end, durable: found.durable, epoch_max, marked_epoch },
        )?;
        // Kafka and earlier releases do not maintain the markers.
        let is_stale = found.stored.is_none() || found.end.epoch > marked_epoch.unwrap_or_default();
        found.loss = found.find_loss(fs, is_stale)?;
        found.restore_state(file, is_stale);
        Ok(found)
    }

    /// Also verifies the older snapshots, which a start does not need.
    pub(crate) fn read_all(fs: &dyn FileSystem, dir: &Path) -> Result<Self, ControllerError> {
        let mut found = Self::read(fs, dir)?;
        let newest = found.snapshot.as_ref().map(|(id, _)| *id);
        for id in found.snapshot_ids().into_iter().filter(|id| Some(*id) < newest) {
            found.read_snapshot(fs, id)?;
        }
        Ok(found)
    }

    pub(crate) fn needs_recovery(&self) -> bool {
        self.loss.is_some() || self.is_unproven
    }

    fn has(&self, name: &str) -> bool {
        self.entries.iter().any(|entry| entry.name == name)
    }

    pub(crate) fn is_sole_voter(&self, node: BrokerId, quorum: &QuorumConfig) -> bool {
        match (quorum, &self.state.voters[..]) {
            (QuorumConfig::Joined(_), _) => false,
            (QuorumConfig::Static(voters), []) => voters.len() == 1,
            (_, voters) => voters.iter().all(|voter| voter.id == node.0),
        }
    }

    /// Fails unless a sole voter can start with this directory.
    pub(crate) fn check_alone(&self) -> Result<(), ControllerError> {
        if let Some(loss) = &self.loss {
            return Err(ControllerError::Corrupt(format!(
                "{loss}. This node is the only voter, so it cannot fetch the records again. Restore {0} from a backup, or run `kelda log repair --apply {0}` to discard the rest of the log (without --apply it is a dry run)",
                self.dir.display()
            )));
        }
        if self.state.status == Status::Recovering && !self.state.loss_accepted {
            return Err(ControllerError::Refused(format!(
                "{} is incomplete, and this node knows no other voter to recover it from: set controller.quorum.voters or controller.quorum.bootstrap.servers",
                self.dir.display()
            )));
        }
        Ok(())
    }

    /// Oldest first.
    fn snapshot_ids(&self) -> Vec<SnapshotId> {
        self.entries.iter().filter_map(|it| SnapshotId::from_file_name(&it.name)).collect()
    }

    /// Returns `None` if the snapshot is damaged.
    fn read_snapshot(
        &mut self,
        fs: &dyn FileSystem,
        id: SnapshotId,
    ) -> Result<Option<SnapshotContent>, ControllerError> {
        match snapshot::read(fs, &self.dir, id) {
            Err(ControllerError::Corrupt(problem)) => {
                self.repairable.push(problem);
                self.damaged_snapshots.push(self.dir.join(id.file_name()));
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    fn read_log(&mut self, fs: &dyn FileSystem, expected: Expected) -> Result<(), ControllerError> {
        let Some(first) = self.segments.first() else { return Ok(()) };
        let (snapshot, mut from) = (expected.snapshot, Place::default());
        self.scan = Scan::run(fs, &self.segments, (from, first.base), expected)?;
        // The snapshot replaces a damaged part that lies before its end.
        if self.scan.fault.is_some()
            && first.base < snapshot.offset
            && self.durable.is_none_or(|durable| durable > snapshot)
            && let Some(place) = self.resume_point(fs, snapshot.offset)?
        {
            self.repairable.push(self.describe_stop());
            from = place;
            self.scan = Scan::run(fs, &self.segments, (from, snapshot.offset), expected)?;
        }
        // A crash while a fetched snapshot is installed leaves a log that is shorter or diverges.
        if self.scan.continues(snapshot) {
            (self.keep_from, self.end) = (Some(from), self.scan.end);
        }
        Ok(())
    }

    fn resume_point(
        &self,
        fs: &dyn FileSystem,
        offset: Offset,
    ) -> Result<Option<Place>, ControllerError> {
        if self.scan.end.offset > offset {
            return Ok(None);
        }
        scan::locate(fs, &self.segments, offset)
    }

    fn describe_stop(&self) -> String {
        let Place { segment, position } = self.scan.stop;
        let Some(segment) = self.segments.get(segment) else {
            return format!("{} has no segment", self.dir.display());
        };
        let fault = self.scan.fault.as_deref().unwrap_or("the log ends");
        format!(
            "{} at position {position} (offset {}): {fault}",
            segment.path.display(),
            self.scan.end.offset
        )
    }

    fn find_loss(
        &self,
        fs: &dyn FileSystem,
        is_stale: bool,
    ) -> Result<Option<String>, ControllerError> {
        let with_causes = |loss: String| Some([&self.repairable[..], &[loss]].concat().join("; "));
        if let Some(first) = self.segments.first().filter(|it| it.base > self.end.offset) {
            return Ok(with_causes(format!(
                "{} begins at offset {} and no snapshot covers the earlier records",
                first.path.display(),
                first.base
            )));
        }
        let stop = self.describe_stop();
        let synced_to =
            |end: Offset| with_causes(format!("{stop}, but the log was synced up to offset {end}"));
        if let Some(durable) = self.durable.filter(|durable| *durable > self.end) {
            return Ok(synced_to(durable.offset));
        }
        if let Some(id) = self.snapshot_ids().pop().filter(|id| id.end_offset > self.end.offset) {
            return Ok(synced_to(id.end_offset));
        }
        if self.durable.is_some() && !is_stale {
            return Ok(None);
        }
        // Without a current marker, other files are the evidence. A producer snapshot is written
        // at a roll and at a clean stop.
        if let Some(end) = self.producer_snapshots().max().filter(|end| *end > self.end.offset) {
            return Ok(synced_to(end));
        }
        let Place { segment, position } = self.scan.stop;
        if self.scan.fault.is_some()
            && self.keep_from.is_some()
            && scan::holds_changes(&self.segments[segment].read_from(fs, position)?)
        {
            return Ok(with_causes(format!("{stop}, but valid records follow")));
        }
        if self.end.offset.0 == 0
            && self.state.status != Status::Recovering
            && self.has_partitions(fs)?
        {
            return Ok(with_causes(format!("{stop}, but the log directory holds partitions")));
        }
        Ok(None)
    }

    fn producer_snapshots(&self) -> impl Iterator<Item = Offset> {
        self.entries
            .iter()
            .filter_map(|it| names::parse_file_name(&it.name, names::SNAPSHOT_SUFFIX))
    }

    fn has_partitions(&self, fs: &dyn FileSystem) -> Result<bool, ControllerError> {
        let parent = self.dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        let parent = parent.unwrap_or_else(|| Path::new("."));
        let entries = fs.list(parent).map_err(io_error("list", parent))?;
        let dirs = entries.iter().filter(|it| it.is_dir && it.name != METADATA_DIR);
        Ok(dirs
            .filter_map(|it| PartitionDirName::parse(&it.name))
            .any(|it| it.kind == PartitionDirKind::Current))
    }

    fn restore_state(&mut self, file: Option<QuorumState>, is_stale: bool) {
        let has_records = self.end.offset.0 > 0;
        // Each marker proves that the other existed, because of the order in `apply`.
        let had_state = self.has(VOTER_STATE) || self.durable.is_some_and(|it| it.offset.0 > 0);
        let had_election = has_records || self.has(quorum_store::FILE_NAME);
        for (name, is_lost) in [
            (VOTER_STATE, self.stored.is_none() && had_state),
            (DURABLE_END, self.durable.is_none() && had_state && had_election),
            (quorum_store::FILE_NAME, file.is_none() && is_stale && had_election),
        ] {
            if is_lost {
                self.is_unproven = true;
                self.repairable
                    .push(format!("{} is missing or damaged", self.dir.join(name).display()));
            }
        }
        // A replaced disk gets a `quorum-state` before any record, so only records show a history.
        if self.state.status == Status::New && has_records {
            self.state.status = Status::Voting;
        }
        if self.state.status != Status::Recovering && (is_stale || self.state.voters.is_empty()) {
            let of_snapshot = self.snapshot.as_ref().and_then(|(_, it)| it.voters.as_ref());
            let voters = self.scan.voters.as_ref().or(of_snapshot);
            self.state.voters = voters.into_iter().flatten().map(KnownVoter::from).collect();
        }
        let is_removed = !self.has(quorum_store::FILE_NAME);
        let mut election = merge(file, self.state.election());
        if let Some(election) = election.as_mut().filter(|_| is_removed) {
            // An operator removes the file to change the voters of a static quorum.
            election.voters = None;
        }
        if election.is_none() && had_election {
            election = Some(QuorumState {
                epoch: self.end.epoch,
                leader: None,
                voted: None,
                voters: None,
            });
        }
        if let Some(election) = election.as_mut().filter(|it| it.epoch < self.end.epoch) {
            (election.epoch, election.leader, election.voted) = (self.end.epoch, None, None);
        }
        self.state.quorum_state = election.as_ref().map(QuorumState::to_json);
    }

    /// Stores `state` and removes what is invalid. It is safe to crash at any step.
    pub(crate) fn apply(&self, fs: &dyn FileSystem) -> Result<(), ControllerError> {
        let dir = &self.dir;
        let sync_dir = || fs.sync_dir(dir).map_err(io_error("sync", dir));
        let reset_marker = || DurableEnd::create(fs, dir).and_then(|()| sync_dir());
        let is_adopted = self.durable.is_none() && !self.needs_recovery();
        // The sync also covers a vote or snapshot that a killed process had only renamed.
        if is_adopted {
            reset_marker()?
        } else {
            sync_dir()?
        }
        if self.stored.as_ref() != Some(&self.state) {
            self.state.store(fs, dir)?;
        }
        let late = self.producer_snapshots().filter(|offset| *offset > self.end.offset);
        for offset in late {
            self.discard(fs, &dir.join(names::file_name(offset, names::SNAPSHOT_SUFFIX)), false)?;
        }
        self.cut_log(fs)?;
        for path in &self.damaged_snapshots {
            self.discard(fs, path, true)?;
        }
        if !is_adopted && self.durable.is_none_or(|durable| durable > self.end) {
            reset_marker()?;
        }
        self.rebuild_derived_files(fs)
    }

    fn cut_log(&self, fs: &dyn FileSystem) -> Result<(), ControllerError> {
        let (stop, is_lost) = (self.scan.stop, self.loss.is_some());
        let kept = self.keep_from.map_or(0, |_| stop.segment + 1);
        for segment in self.segments[kept..].iter().rev() {
            self.discard(fs, &segment.path, is_lost || (kept == 0 && self.scan.fault.is_some()))?;
        }
        let Some(from) = self.keep_from else { return Ok(()) };
        let last = &self.segments[stop.segment];
        if stop.position < last.size {
            if is_lost {
                let aside = last.path.with_extension(format!("log.{}.damaged", stop.position));
                replace_file(fs, &aside, last.read_from(fs, stop.position)?.into())?;
            } else {
                tracing::warn!("truncating an unfinished write: {}", self.describe_stop());
            }
            fs.open(&last.path, OpenMode::ReadWrite)
                .and_then(|file| file.set_len(stop.position).and_then(|()| file.sync_data()))
                .map_err(io_error("truncate", &last.path))?;
        }
        let first = &self.segments[from.segment];
        if first.base < self.scan.start {
            let path = self.dir.join(names::file_name(self.scan.start, names::LOG_SUFFIX));
            replace_file(fs, &path, first.read_from(fs, from.position)?.into())?;
        }
        for segment in self.segments.iter().take_while(|it| it.base < self.scan.start) {
            self.discard(fs, &segment.path, true)?;
        }
        Ok(())
    }

    /// Durably removes a file, or renames it to `NAME.damaged`.
    fn discard(
        &self,
        fs: &dyn FileSystem,
        path: &Path,
        set_aside: bool,
    ) -> Result<(), ControllerError> {
        let mut aside = path.as_os_str().to_owned();
        aside.push(".damaged");
        let result = if set_aside { fs.rename(path, aside.as_ref()) } else { fs.remove_file(path) };
        result.and_then(|()| fs.sync_dir(&self.dir)).map_err(io_error("remove", path))
    }

    /// Opening the log rebuilds its indexes.
    fn rebuild_derived_files(&self, fs: &dyn FileSystem) -> Result<(), ControllerError> {
        let path = self.dir.join(names::PARTITION_METADATA);
        if partition_metadata::parse(&read_small(fs, &path)?) != Ok(METADATA_TOPIC_ID) {
            replace_file(fs, &path, partition_metadata::encode(METADATA_TOPIC_ID).into())?;
        }
        let path = self.dir.join(names::EPOCH_CHECKPOINT);
        let epochs = if self.keep_from.is_some() { &self.scan.epochs[..] } else { &[] };
        if epoch_checkpoint::parse(&read_small(fs, &path)?).unwrap_or_default() != epochs {
            replace_file(fs, &path, epoch_checkpoint::encode(epochs).into())?;
        }
        Ok(())
    }
}

/// Combines `quorum-state` with its checksummed copy. A file that says more than the copy is either
/// newer or damaged, so it may restrict this node's vote but it never names the leader.
fn merge(file: Option<QuorumState>, copy: Option<QuorumState>) -> Option<QuorumState> {
    let (file, copy) = match (file, copy) {
        (Some(file), Some(copy)) if file.epoch >= copy.epoch => (file, copy),
        (file, copy) => return copy.or(file),
    };
    let voted = file.voted.or_else(|| file.leader.map(|id| (id, None)));
    Some(if file.epoch > copy.epoch {
        QuorumState { leader: None, voted, ..file }
    } else if copy.leader.is_none() {
        QuorumState { voted: copy.voted.or(voted), ..copy }
    } else {
        copy
    })
}
