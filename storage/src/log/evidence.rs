//! Collects what the side files and checkpoints say about a log before it is opened.

use std::collections::BTreeSet;
use std::path::Path;

use protocol_compat::batch::crc32c;
use protocol_compat::ids::{Offset, TopicId, TopicPartition};

use super::{Damage, DirectoryFailed};
use crate::checkpointer::Checkpoints;
use crate::disk::{DirEntry, FileSystem};
use crate::durable_offsets::Recorded;
use crate::failure::failed;
use crate::format::manifest::{HeaderRules, Manifest, Offsets, SegmentEntry, is_later_generation};
use crate::format::names::{
    self, DAMAGE_MARKER, LOG_SUFFIX, MANIFEST, PartitionDirKind, PartitionDirName,
};
use crate::format::{FormatError, checked_line, partition_metadata};
use crate::mutation::Safeguard;
use crate::small_files::{self, if_present};

/// The topic of the metadata log, which the controller opens and recovers itself.
const METADATA_TOPIC: &str = "__cluster_metadata";

/// What a log must contain.
#[derive(Clone, Debug, Default)]
pub(crate) struct Evidence {
    /// Reduced to the segments that are known to be durable.
    pub(crate) manifest: Option<Manifest>,
    pub(crate) offsets: Offsets,
    /// A log that ends before this offset has lost records.
    pub(crate) expected_end: Offset,
    /// The segment and position at which damage was reported earlier.
    pub(crate) suspect: Option<(Offset, u64)>,
    /// Why the log is not complete even if all its files are intact.
    pub(crate) doubt: Option<Doubt>,
    /// The log start, if it may lie below the first segment.
    pub(crate) remote_start: Option<Offset>,
    /// The entry of `log-start-offset-checkpoint`, if there is no manifest.
    pub(crate) checkpointed_start: Option<Offset>,
    /// An operator's repair accepts the loss of the remote records' epochs and producers.
    pub(crate) is_repair: bool,
}

/// A reason to distrust a log that only a repair or the leader can remove.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Doubt {
    /// The log may have reached any offset: its journal is lost, or its log directory is an old copy.
    JournalLost,
    /// The log was truncated after this copy of its directory was made.
    Outdated,
}

impl Doubt {
    /// The damage at the end of a log that has these segments.
    pub(crate) fn damage(self, dir: &Path, segments: &[(Offset, u64)]) -> Damage {
        let (base, size) = segments.last().copied().unwrap_or_default();
        let reason = match self {
            Self::JournalLost => {
                "the journal was lost or the log directory is an old copy, so later records may be missing"
            }
            Self::Outdated => "the directory is from another time: it predates a truncation",
        };
        Damage::new(dir.join(names::file_name(base, LOG_SUFFIX)), size, reason)
    }
}

impl Evidence {
    pub(crate) fn of_recovery_point(recovery_point: Offset, log_start: Offset) -> Self {
        let offsets = Offsets { log_start, flushed: recovery_point, ..Offsets::default() };
        Self { offsets, expected_end: recovery_point, ..Self::default() }
    }

    pub(crate) fn of_manifest(mut manifest: Manifest, newer: Offsets) -> Self {
        let offsets = manifest.offsets.merged(newer);
        manifest.segments.retain(|_, entry| entry.end <= offsets.flushed);
        let (expected_end, remote_start) = (offsets.flushed, manifest.remote_start);
        Self { manifest: Some(manifest), offsets, expected_end, remote_start, ..Self::default() }
    }

    /// Notes that the topic is tiered. Kafka records the start of such a log only in its checkpoint.
    pub(crate) fn expect_remote_part(&mut self) {
        if self.manifest.is_none() {
            self.remote_start = Some(self.checkpointed_start.unwrap_or_default());
        }
    }

