//! Creates a restored topic in a running cluster, and waits until its replicas have its records.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use controller::acl::AclFilter;
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::{MetadataRequest, TopicName};
use kelda_backup::restore::topic::{FINISHED, PLAN_CONFIG, TopicPlan};
use kelda_backup::restore::{Options, Running};
use kelda_client::admin::{Cluster, Committer, Resource, acls};
use kelda_client::client::text;
use kelda_client::connect::{Connect, topics};
use kelda_client::consumer::LATEST;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::refusal::{Refusal, check};
use protocol_compat::ErrorCode;
use tokio::time::sleep;

use super::block_on;
use crate::create_topic;
use crate::gaps::Gaps;
use crate::say;

const CREATE_TIMEOUT_MS: i32 = 30_000;
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// Fails if the cluster cannot take the topic. Returns the number of registered brokers, and the id
/// of the plan if a restore of the topic is in progress.
pub(super) fn check_cluster(
    cluster: &mut Cluster,
    plan: &TopicPlan,
    name: &str,
    options: &Options,
) -> Result<(usize, Option<String>), CliError> {
    let request = MetadataRequest::default().with_topics(Some(Vec::new()));
    let metadata = cluster.call_any(&request)?;
    let cluster_id = metadata.cluster_id.as_deref().unwrap_or_default();
    if cluster_id != plan.cluster_id {
        return Err(CliError::Failed(format!(
            "the backup is of cluster {}, but the bootstrap server belongs to cluster {}",
            plan.cluster_id,
            escape::line(cluster_id)
        )));
    }
    let id = cluster.topic_configs([name], &[PLAN_CONFIG])?.remove(name).map(|configs| {
        configs.get(PLAN_CONFIG).and_then(|it| it.value.clone()).ok_or_else(|| {
            CliError::Failed(format!("topic {name} exists: pass --as with another name"))
        })
    });
    if id.is_none() && !options.accepts_access {
        check_access(cluster, plan, name)?;
    }
    Ok((cluster.brokers()?.len(), id.transpose()?))
}

/// Fails if the new topic would give more access than its original.
fn check_access(cluster: &mut Cluster, plan: &TopicPlan, name: &str) -> Result<(), CliError> {
    let client = cluster.bootstrap()?;
    let running = match acls::describe(client, &AclFilter::ANY) {
        Ok(all) => Running::Acls(all.into_iter().collect()),
        Err(Refusal::Broker(code, _)) if code == ErrorCode::SecurityDisabled.code() => {
            Running::Open
        }
        Err(Refusal::Broker(code, _)) if code == ErrorCode::ClusterAuthorizationFailed.code() => {
            Running::Hidden
        }
        Err(error) => return Err(error.into()),
    };
    let found = topics(client, std::slice::from_ref(&plan.access.name))?;
    let exists = found.iter().any(|it| it.topic_id == plan.topic_id.0);
    plan.access.check(name, &running, exists).map_err(|opening| {
        CliError::Failed(format!(
            "topic {name} was not restored, because {opening}: give the name {name} the ACLs that \
             it should have, or pass --accept-access"
        ))
    })
}

pub(super) fn warn_of_fewer_replicas(plan: &TopicPlan, brokers: usize) {
    if brokers < plan.replication_factor {
        errln!(
            "kelda: the cluster has only {brokers} brokers, so the topic gets that many replicas"
        );
    }
}

/// Can be repeated after an interruption.
pub(super) fn restore(
    mut plan: TopicPlan,
    name: &str,
    options: &Options,
    connect: &Connect,
) -> Result<(), CliError> {
    let mut cluster = Cluster::connect(connect)?;
    let id = match check_cluster(&mut cluster, &plan, name, options)? {
        (_, Some(id)) => {
            errln!(
                "continuing the restore in progress with its first plan: for another plan, such as \
                 one with --accept-damage, delete topic {name} and start again"
            );
            block_on(plan.resume(&id, name))?;
            id
        }
        (brokers, None) => create(&mut cluster, &plan, name, brokers)?,
    };
    let incomplete = RefCell::new(BTreeSet::new());
    // A retry would block the thread on which the objects are verified.
    let mut polled =
        Cluster::connect(&Connect { patience: Some(Duration::ZERO), ..connect.clone() })?;
    block_on(async {
        Ok(tokio::select! {
            result = await_records(&mut polled, &plan, name, &incomplete) => result,
            Some(damage) = find_damage(&plan, &incomplete) => Err(CliError::Failed(format!(
                "{damage}: put it back and repeat the command, or delete topic {name} and pass --accept-damage"
            ))),
        })
    })??;
    let gaps = Gaps::default();
    commit_offsets(&mut cluster, &plan, name, &gaps);
    cluster.alter_configs(Resource::Topic(name), &[(PLAN_CONFIG, Some(FINISHED))])?;
    block_on(plan.withdraw(&id))?;
    say!("Restored topic {name}.");
    gaps.check()
}

