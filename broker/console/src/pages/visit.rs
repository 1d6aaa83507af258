//! The requests of one page. A broker that fails costs one timeout and leaves a notice.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use axum::http::StatusCode;
use kafka_protocol::messages::ListOffsetsRequest;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::protocol::Request;
use kelda_client::Security;
use kelda_client::admin::{Broker, Cluster, Partition, Place, Sizes, by_topic};
use kelda_client::client::{ClientError, name_of};
use kelda_client::connect::{Connect, topics};
use maud::{Markup, html};
use protocol_compat::system_topics::TopicRules;

use crate::format::plural;
use crate::problem::{DENIED, Problem};
use crate::registry::Source;
use crate::{Permission, html};

const REQUEST_TIMEOUT_SECONDS: u64 = 3;
const ACTION_TIMEOUT_SECONDS: u64 = 20;
/// How long an action retries, for example while a leader changes.
const ACTION_PATIENCE: Duration = Duration::from_millis(900);
/// After this time a page opens no further connection.
const PAGE_TIMEOUT: Duration = Duration::from_secs(10);
const NOTICES_MAX: usize = 5;

/// Numbers by partition.
pub(super) type Numbers = BTreeMap<Place, i64>;

/// [`crate::Backend::check_permission`] for one user.
pub(crate) type Permits = Box<dyn Fn(Permission<'_>) -> Result<(), String>>;

/// What the ACLs mean for one user.
pub(crate) struct Rights {
    pub(crate) permits: Permits,
    /// [`crate::Backend::is_restricted`].
    pub(crate) is_restricted: bool,
}

/// What a request may do.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Read,
    /// The page also links to actions.
    OfferActions,
    /// The request carries out an action.
    Act,
}

pub(crate) struct Visit {
    pub(super) may_act: bool,
    pub(super) cluster: Cluster,
    /// The registered brokers, by id.
    pub(super) brokers: Vec<Broker>,
    pub(super) registry: Option<Source>,
    rights: Rights,
    failed: BTreeSet<i32>,
    pub(super) notices: Vec<String>,
}

impl Visit {
    pub(crate) fn new(
        bootstrap: String,
        mode: Mode,
        registry: Option<Source>,
        rights: Rights,
        connect: impl Fn(&str) -> io::Result<UnixStream> + Send + Sync + 'static,
    ) -> Result<Self, Problem> {
        // The user decides when to retry a page.
        let (timeout, patience) = match mode {
            Mode::Act => (ACTION_TIMEOUT_SECONDS, ACTION_PATIENCE),
            Mode::Read | Mode::OfferActions => (REQUEST_TIMEOUT_SECONDS, Duration::ZERO),
        };
        let deadline = Instant::now() + PAGE_TIMEOUT.max(Duration::from_secs(timeout));
        let mut cluster = Cluster::connect(&Connect {
            bootstrap_server: bootstrap,
            timeout,
            client_id: "kelda-console".to_owned(),
            patience: Some(patience),
            security: Security::relayed(move |address| match Instant::now() < deadline {
                true => connect(address),
                false => Err(io::Error::other("the page has taken too long")),
            }),
        })?;
        let brokers = cluster.brokers()?;
        Ok(Self {
            may_act: mode != Mode::Read,
            cluster,
            brokers,
            registry,
            rights,
            failed: BTreeSet::new(),
            notices: Vec::new(),
        })
    }

    /// Fails unless the user has the permission.
    pub(super) fn require(&self, permission: Permission<'_>) -> Result<(), Problem> {
        (self.rights.permits)(permission)
            .map_err(|it| Problem::new(StatusCode::FORBIDDEN, "Not allowed", it))
    }

    /// The ids of the unfenced brokers.
    pub(super) fn live_brokers(&self) -> Vec<i32> {
        self.brokers.iter().filter(|it| !it.is_fenced).map(|it| it.id).collect()
    }

    /// The brokers that may coordinate `what`, whose state is in `topic`. A broker lists only its
    /// own, so a partition of that topic without a leader leaves a notice.
    pub(super) fn coordinators(&mut self, topic: &TopicRules, what: &str) -> Vec<i32> {
        let (live, name) = (self.live_brokers(), topic.name);
        // Each page of a restricted user could log a denial.
        let is_live = |id| live.contains(&id);
        let asked = (!self.rights.is_restricted).then(|| self.cluster.leaderless(topic, is_live));
        if let Some(offline) = asked.flatten() {
            if offline > 0 {
                let offline = plural(offline, "partition");
                self.note(format!(
                    "The {what} in {offline} of `{name}` are missing, because they have no leader."
                ));
            }
        } else if live.len() < self.brokers.len() {
            self.note(format!("A broker is down, so {what} without a coordinator may be missing."));
        }
        live
    }

    /// Says that the page omits those of `what` that the ACLs hide, unless they hide nothing.
    pub(super) fn scope(&self, what: &str) -> Markup {
        html! {
            @if self.rights.is_restricted {
                p.muted { "This page shows and counts only the " (what) " that your ACLs let you describe." }
            }
        }
    }

