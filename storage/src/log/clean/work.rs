//! The reading and writing of a cleaning, on a thread of low priority: first the keys of the dirty part, then each group of
//! segments.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use protocol_compat::batch::{BatchHeader, KeyedRecords};
use protocol_compat::ids::{Offset, Timestamp};

use super::filter::{Filter, Scratch, Skipped, Verdict, plain_records};
use super::keys::{KeyHash, KeyMap};
use super::output::{self, Cleaned, Output};
use super::transactions::Transactions;
use super::trim::Trim;
use super::{CleaningOutcome, CleaningReport};
use crate::disk::FileRef;
use crate::failure::{cannot_grow, failed};
use crate::format::names::LOG_SUFFIX;
use crate::format::offset_index;
use crate::format::txn_index::AbortedTxn;
use crate::log::files::{IndexKind, SegmentFiles};
use crate::log::producers::LastBatches;
use crate::log::verify::{Extent, Verifier};
use crate::log::{Damage, DirectoryFailed};

/// Holds a cleaning to a rate.
pub trait Pace: std::fmt::Debug + Send + Sync {
    /// So many bytes were read or written. May wait, but not on once `stop` is set.
    fn took(&self, bytes: u64, stop: &AtomicBool);

    /// The output is synced whenever this much of it is not, so that it reaches the disk at the pace.
    fn unsynced_bytes_max(&self) -> u64 {
        u64::MAX
    }

    /// Reserves disk space for a write. Without it, the segment stays as it is for now.
    fn reserve(&self, _bytes: u64) -> bool {
        true
    }

    /// Returns reserved space whose file was removed.
    fn release(&self, _bytes: u64) {}

    /// The most that [`Pace::reserve`] would grant now. No larger group of segments becomes one.
    fn room(&self) -> u64 {
        u64::MAX
    }
}

/// How a log is to be cleaned.
#[derive(Clone, Debug)]
pub struct CleaningOrder {
    /// The wall clock.
    pub now: Timestamp,
    /// Most memory for the map of keys (`log.cleaner.dedupe.buffer.size` for one thread). Bytes; the first
    /// batch may take more.
    pub map_bytes: usize,
    /// The part of it that may be used (`log.cleaner.io.buffer.load.factor`).
    pub map_load: f64,
    /// What is read and written at a time (`log.cleaner.io.buffer.size` for one thread). Bytes; larger batches take more.
    pub buffer_bytes: usize,
    /// Nobody else's knowledge: keys are hashed with it.
    pub secret: u128,
    /// Holds it to a rate (`log.cleaner.io.max.bytes.per.second`).
    pub pace: Arc<dyn Pace>,
}

/// Why a cleaning ended before its end.
#[derive(Debug)]
pub(in crate::log) enum Halt {
    /// It was told to.
    Stopped,
    /// There is no descriptor now.
    Later(String),
    /// The output does not fit on the disk.
    NoSpace(String),
    /// The log holds what cannot be cleaned.
    Uncleanable(String),
    /// The disk failed.
    Disk(DirectoryFailed),
}

impl Halt {
    /// Damage fails a log that belongs to a log directory, so that the broker repairs the replica.
    fn of_reading(files: &SegmentFiles, cause: io::Error) -> Self {
        let cause = files.explain(cause);
        match Damage::of(&cause) {
            Some(damage) if files.tracker.is_some() => Self::Disk(damage.clone().into()),
            _ => Self::of("reading of", &files.path(LOG_SUFFIX), cause),
        }
    }

    pub(super) fn of(what: impl Display, path: &Path, cause: io::Error) -> Self {
        let is_bad_data = cause.kind() == io::ErrorKind::InvalidData;
        let is_full = cannot_grow(&cause);
        let error = failed(what, path, cause);
        if is_full {
            Self::NoSpace(error.to_string())
        } else if error.is_shortage() {
            Self::Later(error.to_string())
        } else if is_bad_data {
            Self::Uncleanable(error.to_string())
        } else {
            Self::Disk(error)
        }
    }
}

/// What a job of a cleaning gave.
#[derive(Debug)]
pub(in crate::log) enum Cleaner {
    /// The keys are known.
    Mapped(Box<Filter>),
    /// A group was cleaned; `None` when it is as it was.
    Group(Option<Box<Cleaned>>, Rest),
    /// The segments of the group are replaced.
    Replaced,
    /// It ended early.
    Ended(CleaningOutcome),
}

/// What comes after a group.
#[derive(Debug)]
pub(in crate::log) enum Rest {
    More(Box<Filter>),
    Done {
        report: Box<CleaningReport>,
        is_prefix_dirty: bool,
        skipped: Option<Skipped>,
        first_horizon: Option<Timestamp>,
    },
}

