//! What one client has printed.

use std::collections::{BTreeMap, BTreeSet};

/// The clients' names for a broken or refused connection.
const CONNECTION_ERRORS: [&str; 12] = [
    "network",
    "NetworkException",
    "DisconnectException",
    "KafkaConnectionError",
    "NodeNotReadyError",
    "KafkaJSBrokerNotFound",
    "_TRANSPORT",
    "_ALL_BROKERS_DOWN",
    "BrokerTransportFailure",
    "AllBrokersDown",
    "Local: Broker transport failure",
    "Local: All broker connections are down",
];
/// Any broker that stops closes its connections, and timing decides which client notices.
pub(super) const NODE_DOWN: &str = "node down";

/// What the runs on two brokers are compared by.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct ErrorKind {
    pub(super) name: String,
    pub(super) is_fatal: bool,
}

#[derive(Clone, Debug)]
pub(super) struct Occurrences {
    pub(super) count: usize,
    /// The role and the message of the first.
    pub(super) example: String,
}

#[derive(Default, Debug)]
pub(super) struct Events {
    /// In the order of their acknowledgement.
    pub(super) acked: Vec<String>,
    /// By role.
    pub(super) consumed: BTreeMap<String, BTreeSet<String>>,
    pub(super) transactions: usize,
    pub(super) errors: BTreeMap<ErrorKind, Occurrences>,
    /// The roles whose next progress the campaign awaits.
    pub(super) idle: BTreeSet<String>,
    pub(super) are_nodes_restarting: bool,
}

impl Events {
    /// Takes a line of the client's output, in which its library may log too.
    pub(super) fn add(&mut self, line: &str) {
        let [role, event, detail] = Vec::from_iter(line.splitn(3, '\t'))[..] else { return };
        match event {
            "acked" => self.acked.push(detail.to_owned()),
            "consumed" => {
                // A consumer that only repeats records makes no progress.
                if !self.consumed.entry(role.to_owned()).or_default().insert(detail.to_owned()) {
                    return;
                }
            }
            "committed" => self.transactions += 1,
            "error" | "fatal" => {
                let (kind, message) = detail.split_once('\t').unwrap_or((detail, ""));
                return self.add_error(kind, event == "fatal", format!("{role}: {message}"));
            }
            _ => return,
        }
        self.idle.remove(role);
    }

    /// Numbers are no part of a kind, because ports, ids and times differ between runs.
    pub(super) fn add_error(&mut self, kind: &str, is_fatal: bool, example: String) {
        let is_node_down = self.are_nodes_restarting && CONNECTION_ERRORS.contains(&kind);
        let kind = if is_node_down { NODE_DOWN } else { kind };
        let parts = kind.split(|it: char| it.is_ascii_digit()).filter(|it| !it.is_empty());
        let kind = ErrorKind { name: Vec::from_iter(parts).join("N"), is_fatal };
        self.errors.entry(kind).or_insert(Occurrences { count: 0, example }).count += 1;
    }
}
