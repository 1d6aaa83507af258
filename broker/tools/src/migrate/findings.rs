//! The rules of `kelda migrate check`: from facts to blockers, warnings and steps.

use std::collections::BTreeMap;

use controller::SUPPORTED_FEATURES;
use controller::config_defs::is_topic_config;
use controller::mixed::OLDEST_PEER_LEVEL;
use kelda_client::admin::{Partition, examples, partition_name};
use kelda_config::{BrokerConfig, dynamic, tiered};
use kelda_objects::StoreConfig;
use protocol_compat::ids::BrokerId;

use super::facts::{ClusterFacts, DirectoryFacts, FUTURE_TIMESTAMPS, NodeFacts};
use crate::counted;
use crate::releases::{METADATA_VERSION, release_name};

/// The group types that Kelda serves only with a feature.
const GROUP_FEATURES: [(&str, &str); 3] =
    [("consumer", "group.version"), ("share", "share.version"), ("streams", "streams.version")];

#[derive(Debug, Default)]
pub(super) struct Report {
    pub(super) summary: String,
    pub(super) blockers: Vec<String>,
    pub(super) warnings: Vec<String>,
    pub(super) steps: Vec<String>,
    /// The log directories that could not be read.
    pub(super) unchecked: usize,
}

pub(super) fn report(cluster: &ClusterFacts, node: &NodeFacts) -> Report {
    let mut report =
        Report { summary: summary(cluster), steps: steps(cluster), ..Report::default() };
    report.check_releases(cluster);
    report.check_partitions(cluster);
    report.check_topics(cluster);
    report.check_groups(cluster);
    match &node.config {
        Ok(config) => {
            report.check_config(cluster, config);
            report.check_tiering(cluster, config);
            node.directories.iter().for_each(|it| report.check_directory(cluster, config, it));
        }
        Err(problems) => report.blockers.extend(problems.iter().cloned()),
    }
    report
}

fn summary(cluster: &ClusterFacts) -> String {
    let level = release_name(cluster.level(METADATA_VERSION)).unwrap_or("unknown");
    let kelda = cluster.brokers.values().flatten().filter(|broker| broker.is_kelda).count();
    format!(
        "Cluster {}: {} ({kelda} on Kelda), {}, {}, metadata.version {level}",
        cluster.id,
        counted(cluster.brokers.len(), "broker"),
        counted(cluster.voters.len(), "controller"),
        counted(cluster.partitions.len(), "partition"),
    )
}

/// Brokers go first and the active controller last, so that the controller changes only once.
fn steps(cluster: &ClusterFacts) -> Vec<String> {
    let is_kelda = |id: &i32| matches!(cluster.brokers.get(id), Some(Ok(it)) if it.is_kelda);
    let separate = cluster.voters.iter().filter(|id| !cluster.brokers.contains_key(id));
    let mut nodes: Vec<i32> = cluster.brokers.keys().chain(separate).copied().collect();
    nodes.retain(|id| !is_kelda(id));
    if nodes.is_empty() {
        return Vec::new();
    }
    nodes.sort_by_key(|id| (cluster.voters.contains(id), *id == cluster.active_controller));
    let replace = nodes.iter().map(|id| {
        let roles = match (cluster.brokers.contains_key(id), cluster.voters.contains(id)) {
            (true, true) => "broker, ",
            (true, false) => "broker",
            (false, _) => "separate ",
        };
        let controller = match cluster.voters.contains(id) {
            true if *id == cluster.active_controller => "active controller",
            true => "controller",
            false => "",
        };
        // Brokers do not report what a separate controller runs.
        let unless = if cluster.brokers.contains_key(id) { "" } else { "unless it runs Kelda, " };
        format!(
            "Node {id} ({roles}{controller}): {unless}stop Kafka with SIGTERM, run `kelda serve` with the \
             same file, and wait until `kelda cluster status` succeeds."
        )
    });
    let first = "Run this check on every node, and resolve the blockers.".to_owned();
    let last = "Run `kelda txn hanging`. Do not raise feature levels while a rollback must remain \
                possible."
        .to_owned();
    [first].into_iter().chain(replace).chain([last]).collect()
}