/// Counts bytes, keeps the pace, and notices when to stop.
#[derive(Debug)]
pub(super) struct Meter {
    pace: Arc<dyn Pace>,
    stop: Arc<AtomicBool>,
    step: u64,
    /// Not told to the pace yet.
    untold: u64,
    read_bytes: u64,
    written_bytes: u64,
    reserved_bytes: u64,
}

impl Meter {
    fn new(order: &CleaningOrder, stop: Arc<AtomicBool>) -> Self {
        let step = order.buffer_bytes as u64;
        let pace = Arc::clone(&order.pace);
        Self { pace, stop, step, untold: 0, read_bytes: 0, written_bytes: 0, reserved_bytes: 0 }
    }

    fn read(&mut self, bytes: u64) -> Result<(), Halt> {
        self.read_bytes += bytes;
        self.count(bytes)
    }

    pub(super) fn reserve(&mut self, bytes: u64) -> Result<(), Halt> {
        if self.pace.reserve(bytes) {
            self.reserved_bytes += bytes;
            return Ok(());
        }
        Err(Halt::NoSpace("the output would use the space that other partitions need".to_owned()))
    }

    pub(super) fn is_sync_due(&self, unsynced_bytes: u64) -> bool {
        unsynced_bytes >= self.pace.unsynced_bytes_max()
    }

    pub(super) fn wrote(&mut self, bytes: u64) -> Result<(), Halt> {
        self.written_bytes += bytes;
        self.count(bytes)
    }

    fn count(&mut self, bytes: u64) -> Result<(), Halt> {
        self.untold += bytes;
        if self.untold >= self.step {
            self.pace.took(std::mem::take(&mut self.untold), &self.stop);
        }
        if self.stop.load(Ordering::Relaxed) { Err(Halt::Stopped) } else { Ok(()) }
    }
}

/// A segment to be read.
#[derive(Clone, Debug)]
pub(in crate::log) struct Source {
    pub(in crate::log) files: Arc<SegmentFiles>,
    pub(in crate::log) end: Offset,
    pub(in crate::log) size: u32,
}

impl Source {
    /// Opens all that readers may still ask of it, before its files get other names.
    pub(in crate::log) fn pin(&self) -> Result<(), DirectoryFailed> {
        self.files.pin().map_err(|cause| {
            failed("opening of", &self.files.path(LOG_SUFFIX), self.files.explain(cause))
        })
    }

    fn log(&self) -> Result<FileRef, Halt> {
        let log = self.files.open_log();
        log.map_err(|cause| Halt::of_reading(&self.files, cause))
    }

    /// Where to begin for `offset`: the batch of the last index entry before it.
    fn start(&self, offset: Offset) -> Result<u64, Halt> {
        if offset <= self.files.base {
            return Ok(0);
        }
        let bytes = self.files.read_index(IndexKind::Offset);
        let bytes = bytes.map_err(|cause| Halt::of_reading(&self.files, cause))?;
        let points = offset_index::parse_rising(&bytes);
        let relative = u32::try_from(offset.0 - self.files.base.0).unwrap_or(u32::MAX);
        let after = points.partition_point(|point| point.relative_offset < relative);
        Ok(after.checked_sub(1).map_or(0, |at| u64::from(points[at].position)))
    }

    /// Shows each batch from `position` on to `visit`, until it is `false`. Checksums are right.
    fn each_batch(
        &self,
        position: u64,
        buffer_bytes: usize,
        meter: &mut Meter,
        mut visit: impl FnMut(&BatchHeader, &[u8], &mut Meter) -> Result<bool, Halt>,
    ) -> Result<bool, Halt> {
        let log = self.log()?;
        let extent = Extent { base: self.files.base, end: self.end, size: self.size };
        let mut verifier =
            Verifier::new(&*log, &self.files, extent, position).with_window(buffer_bytes);
        let halt = |cause| Halt::of_reading(&self.files, cause);
        while let Some(header) = verifier.next_batch().map_err(halt)? {
            meter.read(header.batch_size() as u64)?;
            if !visit(&header, verifier.bytes(), meter)? {
                return verifier.finish().map(|_| false).map_err(halt);
            }
        }
        Ok(true)
    }
}

/// Where aborted transactions of a segment are told.
#[derive(Debug)]
pub(in crate::log) enum AbortedIn {
    File(Arc<SegmentFiles>),
    Memory(Vec<AbortedTxn>),
}

/// The first job: finds the newest offset of each key in the dirty part.
#[derive(Debug)]
pub(in crate::log) struct Mapping {
    pub(in crate::log) order: CleaningOrder,
    pub(in crate::log) stop: Arc<AtomicBool>,
    /// The segments of the dirty part.
    pub(in crate::log) sources: Vec<Source>,
    /// Of all segments.
    pub(in crate::log) aborted: Vec<AbortedIn>,
    pub(in crate::log) from: Offset,
    pub(in crate::log) upto: Offset,
    pub(in crate::log) delete_retention_ms: i64,
    pub(in crate::log) expiry_time: Option<Timestamp>,
    pub(in crate::log) epoch_changes: Vec<Offset>,
    /// The first segment, if the cleaning is to trim it. The dirty part is empty then.
    pub(in crate::log) trim: Option<(Trim, Source)>,
}

