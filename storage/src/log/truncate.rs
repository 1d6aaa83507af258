//! Truncates the files of a log. Checkpoints are lowered first, and committed records are kept in a
//! `-stray` directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use protocol_compat::ids::Offset;

use super::evidence::{self, Evidence};
use super::files::SegmentFiles;
use super::jobs;
use super::load::{self, Loaded};
use super::provenance::{self, Reads};
use super::remote_part::RemotePart;
use super::scan::{Scanner, Step};
use super::tracker::Tracker;
use super::truncation_state::Cut;
use super::verify::{Extent, Verifier};
use super::{Damage, DirectoryFailed, LogConfig, LogError, OpenArgs};
use crate::disk::{FileSystem, OpenMode};
use crate::failure::failed;
use crate::format::manifest::{Offsets, SegmentEntry};
use crate::format::names::{self, EPOCH_CHECKPOINT, LOG_SUFFIX, SNAPSHOT_SUFFIX, SWAP_SUFFIX};
use crate::format::{epoch_checkpoint, producer_snapshot};
use crate::set_aside::Reason;
use crate::{small_files, unreadable};

/// The job that truncates an open log.
pub(super) struct Truncation {
    pub(super) fs: Arc<dyn FileSystem>,
    pub(super) dir: Arc<Path>,
    pub(super) tracker: Option<Arc<Tracker>>,
    pub(super) config: LogConfig,
    pub(super) args: OpenArgs,
    pub(super) cut: Cut,
    /// The segments that have files.
    pub(super) segments: Vec<Extent>,
    /// The high watermark before the truncation.
    pub(super) high_watermark: Offset,
    /// The committed records below the offset of [`Cut::StartAt`] were not deleted elsewhere.
    pub(super) keeps_all: bool,
    /// The log start before the truncation, if it is below the local log start.
    pub(super) remote_start: Option<Offset>,
    /// What precedes the log after [`Cut::StartAt`].
    pub(super) restart: Option<Box<RemotePart>>,
}

impl Truncation {
    pub(super) fn run(self) -> Result<Loaded, DirectoryFailed> {
        let (Cut::To(offset) | Cut::StartAt(offset)) = self.cut;
        let starts_anew = matches!(self.cut, Cut::StartAt(_));
        let last = self.segments.iter().rfind(|segment| !starts_anew && segment.base < offset);
        // The snapshot at the first segment has the transactions that started in remote storage.
        let last = last.or_else(|| {
            self.segments.first().filter(|_| !starts_anew && self.remote_start.is_some())
        });
        let (kept, shortened) = last.map(|it| self.kept_part(*it, offset)).transpose()?.unzip();
        let Self {
            fs,
            dir,
            tracker,
            config,
            mut args,
            high_watermark,
            keeps_all,
            mut remote_start,
            restart,
            ..
        } = self;
        let mut stray = None;
        let first_kept = if keeps_all { args.log_start } else { offset.max(args.log_start) };
        if let Some(tracker) = &tracker
            && first_kept < high_watermark
        {
            let path = tracker.home.create_stray_dir(Reason::Replaced)?;
            tracing::error!(
                dir = %dir.display(), %offset, %high_watermark, set_aside = %path.display(),
                "truncating below the high watermark: the committed records are set aside"
            );
            tracker.count_set_aside();
            stray = Some(path);
        }
        if let (Some(tracker), Some(log_start), None) = (&tracker, remote_start, kept) {
            // A crash that leaves no segment, and so no snapshot, must leave an empty log.
            tracker.lower(Offset(0), None)?;
            let offsets = Offsets { log_start, ..Offsets::default() };
            tracker.reset(offsets, |manifest| manifest.remote_start = remote_start)?;
        }
        discard(&*fs, &dir, tracker.as_deref(), (kept, shortened.flatten()), stray.as_deref())?;
        if starts_anew {
            small_files::remove(&*fs, &dir.join(EPOCH_CHECKPOINT))?;
        }
        if kept.is_none() {
            args.log_start = offset;
            remote_start = restart.as_ref().map(|part| part.log_start).filter(|it| *it < offset);
        }
        if let Some(part) = &restart {
            write_remote_part(&*fs, &dir, part, tracker.is_none())?;
        }
        let end = kept.map_or(offset, |kept| kept.end);
        let mut evidence =
            Evidence::of_recovery_point(args.recovery_point.min(end), args.log_start);
        evidence.remote_start = remote_start;
        if let Some(tracker) = &tracker {
            let start = Offsets { log_start: args.log_start, ..Offsets::default() };
            if starts_anew {
                tracker.reset(start, |manifest| {
                    manifest.rules.epochs = restart.map(|part| part.epochs).unwrap_or_default();
                    manifest.remote_start = remote_start;
                })?;
            } else {
                tracker.lock()?.update(|manifest| {
                    manifest.offsets.log_start = start.log_start;
                    manifest.remote_start = remote_start;
                })?;
            }
            evidence = Evidence::of_manifest(tracker.read(Clone::clone), start);
        }
        let never = &AtomicBool::default();
        load::load(fs, dir, &config, args, evidence, tracker, never).map_err(|error| match error {
            LogError::Directory(error) => error,
            LogError::OldMagic { ref path, .. } => failed(
                "reading of",
                path,
                io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
            ),
        })
    }