    /// `in_cache` says that no write was lost to a power failure since the log was last opened.
    pub(crate) fn gather(
        fs: &dyn FileSystem,
        dir: &Path,
        checkpoints: &Checkpoints,
        partition: &TopicPartition,
        in_cache: bool,
    ) -> Result<Self, DirectoryFailed> {
        let is_disabled =
            Safeguard::DamageDetection.is_disabled() || Safeguard::CheckpointOrder.is_disabled();
        let mut evidence = match read_manifest(fs, dir)?.filter(|_| !is_disabled) {
            Some(manifest) => {
                let recorded = checkpoints.durable().get(partition);
                let replaced = recorded.filter(|it| {
                    it.topic_id == manifest.topic_id
                        && ![0, manifest.generation].contains(&it.generation)
                        && !is_later_generation(manifest.generation, it.generation)
                        && !Safeguard::FileProvenance.is_disabled()
                });
                let is_outdated = replaced
                    .is_some_and(|it| is_later_generation(it.generation, manifest.generation));
                // An unrelated generation is another replica's, unless an earlier release chose it.
                let replaced = replaced.filter(|_| is_outdated || manifest.name_crc.is_some());
                let recorded = recorded.filter(|it| it.generation == manifest.generation);
                let newer = recorded.map(|it| it.offsets).unwrap_or_default();
                let mut evidence = Self::of_manifest(manifest, newer);
                if in_cache {
                    evidence.expected_end = evidence.expected_end.max(newer.high_watermark);
                }
                if let Some(replaced) = replaced {
                    evidence.doubt = is_outdated.then_some(Doubt::Outdated);
                    evidence.expected_end = evidence.expected_end.max(replaced.offsets.flushed);
                }
                evidence
            }
            None => Self::without_manifest(fs, dir, checkpoints, partition, in_cache)?,
        };
        if let Some(Marker { base, position, end, is_journal_lost }) = read_marker(fs, dir)? {
            evidence.doubt = is_journal_lost.then_some(Doubt::JournalLost).or(evidence.doubt);
            evidence.suspect = Some((base, position));
            evidence.expected_end = evidence.expected_end.max(end);
        }
        Ok(evidence)
    }

    /// Another program may have changed the log, so the offsets that Kelda recorded count only if
    /// the log has no records at all.
    fn without_manifest(
        fs: &dyn FileSystem,
        dir: &Path,
        checkpoints: &Checkpoints,
        partition: &TopicPartition,
        in_cache: bool,
    ) -> Result<Self, DirectoryFailed> {
        let kafka = checkpoints.get(partition).unwrap_or_default();
        let mut offsets = Offsets {
            log_start: kafka.log_start.unwrap_or_default(),
            flushed: kafka.recovery_point,
            high_watermark: kafka.high_watermark,
            first_dirty: kafka.first_dirty.unwrap_or_default(),
        };
        if let Some(own) = checkpoints.durable().get(partition).map(|it| it.offsets) {
            let segments = segment_sizes(&list(fs, dir)?);
            // One damaged checkpoint file cannot raise both values.
            let agreed = kafka.recovery_point.min(kafka.high_watermark);
            if segments.is_empty() {
                let written = if in_cache { own.high_watermark } else { Offset(0) };
                offsets = Offsets { flushed: own.flushed.max(agreed).max(written), ..own };
            } else if segments.iter().all(|(_, size)| *size == 0) {
                offsets.flushed = own.flushed.min(kafka.recovery_point).max(agreed);
                offsets.log_start = offsets.log_start.min(kafka.high_watermark);
            }
        }
        let checkpointed_start = kafka.log_start;
        Ok(Self { offsets, expected_end: offsets.flushed, checkpointed_start, ..Self::default() })
    }

    /// The offset below which records and indexes are durable.
    pub(crate) fn recovery_point(&self) -> Offset {
        match &self.manifest {
            Some(manifest) => manifest.segments.values().next_back().map_or(Offset(0), |it| it.end),
            None => self.offsets.flushed,
        }
    }

    pub(crate) fn rules(&self) -> HeaderRules {
        self.manifest.as_ref().map(|manifest| manifest.rules.clone()).unwrap_or_default()
    }

    pub(crate) fn entry(&self, base: Offset) -> Option<SegmentEntry> {
        self.manifest.as_ref()?.segments.get(&base).copied()
    }

    /// Whether a log that ends at `end` has lost records.
    pub(crate) fn is_short(&self, end: Offset) -> bool {
        end.max(self.offsets.log_start) < self.expected_end
            && !Safeguard::DamageDetection.is_disabled()
    }