impl Mapping {
    /// Whether the last records below the log start have expired.
    fn trims_expired_records(&self) -> Result<bool, Halt> {
        let Some((Trim { start, expired_before: Some(time) }, source)) = &self.trim else {
            return Ok(false);
        };
        let (mut meter, mut newest) = (Meter::new(&self.order, Arc::clone(&self.stop)), None);
        source.each_batch(
            source.start(*start)?,
            self.order.buffer_bytes,
            &mut meter,
            |it, _, _| {
                newest = newest.max((it.base_offset < *start).then_some(it.max_timestamp));
                Ok(it.next_offset() < *start)
            },
        )?;
        Ok(newest.is_some_and(|newest| (0..time.0).contains(&newest.0)))
    }

    pub(super) fn run(self) -> Result<Cleaner, Halt> {
        if self.trims_expired_records()? {
            return Ok(Cleaner::Ended(CleaningOutcome::Done(Box::default())));
        }
        let Self { order, from, upto, .. } = &self;
        let mut aborted = Vec::new();
        for part in &self.aborted {
            match part {
                AbortedIn::Memory(list) => aborted.extend_from_slice(list),
                AbortedIn::File(files) => {
                    let list = files.read_aborted();
                    let list = list.map_err(|cause| Halt::of_reading(files, cause))?;
                    aborted.extend_from_slice(&list);
                }
            }
        }
        // Those that ended before the dirty part have no batches in it.
        let later = aborted.iter().copied().filter(|aborted| aborted.last_offset >= *from);
        let mut transactions = Transactions::new(later.collect());
        let mut keys = KeyMap::new(*from, *upto, order.map_bytes, order.map_load, order.secret);
        let mut mapped_to = *from;
        let mut meter = Meter::new(order, Arc::clone(&self.stop));
        let mut hashes = Vec::new();
        for source in &self.sources {
            let start = source.start(*from)?;
            let is_whole =
                source.each_batch(start, order.buffer_bytes, &mut meter, |header, batch, _| {
                    let unreadable = |error: &dyn Display| {
                        let path = source.files.path(LOG_SUFFIX);
                        let at = header.base_offset;
                        Halt::Uncleanable(format!("{}: offset {at}: {error}", path.display()))
                    };
                    // Offsets before it are nobody's.
                    mapped_to = mapped_to.max(header.base_offset);
                    let skips = if header.attributes.is_control() {
                        transactions.marker(header, batch).map_err(|error| unreadable(&error))?;
                        true
                    } else {
                        transactions.data(header)
                    };
                    if !skips && header.last_offset() >= *from {
                        hash_keys(&keys, header, batch, *from, &mut hashes)
                            .map_err(|error| unreadable(&error))?;
                        keys.fit_first_batch(hashes.len());
                        for (hash, offset) in hashes.drain(..) {
                            if !keys.put(hash, offset) {
                                return Ok(false);
                            }
                        }
                    }
                    mapped_to = mapped_to.max(header.next_offset());
                    Ok(true)
                })?;
            if !is_whole {
                break;
            }
            mapped_to = mapped_to.max(source.end);
        }
        let report = CleaningReport {
            upto: mapped_to,
            keys: keys.len(),
            map_utilization: keys.utilization(),
            mapped_bytes: meter.read_bytes,
            ..CleaningReport::default()
        };
        Ok(Cleaner::Mapped(Box::new(Filter {
            keys,
            mapped_to,
            from: *from,
            is_prefix_dirty: false,
            skipped: None,
            upto: *upto,
            epoch_changes: self.epoch_changes.clone(),
            transactions: Transactions::new(aborted),
            now: order.now,
            delete_retention_ms: self.delete_retention_ms,
            expiry_time: self.expiry_time,
            removed_deletes_end: None,
            first_horizon: None,
            trims_below: self.trim.as_ref().map(|(trim, _)| trim.start),
            report,
            scratch: Scratch::default(),
        })))
    }
}

/// The hashes of a batch's keys with their offsets: all before the map is asked for any, so that its answers, which come from
/// far away in memory, are waited for together.
fn hash_keys(
    keys: &KeyMap,
    header: &BatchHeader,
    batch: &[u8],
    from: Offset,
    hashes: &mut Vec<(KeyHash, Offset)>,
) -> Result<(), String> {
    hashes.clear();
    let body = plain_records(header, batch)?;
    for record in KeyedRecords::new(header, &body) {
        let record = record.map_err(|error| error.to_string())?;
        let offset = Offset(header.base_offset.0 + i64::from(record.offset_delta));
        if let Some(key) = record.key.filter(|_| offset >= from) {
            hashes.push((keys.hash(key), offset));
        }
    }
    Ok(())
}

