//! The rules that turn a [`Status`] into problems, each with its fix.

use protocol_compat::system_topics;

use super::{
    BrokerStatus, LogDir, Place, Quorum, QuorumMember, QuorumState, Status, partition_name,
};
use crate::client::name_of;

/// A running voter fetches about twice a second.
const VOTER_SILENCE_MS: i64 = 5_000;
const EXAMPLES_MAX: usize = 5;
pub(super) const START_VOTERS: &str = "start a majority of the controllers, and check that they \
    reach each other's controller listeners; if a majority has lost its disks, follow \
    \"A majority of voters lost their metadata\" in docs/runbook.md";
pub(super) const NO_LEADER: &str = "start the brokers that hold the replicas, with their disks; if \
    those copies are gone for good, `kelda topic elect-leader TOPIC --unclean` elects a \
    remaining replica and may lose records; if none remains, restore or recreate the topic";
pub(super) const OFFLINE_LOG_DIR: &str =
    "the broker's log names the I/O error; repair or replace the disk, and restart the broker";

/// The part of a cluster that has a problem.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Area {
    /// The metadata quorum.
    Quorum,
    /// A fenced or unreachable broker.
    Brokers,
    /// A log directory.
    Disks,
    /// Leaders and ISRs.
    Partitions,
}

/// Something that an operator must fix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    /// The affected part.
    pub area: Area,
    /// Whether requests fail now. Otherwise the cluster has lost redundancy or capacity.
    pub is_outage: bool,
    /// What is wrong.
    pub text: String,
    /// What to do.
    pub fix: String,
}

impl Area {
    /// All areas, causes before their effects.
    pub const ALL: [Self; 4] = [Self::Quorum, Self::Brokers, Self::Disks, Self::Partitions];

    /// The name in lower case.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Quorum => "quorum",
            Self::Brokers => "brokers",
            Self::Disks => "disks",
            Self::Partitions => "partitions",
        }
    }

    fn degraded(self, text: String, fix: impl Into<String>) -> Problem {
        Problem { area: self, is_outage: false, text, fix: fix.into() }
    }

    fn outage(self, text: String, fix: impl Into<String>) -> Problem {
        Problem { is_outage: true, ..self.degraded(text, fix) }
    }
}

impl Quorum {
    /// Whether a voter or an observer has fetched from the leader in the last seconds.
    #[must_use]
    pub fn is_fetching(&self, member: &QuorumMember) -> bool {
        let is_recent = member.last_fetch_ms_ago.is_none_or(|ms| ms <= VOTER_SILENCE_MS);
        member.id == self.leader || (member.lag.is_some() && is_recent)
    }
}

/// The default of `kelda.low.space.bytes` for a disk: 1 GiB, or a twentieth of a small disk.
#[must_use]
pub fn low_space_mark(total_bytes: u64) -> u64 {
    (total_bytes / 20).min(1 << 30)
}

/// The free inodes below which a file system counts as full: a twentieth, and at most 16,384.
#[must_use]
pub fn low_inode_mark(total_inodes: u64) -> u64 {
    (total_inodes / 20).min(1 << 14)
}

impl LogDir {
    /// Whether so little space is left that Kelda rejects writes by default.
    #[must_use]
    pub fn is_full(&self) -> bool {
        let space = self.usable_bytes.zip(self.total_bytes);
        space.is_some_and(|(usable, total)| usable < low_space_mark(total))
    }
}

impl Status {
    /// All problems, causes before their effects. A healthy cluster has none.
    #[must_use]
    pub fn problems(&self) -> Vec<Problem> {
        self.problems_beside(&[])
    }

