//! A plain producer that keeps writing to the input topics.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use anyhow::{Result, anyhow};

use super::topics::INPUTS;
use crate::harness::is_retriable;
use crate::wire::Client;
use crate::wire::batch::{Batch, Record, now_ms};
use crate::wire::router::{Router, success};

/// Limits each partition's rate, so that a backlog does not outgrow the applications.
const BATCH_INTERVAL: Duration = Duration::from_millis(40);
const BATCH_RECORDS: u32 = 2;
const SHARED_WORDS: u32 = 16;

/// One thread for each input partition. The threads stop when it is dropped.
pub(super) struct Feeder {
    is_stopped: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Result<()>>>,
}

impl Feeder {
    /// Each value has two words: one that begins with `label` and is never sent again, and one of a
    /// few shared words.
    pub(super) fn start(addresses: &[String], label: &str) -> Self {
        let (is_stopped, mut threads) = (Arc::<AtomicBool>::default(), Vec::new());
        for topic in INPUTS {
            for index in 0..topic.partitions {
                let (router, label) = (Router::new(addresses.to_vec()), format!("{label}-{index}"));
                let is_stopped = Arc::clone(&is_stopped);
                threads.push(thread::spawn(move || {
                    feed(&router, (topic.name, index), &label, &is_stopped)
                }));
            }
        }
        Self { is_stopped, threads }
    }

    /// Returns when no request is in flight.
    pub(super) fn stop(mut self) -> Result<()> {
        self.is_stopped.store(true, Ordering::Relaxed);
        let mut threads = self.threads.drain(..);
        threads.try_for_each(|it| it.join().map_err(|_| anyhow!("the feeder panicked"))?)
    }
}

impl Drop for Feeder {
    fn drop(&mut self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }
}

fn feed(
    router: &Router,
    (topic, index): (&str, i32),
    label: &str,
    is_stopped: &AtomicBool,
) -> Result<()> {
    let (mut leader, mut next) = (None::<Client>, 0);
    while !is_stopped.load(Ordering::Relaxed) {
        let records = (next..next + BATCH_RECORDS).map(|number| {
            let value = format!("{label}-{number} shared-{}", number % SHARED_WORDS);
            Record::keyed(label, &value).at(now_ms())
        });
        let batch = Batch::of(records.collect()).bytes();
        next += BATCH_RECORDS;
        let sent =
            leader.take().map_or_else(|| router.leader(topic, index), Ok).and_then(|mut it| {
                success("Produce", it.try_produce(9, topic, index, -1, batch)?.error_code)?;
                Ok(it)
            });
        match sent {
            Ok(client) => leader = Some(client),
            // The check takes the inputs from the log, so the batch may be present or absent.
            Err(error) if is_retriable(&error) => {}
            Err(error) => return Err(error.context(format!("failed to feed {topic}-{index}"))),
        }
        thread::sleep(BATCH_INTERVAL);
    }
    Ok(())
}
