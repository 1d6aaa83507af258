//! The loop of `kelda consume` and `kafka-console-consumer`: fetch, print, and commit for a group.
//!
//! A position passes a record only once standard output has accepted it.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, StdoutLock, Write};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant};

use kelda_client::admin::Committed;
use kelda_client::consumer::{Found, Position, Reader};
use kelda_client::error::CliError;
use tokio::signal::unix::{SignalKind, signal};

use super::subscription::Subscription;
use crate::gaps::Gaps;
use crate::group::Membership;

/// How long one round of Fetch requests waits for records.
const WAIT: Duration = Duration::from_millis(500);
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);
/// The time for the last commit after a signal.
const GRACE: Duration = Duration::from_secs(5);

/// Standard output, which remembers that its reader has left.
pub(crate) struct Stdout {
    lock: StdoutLock<'static>,
    failure: Option<io::ErrorKind>,
}

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.lock.write_all(bytes).inspect_err(|error| self.failure = Some(error.kind()))?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.lock.flush().inspect_err(|error| self.failure = Some(error.kind()))
    }
}

type Output = BufWriter<Stdout>;
type Seek<'a> = dyn FnMut(&mut Reader, i32, Option<i64>) -> Result<Position, CliError> + 'a;
type Print<'a> = dyn FnMut(&mut Output, &str, &Found<'_>) -> Result<bool, CliError> + 'a;

pub(crate) struct Limits {
    /// The loop ends after this many records.
    pub(crate) records: Option<u64>,
    /// The loop ends after this time without a record.
    pub(crate) idle: Option<Duration>,
    /// Whether the loop ends when every position has reached its end.
    pub(crate) exits_at_end: bool,
    /// The time between searches for new topics and partitions.
    pub(crate) metadata_age: Duration,
    /// Whether a member of a group commits its positions.
    pub(crate) commits: bool,
}

pub(crate) struct PollLoop<'a> {
    limits: Limits,
    gaps: &'a Gaps,
    seek: Box<Seek<'a>>,
    print: Box<Print<'a>>,
    out: Output,
    pub(crate) printed: u64,
    /// The printed and the skipped records.
    consumed: u64,
    /// Whether the coordinator rejected the latest commit.
    is_uncommitted: bool,
    /// Whether a heartbeat failed during a poll.
    must_join: Arc<AtomicBool>,
    /// The signal that ends the loop, or 0.
    signal: Arc<AtomicI32>,
}

pub(crate) fn write_failed(error: io::Error) -> CliError {
    CliError::Failed(format!("standard output: {error}"))
}

