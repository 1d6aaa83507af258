//! The I/O of one round, on a thread of its own: requests to the source's registry, and writes to this one.
//!
//! Each of several requests in flight has a further thread.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, TryRecvError};
use std::time::{Duration, Instant};

use kelda_client::properties::Properties;
use kelda_client::registry::{self, Http};
use kelda_schema::State;
use kelda_schema::copy::{Changes, Depth, Options, RESPONSE_BYTES_MAX, Report, Sides, Stop};

use super::{Schemas, URL};
use crate::core::shared::Shared;
use crate::runtime::budget::{Charge, Kind};
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};
use crate::runtime::{host, lock};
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
const IN_FLIGHT_MAX: usize = 64;
/// A further request starts after this time without a response, so only a slow registry gets many.
const SPACING: Duration = Duration::from_millis(1);
/// A larger response is requested again, alone.
const SMALL_BYTES: usize = 256 << 10;
/// No further request starts once the responses have this size.
const BATCH_BYTES: usize = 4 << 20;

type Response = (u16, Vec<u8>);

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

    fn client(&self) -> Result<Arc<Http>, Error> {
        let known = lock(&self.schemas.known).client.take();
        if let Some((_, http)) = known.filter(|it| it.0 == self.properties) {
            return Ok(http);
        }
        let urls = self.properties.get(URL).map_or("", String::as_str);
        let http = Http::pooled(urls, &self.properties, REQUEST_TIME, IN_FLIGHT_MAX);
        http.map(|it| Arc::new(it.without_urls())).map_err(|error| Error::File(error.to_string()))
    }
}

struct Live<'a> {
    round: &'a Round,
    http: Arc<Http>,
    /// The most requests in flight. A failure halves it, and a success adds one.
    width: usize,
    local: Direct,
    /// The state with the changes of a sample, which are never committed.
    predicted: Option<State>,
    deadline: Option<Instant>,
    has_response: bool,
    charge: Option<Charge>,
}

impl<'a> Live<'a> {
    fn new(round: &'a Round) -> Result<Self, Error> {
        // A client of an earlier round has connections that the source may be closing.
        let has_response = lock(&round.schemas.known).client.is_some();
        let (http, local) = (round.client()?, Direct::of(&round.shared)?);
        let is_sample = round.depth == Depth::Sample;
        let predicted = is_sample.then(|| local.state()).transpose()?;
        let deadline = is_sample.then(|| monotonic() + SAMPLE_TIME);
        let width = IN_FLIGHT_MAX;
        Ok(Self { round, http, width, local, predicted, deadline, has_response, charge: None })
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

    /// Notes a response with status 429, after `throttles` others for the same request.
    fn throttle(&self, retry_after: Option<Duration>, throttles: u32) {
        let asked = retry_after.unwrap_or_default().min(RETRY_AFTER_MAX);
        let time = Some(monotonic() + asked.max(BACKOFF * (1 << throttles)));
        let mut known = lock(&self.round.schemas.known);
        known.not_before = known.not_before.max(time);
    }

    /// Sends the first requests once, side by side, until one fails. `None` stands for a request
    /// that must be repeated.
    fn try_many(&mut self, paths: &[String]) -> Result<Vec<Option<Response>>, Error> {
        self.await_turn()?;
        let (sender, replies) = mpsc::channel();
        let (mut responses, mut in_flight, mut bytes, mut has_failed) = (Vec::new(), 0, 0, false);
        loop {
            self.check_wanted()?;
            let next = paths.get(responses.len()).filter(|_| !has_failed && bytes < BATCH_BYTES);
            let wait = match next {
                None if in_flight == 0 => return Ok(responses),
                Some(path) if in_flight < self.width => {
                    let (http, path, index) =
                        (Arc::clone(&self.http), path.clone(), responses.len());
                    let (get, sender) =
                        (move || http.get(&path, SMALL_BYTES + 1).ok(), sender.clone());
                    let respond = move |reply: Result<_, _>| {
                        drop(sender.send((index, reply.ok().flatten())));
                    };
                    host::spawn_background(move || tasks::run_job(Task::Request, get, respond))
                        .or(Err(Error::Thread))?;
                    lock(&self.round.schemas.known).requests += 1;
                    responses.push(None);
                    in_flight += 1;
                    SPACING
                }
                _ => BACKOFF,
            };
            let Ok((index, reply)) = replies.recv_timeout(wait) else { continue };
            in_flight -= 1;
            match reply {
                Some(reply) if reply.status != TOO_MANY_REQUESTS && reply.status < 500 => {
                    bytes += reply.body.len();
                    let is_whole = reply.body.len() <= SMALL_BYTES;
                    responses[index] = is_whole.then_some((reply.status, reply.body));
                    self.width = IN_FLIGHT_MAX.min(self.width + 1);
                }
                failure => {
                    let throttled = failure.filter(|it| it.status == TOO_MANY_REQUESTS);
                    throttled.into_iter().for_each(|it| self.throttle(it.retry_after, 0));
                    (has_failed, self.width) = (true, self.width.div_ceil(2));
                }
            }
        }
    }

    fn get_one(&mut self, path: &str) -> Result<Response, Error> {
        let (mut retries, mut throttles) = (0, 0);
        loop {
            self.await_turn()?;
            lock(&self.round.schemas.known).requests += 1;
            let reply = self.http.get(path, RESPONSE_BYTES_MAX + 1);
            if let Ok(reply) = &reply
                && reply.status == TOO_MANY_REQUESTS
            {
                self.throttle(reply.retry_after, throttles);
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
}

impl Sides for Live<'_> {
    type Error = Error;

    fn get(&mut self, paths: &[String]) -> Result<Vec<Response>, Error> {
        let tried = if paths.len() > 1 { self.try_many(paths)? } else { vec![None] };
        let (mut responses, mut bytes) = (Vec::new(), 0);
        for (path, response) in paths.iter().zip(tried) {
            let (status, body) = response.map_or_else(|| self.get_one(path), Ok)?;
            bytes += body.len();
            responses.push((status, body));
            // The round decides whether it continues after a failure.
            if status >= 500 || bytes > 2 * BATCH_BYTES {
                break;
            }
        }
        Ok(responses)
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