    /// Whether records are missing before the first segment, if there is one.
    pub(crate) fn lacks_start(&self, first: Option<Offset>) -> bool {
        let log_start = self.offsets.log_start;
        self.is_short(log_start) && first.is_none_or(|it| self.manifest.is_some() && it > log_start)
    }

    /// Compares the base offsets and sizes of the segment files with the evidence.
    pub(crate) fn check_files(&self, dir: &Path, found: &[(Offset, u64)]) -> Result<(), Damage> {
        let log_start = self.offsets.log_start;
        let damage = |base, position, reason: String| {
            Err(Damage::new(dir.join(names::file_name(base, LOG_SUFFIX)), position, reason))
        };
        let entries = self.manifest.iter().flat_map(|manifest| &manifest.segments);
        for (base, entry) in entries.filter(|(_, entry)| entry.end > log_start && entry.size > 0) {
            match found.binary_search_by_key(base, |(base, _)| *base).map(|at| found[at].1) {
                Err(_) => return damage(*base, 0, "the segment is missing".into()),
                Ok(size) if size < u64::from(entry.size) => {
                    let reason = format!("the file ends here, but had {} bytes", entry.size);
                    return damage(*base, size, reason);
                }
                Ok(_) => {}
            }
        }
        if self.lacks_start(found.first().map(|(base, _)| *base)) {
            return damage(log_start, 0, "the segment is missing".into());
        }
        Ok(())
    }
}

/// Makes a manifest durable before the log directory records its generation. A process may have
/// crashed between the rename and the sync, and a power failure would then leave an outdated log.
pub(crate) fn sync_generation(
    fs: &dyn FileSystem,
    dir: &Path,
    generation: u64,
    recorded: Option<Recorded>,
) -> Result<(), DirectoryFailed> {
    if recorded.is_some_and(|it| it.generation == generation) {
        return Ok(());
    }
    small_files::sync_dir(fs, dir)
}

/// The entries of a directory; none if it does not exist.
pub(crate) fn list(fs: &dyn FileSystem, dir: &Path) -> Result<Vec<DirEntry>, DirectoryFailed> {
    let listed = if_present(fs.list(dir)).map_err(|cause| failed("listing of", dir, cause))?;
    Ok(listed.unwrap_or_default())
}

