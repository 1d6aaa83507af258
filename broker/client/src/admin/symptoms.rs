//! Finds the [`Condition`] in a text that carries no code: the health checks of releases up to
//! 0.4.0, and the error with which a node or a log refuses to start. A new condition needs no row.

use super::{Condition, Problem};

/// The causes in a line that starts with `cannot reach`. The first match applies.
const PEERS: [(&str, Condition); 5] = [
    (": name not resolved", Condition::PeerUnresolved),
    (": wrong node", Condition::PeerIsWrongNode),
    (": connection refused", Condition::PeerRefuses),
    (": authentication failed", Condition::PeerLoginFails),
    ("", Condition::PeerUnreachable),
];

/// The first match applies.
const PHRASES: &[(&str, Condition)] = &[
    ("this node's own certificate", Condition::CertificateNotSuperUser),
    ("has taken over", Condition::Displaced),
    ("lacks CLUSTER_ACTION", Condition::NoClusterAction),
    ("a node is unreachable", Condition::PeerUnreachable),
    ("failed to reload", Condition::ReloadFailed),
    ("audit log cannot be written", Condition::AuditLogFails),
    ("cannot write to the object store", Condition::StoreLockedOut),
    ("is an old copy", Condition::OldCopy),
    ("another history", Condition::OtherHistory),
    ("waiting for the metadata quorum", Condition::WaitingForQuorum),
    ("the metadata quorum has no leader", Condition::NoQuorumLeader),
    ("This node is the only voter", Condition::OnlyVoterDamaged),
    ("metadata log is damaged", Condition::CatchingUp),
    ("controller is catching up", Condition::CatchingUp),
    ("cut off", Condition::CutOff),
    ("stalled", Condition::Stalled),
    ("hidden files are missing", Condition::HiddenFilesMissing),
    ("has no leader", Condition::NoPartitionLeader),
    ("have no leader", Condition::NoPartitionLeader),
    (" is offline: ", Condition::ReplicaOffline),
    ("replicas are offline", Condition::ReplicaOffline),
    (" is offline", Condition::LogDirOffline),
    ("meta.properties", Condition::IdentityDamaged),
    ("below the high watermark", Condition::CommittedTruncation),
    ("set-aside data", Condition::SetAsideData),
    ("compaction are paused", Condition::RetentionPaused),
    ("wall clock", Condition::WrongClock),
    (" expires on ", Condition::CertificateExpires),
    (" expired on ", Condition::CertificateExpires),
    ("recovering logs", Condition::Recovering),
];

impl Condition {
    /// The condition that a line without a code describes, if it is a known one.
    #[must_use]
    pub fn recognize(line: &str) -> Option<Self> {
        let rows = if line.starts_with("cannot reach ") { &PEERS } else { PHRASES };
        // A topic name has no spaces, but may be a phrase of one word.
        let has = |it: &str| {
            if it.contains([' ', '.']) { line.contains(it) } else { line.starts_with(it) }
        };
        rows.iter().find(|(phrase, _)| has(phrase)).map(|(_, condition)| *condition)
    }
}

impl Problem {
    /// The problem that a node's line of text describes, if it is a known one.
    #[must_use]
    pub fn recognize(line: &str) -> Option<Self> {
        Condition::recognize(line).map(|it| it.problem(line.to_owned()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_details_do_not_change_the_diagnosis() {
        for (line, fix) in [
            ("replica stalled-0 is offline: /d/meta.properties-0 is damaged", "kelda log repair"),
            ("partition stalled-0 has no leader: ELR [3], last known ELR []", "unclean"),
            ("not ready: another process has taken over this node.id", "unique node.id"),
            ("log directory /stalled is offline", "replace the disk"),
            ("stalled: log directory /d made no progress for 6000 ms", "kernel log"),
            ("cannot reach broker 2 at b:1 for 4 s: name not resolved: timed out", "resolver"),
            ("cannot reach broker 2 at b:1 for 4 s: wrong node: 10.0.0.7:1 is node 3", "DNS"),
            ("cannot reach a controller at b:1 for 4 s: timed out: is offline", "firewall"),
        ] {
            let problem = Problem::recognize(line).expect(line);
            assert!(problem.fix.contains(fix), "{problem:?}");
        }
        assert_eq!(Problem::recognize("ready"), None);
    }
}
