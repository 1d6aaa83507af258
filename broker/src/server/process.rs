//! The process of a node: its signals and its service manager.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use kelda_config::BrokerConfig;
use tokio::runtime::Runtime;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::reload::{self, Source};
use super::shutdown::Shutdown;
use super::{ServerError, run_until};
use crate::runtime::service_manager;

/// SIGHUP no longer ends the process once this exists.
#[derive(Debug)]
pub(crate) struct Process {
    hangups: Signal,
    runtime: Runtime,
}

impl Process {
    pub(crate) fn new() -> io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let hangups = runtime.block_on(async { signal(SignalKind::hangup()) })?;
        Ok(Self { hangups, runtime })
    }

    /// Runs a node until SIGTERM or SIGINT, and reloads it at each SIGHUP.
    pub(crate) fn run(self, config: BrokerConfig, source: Source) -> Result<(), ServerError> {
        service_manager::connect();
        let reloads = reload::at_each(self.hangups, Arc::clone(&config.settings), source);
        self.runtime.block_on(async {
            tokio::select! {
                result = Box::pin(run_until_signal(config)) => result,
                never = reloads => match never {},
            }
        })
    }
}

async fn run_until_signal(config: BrokerConfig) -> Result<(), ServerError> {
    // Before anything is started, so that no signal is lost.
    let mut signals = StopSignals::listen()?;
    service_manager::status("starting");
    let (shutdown, deadline) = (Shutdown::default(), Shutdown::deadline(&config));
    let received = Cell::new(None);
    let stop = async || {
        let signal = signals.next().await;
        tracing::info!("received {signal}");
        received.set(Some(signal));
        service_manager::stopping();
    };
    // After a signal, the node may serve on until its stop is safe.
    let stopping = || {
        if let Some(signal) = received.take() {
            tracing::info!("{signal}: stopping");
        }
        shutdown.watch(deadline);
    };
    run_until(config, stop, &shutdown, stopping).await
}

/// SIGTERM and SIGINT. They no longer end the process once this exists.
#[derive(Debug)]
pub(super) struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    pub(super) fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for the next signal, and returns its name. Cancelling the wait loses none.
    pub(super) async fn next(&mut self) -> &'static str {
        tokio::select! {
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
