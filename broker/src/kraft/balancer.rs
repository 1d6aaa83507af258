//! Runs continuous balancing while this node is the active controller.
//!
//! The rules are in [`kelda_balance::Balancer`]. This shell feeds it the metadata image and the
//! brokers' DescribeLogDirs responses, and submits ordinary requests to the local controller.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use controller::facts::{Cause, Facts};
use controller::image::BrokerRegistration;
use controller::image::configs::{ConfigResource, ConfigResourceKind};
use controller::racks::LEADER_RACK;
use controller::ranking::Rank;
use controller::{ControllerHandle, MetadataImage};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse};
use kafka_protocol::protocol::Request;
use kelda_balance::{
    Balancer, Broker, Cluster, Disk, LeaderRacks, Move, Need, Partition, Policy, Repair, Resource,
    Round, State, Throttles,
};
use kelda_client::admin::{self, partition_name};
use kelda_client::client::name_of;
use kelda_config::cordon::{CORDONED_LOG_DIRS, covers};
use kelda_config::{BrokerConfig, dynamic};
use protocol_compat::ids::{BrokerId, PartitionIndex};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep};

use super::Links;
use super::codes::Codes;
use crate::net::dial::Destination;
use crate::net::link::Link;
use crate::runtime::{host, lock, tasks};

const TICK: Duration = Duration::from_secs(1);
const LOG_DIRS_TIMEOUT: Duration = Duration::from_secs(10);
/// The first version with the sizes of disks.
const LOG_DIRS_VERSION: i16 = 4;
/// The per-broker config with the time for which the broker has been fenced.
const FENCED_MS: &str = "kelda.balancer.fenced.ms";

type LogDirs = BTreeMap<BrokerId, DescribeLogDirsResponse>;

/// Balances in each epoch that this node leads, until its controller stops.
pub(super) async fn run(links: Links, controller: ControllerHandle) {
    let own = Some(links.config().node_id);
    let mut leadership = controller.leadership();
    loop {
        let leads = leadership.wait_for(|now| now.leader == own && now.is_current);
        let Ok(epoch) = tasks::idle(leads).await.map(|now| now.epoch) else {
            return tasks::retire();
        };
        let has_ended = async {
            let _ = leadership.wait_for(|now| now.leader != own || now.epoch != epoch).await;
        };
        tokio::select! {
            biased;
            () = has_ended => {}
            () = balance(&links, &controller) => {}
        }
        lock(&links.shared.balancer_waits).clear();
        if leadership.has_changed().is_err() {
            return tasks::retire();
        }
    }
}

async fn balance(links: &Links, controller: &ControllerHandle) {
    let (mut balancer, start) = (Balancer::default(), Instant::now());
    loop {
        let interval_ms = policy(links.config(), &controller.image()).0.interval_ms;
        sleep(TICK.min(Duration::from_millis(interval_ms))).await;
        let image = controller.image();
        let (policy, repair) = policy(links.config(), &image);
        balancer.set_repair(repair);
        let fenced = image.brokers().filter(|it| it.fenced).map(|it| it.id.0).collect();
        let now_ms = start.elapsed().as_millis().try_into().unwrap_or(u64::MAX);
        let need = balancer.tick(now_ms, &fenced, policy);
        *lock(&links.shared.balancer_waits) = balancer.waits(policy);
        store_fenced_ms(controller, &image, |stored| balancer.share_fenced_ms(stored, policy))
            .await;
        let log_dirs = match need {
            Need::Nothing => continue,
            Need::Metadata => LogDirs::new(),
            Need::Sizes => describe_log_dirs(links, &image).await,
        };
        let image = controller.image();
        let stored = throttles(&image);
        if balancer.is_idle(need, &stored) {
            continue;
        }
        // A plan can take seconds, and this thread also carries the quorum's messages.
        let (sender, receiver) = oneshot::channel();
        let mut moved = std::mem::take(&mut balancer);
        let settings =
            dynamic::effective(&links.config().settings, image.configs(), links.config().node_id);
        let default_rack = settings.explicit_value(LEADER_RACK).map(str::to_owned);
        let spawned = host::spawn_low_priority(move || {
            moved.set_leader_racks(leader_racks(&image, default_rack.as_deref()));
            let round = moved.round(need, snapshot(&image, &log_dirs), &stored, policy);
            let _ = sender.send((moved, round, stored));
        });
        match tasks::idle(receiver).await {
            Ok((returned, round, stored)) => {
                balancer = returned;
                submit(controller, round, &stored, balancer.stays_in_rack(policy)).await;
            }
            Err(_) if spawned.is_ok() => tasks::propagate(),
            Err(_) => tracing::warn!(error = ?spawned.err(), "the balancer failed to plan"),
        }
    }
}

