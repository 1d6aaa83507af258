//! Turns what a Kelda node says about itself into a [`Problem`] with its fix.
//!
//! The input is text, because that is what `/readyz` of every release returns: a line of a health
//! check or of [`crate::report::health`], or the error with which a node refuses to start. Each
//! situation of `docs/runbook.md` has a row here or a rule in `problems.rs`.

use super::problems::{NO_LEADER, OFFLINE_LOG_DIR, START_VOTERS};
use super::{Area, Problem};

struct Symptom {
    /// The text contains one of these.
    phrases: &'static [&'static str],
    area: Area,
    is_outage: bool,
    fix: &'static str,
}

const fn degraded(area: Area, phrases: &'static [&'static str], fix: &'static str) -> Symptom {
    Symptom { phrases, area, is_outage: false, fix }
}

const fn outage(area: Area, phrases: &'static [&'static str], fix: &'static str) -> Symptom {
    Symptom { phrases, area, is_outage: true, fix }
}

/// The causes in a line that starts with `cannot reach`. The first match applies.
const PEERS: [(&str, &str); 5] = [
    (": name not resolved", "correct the DNS record or the node's resolver; no restart is needed"),
    (
        ": wrong node",
        "correct the DNS record, or the address in advertised.listeners or controller.quorum.voters",
    ),
    (
        ": connection refused",
        "start that node; if it runs, compare its listeners with this address",
    ),
    (": authentication failed", "compare the certificates and the SASL settings of the two nodes"),
    ("", "check that the node runs at this address, and that no firewall blocks the port"),
];

/// The first match applies.
const SYMPTOMS: [Symptom; 24] = [
    degraded(
        Area::Brokers,
        &["this node's own certificate"],
        "change ssl.principal.mapping.rules or super.users on every node, so that the subject of \
         the nodes' certificates maps to a super user",
    ),
    outage(
        Area::Brokers,
        &["has taken over node.id"],
        "stop one of the two processes, and give each node a unique node.id; the remaining process \
         registers again without a restart",
    ),
    outage(
        Area::Brokers,
        &["lacks CLUSTER_ACTION"],
        "add the node's principal to super.users on every node, or grant a broker its ACLs; see \
         \"Adding a broker\" in docs/security.md",
    ),
    degraded(
        Area::Brokers,
        &["failed to reload"],
        "the node's log names the file; correct it before the next restart, which would fail",
    ),
    degraded(
        Area::Disks,
        &["audit log cannot be written"],
        "free space for kelda.audit.log.file, or correct its permissions; events are lost until then",
    ),
    degraded(
        Area::Disks,
        &["cannot write to the object store"],
        "the broker's log has the cause; nothing is uploaded or backed up until it is corrected; see \
         \"One cluster to a prefix\" in docs/backup.md",
    ),
    degraded(
        Area::Partitions,
        &["is an old copy"],
        "if another replica leads, the broker repairs the log itself; otherwise put the newest \
         copy of the log directory in place, and only then accept it with `kelda log repair \
         --apply`; see \"A log directory is an old copy\" in docs/runbook.md",
    ),
    outage(
        Area::Quorum,
        &["another history"],
        "to keep the history of the running majority, stop this node, move its log directories \
         aside, and start it with empty ones; see \"Two histories\" in docs/cluster.md",
    ),
    outage(
        Area::Quorum,
        &["waiting for the metadata quorum", "the metadata quorum has no leader"],
        START_VOTERS,
    ),
    outage(
        Area::Quorum,
        &["This node is the only voter"],
        "restore a backup; `kelda log repair --apply` on __cluster_metadata-0 instead drops every \
         metadata change after the damage",
    ),
    degraded(
        Area::Quorum,
        &["metadata log is damaged", "controller is catching up"],
        "keep the other voters running: the node fetches the metadata log from their leader",
    ),
    outage(
        Area::Brokers,
        &["cut off"],
        "start the other nodes; if they run, check the network between them and this node",
    ),
    degraded(
        Area::Disks,
        &["stalled"],
        "check the kernel log; the broker resumes when the disk does, and runs without a disk \
         that is removed from log.dirs",
    ),
    degraded(
        Area::Disks,
        &["hidden files are missing"],
        "move the files whose names begin with a dot too; see \"Missing files\" in docs/journal.md",
    ),
    degraded(Area::Partitions, &["has no leader", "have no leader"], NO_LEADER),
    degraded(
        Area::Partitions,
        &[" is offline: ", "replicas are offline"],
        "if another replica leads, the broker repairs a damaged log itself; otherwise stop the \
         broker, and restore the partition's directory or run `kelda log repair --apply` on it; \
         after a lost disk, see \"A disk was replaced\" in docs/runbook.md",
    ),
    degraded(Area::Disks, &[" is offline"], OFFLINE_LOG_DIR),
    degraded(
        Area::Disks,
        &["meta.properties"],
        "restore meta.properties or kelda-identity from a backup; if all replicas are in sync on \
         other brokers, you can instead move the directory's contents aside and start the node",
    ),
    degraded(
        Area::Disks,
        &["below the high watermark"],
        "`kelda log set-aside DIR` lists the truncated records, and `kelda log dump` prints them",
    ),
    degraded(
        Area::Disks,
        &["set-aside data"],
        "`kelda log set-aside DIR` lists it; it may be the only copy, so purge it only once all partitions are online",
    ),
    degraded(
        Area::Disks,
        &["compaction are paused"],
        "metadata was lost: check the topic configs, then run `kelda config unset --cluster \
         kelda.retention.paused`",
    ),
    degraded(
        Area::Brokers,
        &["wall clock"],
        "correct the time synchronisation of the host; the broker needs no restart",
    ),
    degraded(
        Area::Brokers,
        &[" expires on ", " expired on "],
        "renew the certificate with its CA, which is `kelda security init --renew` for generated \
         ones; a running node reloads its files",
    ),
    degraded(Area::Brokers, &["recovering logs"], "wait; the node's log shows the progress"),
];

impl Problem {
    /// The problem that a node's line of text describes, if it is a known one.
    #[must_use]
    pub fn recognize(line: &str) -> Option<Self> {
        let (area, is_outage, fix) = if line.starts_with("cannot reach ") {
            let (_, fix) = PEERS.into_iter().find(|(cause, _)| line.contains(cause))?;
            (Area::Brokers, false, fix)
        } else {
            // A topic name has no spaces, but may be a phrase of one word.
            let has = |it: &&str| {
                if it.contains([' ', '.']) { line.contains(it) } else { line.starts_with(it) }
            };
            let symptom = SYMPTOMS.iter().find(|symptom| symptom.phrases.iter().any(has))?;
            (symptom.area, symptom.is_outage, symptom.fix)
        };
        Some(Self { area, is_outage, text: line.to_owned(), fix: fix.to_owned() })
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