    /// Sends a request to a broker, unless the broker is fenced or has failed.
    pub(super) fn call<R: Request>(&mut self, id: i32, request: &R) -> Option<R::Response> {
        let broker = self.brokers.iter().find(|it| it.id == id && !it.is_fenced)?;
        if self.failed.contains(&id) {
            return None;
        }
        let response = self.cluster.call(&broker.address, request);
        if let Err(error) = &response {
            // A broker that lacks one API still serves the others.
            if !matches!(error, ClientError::Unsupported { .. }) {
                self.failed.insert(id);
            }
            self.note(format!("The data of broker {id} is missing: {error}"));
        }
        response.ok()
    }

    /// Sends a broker no further requests.
    pub(super) fn skip(&mut self, id: i32) {
        self.failed.insert(id);
    }

    /// Whether a broker's error code is NONE. Any other leaves a notice.
    pub(super) fn accepts(&mut self, id: i32, code: i16) -> bool {
        if code != 0 {
            let cause = match name_of(code) {
                // The user has passed this broker's rule.
                name if name.ends_with(DENIED) => {
                    "the ACLs deny it to the principal of the broker that serves this console"
                        .into()
                }
                name => name,
            };
            self.note(format!("Some data of broker {id} is missing: {cause}"));
        }
        code == 0
    }

    pub(super) fn note(&mut self, text: String) {
        if self.notices.contains(&text) || self.notices.len() > NOTICES_MAX {
            return;
        }
        let is_last = self.notices.len() == NOTICES_MAX;
        self.notices.push(if is_last { "Further notices are left out.".to_owned() } else { text });
    }

    pub(super) fn notices(&self) -> Markup {
        html::notices(&self.notices)
    }

    /// The partitions of one topic, in order.
    pub(super) fn topic(&mut self, name: &str) -> Result<Vec<(Place, Partition)>, Problem> {
        let names = [name.to_owned()];
        let partitions = self.cluster.partitions(&names).unwrap_or_default();
        if partitions.is_empty() {
            let found = topics(self.cluster.bootstrap()?, &names)?;
            found
                .iter()
                .try_for_each(|it| Problem::check(it.error_code, &format!("Topic {name}")))?;
        }
        Ok(partitions.into_iter().collect())
    }

    /// The offsets at a time, or at `EARLIEST` or `LATEST`; -1 where no record is that new.
    pub(super) fn offsets(
        &mut self,
        partitions: &[(Place, Partition)],
        timestamp: i64,
        is_committed: bool,
    ) -> Numbers {
        let mut offsets = Numbers::new();
        for (id, places) in by_broker(partitions.iter().filter_map(leader)) {
            let wanted = places.into_iter().map(|place| {
                let partition = ListOffsetsPartition::default().with_partition_index(place.1);
                (place, partition.with_timestamp(timestamp))
            });
            let topics = by_topic(wanted).map(|(name, all)| {
                ListOffsetsTopic::default().with_name(name).with_partitions(all)
            });
            let request = ListOffsetsRequest::default()
                .with_replica_id((-1).into())
                .with_isolation_level(is_committed.into())
                .with_timeout_ms(1_000)
                .with_topics(topics.collect());
            for topic in self.call(id, &request).into_iter().flat_map(|it| it.topics) {
                for it in topic.partitions {
                    if self.accepts(id, it.error_code) {
                        offsets.insert((topic.name.to_string(), it.partition_index), it.offset);
                    }
                }
            }
        }
        offsets
    }

    /// The sizes of replicas in bytes, by broker. They need DESCRIBE on the cluster.
    pub(super) fn sizes<'a>(
        &mut self,
        replicas: impl Iterator<Item = (i32, &'a Place)>,
    ) -> BTreeMap<i32, BTreeMap<Place, Sizes>> {
        let mut sizes = BTreeMap::new();
        for (id, places) in by_broker(replicas) {
            let Some(response) = self.call(id, &Sizes::request(places)) else { continue };
            if response.error_code != 0 {
                break;
            }
            sizes.insert(id, Sizes::of(&response));
        }
        sizes
    }

    /// The local sizes of the leaders' logs, and the remote sizes of those that are tiered.
    pub(super) fn leader_sizes(&mut self, partitions: &[(Place, Partition)]) -> (Numbers, Numbers) {
        let (mut local, mut remote) = (Numbers::new(), Numbers::new());
        for (place, it) in self.sizes(partitions.iter().filter_map(leader)).into_values().flatten()
        {
            remote.extend(it.remote.map(|bytes| (place.clone(), bytes.cast_signed())));
            local.insert(place, it.local.cast_signed());
        }
        (local, remote)
    }
}

pub(super) fn leader((place, partition): &(Place, Partition)) -> Option<(i32, &Place)> {
    Some((partition.leader?, place))
}

pub(super) fn by_broker<T>(items: impl Iterator<Item = (i32, T)>) -> BTreeMap<i32, Vec<T>> {
    let mut brokers: BTreeMap<_, Vec<_>> = BTreeMap::new();
    items.for_each(|(id, item)| brokers.entry(id).or_default().push(item));
    brokers
}
