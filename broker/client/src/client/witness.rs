//! Ends the wait for a broker that hangs, once another reports it as fenced.
//!
//! A silence alone proves nothing, so a broker that is only slow gets the whole timeout.

use std::time::{Duration, Instant};

use kafka_protocol::messages::DescribeClusterRequest;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::{Client, ClientError, FIRST_TRY, bootstrap_servers};
use crate::security::Security;

/// The time between two questions to a witness.
const SILENCE: Duration = Duration::from_secs(2);

impl Client {
    /// As [`Client::connect_with`], for one broker. The others of `servers` are its witnesses.
    pub(crate) fn connect_beside(
        (address, servers): (&str, Option<&str>),
        timeout: Duration,
        security: &Security,
    ) -> Result<Self, ClientError> {
        let own = Vec::from_iter(bootstrap_servers(address));
        let others = servers.into_iter().flat_map(bootstrap_servers).filter(|it| !own.contains(it));
        let witnesses = Vec::from_iter(others).join(",");
        if witnesses.is_empty() {
            return Self::connect_with(address, timeout, security);
        }
        Self { witnesses: Some(witnesses), ..Self::dial(address, timeout, security)? }.greet()
    }

    /// Returns once a response begins to arrive, or at once if there are no witnesses.
    pub(super) fn await_response(&self) -> Result<(), ClientError> {
        let Some(witnesses) = &self.witnesses else { return Ok(()) };
        let (start, mut witness) = (Instant::now(), None);
        loop {
            let wait = SILENCE.min(self.timeout.saturating_sub(start.elapsed()));
            let mut sockets = [PollFd::new(self.stream.socket(), PollFlags::IN)];
            if poll(&mut sockets, Timespec::try_from(wait).ok().as_ref()) != Ok(0) {
                return Ok(());
            }
            let (address, left) =
                (self.address.clone(), self.timeout.saturating_sub(start.elapsed()));
            if left.is_zero() {
                return Err(ClientError::TimedOut { address, timeout: self.timeout });
            }
            witness = witness.or_else(|| self.connect_to(witnesses, FIRST_TRY.min(left)).ok());
            if witness.as_mut().is_some_and(|it| it.reports_fenced(&address)) {
                let timeout = Duration::from_secs(start.elapsed().as_secs());
                return Err(ClientError::TimedOut { address, timeout });
            }
            witness.take_if(|it| it.has_failed);
        }
    }

    /// Only Kafka 4.0 and later list fenced brokers.
    fn reports_fenced(&mut self, address: &str) -> bool {
        let request = DescribeClusterRequest::default().with_include_fenced_brokers(true);
        let brokers = self.call(&request).map(|it| it.brokers).unwrap_or_default();
        let mut same = brokers.iter().filter(|it| format!("{}:{}", it.host, it.port) == address);
        same.next().is_some_and(|it| it.is_fenced) && same.all(|it| it.is_fenced)
    }
}
