//! A connection that is made anew when it ends, or when an answer takes too long.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context, Result};
use kafka_protocol::protocol::Request;

use crate::harness::wait_for;
use crate::wire::Client;

/// How long a request may stay without an answer, over all connections.
pub(super) const LIMIT: Duration = Duration::from_secs(60);
/// How long clients that give up early wait for an answer.
const SHORT: Duration = Duration::from_millis(100);
/// As all others do.
const LONG: Duration = Duration::from_secs(30);
/// What brokers say to whom has to ask again: a partition or coordinator is not ready, the last transaction is being ended,
/// offsets of an open one are in the way.
const LATER: [i16; 10] = [3, 5, 6, 14, 15, 16, 19, 51, 56, 88];
/// REQUEST_TIMED_OUT, NOT_ENOUGH_REPLICAS_AFTER_APPEND: as those, but it may have been done.
const PERHAPS_DONE: [i16; 2] = [7, 20];

/// A client's way to the broker.
pub(super) struct Line<'a> {
    address: &'a str,
    client: Option<Client>,
    /// Whether it gives up early. What it asked may be carried out later, after it has asked again.
    pub(super) is_hasty: bool,
    /// Answers that did not come in time, of all clients.
    given_up: &'a AtomicU64,
}

impl<'a> Line<'a> {
    pub(super) fn new(address: &'a str, is_hasty: bool, given_up: &'a AtomicU64) -> Self {
        Self { address, client: None, is_hasty, given_up }
    }

    /// The connection, a new one where there is none.
    pub(super) fn client(&mut self) -> Result<&mut Client> {
        if let Some(client) = self.client.take() {
            return Ok(self.client.insert(client));
        }
        let patience = if self.is_hasty { SHORT } else { LONG };
        Ok(self.client.insert(Client::connect(self.address)?.with_patience(patience)?))
    }

    /// One request, once.
    pub(super) fn try_once<R: Request>(
        &mut self,
        version: i16,
        request: &R,
    ) -> Result<R::Response> {
        let answer = self.client()?.try_call(version, request);
        if answer.is_err() {
            self.client = None;
            if self.is_hasty {
                self.given_up.fetch_add(1, Ordering::Relaxed);
            }
        }
        answer
    }

    /// Asks until there is an answer that is more than "later". Gives it, and whether another request may have been carried out
    /// before whose answer was lost.
    pub(super) fn ask<R: Request>(
        &mut self,
        version: i16,
        request: &R,
        code: impl Fn(&R::Response) -> i16,
    ) -> Result<(R::Response, bool)> {
        let mut is_again = false;
        let mut last = None;
        let answer = wait_for(LIMIT, || match self.try_once(version, request) {
            Ok(answer) => {
                let code = code(&answer);
                last = Some(code);
                is_again |= PERHAPS_DONE.contains(&code);
                let is_later = LATER.contains(&code) || PERHAPS_DONE.contains(&code);
                (!is_later).then_some(answer)
            }
            Err(_) => {
                is_again = true;
                None
            }
        });
        let what = || format!("key {} is not answered; the last code was {last:?}", R::KEY);
        Ok((answer.with_context(what)?, is_again))
    }
}