/// The job for a group of segments: writes the one that takes their place.
#[derive(Debug)]
pub(in crate::log) struct Cleaning {
    pub(in crate::log) order: CleaningOrder,
    pub(in crate::log) stop: Arc<AtomicBool>,
    pub(in crate::log) sources: Vec<Source>,
    pub(in crate::log) producers: LastBatches,
    pub(in crate::log) index_interval_bytes: u32,
    /// What an earlier cleaning has found that the output needs. Without that room, it only counts.
    pub(in crate::log) needed_bytes: u64,
    /// Whether no other group comes after it.
    pub(in crate::log) is_last: bool,
}

impl Cleaning {
    pub(super) fn run(self, mut filter: Box<Filter>) -> Result<Cleaner, Halt> {
        let mut meter = Meter::new(&self.order, Arc::clone(&self.stop));
        let result = self.write(&mut filter, &mut meter);
        if result.is_err() {
            self.remove_output(&mut meter)?;
        }
        let removed_deletes_end = filter.removed_deletes_end.take();
        let cleaned = result?.map(|cleaned| Cleaned { removed_deletes_end, ..cleaned });
        filter.report.read_bytes += meter.read_bytes;
        filter.report.written_bytes += meter.written_bytes;
        // Here, and not on a core: the memory of the map takes a while to be given back.
        let rest = if self.is_last {
            let Filter { report, is_prefix_dirty, skipped, first_horizon, .. } = *filter;
            Rest::Done { report: Box::new(report), is_prefix_dirty, skipped, first_horizon }
        } else {
            Rest::More(filter)
        };
        Ok(Cleaner::Group(cleaned.map(Box::new), rest))
    }

    /// Call before anything else is put in place: a start takes what is left over for undecided.
    fn remove_output(&self, meter: &mut Meter) -> Result<(), Halt> {
        self.sources.first().map_or(Ok(()), |first| output::remove(&first.files))?;
        meter.pace.release(std::mem::take(&mut meter.reserved_bytes));
        Ok(())
    }

    /// Returns `None` if the group stays as it is. If its output does not fit, the filter still sees
    /// all of its batches, so that the later groups can be cleaned.
    fn write(&self, filter: &mut Filter, meter: &mut Meter) -> Result<Option<Cleaned>, Halt> {
        let [first, others @ ..] = &self.sources[..] else { return Ok(None) };
        let only = if others.is_empty() { Some(first.log()?) } else { None };
        let buffer_bytes = self.order.buffer_bytes;
        let mut output = match self.needed_bytes {
            needed if needed > meter.pace.room() => Err(format!("a segment needs {needed} bytes")),
            _ => Ok(Output::new(&first.files, only, self.index_interval_bytes, buffer_bytes)),
        };
        let (mut dropped, mut kept_bytes) = (Vec::new(), 0);
        for source in &self.sources {
            source.each_batch(0, buffer_bytes, meter, |header, batch, meter| {
                dropped.clear();
                let buffer = output.as_mut().map_or(&mut dropped, Output::buffer);
                let start = buffer.len();
                let verdict =
                    filter.judge(header, batch, &self.producers, buffer).map_err(|error| {
                        let path = source.files.path(LOG_SUFFIX);
                        let at = header.base_offset;
                        Halt::Uncleanable(format!("{}: offset {at}: {error}", path.display()))
                    })?;
                let is_same = matches!(verdict, Verdict::Same);
                kept_bytes += if is_same { batch.len() } else { buffer.len() - start } as u64;
                let added = output.as_mut().map_or(Ok(()), |output| match verdict {
                    Verdict::Same => output.same(header, batch, meter),
                    Verdict::New => output.new_batch(start, meter),
                    Verdict::Gone => output.gone(meter),
                });
                if let Err(Halt::NoSpace(why)) = added {
                    output = Err(why);
                    return self.remove_output(meter).map(|()| true);
                }
                added.map(|()| true)
            })?;
        }
        let aborted = std::mem::take(&mut filter.scratch.aborted);
        match output.map_err(Halt::NoSpace).and_then(|output| output.finish(aborted, meter)) {
            Err(Halt::NoSpace(why)) => {
                let skipped = filter.skipped.get_or_insert_default();
                skipped.why = why;
                skipped
                    .needed_bytes
                    .extend(others.is_empty().then_some((first.files.base, kept_bytes)));
                self.remove_output(meter).map(|()| None)
            }
            finished => finished,
        }
    }
}