impl<'a> PollLoop<'a> {
    /// `seek` returns the first position in a partition, given the group's committed offset.
    /// `print` writes a record of the named topic, or returns false to skip it.
    pub(crate) fn new(
        limits: Limits,
        gaps: &'a Gaps,
        seek: impl FnMut(&mut Reader, i32, Option<i64>) -> Result<Position, CliError> + 'a,
        print: impl FnMut(&mut Output, &str, &Found<'_>) -> Result<bool, CliError> + 'a,
    ) -> Self {
        let out = BufWriter::new(Stdout { lock: io::stdout().lock(), failure: None });
        let (seek, print) = (Box::new(seek), Box::new(print));
        Self {
            limits,
            gaps,
            seek,
            print,
            out,
            printed: 0,
            consumed: 0,
            is_uncommitted: false,
            must_join: Arc::default(),
            signal: Arc::default(),
        }
    }

    /// Makes SIGINT and SIGTERM end the loop instead of the process.
    pub(crate) fn stop_on_signal(&mut self) {
        self.signal = signal_to_end();
    }

    /// Exits after a signal, and fails if the last commit was rejected.
    pub(crate) fn finish(&self) -> Result<(), CliError> {
        if let signal @ 1.. = self.signal.load(Ordering::Relaxed) {
            std::process::exit(128 + signal);
        }
        if self.is_uncommitted { Err(CliError::Said) } else { Ok(()) }
    }

    /// Whether the reader of standard output has left, as after `| head`.
    pub(crate) fn is_closed(&self) -> bool {
        self.out.get_ref().failure == Some(io::ErrorKind::BrokenPipe)
    }

    /// Runs until a limit or an error. In both cases, a member commits and leaves its group.
    pub(crate) fn run(
        &mut self,
        reading: &mut Subscription,
        mut member: Option<Membership>,
    ) -> Result<(), CliError> {
        let ended = self.read(reading, member.as_mut());
        let left = member.map_or(Ok(()), |mut member| {
            self.commit(&mut member, &reading.readers)?;
            member.leave()
        });
        ended.and(left)
    }

    fn has_enough(&self) -> bool {
        self.limits.records == Some(self.printed) || self.signal.load(Ordering::Relaxed) != 0
    }

    fn must_pause(&self) -> bool {
        self.has_enough() || self.must_join.load(Ordering::Relaxed)
    }

    fn read(
        &mut self,
        reading: &mut Subscription,
        mut member: Option<&mut Membership>,
    ) -> Result<(), CliError> {
        let now = Instant::now();
        let (mut heard, mut committed, mut looked) = (now, now, now);
        let (mut is_fresh, mut wait) = (true, WAIT);
        while !self.has_enough() {
            if looked.elapsed() >= self.limits.metadata_age {
                reading.look()?;
                (is_fresh, looked) = (true, Instant::now());
            }
            if let Some(member) = &mut member {
                if self.must_join.swap(false, Ordering::Relaxed)
                    || member.beat()?
                    || (is_fresh && member.is_outdated(&reading.topics())?)
                {
                    self.commit(member, &reading.readers)?;
                    self.join(member, reading)?;
                    heard = Instant::now();
                }
                if committed.elapsed() >= COMMIT_INTERVAL {
                    self.commit(member, &reading.readers)?;
                    committed = Instant::now();
                }
            } else if is_fresh {
                self.assign(reading)?;
            }
            is_fresh = false;
            let left = self.limits.idle.map(|idle| idle.saturating_sub(heard.elapsed()));
            let is_at_end =
                self.limits.exits_at_end && !reading.readers.iter().any(Reader::has_more);
            if left == Some(Duration::ZERO) || is_at_end {
                break;
            }
            let before = self.consumed;
            let must_join = Arc::clone(&self.must_join);
            with_heartbeats(member.as_deref_mut(), &must_join, || {
                self.poll(reading, left.unwrap_or(wait).min(wait))
            })?;
            let is_busy = self.consumed > before;
            if is_busy {
                heard = Instant::now();
            }
            // Idle topics must not delay a busy one.
            wait = if is_busy && reading.readers.len() > 1 { Duration::ZERO } else { WAIT };
        }
        Ok(())
    }

    /// Fetches from each topic once. The topics share `wait`.
    fn poll(&mut self, reading: &mut Subscription, wait: Duration) -> Result<(), CliError> {
        let may_return = reading.creates || reading.include.is_some();
        let active: Vec<_> = reading.readers.iter_mut().filter(|it| it.has_more()).collect();
        let Some(share) = wait.checked_div(u32::try_from(active.len()).unwrap_or(u32::MAX)) else {
            std::thread::sleep(wait);
            return Ok(());
        };
        for reader in active {
            if self.must_pause() {
                break;
            }
            match self.poll_topic(reader, share) {
                // The next search finds the deleted topic if it is created again.
                Err(CliError::NotFound(_)) if may_return => {
                    if self.limits.exits_at_end {
                        let topic = reader.topic();
                        self.gaps.report(&format!(
                            "topic {topic} was deleted before all of it was read"
                        ));
                    }
                    reader.positions.clear();
                }
                polled => polled?,
            }
        }
        Ok(())
    }

    fn poll_topic(&mut self, reader: &mut Reader, wait: Duration) -> Result<(), CliError> {
        let (topic, before) = (reader.topic().to_owned(), reader.positions.clone());
        let mut unprinted = None;
        let polled = reader.poll(wait, &mut |found: &Found<'_>| {
            let is_printed = (self.print)(&mut self.out, &topic, found)
                .inspect_err(|_| unprinted = Some((found.partition, found.record.offset.0)))?;
            self.printed += u64::from(is_printed);
            self.consumed += 1;
            Ok(if self.must_pause() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        let flushed = self.out.flush().map_err(write_failed);
        reader.resets().iter().for_each(|it| self.gaps.report(it));
        for (partition, earlier) in before {
            // The reader drops finished partitions, and skips the rest of a batch after the end.
            let position = reader.positions.entry(partition).or_insert(earlier);
            position.next = position.next.min(position.end.unwrap_or(i64::MAX));
            if self.out.get_ref().failure.is_some() {
                *position = earlier;
            } else if let Some((_, offset)) = unprinted.filter(|it| it.0 == partition) {
                (position.next, position.epoch) = (offset, None);
            }
        }
        polled.and(flushed)
    }

    fn commit(&mut self, member: &mut Membership, readers: &[Reader]) -> Result<(), CliError> {
        let mut offsets = BTreeMap::new();
        for reader in readers {
            for (index, position) in &reader.positions {
                let committed = Committed { offset: position.next, epoch: position.epoch };
                offsets.insert((reader.topic().to_owned(), *index), committed);
            }
        }
        if self.limits.commits && !offsets.is_empty() {
            self.is_uncommitted = !member.commit(&offsets)?;
        }
        Ok(())
    }

    /// Without a group, starts the partitions that have no position yet.
    fn assign(&mut self, reading: &mut Subscription) -> Result<(), CliError> {
        for reader in &mut reading.readers {
            for partition in 0..reader.partition_count() {
                let is_wanted =
                    reading.partitions.is_empty() || reading.partitions.contains(&partition);
                if is_wanted && !reader.positions.contains_key(&partition) {
                    let position = (self.seek)(reader, partition, None)?;
                    reader.positions.insert(partition, position);
                }
            }
        }
        Ok(())
    }

    /// Joins the group, and starts the assigned partitions at their committed offsets.
    fn join(
        &mut self,
        member: &mut Membership,
        reading: &mut Subscription,
    ) -> Result<(), CliError> {
        reading.readers.iter_mut().for_each(|reader| reader.positions.clear());
        let assigned = member.join(reading.topics())?;
        let committed = member.committed()?;
        // The group's leader may have seen partitions that this member has not.
        reading.look()?;
        for reader in &mut reading.readers {
            let topic = reader.topic().to_owned();
            for place in assigned.iter().filter(|(name, _)| *name == topic) {
                let position = (self.seek)(reader, place.1, committed.get(place).copied())?;
                reader.positions.insert(place.1, position);
            }
        }
        Ok(())
    }
}

/// Keeps a member in its group during `work`, which may block on a slow pipe or on the registry.
fn with_heartbeats<T>(
    member: Option<&mut Membership>,
    must_join: &AtomicBool,
    work: impl FnOnce() -> T,
) -> T {
    let Some(member) = member else { return work() };
    std::thread::scope(|scope| {
        let (_working, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(WAIT) == Err(RecvTimeoutError::Timeout) {
                must_join.fetch_or(member.beat().unwrap_or(true), Ordering::Relaxed);
            }
        });
        work()
    })
}

/// Becomes the signal that tells the process to end. Where it has not soon, it ends all the same.
fn signal_to_end() -> Arc<AtomicI32> {
    let told = Arc::new(AtomicI32::new(0));
    let tell = told.clone();
    std::thread::spawn(move || {
        if let Ok(signal) = wait_for_signal() {
            tell.store(signal, Ordering::Relaxed);
            std::thread::sleep(GRACE);
            std::process::exit(128 + signal);
        }
    });
    told
}

fn wait_for_signal() -> io::Result<i32> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    runtime.block_on(async {
        let (interrupt, terminate) = (SignalKind::interrupt(), SignalKind::terminate());
        let (mut interrupted, mut terminated) = (signal(interrupt)?, signal(terminate)?);
        Ok(tokio::select! {
            _ = interrupted.recv() => interrupt.as_raw_value(),
            _ = terminated.recv() => terminate.as_raw_value(),
        })
    })
}