    /// The batches of a segment that end at or before `offset`, and their manifest entry if the
    /// segment's reaches further. With that, the reload need not scan them.
    fn kept_part(
        &self,
        segment: Extent,
        offset: Offset,
    ) -> Result<(Extent, Option<SegmentEntry>), DirectoryFailed> {
        let (fs, dir) = (self.fs.clone(), self.dir.clone());
        let files = SegmentFiles::new(fs, dir, segment.base, self.tracker.clone());
        let is_whole =
            files.entry().is_some_and(|it| (it.end, it.size) == (segment.end, segment.size));
        if is_whole && self.segments.last() != Some(&segment) {
            files.defer_checks();
        }
        let find = || -> io::Result<Extent> {
            let file = files.open_log()?;
            let start = files.position_before(&*file, segment.size, offset).map_or(0, u64::from);
            let mut scanner = Scanner::headers(&*file, start, u64::from(segment.size));
            let (mut end, mut last, mut size) = (segment.base, start, start);
            while let Step::Batch(header) = scanner.step()?
                && header.last_offset() < offset
            {
                (end, last, size) = (header.next_offset(), size, scanner.position());
            }
            // A damaged header must not move the truncation point.
            Verifier::new(&*file, &files, segment, last).run_to(size + 1)?;
            Ok(Extent { end, size: u32::try_from(size).unwrap_or(u32::MAX), ..segment })
        };
        let path = files.path(LOG_SUFFIX);
        let kept = find().map_err(|cause| failed("reading of", &path, files.explain(cause)))?;
        let longer = files.entry().filter(|entry| entry.end > kept.end);
        Ok((kept, longer.and_then(|entry| files.shortened(&entry, kept))))
    }
}

/// Writes the files from which loading takes the state at the end of `part`. Durable on return.
/// Until the log starts there, loading removes the snapshot again.
fn write_remote_part(
    fs: &dyn FileSystem,
    dir: &Path,
    part: &RemotePart,
    with_epochs: bool,
) -> Result<(), DirectoryFailed> {
    let write = |name: &str, bytes| {
        let path = dir.join(name);
        small_files::replace(fs, &path, bytes).map_err(|cause| failed("writing of", &path, cause))
    };
    if with_epochs {
        write(EPOCH_CHECKPOINT, epoch_checkpoint::encode(&part.epochs).into_bytes())?;
    }
    write(&names::file_name(part.end, SNAPSHOT_SUFFIX), producer_snapshot::encode(&part.producers))
}

/// Whether a log has an intact producer snapshot at `offset`.
pub(crate) fn has_snapshot(
    fs: &dyn FileSystem,
    dir: &Path,
    offset: Offset,
) -> Result<bool, DirectoryFailed> {
    let bytes = evidence::read(fs, &dir.join(names::file_name(offset, SNAPSHOT_SUFFIX)))?;
    Ok(bytes.is_some_and(|bytes| producer_snapshot::parse(&bytes).is_ok()))
}

