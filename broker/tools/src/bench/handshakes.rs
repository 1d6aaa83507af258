//! New connections, one after another: TCP, TLS, ApiVersions and the SASL login.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use clap::Args;
use hdrhistogram::Histogram;
use kelda_client::error::CliError;

use super::cluster::Endpoint;
use super::run::{Running, measure};
use super::worker::{Counters, Phase, latencies};
use super::{Common, interval, report};

const NAME: &str = "handshakes";

#[derive(Clone, Debug, Args)]
pub(super) struct Handshakes {
    #[command(flatten)]
    common: Common,
    /// Number of concurrent connections.
    #[arg(long, short = 'n', default_value_t = 2)]
    connections: usize,
    /// Total handshakes per second. Default: unlimited.
    #[arg(long, value_parser = super::number)]
    rate: Option<f64>,
    /// Resume TLS sessions. By default every handshake is a full one.
    #[arg(long)]
    resume: bool,
    /// Measure rejected logins, as with a wrong password. An accepted login is then an error.
    #[arg(long)]
    rejected: bool,
}

/// One thread of the load.
struct Connector {
    endpoint: Endpoint,
    expects_rejection: bool,
    interval: Duration,
    phase: Arc<Phase>,
    counters: Arc<Counters>,
}

impl Handshakes {
    pub(super) fn run(self) -> Result<(), CliError> {
        let measured = measure(NAME, &self.common, || self.start())?;
        report::print(NAME, &measured, &self.common);
        Ok(())
    }

    fn start(&self) -> Result<Running, CliError> {
        let mut endpoint = self.common.endpoint()?.first()?;
        if !self.resume {
            endpoint.security = endpoint.security.without_resumption();
        }
        let gap = self.rate.map(interval).transpose()?.unwrap_or_default();
        let count = u32::try_from(self.connections.max(1)).unwrap_or(u32::MAX);
        let mut running =
            Running { phase: Arc::default(), counters: Vec::new(), handles: Vec::new() };
        for number in 0..count {
            let connector = Connector {
                endpoint: endpoint.clone(),
                expects_rejection: self.rejected,
                interval: gap * count,
                phase: Arc::clone(&running.phase),
                counters: Arc::default(),
            };
            running.counters.push(Arc::clone(&connector.counters));
            let thread = std::thread::Builder::new().name(format!("load-{number}"));
            let handle = thread.spawn(move || connector.run(Instant::now() + gap * number));
            running.handles.push(handle.map_err(|error| CliError::Failed(error.to_string()))?);
        }
        Ok(running)
    }
}

impl Connector {
    fn run(self, mut due: Instant) -> io::Result<Histogram<u64>> {
        let mut latencies = latencies();
        while self.phase.get() != Phase::STOP {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            due += self.interval;
            let start = Instant::now();
            match self.endpoint.client() {
                Ok(_) if self.expects_rejection => {
                    return Err(io::Error::other("the broker accepted the login"));
                }
                Err(error) if !(self.expects_rejection && error.is_rejected()) => {
                    return Err(io::Error::other(error));
                }
                _ => {}
            }
            if self.phase.get() == Phase::MEASURE {
                let nanos = u64::try_from(start.elapsed().as_nanos());
                latencies.saturating_record(nanos.unwrap_or(u64::MAX));
            }
            self.counters.requests.fetch_add(1, Ordering::Relaxed);
        }
        Ok(latencies)
    }
}
