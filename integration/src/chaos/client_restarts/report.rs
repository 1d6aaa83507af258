//! Compares the clients' outcomes on two brokers, and prints them.

use std::collections::BTreeMap;

use super::events::{ErrorKind, NODE_DOWN, Occurrences};
use crate::harness::Kind;

/// What one client did on one broker.
pub(super) struct Outcome {
    pub(super) client: String,
    /// Acknowledged to the producer.
    pub(super) records: usize,
    pub(super) transactions: usize,
    pub(super) errors: BTreeMap<ErrorKind, Occurrences>,
    /// How the records are not exact.
    pub(super) anomaly: Option<String>,
}

impl Outcome {
    /// Whether the client raised this kind of error, at least as severely.
    fn has(&self, kind: &ErrorKind) -> bool {
        self.errors.keys().any(|own| own.name == kind.name && own.is_fatal >= kind.is_fatal)
    }

    fn errors_cell(&self) -> String {
        let errors =
            self.errors.iter().map(|(kind, it)| format!("{:.70} ×{}", label(kind), it.count));
        let anomaly = self.anomaly.iter().map(|it| format!("NOT EXACT: {it}"));
        Vec::from_iter(anomaly.chain(errors)).join("; ")
    }
}

fn label(kind: &ErrorKind) -> String {
    format!("{}{}", if kind.is_fatal { "FATAL " } else { "" }, kind.name)
}

/// A line for each anomaly, and for each kind of error that the same client did not raise on
/// Kafka. Without a run on Kafka, only fatal errors count.
pub(super) fn faults(outcomes: &[Outcome], on_kafka: Option<&[Outcome]>) -> Vec<String> {
    let mut faults = Vec::new();
    for (index, Outcome { client, errors, anomaly, .. }) in outcomes.iter().enumerate() {
        faults.extend(anomaly.iter().map(|it| format!("{client}: {it}")));
        for (kind, Occurrences { example, .. }) in errors.iter().filter(|it| it.0.name != NODE_DOWN)
        {
            if on_kafka.map_or(kind.is_fatal, |others| !others[index].has(kind)) {
                faults.push(format!("{client}: {} ({example})", label(kind)));
            }
        }
    }
    faults
}

/// A row for each client and broker.
pub(super) fn table(runs: &[(Kind, &[Outcome])]) -> String {
    let mut rows = Vec::new();
    for (kind, outcomes) in runs {
        for (index, it @ Outcome { client, records, transactions, .. }) in
            outcomes.iter().enumerate()
        {
            let errors = it.errors_cell();
            rows.push((
                index,
                format!("| {client} | {kind:?} | {records} | {transactions} | {errors} |\n"),
            ));
        }
    }
    rows.sort_by_key(|row| row.0);
    let head = "| Client | Broker | Records | Transactions | Errors |\n| --- | --- | ---: | ---: | --- |\n";
    rows.into_iter().fold(head.to_owned(), |table, row| table + &row.1)
}

#[cfg(test)]
mod tests {
    use super::super::events::Events;
    use super::*;

    fn outcome(line: &str) -> [Outcome; 1] {
        outcome_while(line, false)
    }

    fn outcome_while(line: &str, are_nodes_restarting: bool) -> [Outcome; 1] {
        let mut events = Events { are_nodes_restarting, ..Events::default() };
        events.add(line);
        let client = "client".to_owned();
        [Outcome { client, records: 0, transactions: 0, errors: events.errors, anomaly: None }]
    }

    #[test]
    fn an_error_is_a_fault_unless_kafka_has_its_kind_as_severely() {
        let count = |kelda, kafka: Option<&str>| {
            faults(&outcome(kelda), kafka.map(outcome).as_ref().map(|it| &it[..])).len()
        };
        let (error, fatal) = ("classic\terror\tnode 1 left\tx", "producer\tfatal\tnode 23 left\ty");
        assert_eq!(count(error, Some(fatal)), 0);
        assert_eq!(count(fatal, Some(error)), 1);
        assert_eq!(count(error, Some("classic\terror\tanother\tx")), 1);
        assert_eq!([count(error, None), count(fatal, None)], [0, 1]);
    }

    #[test]
    fn a_broken_connection_is_a_fault_unless_nodes_restart() {
        let line = "producer\tfatal\tnetwork\tEOF";
        let count = |restarts| faults(&outcome_while(line, restarts), None).len();
        assert_eq!([count(true), count(false)], [0, 1]);
    }
}