/// Adds a line that ends with some of the names, if there are any.
fn list(lines: &mut Vec<String>, text: &str, names: impl IntoIterator<Item = String>) {
    let names = examples(names);
    if !names.is_empty() {
        lines.push(format!("{text}: {names}"));
    }
}

impl Report {
    fn check_releases(&mut self, cluster: &ClusterFacts) {
        if cluster.voters.is_empty() {
            self.blockers
                .push("the cluster uses ZooKeeper: move it to KRaft with Kafka 3.9".into());
            return;
        }
        for (id, broker) in &cluster.brokers {
            match broker {
                Err(reason) => self.blockers.push(format!("broker {id} was not checked: {reason}")),
                Ok(broker) if broker.newest_level < OLDEST_PEER_LEVEL => {
                    self.blockers
                        .push(format!("broker {id} must be upgraded to Kafka 3.9 or later"));
                }
                Ok(_) => {}
            }
        }
        for (name, level) in &cluster.features {
            let supported = SUPPORTED_FEATURES.iter().find(|(known, ..)| known == name);
            let (min, max) = supported.map_or((0, 0), |(_, min, max)| (*min, *max));
            if !(min..=max).contains(level) {
                self.blockers.push(format!("{name} is {level}; Kelda supports {min} to {max}"));
            }
        }
        let silent = cluster.silent_voters.iter().map(i32::to_string);
        list(&mut self.blockers, "controllers do not fetch from the active controller", silent);
        let separate = cluster.voters.iter().filter(|id| !cluster.brokers.contains_key(id));
        let text =
            "brokers do not report the release of these controllers, which must be 3.9 or later";
        list(&mut self.warnings, text, separate.map(i32::to_string));
        if cluster.voters.len() < 3 {
            let text =
                "with fewer than three controllers, no leader can be elected while one restarts";
            self.warnings.push(text.to_owned());
        }
    }

    fn check_partitions(&mut self, cluster: &ClusterFacts) {
        let default = cluster.brokers.values().flatten().filter_map(|it| it.min_isr).max();
        let min_isr = |topic: &str| {
            let own = cluster.topics.get(topic).and_then(|it| it.get("min.insync.replicas"));
            own.and_then(|value| value.trim().parse().ok()).or(default).unwrap_or(1)
        };
        let those = |has: &dyn Fn(&str, &Partition) -> bool| -> Vec<String> {
            let found = cluster.partitions.iter().filter(|(place, it)| has(&place.0, it));
            found.map(|(place, _)| partition_name(place)).collect()
        };
        let unhealthy = those(&|_, it| it.leader.is_none() || it.isr.len() < it.replicas.len());
        list(&mut self.blockers, "partitions are offline or under-replicated", unhealthy);
        let tight = those(&|topic, it| it.replicas.len() <= min_isr(topic));
        let text =
            "partitions without a spare replica reject acks=all writes while a broker restarts";
        list(&mut self.warnings, text, tight);
    }

    fn check_topics(&mut self, cluster: &ClusterFacts) {
        let mut ignored = BTreeMap::<_, Vec<_>>::new();
        for (topic, configs) in &cluster.topics {
            for (name, value) in configs {
                if !is_topic_config(name, value) {
                    ignored.entry((name, value)).or_default().push(topic.clone());
                }
            }
        }
        for ((name, value), topics) in ignored {
            let text = format!("Kelda keeps but ignores {name}={value} of these topics");
            list(&mut self.warnings, &text, topics);
        }
    }

