//! The I/O of one round, on a thread of its own: requests to the source's registry, and writes to this one.

use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use kelda_client::properties::Properties;
use kelda_client::registry::{self, Http};
use kelda_schema::State;
use kelda_schema::copy::{Changes, Depth, Options, RESPONSE_BYTES_MAX, Report, Sides, Stop};

use super::{Schemas, URL};
use crate::core::shared::Shared;
use crate::runtime::budget::{Charge, Kind};
use crate::runtime::clock::monotonic;
use crate::runtime::lock;
use crate::schema_registry::{Direct, DirectError};

const REQUEST_TIME: Duration = Duration::from_secs(15);
/// How long a sample goes on. A command waits for it.
pub(super) const SAMPLE_TIME: Duration = Duration::from_secs(4);
/// The first pause before a request is repeated. Each further one is twice as long.
const BACKOFF: Duration = Duration::from_millis(250);
const RETRIES_MAX: u32 = 2;
const THROTTLES_MAX: u32 = 6;
/// A longer pause ends the round, so that the status names it.
const PAUSE_MAX: Duration = Duration::from_secs(30);
const RETRY_AFTER_MAX: Duration = Duration::from_secs(600);
const TOO_MANY_REQUESTS: u16 = 429;
/// A round that holds less does not delay the parsing of a large schema.
const UNCHARGED_BYTES: usize = 1 << 20;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    /// What the client says about the properties.
    #[error("the mirror's file is invalid: {0}")]
    File(String),
    #[error("at the source, {0}")]
    Source(registry::Error),
    #[error("the source's registry limits the rate of requests (status 429)")]
    Throttled,
    #[error("the source's registry, or this cluster's, does not respond")]
    Silent,
    #[error(transparent)]
    Local(#[from] DirectError),
    #[error("the round has no thread, or that has failed: see the broker's log")]
    Thread,
    /// Its result is not needed, or a sample's time is over.
    #[error("the round was ended")]
    Ended,
}

pub(super) type Outcome = (Report, Result<(), Stop<Error>>);

impl Error {
    pub(super) fn into_outcome(self) -> Outcome {
        (Report::default(), Err(Stop::Sides(self)))
    }
}

pub(super) struct Round {
    pub(super) shared: Arc<Shared>,
    pub(super) schemas: Arc<Schemas>,
    pub(super) properties: Properties,
    pub(super) options: Options,
    pub(super) depth: Depth,
    /// Disconnects when the result is no longer needed.
    pub(super) wanted: Receiver<()>,
}

impl Round {
    /// Blocks.
    pub(super) fn run(self) -> Outcome {
        let mut sides = match Live::new(&self) {
            Ok(sides) => sides,
            Err(error) => return error.into_outcome(),
        };
        let outcome = self.options.run(&mut sides);
        // After a failure, the key stores are read again.
        let http = outcome.1.is_ok().then_some(sides.http);
        lock(&self.schemas.known).client = http.map(|it| (self.properties, it));
        outcome
    }

    fn client(&self) -> Result<Http, Error> {
        let known = lock(&self.schemas.known).client.take();
        if let Some((_, http)) = known.filter(|it| it.0 == self.properties) {
            return Ok(http);
        }
        let urls = self.properties.get(URL).map_or("", String::as_str);
        let http = Http::new(urls, &self.properties, REQUEST_TIME);
        http.map(Http::without_urls).map_err(|error| Error::File(error.to_string()))
    }
}

struct Live<'a> {
    round: &'a Round,
    http: Http,
    local: Direct,
    /// The state with the changes of a sample, which are never committed.
    predicted: Option<State>,
    deadline: Option<Instant>,
    has_response: bool,
    charge: Option<Charge>,
}

impl<'a> Live<'a> {
    fn new(round: &'a Round) -> Result<Self, Error> {
        let (http, local) = (round.client()?, Direct::of(&round.shared)?);
        let is_sample = round.depth == Depth::Sample;
        let predicted = is_sample.then(|| local.state()).transpose()?;
        let deadline = is_sample.then(|| monotonic() + SAMPLE_TIME);
        Ok(Self { round, http, local, predicted, deadline, has_response: false, charge: None })
    }

    fn check_wanted(&self) -> Result<(), Error> {
        let is_wanted = self.round.wanted.try_recv() != Err(TryRecvError::Disconnected);
        if is_wanted { Ok(()) } else { Err(Error::Ended) }
    }

    fn pause(&self, time: Duration) -> Result<(), Error> {
        match self.round.wanted.recv_timeout(time) {
            Err(RecvTimeoutError::Disconnected) => Err(Error::Ended),
            _ => Ok(()),
        }
    }

    /// Waits for as long as the source has asked, in this round or an earlier one.
    fn await_turn(&self) -> Result<(), Error> {
        self.check_wanted()?;
        let (now, not_before) = (monotonic(), lock(&self.round.schemas.known).not_before);
        let limit = self.deadline.unwrap_or(now + PAUSE_MAX);
        match not_before.filter(|it| *it > now) {
            Some(time) if time > limit => Err(Error::Throttled),
            Some(time) => self.pause(time - now),
            None if now > limit => Err(Error::Ended),
            None => Ok(()),
        }
    }
}

impl Sides for Live<'_> {
    type Error = Error;

    fn get(&mut self, path: &str) -> Result<(u16, Vec<u8>), Error> {
        let (mut retries, mut throttles) = (0, 0);
        loop {
            self.await_turn()?;
            lock(&self.round.schemas.known).requests += 1;
            let reply = self.http.get(path, RESPONSE_BYTES_MAX + 1);
            if let Ok(reply) = &reply
                && reply.status == TOO_MANY_REQUESTS
            {
                let asked = reply.retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
                let time = asked.max(BACKOFF * (1 << throttles));
                lock(&self.round.schemas.known).not_before = Some(monotonic() + time);
                throttles += 1;
                if throttles > THROTTLES_MAX {
                    return Err(Error::Throttled);
                }
                continue;
            }
            // One lost request must not end a long round, but a registry that is down is named at once.
            let is_transient =
                reply.as_ref().map_or_else(registry::Error::is_retriable, |it| it.status >= 500);
            if !(is_transient && self.has_response && retries < RETRIES_MAX) {
                self.has_response = true;
                return reply.map(|it| (it.status, it.body)).map_err(Error::Source);
            }
            self.pause(BACKOFF * (1 << retries))?;
            retries += 1;
        }
    }

    fn state(&mut self) -> Result<State, Error> {
        Ok(self.predicted.clone().map_or_else(|| self.local.state(), Ok)?)
    }

    fn commit(
        &mut self,
        decide: &mut dyn FnMut(&State, (u32, u32)) -> Changes,
    ) -> Result<(), Error> {
        self.check_wanted()?;
        if let Some(state) = &mut self.predicted {
            // The decision has applied the same records.
            decide(state, (0, 0)).records.iter().for_each(|it| drop(state.apply_next(it)));
            return Ok(());
        }
        let mut is_behind = false;
        self.local.commit(&mut |state, losses| {
            let changes = decide(state, losses);
            is_behind |= !changes.records.is_empty();
            changes
        })?;
        lock(&self.round.schemas.known).last.take_if(|_| is_behind);
        Ok(())
    }

    fn hold(&mut self, bytes: usize) {
        match (&mut self.charge, bytes.saturating_sub(UNCHARGED_BYTES)) {
            (charge, 0) => *charge = None,
            (Some(charge), bytes) => charge.resize(bytes),
            (charge, bytes) => {
                *charge = Some(self.round.shared.memory.force(Kind::SchemaParsing, bytes));
            }
        }
    }
}
