//! Reads and writes the registry for the broker itself, from a thread that may block.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use kelda_schema::copy::Changes;
use kelda_schema::{Response, State};
use tokio::runtime::Handle;
use tokio::time::sleep;

use super::call::unreadable;
use super::{REQUEST_TIMEOUT, Service, View};
use crate::core::shared::Shared;
use crate::runtime::audit;
use crate::runtime::clock::monotonic;
use crate::runtime::tasks::{self, Task};

const BACKOFF: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum DirectError {
    #[error("kelda.schema.registry.listener is not set on this cluster's brokers")]
    Off,
    #[error("this cluster's registry is not running")]
    Stopped,
    /// What the registry would tell a client.
    #[error("this cluster's registry has failed: {0}")]
    Failed(String),
}

impl From<Response> for DirectError {
    fn from(response: Response) -> Self {
        let body: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
        Self::Failed(body["message"].as_str().unwrap_or_default().to_owned())
    }
}

/// Neither ACLs nor modes apply to it.
pub(crate) struct Direct {
    runtime: Handle,
    service: Service,
}

impl Direct {
    pub(crate) fn of(shared: &Arc<Shared>) -> Result<Self, DirectError> {
        let service = Service::of(shared).ok_or(DirectError::Off)?;
        let (runtime, _) = service.registry.service.get().ok_or(DirectError::Stopped)?;
        Ok(Self { runtime: runtime.clone(), service })
    }

    fn wait<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, DirectError> {
        let (sender, result) = mpsc::channel();
        tasks::spawn_on_runtime(&self.runtime, Task::Request, async move {
            drop(sender.send(work.await));
        });
        result.recv().or(Err(DirectError::Stopped))
    }

    fn view(&self) -> Result<Arc<View>, DirectError> {
        let registry = Arc::clone(&self.service.registry);
        let view = self.wait(async move { registry.current_view(REQUEST_TIMEOUT).await })?;
        view.map_err(|code| unreadable(code).into())
    }

    /// The state with all committed records.
    pub(crate) fn state(&self) -> Result<State, DirectError> {
        Ok(self.view()?.state.clone())
    }

    /// Decides again whenever the log has moved. `decide` must yield no records once they are there.
    pub(crate) fn commit(
        &self,
        decide: &mut dyn FnMut(&State, (u32, u32)) -> Changes,
    ) -> Result<(), DirectError> {
        let (deadline, mut conflicts, mut audited) = (monotonic() + REQUEST_TIMEOUT, 0, None);
        loop {
            let view = self.view()?;
            let changes = decide(&view.state, view.source.losses);
            if changes.records.is_empty() {
                return Ok(());
            }
            let change =
                audited.take().unwrap_or_else(|| audit::Change::new(None, changes.audited.clone()));
            let (service, records) = (self.service.clone(), changes.records);
            let outcome = self.wait(async move {
                let outcome = service.attempt(&view, &records, conflicts).await;
                if outcome.is_err() {
                    sleep(BACKOFF).await;
                }
                outcome
            })?;
            let Err(failure) = outcome else {
                change.finish_with(changes.audited);
                return Ok(());
            };
            let response = failure.response();
            if response.status != 503 || monotonic() >= deadline {
                return Err(response.into());
            }
            conflicts += u32::from(failure.is_conflict());
            audited = Some(change);
        }
    }
}