    /// Other plugins, encryption and Iceberg are among the problems of the configuration itself.
    fn check_tiering(&mut self, cluster: &ClusterFacts, config: &BrokerConfig) {
        let is_true = |value: &String| value.trim().eq_ignore_ascii_case("true");
        if !config.roles.broker {
            return;
        }
        if !tiered::is_enabled(&config.settings) {
            let topics = cluster.topics.iter();
            let topics = topics.filter(|it| it.1.get(tiered::TOPIC_ENABLE).is_some_and(is_true));
            let text =
                format!("the file lacks {}=true, which these topics need", tiered::SYSTEM_ENABLE);
            return list(&mut self.blockers, &text, topics.map(|(name, _)| name.clone()));
        }
        if let Err(error) = StoreConfig::from_settings(&config.settings) {
            self.blockers.push(error.to_string());
        }
        let prefix = config.settings.text("remote.log.storage.manager.impl.prefix");
        let compression = format!("{prefix}compression.enabled");
        if tiered::property(&config.settings, &compression).as_ref().is_some_and(is_true) {
            self.warnings.push(format!(
                "{compression}: Kelda reads the segments that the plugin compressed, but uploads \
                 segments as they are"
            ));
        }
    }

    fn check_groups(&mut self, cluster: &ClusterFacts) {
        for (kind, feature) in GROUP_FEATURES.into_iter().filter(|it| cluster.level(it.1) == 0) {
            let live = cluster.groups.iter().filter(|group| {
                group.kind.eq_ignore_ascii_case(kind) && !group.state.eq_ignore_ascii_case("empty")
            });
            let text = format!("these {kind} groups need the feature {feature}, which is off");
            list(&mut self.blockers, &text, live.map(|group| group.id.clone()));
        }
    }

    fn check_config(&mut self, cluster: &ClusterFacts, config: &BrokerConfig) {
        let id = config.node_id.0;
        let roles = (cluster.brokers.contains_key(&id), cluster.voters.contains(&id));
        if config.settings.explicit_value("process.roles").is_none() {
            self.blockers.push("the file lacks process.roles, so it is not a KRaft node's".into());
        } else if roles == (false, false) {
            self.blockers.push(format!("the cluster has no running node with node.id {id}"));
        } else if roles != (config.roles.broker, config.roles.controller) {
            self.blockers.push(format!("process.roles differs from the roles of node {id}"));
        }
        let stored = cluster.brokers.get(&id).into_iter().flatten();
        for (name, value) in stored.flat_map(|broker| &broker.dynamic_configs) {
            let alone = BTreeMap::from([(name.clone(), value.clone())]);
            let is_plug_in = name.ends_with(".class");
            if is_plug_in
                && let Err(refusal) = dynamic::check(BrokerId(id), &id.to_string(), &alone)
            {
                self.blockers.push(refusal.message);
            }
        }
        let own = config.settings.text(FUTURE_TIMESTAMPS);
        let broker = cluster.brokers.get(&id).and_then(|broker| broker.as_ref().ok());
        if let Some(now) = broker.and_then(|broker| broker.future_timestamps.as_deref())
            && now != own
        {
            self.warnings.push(format!(
                "Kelda rejects records that are over {own} ms in the future, like Kafka 4; \
                 {FUTURE_TIMESTAMPS}={now} keeps this broker's behaviour"
            ));
        }
        self.warnings.extend(config.settings.warnings().iter().cloned());
        if config.roles.broker && config.settings.explicit_value("kelda.durability").is_none() {
            let text = "Kelda syncs records to disk before it acknowledges acks=all; \
                        kelda.durability=page-cache keeps Kafka's behaviour";
            self.warnings.push(text.to_owned());
        }
    }

