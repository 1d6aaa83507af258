//! The `change` event: what an administrative request asked for, and its outcome.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use kafka_protocol::protocol::StrBytes;
use protocol_compat::ErrorCode;
use serde_json::{Value, json};

use super::{ITEMS_MAX, Kind, record, record_limited};

/// The client whose request causes a change.
#[derive(Clone, Debug)]
pub(crate) struct Sender {
    pub(crate) principal: String,
    pub(crate) address: IpAddr,
    pub(crate) listener: Arc<str>,
    pub(crate) client_id: Option<StrBytes>,
    pub(crate) api: &'static str,
}

/// Changes in progress. Dropping them records the outcome `unknown`, because the controller may
/// still apply a request whose connection has closed or whose timeout has passed.
pub(crate) struct Change {
    /// `None` if the broker acts for itself.
    sender: Option<Sender>,
    items: Vec<Value>,
}

impl Change {
    pub(crate) fn new(sender: Option<Sender>, items: Vec<Value>) -> Self {
        Self { sender, items }
    }

    /// The name of the API that asked for the changes.
    pub(crate) fn api(&self) -> Option<&'static str> {
        self.sender.as_ref().map(|sender| sender.api)
    }

    /// Records the changes with the error codes of their response, including 0.
    pub(crate) fn finish(mut self, mut codes: BTreeSet<i16>) {
        let has_success = codes.remove(&0);
        let outcome = match (codes.is_empty(), has_success) {
            (true, _) => "success",
            (false, true) => "partial",
            (false, false) => "failure",
        };
        let errors = codes.into_iter().filter_map(ErrorCode::from_code).map(ErrorCode::name);
        self.write(outcome, &Vec::from_iter(errors));
    }

    /// Records these applied changes instead of the requested ones.
    pub(crate) fn finish_with(mut self, applied: Vec<Value>) {
        self.items = applied;
        self.write("success", &[]);
    }

    fn write(&mut self, outcome: &'static str, errors: &[&str]) {
        let (items, sender) = (std::mem::take(&mut self.items), self.sender.as_ref());
        for changes in items.chunks(ITEMS_MAX) {
            let fields = || {
                json!({
                    "outcome": outcome,
                    "errors": Some(errors).filter(|errors| !errors.is_empty()),
                    "principal": sender.map(|it| &it.principal),
                    "address": sender.map(|it| it.address.to_string()),
                    "listener": sender.map(|it| &*it.listener),
                    "client_id": sender.and_then(|it| it.client_id.as_deref()),
                    "api": sender.map(|it| it.api),
                    "changes": changes,
                })
            };
            if matches!(outcome, "success" | "partial") {
                record("change", fields);
            } else {
                let source = (outcome, sender.map(|it| (&it.principal, it.api)));
                record_limited("change", Kind::FailedChange, source, fields);
            }
        }
    }
}

impl Drop for Change {
    fn drop(&mut self) {
        self.write("unknown", &[]);
    }
}