/// Removes everything after `kept`, the part of the last segment that stays, or moves it to `stray`.
/// A crash at any step leaves a prefix of the log.
fn discard(
    fs: &dyn FileSystem,
    dir: &Path,
    tracker: Option<&Tracker>,
    (kept, shortened): (Option<Extent>, Option<SegmentEntry>),
    stray: Option<&Path>,
) -> Result<(), DirectoryFailed> {
    let segment = |dir: &Path, base| dir.join(names::file_name(base, LOG_SUFFIX));
    if let (Some(kept), Some(stray)) = (kept, stray) {
        let from = segment(dir, kept.base);
        small_files::copy_tail(fs, &from, u64::from(kept.size), &segment(stray, kept.base))
            .map_err(|cause| failed("copying of", &from, cause))?;
    }
    let entries = evidence::list(fs, dir)?;
    if let Some(tracker) = tracker {
        tracker.lower(
            kept.map_or(Offset(0), |kept| kept.end),
            kept.map(|it| it.base).zip(shortened),
        )?;
    }
    let newest_first = evidence::segment_sizes(&entries).into_iter().rev().map(|(base, _)| base);
    let gone: Vec<Offset> =
        newest_first.filter(|base| kept.is_none_or(|kept| *base > kept.base)).collect();
    for base in &gone {
        if let Some(stray) = stray {
            let from = segment(dir, *base);
            small_files::move_file(fs, &from, &segment(stray, *base))
                .map_err(|cause| failed("renaming of", &from, cause))?;
        }
        if kept.is_some_and(|kept| kept.end == *base) {
            // The snapshot at this base stays: it has the producers at the end of the kept segment.
            // Compaction may have removed the batches from which a replay would learn the producers.
            jobs::mark_files_deleted(fs, dir, &[*base], &jobs::OWN_SUFFIXES)?;
        } else {
            jobs::mark_deleted(fs, dir, &[*base])?;
        }
    }
    if let Some(kept) = kept {
        let path = segment(dir, kept.base);
        let cut = || {
            let file = fs.open(&path, OpenMode::ReadWrite)?;
            file.set_len(u64::from(kept.size))?;
            file.sync_data()
        };
        cut().map_err(|cause| failed("truncation of", &path, cause))?;
    }
    for entry in entries {
        let snapshot = names::parse_file_name(&entry.name, SNAPSHOT_SUFFIX);
        if snapshot.is_some_and(|offset| kept.is_none_or(|kept| offset > kept.end)) {
            small_files::remove(fs, &dir.join(entry.name))?;
        }
    }
    jobs::remove_deleted(fs, dir, &gone)?;
    small_files::sync_dir(fs, dir)
}

/// The start of a damaged log, from which a follower can resume fetching. Only its last segments are
/// verified here: the others are verified before they are served, as after any start.
#[derive(Debug)]
pub(crate) struct Prefix {
    kept: Extent,
    size_bytes: u64,
    /// No bytes follow the prefix.
    is_everything: bool,
}

/// How many of the first segments are sealed, match the manifest, and are not suspected.
fn trusted_segments(evidence: &Evidence, segments: &[(Offset, u64)]) -> usize {
    if evidence.suspect.is_none() {
        // The damage could be anywhere.
        return 0;
    }
    // The marker of a lost journal names the first position of the log, if it knows of no damage.
    let suspect = evidence.suspect.filter(|it| evidence.doubt.is_none() || *it != (Offset(0), 0));
    let is_trusted = |&((base, size), (next, _)): &((Offset, u64), (Offset, u64))| {
        suspect.is_none_or(|(suspect, _)| base < suspect)
            && evidence.entry(base).is_some_and(|it| (it.end, u64::from(it.size)) == (next, size))
    };
    let has_start = !evidence.lacks_start(segments.first().map(|(base, _)| *base));
    let pairs = segments.iter().copied().zip(segments.iter().copied().skip(1));
    pairs.take_while(|pair| has_start && is_trusted(pair)).count()
}

