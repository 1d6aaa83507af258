//! The operations, with the planner and the requests of the commands.

use std::time::Duration;

use controller::facts::{self, Facts, Scope};
use controller::maintenance::MAINTENANCE;
use controller::ranking::Minimum;
use kafka_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use kafka_protocol::messages::{AlterPartitionReassignmentsRequest, TopicName};
use kelda_balance::{self as balance, Broker, Disk, LeaderRacks, Options, State};
use kelda_client::admin::{Resource, alter_configs_request};
use kelda_client::client::text;
use kelda_client::membership;
use tokio::time::sleep;

use super::super::client::{Client, Outcome, check};
use super::Run;
use super::plan::{Fault, Role, Second, can_commit};

const POLL: Duration = Duration::from_millis(100);

/// Repeats a request until it succeeds. The run limits the time.
async fn persist<T>(mut attempt: impl AsyncFnMut() -> Outcome<T>) -> T {
    loop {
        if let Ok(result) = attempt().await {
            return result;
        }
        sleep(POLL).await;
    }
}

impl Run {
    /// Whether the operation can end without stopping a write.
    pub(super) fn can_end(&self) -> bool {
        let (Second::SafeStop(role) | Second::Maintenance(role)) = self.plan.second else {
            return true;
        };
        let faults = [self.plan.first, Fault::DeadNode { role, is_silent: false }];
        self.plan.assignments().iter().all(|replicas| can_commit(replicas, &faults))
    }

    /// Returns once the operation has ended, or has been refused for a good reason.
    pub(super) async fn operate(&self) {
        match self.plan.second {
            Second::Fault(fault) => self.begin(fault).await,
            Second::SafeStop(role) => {
                let down = self.nodes[role].evict().await;
                self.faults.borrow_mut().push(Box::new(down));
            }
            Second::Maintenance(role) => self.maintain(role).await,
            Second::Reassignment(position) => {
                let cluster = self.snapshot(None);
                let usable = (0..self.plan.brokers).filter(|it| !self.plan.first.disables(*it));
                let moves = cluster.partitions.iter().filter_map(|(place, it)| {
                    let mut to = it.replicas.clone();
                    to[position] = usable
                        .clone()
                        .map(|role| self.nodes[role].id.0)
                        .find(|id| !to.contains(id))?;
                    Some((place.0.clone(), to))
                });
                self.reassign(moves.collect()).await;
            }
            Second::Decommissioning(role) => self.balance(Some(role)).await,
            Second::Rebalancing => self.balance(None).await,
        }
    }

    fn snapshot(&self, leaving: Option<Role>) -> balance::Cluster {
        let (image, mut cluster) = (self.cluster.metadata.image(), balance::Cluster::default());
        for (role, node) in self.nodes.iter().enumerate() {
            let state = match image.broker(node.id) {
                _ if leaving == Some(role) => State::Leaving,
                Some(broker) if broker.is_active() => State::Active,
                _ => State::Down,
            };
            // A node that has just died gets no replica either.
            let usable = if self.plan.first.disables(role) { 0 } else { 100 << 20 };
            let disk = Some(Disk { total: 100 << 20, usable });
            cluster.brokers.insert(node.id.0, Broker { rack: None, state, disk });
        }
        for topic in image.topics().iter() {
            for (index, it) in topic.partitions() {
                let [replicas, isr] =
                    [&it.replicas, &it.isr].map(|ids| ids.iter().map(|id| id.0).collect());
                let partition = balance::Partition {
                    replicas,
                    isr,
                    leader: it.leader.map(|id| id.0),
                    size: 1,
                    ..<_>::default()
                };
                cluster.partitions.insert((topic.name().to_string(), index.0), partition);
            }
        }
        cluster
    }

    async fn balance(&self, leaving: Option<Role>) {
        let scope =
            if leaving.is_some() { balance::Scope::Leaving } else { balance::Scope::Cluster };
        let options = Options { scope, max_disk_percent: 90, tolerance_percent: 0 };
        let plan = balance::plan(&self.snapshot(leaving), options, &LeaderRacks::default());
        self.reassign(plan.moves.into_iter().map(|it| (it.place.0, it.to)).collect()).await;
    }

    async fn reassign(&self, moves: Vec<(String, Vec<i32>)>) {
        let topics = moves.iter().map(|(topic, to)| {
            let target = ReassignablePartition::default()
                .with_replicas(Some(to.iter().map(|id| (*id).into()).collect()));
            ReassignableTopic::default()
                .with_name(TopicName(text(topic)))
                .with_partitions(vec![target])
        });
        let request = AlterPartitionReassignmentsRequest::default().with_topics(topics.collect());
        persist(async || {
            let response = Client::new(&self.cluster).call(self.broker(), 0, &request).await?;
            let rows = response.responses.iter().flat_map(|it| &it.partitions);
            let mut codes = rows.map(|it| it.error_code).chain([response.error_code]);
            Ok(codes.try_for_each(|code| check(code, &[]))?)
        })
        .await;
        let has_ended = |(topic, to): &(String, Vec<i32>)| {
            let partition = self.partition(topic);
            !partition.is_reassigning() && partition.replicas.iter().map(|id| &id.0).eq(to)
        };
        while !moves.iter().all(has_ended) {
            sleep(POLL).await;
        }
    }

    async fn maintain(&self, role: Role) {
        let id = self.nodes[role].id;
        let is_safe = async |counts_excluded: bool| {
            let request =
                membership::describe().with_unknown_tagged_field(facts::TAG, <_>::default());
            let mut facts = persist(async || {
                let response = Client::new(&self.cluster).call(self.broker(), 2, &request).await?;
                check(response.error_code, &[])?;
                Ok(Facts::read(&response.unknown_tagged_fields))
            })
            .await;
            facts.0.retain(|it| counts_excluded || !matches!(it.2, Scope::SeenBy(_)));
            let minimum = |_: &str, _: &_| Minimum { replicas: 2, ..Minimum::default() };
            balance::handover(&self.snapshot(None), id.0, &facts, minimum).blocked.is_empty()
        };
        if !is_safe(true).await {
            let is_any_fenced = self.cluster.metadata.image().brokers().any(|it| it.fenced);
            assert!(
                !self.can_end() || is_any_fenced,
                "with {:?}, maintenance is refused",
                self.plan
            );
            return;
        }
        let request =
            alter_configs_request([(Resource::Broker(id.0), [(MAINTENANCE, Some("true"))])]);
        persist(async || {
            let response = Client::new(&self.cluster).call(self.broker(), 1, &request).await?;
            Ok(check(response.responses[0].error_code, &[])?)
        })
        .await;
        while !is_safe(false).await
            || self.topics.iter().any(|it| self.partition(it).leader == Some(id))
        {
            sleep(POLL).await;
        }
    }
}