/// Replaces the stored times by those that `update` returns for them.
async fn store_fenced_ms(
    controller: &ControllerHandle,
    image: &MetadataImage,
    update: impl FnOnce(&BTreeMap<i32, u64>) -> BTreeMap<i32, u64>,
) {
    let read = |id| image.configs().get(&ConfigResource::broker(id), FENCED_MS)?.parse().ok();
    let stored =
        BTreeMap::from_iter(image.brokers().filter_map(|it| Some((it.id.0, read(it.id)?))));
    let wanted = update(&stored);
    if wanted != stored {
        let ids = BTreeSet::from_iter(stored.keys().chain(wanted.keys()));
        let values =
            Vec::from_iter(ids.into_iter().map(|id| (*id, wanted.get(id).map(u64::to_string))));
        let changes = values.iter().map(|(id, ms)| {
            (admin::Resource::Broker(*id), [(FENCED_MS, ms.as_deref())].into_iter())
        });
        succeeded(
            "IncrementalAlterConfigs",
            &controller.ask(admin::alter_configs_request(changes)).await,
        );
    }
}

fn policy(config: &BrokerConfig, image: &MetadataImage) -> (Policy, Repair) {
    let settings = dynamic::effective(&config.settings, image.configs(), config.node_id);
    let number = |name| settings.int(name).unsigned_abs();
    let repair = match settings.text("kelda.balancer.repair") {
        "rack" => Repair::Rack,
        "cluster" => Repair::Cluster,
        _ => Repair::Off,
    };
    let policy = Policy {
        is_enabled: settings.flag("kelda.balancer.enable"),
        interval_ms: number("kelda.balancer.interval.ms"),
        broker_timeout_ms: number("kelda.balancer.broker.timeout.ms"),
        rate: number("kelda.balancer.bytes.per.second"),
        max_disk_percent: number("kelda.balancer.disk.max.percent").try_into().unwrap_or(u8::MAX),
    };
    (policy, repair)
}

fn leader_racks(image: &MetadataImage, default: Option<&str>) -> LeaderRacks {
    let racks = image.topics().iter().filter_map(|topic| {
        let own = image.configs().of_topic(topic.name()).and_then(|it| it.get(LEADER_RACK));
        Some((topic.name().to_string(), own.map(|it| &**it).or(default)?.trim().to_owned()))
    });
    racks.collect()
}

async fn describe_log_dirs(links: &Links, image: &MetadataImage) -> LogDirs {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    let live: Vec<_> = image.brokers().filter(|broker| !broker.fenced).collect();
    let mut all = LogDirs::new();
    for broker in live {
        let to = Destination::broker(links.config(), &links.speaker().cluster_id, broker);
        let dialer = Arc::clone(&links.security().to_brokers);
        let link = Link::start(dialer, Box::new(move || to.clone()), LOG_DIRS_TIMEOUT);
        let response: Option<DescribeLogDirsResponse> =
            link.ask((DescribeLogDirsRequest::KEY, LOG_DIRS_VERSION), &request).await;
        match response.filter(|it| it.error_code == 0 && !it.results.is_empty()) {
            Some(response) => drop(all.insert(broker.id, response)),
            None => tracing::warn!(
                broker = %broker.id,
                "DescribeLogDirs failed: the balancer plans without this broker's sizes"
            ),
        }
    }
    all
}

fn throttles(image: &MetadataImage) -> Throttles {
    let mut throttles = Throttles::default();
    for (resource, configs) in image.configs().iter() {
        let owner = match (resource.kind, resource.name.parse()) {
            (ConfigResourceKind::Topic, _) => Resource::Topic(resource.name.to_string()),
            (ConfigResourceKind::Broker, Ok(id)) if image.broker(BrokerId(id)).is_some() => {
                Resource::Broker(id)
            }
            _ => continue,
        };
        configs.iter().for_each(|(name, value)| throttles.insert(&owner, name, value));
    }
    throttles
}

fn snapshot(image: &MetadataImage, log_dirs: &LogDirs) -> Cluster {
    let ids = |ids: &[BrokerId]| -> Vec<i32> { ids.iter().map(|id| id.0).collect() };
    let (mut cluster, facts) = (Cluster::default(), Facts::default().with_metadata(image));
    for registration in image.brokers() {
        let broker = broker((image, &facts), registration, log_dirs.get(&registration.id));
        cluster.brokers.insert(registration.id.0, broker);
    }
    for topic in image.topics().iter() {
        for (index, it) in topic.partitions() {
            let partition = Partition {
                replicas: ids(&it.replicas),
                adding: ids(&it.adding_replicas),
                removing: ids(&it.removing_replicas),
                leader: it.leader.map(|id| id.0),
                isr: ids(&it.isr),
                size: 0,
            };
            cluster.partitions.insert((topic.name().to_string(), index.0), partition);
        }
    }
    for topic in log_dirs.values().flat_map(|it| &it.results).flat_map(|it| &it.topics) {
        for replica in &topic.partitions {
            let place = (topic.name.to_string(), replica.partition_index);
            cluster.note_size(&place, replica.partition_size.try_into().unwrap_or(0));
        }
    }
    cluster
}