/// Returns the id of the plan.
fn create(
    cluster: &mut Cluster,
    plan: &TopicPlan,
    name: &str,
    brokers: usize,
) -> Result<String, CliError> {
    let id = block_on(plan.publish(name))?;
    let configs = plan.configs.iter().map(|(name, value)| (&**name, &**value));
    let configs = configs.chain([(PLAN_CONFIG, &*id)]).map(|(name, value)| {
        CreatableTopicConfig::default().with_name(text(name)).with_value(Some(text(value)))
    });
    warn_of_fewer_replicas(plan, brokers);
    let topic = CreatableTopic::default()
        .with_name(TopicName(text(name)))
        .with_num_partitions(plan.end_offsets.len().try_into().unwrap_or(i32::MAX))
        .with_replication_factor(
            plan.replication_factor.min(brokers).try_into().unwrap_or(i16::MAX),
        )
        .with_configs(configs.collect());
    let result = create_topic(cluster.bootstrap()?, topic, CREATE_TIMEOUT_MS)?;
    if let Err(error) = check(result.error_code, result.error_message.as_deref()) {
        // After a timeout the topic may exist, and need its plan.
        if result.error_code != ErrorCode::RequestTimedOut.code() {
            block_on(plan.withdraw(&id))?;
        }
        return Err(error.into());
    }
    Ok(id)
}

/// Tells a damaged object from a slow download, which look the same from outside the brokers.
async fn find_damage(
    plan: &TopicPlan,
    incomplete: &RefCell<BTreeSet<usize>>,
) -> Option<kelda_backup::Error> {
    let mut unverified = BTreeSet::from_iter(0..plan.end_offsets.len());
    while !unverified.is_empty() {
        sleep(PROGRESS_INTERVAL).await;
        let due = &unverified & &*incomplete.borrow();
        for index in due {
            match plan.find_damage(index).await {
                Ok(None) => drop(unverified.remove(&index)),
                Ok(Some(damage)) if incomplete.borrow().contains(&index) => return Some(damage),
                _ => {}
            }
        }
    }
    None
}

/// A partition is complete once its high watermark has reached the end of its plan.
async fn await_records(
    cluster: &mut Cluster,
    plan: &TopicPlan,
    name: &str,
    incomplete: &RefCell<BTreeSet<usize>>,
) -> Result<(), CliError> {
    let (topics, mut printed) = (BTreeSet::from([name.to_owned()]), Instant::now());
    loop {
        // A replica that is still downloading responds with a retriable error.
        let leaders = cluster.leaders(&topics);
        let ends = leaders.and_then(|it| cluster.offsets_at(&it, LATEST)).unwrap_or_default();
        let lacking = (0..)
            .zip(&plan.end_offsets)
            .filter(|(index, end)| ends.get(&(name.to_owned(), *index)) < Some(&end.0));
        incomplete.replace(lacking.map(|(index, _)| index as usize).collect());
        if incomplete.borrow().is_empty() {
            return Ok(());
        }
        if printed.elapsed() >= PROGRESS_INTERVAL {
            printed = Instant::now();
            let configs = cluster.topic_configs([name], &[PLAN_CONFIG]);
            if configs.is_ok_and(|it| {
                it.get(name).and_then(|it| it.get(PLAN_CONFIG)?.value.as_ref()).is_none()
            }) {
                return Err(CliError::Failed(format!(
                    "topic {name} or its config {PLAN_CONFIG} was deleted during the restore: delete \
                     the topic if it exists, and start again"
                )));
            }
            match plan.find_missing().await {
                Ok(Some(key)) => errln!(
                    "kelda: {} has left the bucket meanwhile. If the brokers log that they lack it, \
                     delete topic {name} and start again",
                    escape::line(&key)
                ),
                _ => {
                    errln!("the brokers are downloading topic {name}: their logs name any failure")
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// A group with members rejects the commit, and keeps what it has.
fn commit_offsets(cluster: &mut Cluster, plan: &TopicPlan, name: &str, gaps: &Gaps) {
    for (group, offsets) in &plan.groups {
        let offsets = offsets.iter().map(|(index, it)| ((name.to_owned(), index.0), it.0));
        let offsets = BTreeMap::from_iter(offsets);
        let failure = match cluster.commit(group, &Committer::default(), &offsets) {
            Ok(rejected) => rejected.into_iter().next().map(|(_, reason)| reason),
            Err(error) => Some(error.to_string()),
        };
        if let Some(reason) = failure {
            let offsets = Vec::from_iter(offsets.iter().map(|(at, it)| format!("{}:{it}", at.1)));
            let offsets = offsets.join(", ");
            gaps.report(&format!("group {group} did not get its offsets ({offsets}): {reason}"));
        }
    }
}