    /// As [`Self::problems`]. The brokers in `full` report their full disks in more detail.
    pub(super) fn problems_beside(&self, full: &[i32]) -> Vec<Problem> {
        let mut problems = Vec::from_iter(quorum(&self.quorum));
        problems.extend(self.brokers.iter().filter_map(|it| broker(it, self)));
        for it in &self.brokers {
            if let Some(error) = &it.log_dirs_error {
                problems.push(Area::Disks.degraded(
                    format!("{} does not report its log directories: {error}", it.broker),
                    "check its host for a hung disk, with `kelda health` and the kernel log",
                ));
            }
            let id = it.broker.id;
            let dirs = it.log_dirs.iter().filter(|dir| dir.error_code != 0 || !full.contains(&id));
            problems.extend(dirs.filter_map(|dir| log_dir(id, dir, self)));
        }
        let mut add = |places: &[Place], is_outage, what: &str, fix: &str| {
            if !places.is_empty() {
                let subject = if places.len() == 1 { "partition is" } else { "partitions are" };
                // Users know their own topics, and those sort after the system's.
                let is_system = |place: &&Place| system_topics::rules(&place.0).owner.is_some();
                let (system, own): (Vec<_>, Vec<_>) = places.iter().partition(is_system);
                let names = examples(own.into_iter().chain(system).map(partition_name));
                let text = format!("{} {subject} {what}: {names}", places.len());
                problems.push(Problem { is_outage, ..Area::Partitions.degraded(text, fix) });
            }
        };
        add(
            &self.offline,
            true,
            "offline (no leader)",
            match self.quorum {
                QuorumState::Lost(_) => "restore the quorum, which elects the leaders",
                _ => NO_LEADER,
            },
        );
        add(
            &self.under_min_isr,
            true,
            "below min.insync.replicas, so writes with acks=all fail",
            "start the missing replicas, also those that kelda.min.insync.racks needs; lowering either minimum reduces durability",
        );
        add(
            &self.under_replicated,
            false,
            "under-replicated",
            "start the missing replicas; if they run, check their disks and replication throttles",
        );
        problems
    }

    /// `healthy`, `degraded`, or `unavailable` if a problem is an outage.
    #[must_use]
    pub fn health(&self) -> &'static str {
        match self.problems().iter().map(|problem| problem.is_outage).max() {
            None => "healthy",
            Some(false) => "degraded",
            Some(true) => "unavailable",
        }
    }
}