    fn check_directory(
        &mut self,
        cluster: &ClusterFacts,
        config: &BrokerConfig,
        directory: &DirectoryFacts,
    ) {
        let path = directory.path.display();
        match &directory.identity {
            Err(reason) => {
                self.unchecked += 1;
                self.warnings.push(format!(
                    "{path} was not checked ({reason}): run this command on the node, as Kafka's user"
                ));
            }
            Ok(found) if found.cluster_id != cluster.id || found.node_id != config.node_id => {
                let (node, cluster) = (found.node_id, &found.cluster_id);
                self.blockers.push(format!("{path} belongs to node {node} of cluster {cluster}"));
            }
            Ok(_) => {}
        }
        let text = format!("logs in {path} have message format v0 or v1, which Kelda cannot open");
        list(&mut self.blockers, &text, directory.old_format.iter().cloned());
    }
}

#[cfg(test)]
mod tests {
    use kelda_client::admin::Listed;

    use super::super::facts::BrokerFacts;
    use super::*;

    /// Brokers 1 to 4 of Kafka 3.9, and the controllers 1, 2 and 9.
    fn cluster() -> ClusterFacts {
        let broker = BrokerFacts { newest_level: 21, ..BrokerFacts::default() };
        ClusterFacts {
            features: BTreeMap::from([(METADATA_VERSION.to_owned(), 21)]),
            brokers: (1..=4).map(|id| (id, Ok(broker.clone()))).collect(),
            voters: [1, 2, 9].into(),
            active_controller: 1,
            ..ClusterFacts::default()
        }
    }

    fn check(cluster: &ClusterFacts) -> Report {
        report(cluster, &NodeFacts { config: Err(Vec::new()), directories: Vec::new() })
    }

    #[test]
    fn the_active_controller_goes_last_and_kelda_nodes_are_skipped() {
        let mut cluster = cluster();
        let kelda = BrokerFacts { is_kelda: true, newest_level: 33, ..BrokerFacts::default() };
        cluster.brokers.insert(3, Ok(kelda));
        let Report { blockers, steps, .. } = check(&cluster);
        let nodes: Vec<_> =
            steps.iter().filter_map(|step| Some(step.split_once("):")?.0)).collect();
        let expected = [
            "Node 4 (broker",
            "Node 2 (broker, controller",
            "Node 9 (separate controller",
            "Node 1 (broker, active controller",
        ];
        assert_eq!((nodes, blockers.len()), (expected.to_vec(), 0));
    }

    #[test]
    fn each_blocker_is_named() {
        let mut cluster = cluster();
        cluster.brokers.insert(2, Ok(BrokerFacts { newest_level: 20, ..BrokerFacts::default() }));
        cluster.brokers.insert(3, Err("the broker is fenced".to_owned()));
        cluster.silent_voters.push(9);
        cluster.features.insert("share.version".to_owned(), 9);
        let (replicas, isr, offline) = (vec![1, 3], vec![1], Vec::new());
        let partition = Partition { leader: Some(1), replicas, isr, offline };
        cluster.partitions.insert(("orders".to_owned(), 0), partition);
        let configs = [("remote.storage.enable", "true"), ("message.format.version", "3.0")];
        let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned()));
        cluster.topics.insert("orders".to_owned(), configs.into());
        let [id, kind, state, protocol_type] = ["g", "Consumer", "Stable", ""].map(str::to_owned);
        cluster.groups.push(Listed { id, kind, state, protocol_type });
        let Report { blockers, warnings, .. } = check(&cluster);
        let expected = [
            "broker 2 must be upgraded to Kafka 3.9 or later",
            "broker 3 was not checked: the broker is fenced",
            "share.version is 9; Kelda supports 0 to 2",
            "controllers do not fetch from the active controller: 9",
            "partitions are offline or under-replicated: orders-0",
            "these consumer groups need the feature group.version, which is off: g",
        ];
        assert_eq!(blockers, expected);
        let ignored = "Kelda keeps but ignores message.format.version=3.0 of these topics: orders";
        assert!(warnings.iter().any(|warning| warning == ignored), "{warnings:?}");

        cluster.voters.clear();
        assert!(check(&cluster).blockers[0].contains("ZooKeeper"));
    }
}