fn broker(
    (image, facts): (&MetadataImage, &Facts),
    registration: &BrokerRegistration,
    log_dirs: Option<&DescribeLogDirsResponse>,
) -> Broker {
    let (id, is_cordoned) = (registration.id, registration.is_cordoned());
    let state = match facts.rank(id) {
        Rank::Cannot => State::Down,
        Rank::HadBetterNot if !is_cordoned && !facts.has(id, Cause::Maintenance) => State::Demoted,
        rank => State::running(rank != Rank::Can, is_cordoned),
    };
    let cordoned = image.configs().get(&ConfigResource::broker(registration.id), CORDONED_LOG_DIRS);
    let disks = log_dirs.into_iter().flat_map(|it| &it.results).filter_map(|it| {
        let is_cordoned = cordoned.is_some_and(|list| covers(list, Path::new(it.log_dir.as_str())));
        let (total, usable) = (it.total_bytes.try_into().ok()?, it.usable_bytes.try_into().ok()?);
        (!is_cordoned).then_some(Disk { total, usable })
    });
    Broker { rack: registration.rack.clone(), state, disk: Disk::sum(disks) }
}

async fn submit(
    controller: &ControllerHandle,
    round: Round,
    stored: &Throttles,
    stays_in_rack: bool,
) {
    let fenced =
        Vec::from_iter(controller.image().brokers().filter(|it| it.fenced).map(|it| it.id.0));
    if let Some((moves, bytes)) = round.planned {
        tracing::info!(moves, bytes, ?fenced, "the balancer planned reassignments");
    }
    if let Some(first) = round.overdue.first() {
        tracing::warn!(
            partitions = round.overdue.len(),
            "the reassignment of {} has run for over an hour: check that its replicas are online \
             and that the throttle exceeds its produce rate",
            partition_name(first)
        );
    }
    if let Some(first) = round.blocked.first() {
        tracing::warn!(
            partitions = round.blocked.len(),
            ?fenced,
            "the balancer cannot move {} off a dead broker: {}{}",
            partition_name(&first.place),
            first.obstacle,
            if stays_in_rack {
                "; kelda.balancer.repair=rack allows only that broker's rack"
            } else {
                ""
            }
        );
    }
    let image = controller.image();
    let mut changes = round.throttles.changes_from(stored);
    changes.retain(|resource, _| match resource {
        Resource::Broker(id) => image.broker(BrokerId(*id)).is_some(),
        Resource::Topic(name) => image.topics().by_name(name).is_some(),
    });
    if !changes.is_empty() {
        let changes = changes.iter().map(|(resource, configs)| {
            let resource = match resource {
                Resource::Broker(id) => admin::Resource::Broker(*id),
                Resource::Topic(name) => admin::Resource::Topic(name),
            };
            (resource, configs.iter().map(|(name, value)| (*name, value.as_deref())))
        });
        let request = admin::alter_configs_request(changes);
        if !succeeded("IncrementalAlterConfigs", &controller.ask(request).await) {
            return;
        }
    }
    // Someone may have started a manual move while the balancer planned.
    let image = controller.image();
    let starts = round.start.into_iter().filter(|Move { place: (topic, index), from, .. }| {
        let now = image.topics().by_name(topic).and_then(|it| it.partition(PartitionIndex(*index)));
        now.is_some_and(|now| now.replicas.iter().map(|id| &id.0).eq(from))
    });
    let starts = starts.map(|planned| (planned.place, Some(planned.to)));
    let targets: BTreeMap<_, _> =
        starts.chain(round.cancel.into_iter().map(|place| (place, None))).collect();
    if !targets.is_empty() {
        let request = admin::reassign_request(&targets).with_allow_replication_factor_change(false);
        succeeded("AlterPartitionReassignments", &controller.ask(request).await);
    }
    for places in round.elect.chunks(kelda_balance::ELECTIONS_MAX) {
        // The next plan repeats an election that fails.
        controller.ask(admin::elect_request(Some(&places.iter().cloned().collect()))).await;
    }
}

fn succeeded(request: &str, response: &impl Codes) -> bool {
    let mut failure = None;
    response.codes(&mut |code| failure = failure.or_else(|| (code != 0).then_some(code)));
    if let Some(code) = failure {
        tracing::warn!(error = %name_of(code), "the balancer's {request} request failed");
    }
    failure.is_none()
}