/// The first few names, separated by commas, and the number of the others.
pub fn examples(names: impl IntoIterator<Item = String>) -> String {
    let mut names = names.into_iter();
    let first = names.by_ref().take(EXAMPLES_MAX).collect::<Vec<_>>().join(", ");
    match names.count() {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}

fn quorum(state: &QuorumState) -> Option<Problem> {
    let quorum = match state {
        QuorumState::Active(quorum) => quorum,
        QuorumState::Lost(reason) => {
            let text = format!("no quorum: {reason}; the partition states may be stale");
            return Some(Area::Quorum.outage(text, START_VOTERS));
        }
        QuorumState::Denied | QuorumState::Unsupported => return None,
    };
    let silent = quorum.voters.iter().filter(|voter| !quorum.is_fetching(voter));
    let observes = |it: &QuorumMember, id| it.id == id && quorum.is_fetching(it);
    let has_new_disk =
        silent.clone().any(|voter| quorum.observers.iter().any(|it| observes(it, voter.id)));
    let silent: Vec<_> = silent.map(|voter| voter.id.to_string()).collect();
    let (count, total) = (silent.len(), quorum.voters.len());
    let subject = if count == 1 { "voter" } else { "voters" };
    let text =
        format!("the active controller has lost contact with {subject} {}", examples(silent));
    match count {
        0 => None,
        _ if count * 2 >= total => Some(Area::Quorum.outage(format!("no quorum: {text}"), START_VOTERS)),
        _ if has_new_disk => Some(Area::Quorum.degraded(
            text,
            "the controller runs as an observer, because its metadata directory is new; run \
             `kelda cluster remove-controller` and then `add-controller` for it",
        )),
        _ => Some(Area::Quorum.degraded(
            text,
            "start each such controller, and check that it reaches the leader's controller listener",
        )),
    }
}

/// The fix for a fenced broker. It names a decommission only where that command accepts it.
fn restore_broker(id: i32, cluster: &Status) -> String {
    let start =
        format!("start broker {id}; if it does not start, run `kelda doctor FILE` on its host");
    let quorum = match &cluster.quorum {
        // Empty nodes that form a majority would start a new cluster.
        QuorumState::Active(it)
            if it.voters.iter().filter(|v| it.is_fetching(v)).count() * 2 > it.voters.len() =>
        {
            it
        }
        _ => return start,
    };
    let is_open =
        |it: &&BrokerStatus| !(it.broker.is_fenced || it.is_cordoned || it.is_in_maintenance);
    let open: Vec<_> = cluster.brokers.iter().filter(is_open).map(|it| it.broker.id).collect();
    let mut own = cluster.partitions.values().filter(|it| it.replicas.contains(&id));
    if own.clone().any(|it| it.leader.is_none()) {
        return format!("{start}; keep its disks, which its offline partitions need");
    }
    let can_move = own.all(|it| open.iter().any(|other| !it.replicas.contains(other)));
    let replace =
        format!("start a replacement with node.id={id}, the same addresses and empty disks");
    if can_move && quorum.voters.iter().all(|voter| voter.id != id) {
        format!("{start}; if it is gone for good, run `kelda broker decommission {id} --execute`")
    } else {
        format!("{start}; if it is gone for good, {replace}")
    }
}

fn broker(status: &BrokerStatus, cluster: &Status) -> Option<Problem> {
    let broker = &status.broker;
    let id = broker.id;
    if broker.is_fenced {
        return Some(
            Area::Brokers.degraded(format!("{broker} is fenced"), restore_broker(id, cluster)),
        );
    }
    let advertise = format!(
        "set advertised.listeners on broker {id} to a host and port at which clients reach it"
    );
    if let Some(error) = &status.error {
        if status.is_rejected {
            let fix = format!("compare the TLS and SASL settings of broker {id} with the others'");
            return Some(Area::Brokers.outage(format!("{broker} is unusable: {error}"), fix));
        }
        let text = format!("{broker} is unreachable at its advertised address: {error}");
        let fix = format!("start broker {id} if it is down; if it is running, {advertise}");
        return Some(Area::Brokers.outage(text, fix));
    }
    let mut others =
        cluster.brokers.iter().map(|it| &it.broker).filter(|it| !it.is_fenced && it.id < id);
    let twin = others.find(|other| other.address == broker.address)?;
    let text = format!("{broker} advertises the same address as broker {}", twin.id);
    Some(Area::Brokers.outage(text, advertise))
}

fn log_dir(id: i32, dir: &LogDir, cluster: &Status) -> Option<Problem> {
    let subject = format!("log directory {} of broker {id}", dir.path);
    if dir.error_code != 0 {
        return Some(Area::Disks.degraded(
            format!("{subject} is offline ({})", name_of(dir.error_code)),
            OFFLINE_LOG_DIR,
        ));
    }
    dir.is_full().then(|| {
        let mut text =
            format!("{subject} has only {} MiB free", dir.usable_bytes.unwrap_or(0) >> 20);
        let current = dir.replicas.iter().filter(|it| !it.is_future).map(|it| &it.place);
        let led = current.filter(|place| {
            system_topics::rules(&place.0).owner.is_none()
                && cluster.partitions.get(*place).is_some_and(|it| it.leader == Some(id))
        });
        let led = examples(led.map(partition_name));
        if !led.is_empty() {
            text = format!("{text}, so by default Kelda rejects producers to {led}");
        }
        Area::Disks.degraded(
            text,
            "free space, lower retention.ms or retention.bytes, or move replicas to other disks",
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admin::{Broker, Partition, Replica};

    fn with_voters(silences: &[Option<i64>]) -> Status {
        let voters = (1..).zip(silences).map(|(id, silence)| QuorumMember {
            id,
            lag: silence.map(|_| 0),
            last_fetch_ms_ago: *silence,
        });
        let quorum = Quorum { leader: 1, voters: voters.collect(), ..Quorum::default() };
        Status { quorum: QuorumState::Active(quorum), ..Status::default() }
    }

    #[test]
    fn a_leader_without_a_fetching_majority_is_no_quorum() {
        assert_eq!(with_voters(&[Some(0), Some(400), Some(400)]).health(), "healthy");
        assert_eq!(with_voters(&[Some(0), Some(400), None]).health(), "degraded");
        assert_eq!(with_voters(&[Some(0), Some(6_000), None]).health(), "unavailable");
        assert_eq!(with_voters(&[Some(0), Some(6_000)]).health(), "unavailable");
        assert_eq!(Status { quorum: QuorumState::Denied, ..Status::default() }.health(), "healthy");
    }

    #[test]
    fn brokers_and_disks_are_named() {
        let dir = |path: &str, error_code, usable: u64| LogDir {
            path: path.to_owned(),
            error_code,
            total_bytes: Some(1 << 40),
            usable_bytes: Some(usable),
            replicas: Vec::new(),
        };
        let broker = |id, log_dirs| BrokerStatus {
            broker: Broker { id, address: "localhost:1".to_owned(), ..Broker::default() },
            log_dirs,
            ..BrokerStatus::default()
        };
        let dirs = vec![dir("/a", 0, 2 << 30), dir("/b", 0, 5 << 20), dir("/c", 56, 0)];
        let brokers = vec![broker(1, dirs), broker(2, Vec::new())];
        let problems = Status { brokers, ..Status::default() }.problems();
        assert_eq!(
            problems.iter().map(|problem| &*problem.text).collect::<Vec<_>>(),
            [
                "broker 2 (localhost:1) advertises the same address as broker 1",
                "log directory /b of broker 1 has only 5 MiB free",
                "log directory /c of broker 1 is offline (KAFKA_STORAGE_ERROR)",
            ]
        );
    }

    #[test]
    fn a_full_directory_names_the_partitions_that_reject_producers() {
        let mut dir =
            LogDir { total_bytes: Some(1 << 40), usable_bytes: Some(0), ..LogDir::default() };
        let mut status = Status::default();
        for (topic, leader) in [("led", 1), ("followed", 2), ("__consumer_offsets", 1)] {
            let place = (topic.to_owned(), 0);
            dir.replicas.push(Replica {
                place: place.clone(),
                size: 0,
                offset_lag: 0,
                is_future: false,
            });
            status
                .partitions
                .insert(place, Partition { leader: Some(leader), ..Partition::default() });
        }
        let text = log_dir(1, &dir, &status).expect("a problem").text;
        assert!(text.ends_with("rejects producers to led-0"), "{text}");
    }

    #[test]
    fn a_decommission_is_advised_only_where_it_works() {
        let fix = |dead: i32, silences: &[Option<i64>], replicas: &[i32], leader| {
            let broker = |id| BrokerStatus {
                broker: Broker { id, is_fenced: id == dead, ..Broker::default() },
                ..BrokerStatus::default()
            };
            let partition =
                Partition { leader, replicas: replicas.to_vec(), ..Partition::default() };
            let (brokers, partitions) =
                ((1..=4).map(broker).collect(), [(("t".to_owned(), 0), partition)].into());
            restore_broker(dead, &Status { brokers, partitions, ..with_voters(silences) })
        };
        let all = [Some(0); 3];
        assert!(fix(4, &all, &[1, 2, 4], Some(1)).contains("decommission 4"));
        assert!(fix(4, &all, &[1, 2, 3, 4], Some(1)).contains("replacement with node.id=4"));
        assert!(fix(3, &[Some(0), Some(0), None], &[1, 3], Some(1)).contains("replacement"));
        assert!(fix(4, &all, &[4], None).contains("keep its disks"));
        assert!(!fix(3, &[Some(0), None, None], &[1, 3], Some(1)).contains("gone for good"));
    }

    #[test]
    fn long_lists_are_cut() {
        assert_eq!(examples((1..8).map(|it| it.to_string())), "1, 2, 3, 4, 5 and 2 more");
    }
}
