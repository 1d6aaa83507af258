//! What a node does at SIGHUP: it reopens the audit log, and rereads its settings and its stores.
//!
//! Of the static settings, only those of key stores and trust stores change in a running node. The
//! others are named, for a restart.

use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};

use kelda_config::{BrokerConfig, ConfigError, Settings};
use protocol_compat::threads;
use tokio::signal::unix::Signal;
use tokio::sync::oneshot;

use crate::runtime::tasks::{self, Task};
use crate::runtime::{audit, lock, service_manager};
use crate::security::dialer::Dialer;
use crate::security::{Security, is_store_setting};

/// Where the settings of a node came from.
#[derive(Clone, Debug, Default)]
pub(crate) struct Source {
    pub(crate) file: Option<PathBuf>,
    pub(crate) overrides: Vec<String>,
    /// False if a caller built the settings, so that they cannot be read again.
    pub(crate) is_known: bool,
}

impl Source {
    fn read(&self) -> Result<Option<Arc<Settings>>, ConfigError> {
        // A pipe has nothing more to read, or would block.
        let is_stream = |file: &PathBuf| file.metadata().is_ok_and(|it| !it.is_file());
        if !self.is_known || self.file.as_ref().is_some_and(is_stream) {
            return Ok(None);
        }
        Ok(Some(BrokerConfig::load(self.file.as_deref(), &self.overrides)?.settings))
    }
}

/// What holds the node's certificates in this phase of its start.
#[derive(Clone)]
pub(super) enum Holder {
    Nothing,
    Discovery(Weak<Dialer>),
    Node(Weak<Security>),
}

/// A signal reaches the whole process, which runs one node.
static HOLDER: Mutex<Holder> = Mutex::new(Holder::Nothing);

pub(super) fn watch(holder: Holder) {
    *lock(&HOLDER) = holder;
}

/// Reloads after each signal. A thread does the work, so that a hung disk cannot delay a shutdown.
pub(super) async fn at_each(
    mut hangups: Signal,
    started_with: Arc<Settings>,
    source: Source,
) -> Infallible {
    while hangups.recv().await.is_some() {
        tracing::info!("SIGHUP: reloading");
        let (started_with, source) = (Arc::clone(&started_with), source.clone());
        let (running, ended) = oneshot::channel::<Infallible>();
        let run = move || {
            service_manager::reloading(|| {
                let mut note = Some(FAILED.to_owned());
                tasks::run_job(Task::Certificates, || note = reload(&started_with, &source), drop);
                note
            });
            drop(running);
        };
        match threads::spawn("reload", None, run) {
            Ok(_) => _ = ended.await,
            Err(error) => tracing::error!(%error, "failed to start the thread of a reload"),
        }
    }
    std::future::pending().await
}

const FAILED: &str = "the last reload failed: see the log";

/// Returns what is left for the operator to do.
fn reload(started_with: &Arc<Settings>, source: &Source) -> Option<String> {
    audit::reopen();
    let holder = lock(&HOLDER).clone();
    let security = if let Holder::Node(security) = &holder { security.upgrade() } else { None };
    let mut errors = Vec::new();
    let new = source.read().unwrap_or_else(|error| {
        errors.push(format!("invalid configuration, keeping the previous settings: {error}"));
        None
    });
    if let Some(new) = &new {
        let warnings = new.warnings().iter().filter(|it| !started_with.warnings().contains(it));
        warnings.for_each(|warning| tracing::warn!("{warning}"));
        errors.extend(security.as_ref().and_then(|it| apply_stores(it, new).err()));
    }
    if let Some(security) = &security {
        errors.extend(security.reload_files());
    } else if let Holder::Discovery(dialer) = &holder {
        errors.extend(dialer.upgrade().and_then(|it| it.load(started_with).err()));
    }
    if !errors.is_empty() {
        tracing::error!("the reload failed: {}", errors.join("; "));
        return Some(FAILED.to_owned());
    }
    let running = security.map_or_else(|| Arc::clone(started_with), |it| it.static_settings());
    // Without the values: some are passwords.
    let pending = new.map(|new| Vec::from_iter(running.changes(&new)).join(", "));
    let pending = pending.filter(|names| !names.is_empty());
    let pending = pending.map(|names| format!("these changed settings need a restart: {names}"));
    pending.iter().for_each(|pending| tracing::warn!("{pending}"));
    tracing::info!("reloaded");
    pending
}

fn apply_stores(security: &Security, new: &Settings) -> Result<(), String> {
    let old = security.static_settings();
    let names = Vec::from_iter(old.changes(new).into_iter().filter(|it| is_store_setting(it)));
    if !names.is_empty() {
        let names = names.join(", ");
        let replaced = security.replace_stores(new);
        replaced.map_err(|error| format!("keeping the previous {names}: {error}"))?;
        tracing::info!("applied these changed settings: {names}");
    }
    Ok(())
}