/// The partitions that have a directory in a log directory, except the metadata log.
pub(crate) fn current_partitions(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<BTreeSet<TopicPartition>, DirectoryFailed> {
    let dirs = list(fs, dir)?.into_iter().filter(|entry| entry.is_dir);
    Ok(dirs
        .filter_map(|entry| PartitionDirName::parse(&entry.name))
        .filter(|name| name.kind == PartitionDirKind::Current && name.topic != METADATA_TOPIC)
        .map(|name| TopicPartition { topic: name.topic.into(), partition: name.partition })
        .collect())
}

/// The base offset and size of each segment, in order.
pub(crate) fn segment_sizes(entries: &[DirEntry]) -> Vec<(Offset, u64)> {
    let files = entries.iter().filter(|entry| !entry.is_dir);
    files.filter_map(|it| Some((names::parse_file_name(&it.name, LOG_SUFFIX)?, it.size))).collect()
}

pub(crate) fn read(fs: &dyn FileSystem, path: &Path) -> Result<Option<Vec<u8>>, DirectoryFailed> {
    small_files::read_if_present(fs, path).map_err(|cause| failed("reading of", path, cause))
}

pub(crate) fn read_manifest(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Option<Manifest>, DirectoryFailed> {
    let path = dir.join(MANIFEST);
    let Some(bytes) = read(fs, &path)? else { return Ok(None) };
    let manifest = Manifest::parse(&bytes);
    if manifest.is_none() {
        tracing::warn!(path = %path.display(), "the manifest is damaged and will be rebuilt");
    }
    Ok(manifest)
}

/// The topic id of a partition directory, from its manifest or else from `partition.metadata`.
pub(crate) fn topic_id(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Option<TopicId>, DirectoryFailed> {
    let path = dir.join(names::PARTITION_METADATA);
    let warn =
        |error: &FormatError| tracing::warn!(path = %path.display(), %error, "unreadable topic id");
    Ok(read_topic_id(fs, dir)?.and_then(|id| id.inspect_err(warn).ok()))
}

/// As [`topic_id`], and silent about any failure.
pub(crate) fn intact_topic_id(fs: &dyn FileSystem, dir: &Path) -> Option<TopicId> {
    read_topic_id(fs, dir).ok()??.ok()
}

fn read_topic_id(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Option<Result<TopicId, FormatError>>, DirectoryFailed> {
    if let Some(manifest) = read(fs, &dir.join(MANIFEST))?.and_then(|it| Manifest::parse(&it)) {
        return Ok(Some(Ok(manifest.topic_id)));
    }
    let bytes = read(fs, &dir.join(names::PARTITION_METADATA))?;
    Ok(bytes.map(|bytes| partition_metadata::parse(&bytes)))
}

pub(crate) fn name_crc(dir_name: &str) -> u32 {
    crc32c(dir_name.as_bytes())
}

/// Whether the manifest was written in a directory of this name. `None` if no manifest tells.
pub(crate) fn has_own_name(
    fs: &dyn FileSystem,
    dir: &Path,
) -> Result<Option<bool>, DirectoryFailed> {
    let manifest = read(fs, &dir.join(MANIFEST))?.and_then(|it| Manifest::parse(&it));
    let name = dir.file_name().unwrap_or_default().to_string_lossy();
    Ok(manifest.and_then(|it| it.name_crc).map(|crc| crc == name_crc(&name)))
}

/// The contents of a damage marker.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Marker {
    base: Offset,
    position: u64,
    end: Offset,
    is_journal_lost: bool,
}

fn read_marker(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Marker>, DirectoryFailed> {
    let bytes = read(fs, &dir.join(DAMAGE_MARKER))?.unwrap_or_default();
    let fields = checked_line::parse(&bytes).next();
    Ok(fields.and_then(|mut it| {
        let (base, position, end) = (it.offset()?, it.take()?, it.offset()?);
        Some(Marker { base, position, end, is_journal_lost: it.take() == Some(true) })
    }))
}

/// Records damage, so that every later open verifies its segment and expects the log to reach `end`.
pub(crate) fn write_marker(
    fs: &dyn FileSystem,
    dir: &Path,
    damage: &Damage,
    end: Offset,
) -> Result<(), DirectoryFailed> {
    let base = damage.path.file_stem().and_then(|stem| names::parse_file_name(stem.to_str()?, ""));
    let (base, position) = (base.unwrap_or_default(), damage.position);
    merge_marker(fs, dir, Marker { base, position, end, is_journal_lost: false })
}

/// Records that a log reached at least `end`, and may lack records whatever its files hold.
pub(crate) fn mark_journal_lost(
    fs: &dyn FileSystem,
    dir: &Path,
    end: Offset,
) -> Result<(), DirectoryFailed> {
    let (base, position) =
        read_marker(fs, dir)?.map_or((Offset(0), 0), |it| (it.base, it.position));
    merge_marker(fs, dir, Marker { base, position, end, is_journal_lost: true })
}

fn merge_marker(fs: &dyn FileSystem, dir: &Path, mut new: Marker) -> Result<(), DirectoryFailed> {
    if let Some(earlier) = read_marker(fs, dir)? {
        new.end = new.end.max(earlier.end);
        new.is_journal_lost |= earlier.is_journal_lost;
        if new == earlier {
            return Ok(());
        }
    }
    let (path, Marker { base, position, end, is_journal_lost }) = (dir.join(DAMAGE_MARKER), new);
    let line = checked_line::encode(&format!("{base} {position} {end} {is_journal_lost}"));
    // If the partition directory is missing, the log directory's own record shows that.
    let written = if_present(small_files::replace(fs, &path, line.into_bytes()));
    written.map(drop).map_err(|cause| failed("writing of", &path, cause))
}

pub(crate) fn remove_marker(fs: &dyn FileSystem, dir: &Path) -> Result<(), DirectoryFailed> {
    let path = dir.join(DAMAGE_MARKER);
    small_files::remove_if_present(fs, &path)
        .and_then(|()| fs.sync_dir(dir))
        .map_err(|cause| failed("removal of", &path, cause))
}