impl Prefix {
    /// `None` if the follower has to fetch the whole log.
    pub(crate) fn find(
        tracker: &Arc<Tracker>,
        evidence: &Evidence,
        stop: &AtomicBool,
    ) -> Result<Option<Self>, DirectoryFailed> {
        let (fs, dir): (_, Arc<Path>) = (&tracker.home.fs, tracker.home.dir.as_path().into());
        let entries = evidence::list(&**fs, &dir)?;
        let segments = evidence::segment_sizes(&entries);
        let (rules, log_start) = (evidence.rules(), evidence.offsets.log_start);
        // An outdated segment has valid checksums, so the scan below would keep it.
        let outdated = match provenance::outdated(&**fs, &dir, evidence, &segments, Reads::Suspect)
        {
            Err(error) if error.damage().is_some() => return Ok(None),
            outdated => outdated?,
        };
        if evidence.manifest.is_none()
            || !outdated.is_empty()
            || entries.iter().any(|it| it.name.ends_with(SWAP_SUFFIX))
        {
            return Ok(None);
        }
        if evidence.remote_start.is_some() && !has_snapshot(&**fs, &dir, log_start)? {
            return Ok(None);
        }
        let missing = evidence.check_files(&dir, &segments).err().map(|damage| damage.path);
        let trusted = &segments[..trusted_segments(evidence, &segments)];
        let mut kept_bytes = trusted.iter().map(|(_, size)| size).sum::<u64>();
        let mut kept = trusted.last().and_then(|(base, _)| {
            evidence.entry(*base).map(|it| Extent { base: *base, end: it.end, size: it.size })
        });
        for (at, (base, size)) in segments.iter().copied().enumerate().skip(trusted.len()) {
            let files = SegmentFiles::new(fs.clone(), dir.clone(), base, Some(tracker.clone()));
            let path = files.path(LOG_SUFFIX);
            if missing.as_ref().is_some_and(|missing| *missing < path) {
                break;
            }
            let end = segments.get(at + 1).map_or(Offset(i64::MAX), |(next, _)| *next);
            let extent = Extent { base, end, size: u32::try_from(size).unwrap_or(u32::MAX) };
            let mut verify = || -> io::Result<()> {
                let file = fs.open_uncached(&path)?;
                let mut verifier = Verifier::new(&*file, &files, extent, 0);
                while let Some(header) = verifier.next_batch()? {
                    let size = u32::try_from(verifier.position()).unwrap_or(u32::MAX);
                    kept = Some(Extent { base, end: header.next_offset(), size });
                    kept_bytes += header.batch_size() as u64;
                    if stop.load(Ordering::Relaxed) {
                        return Err(io::ErrorKind::Interrupted.into());
                    }
                }
                Ok(())
            };
            match verify().map_err(|cause| unreadable::classify(&**fs, &path, cause)) {
                Ok(()) => {}
                Err(error) if Damage::of(&error).is_some() => break,
                Err(cause) => return Err(failed("reading of", &path, cause)),
            }
        }
        let is_everything = kept_bytes == segments.iter().map(|(_, size)| size).sum::<u64>();
        // Within the compacted part, the leader may have dropped tombstones for keys in the prefix.
        let kept = kept.filter(|kept| kept.end > log_start.max(rules.contiguous_from));
        Ok(kept.map(|kept| Self { kept, size_bytes: kept_bytes, is_everything }))
    }

    pub(crate) fn end(&self) -> Offset {
        self.kept.end
    }

    pub(crate) fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Truncates the log to the prefix. Returns the directory that holds the rest, if there is any.
    pub(crate) fn keep(
        self,
        tracker: &Tracker,
        sets_aside: bool,
    ) -> Result<Option<PathBuf>, DirectoryFailed> {
        let (fs, dir) = (&*tracker.home.fs, &tracker.home.dir);
        let stray = (sets_aside && !self.is_everything)
            .then(|| tracker.home.create_stray_dir(Reason::Truncated))
            .transpose()?;
        discard(fs, dir, Some(tracker), (Some(self.kept), None), stray.as_deref())?;
        evidence::remove_marker(fs, dir)?;
        Ok(stray)
    }
}
