//! Subscriptions: client-metrics resources of the cluster's configs, and what they add up to for one client.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use controller::image::ConfigsImage;
use controller::image::configs::{ConfigMap, ConfigResourceKind};
use protocol_compat::ids::{self, Uuid};
use regex::{Regex, RegexBuilder};
use xxhash_rust::xxh3::xxh3_64;

use crate::net::software::Software;

/// What stands for all metrics.
const ALL: &str = "*";
/// How often clients push, or ask again, when no subscription wants it more often.
const INTERVAL: Duration = Duration::from_secs(300);
/// Bytes that a compiled expression may take.
const PROGRAM_BYTES_MAX: usize = 1 << 20;

/// A client as subscriptions see it.
#[derive(Clone, Debug)]
pub(crate) struct Client<'a> {
    /// Its client id.
    pub id: &'a str,
    /// What program it is.
    pub software: Option<Arc<Software>>,
    /// Where it connects from.
    pub address: SocketAddr,
}

impl Client<'_> {
    /// What a selector of `match` looks at.
    fn attribute(&self, selector: &str, instance: Uuid) -> Option<String> {
        let software = self.software.as_deref();
        Some(match selector {
            "client_instance_id" => ids::to_base64(instance),
            "client_id" => self.id.to_owned(),
            "client_software_name" => software.map_or("unknown", |it| &it.name).to_owned(),
            "client_software_version" => software.map_or("unknown", |it| &it.version).to_owned(),
            "client_source_address" => self.address.ip().to_canonical().to_string(),
            "client_source_port" => self.address.port().to_string(),
            _ => return None,
        })
    }
}

/// What one client is asked for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Plan {
    /// The client's instance id.
    pub instance: Uuid,
    /// Names this plan: another one has another number.
    pub id: i32,
    /// How often it pushes.
    pub interval: Duration,
    /// Beginnings of names of metrics; `*` is all, none is none.
    pub metrics: BTreeSet<Arc<str>>,
}

#[derive(Debug)]
struct Subscription {
    interval: Duration,
    metrics: Vec<Arc<str>>,
    /// All of these must fit.
    selectors: Vec<(String, Regex)>,
}

impl Subscription {
    /// `None` where an expression is one to Java alone: nobody is asked then.
    fn read(name: &str, configs: &ConfigMap) -> Option<Self> {
        let get = |name: &str| configs.get(name).map_or("", |value| &**value);
        let items = |name| get(name).split(',').map(str::trim).filter(|item| !item.is_empty());
        let mut selectors = Vec::new();
        for item in items("match") {
            let (selector, pattern) = item.split_once('=')?;
            let whole = format!(r"\A(?:{})\z", pattern.trim());
            match RegexBuilder::new(&whole).size_limit(PROGRAM_BYTES_MAX).build() {
                Ok(regex) => selectors.push((selector.trim().to_owned(), regex)),
                Err(error) => {
                    tracing::warn!(subscription = name, pattern, %error, "ignored client metrics subscription: invalid match pattern");
                    return None;
                }
            }
        }
        Some(Self {
            interval: get("interval.ms").parse().map_or(INTERVAL, Duration::from_millis),
            metrics: items("metrics").map(Arc::from).collect(),
            selectors,
        })
    }

    fn is_for(&self, client: &Client<'_>, instance: Uuid) -> bool {
        self.selectors.iter().all(|(selector, regex)| {
            client.attribute(selector, instance).is_some_and(|value| regex.is_match(&value))
        })
    }
}

/// All subscriptions of the cluster.
#[derive(Debug, Default)]
pub(crate) struct Subscriptions(Vec<Subscription>);

impl Subscriptions {
    /// Those among the configs.
    #[must_use]
    pub(crate) fn read(configs: &ConfigsImage) -> Self {
        let ours = configs.iter().filter(|(it, _)| it.kind == ConfigResourceKind::ClientMetrics);
        Self(ours.filter_map(|(it, configs)| Subscription::read(&it.name, configs)).collect())
    }

    /// What they ask of a client.
    #[must_use]
    pub(crate) fn plan(&self, client: &Client<'_>, instance: Uuid) -> Plan {
        let mine = self.0.iter().filter(|subscription| subscription.is_for(client, instance));
        // Subscriptions make it shorter, never longer, as in Kafka.
        let (mut interval, mut metrics) = (INTERVAL, BTreeSet::new());
        for subscription in mine {
            interval = interval.min(subscription.interval);
            metrics.extend(subscription.metrics.iter().cloned());
        }
        if metrics.contains(ALL) {
            metrics = BTreeSet::from([ALL.into()]);
        }
        let id = xxh3_64(format!("{instance} {interval:?} {metrics:?}").as_bytes());
        Plan { instance, id: id as u32 as i32, interval, metrics }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(in crate::telemetry) fn client(id: &str) -> Client<'_> {
        let software = Software { name: "apache-kafka-java".into(), version: "4.4.0".into() };
        let address = SocketAddr::from(([127, 0, 0, 1], 4711));
        Client { id, software: Some(Arc::new(software)), address }
    }

    pub(in crate::telemetry) fn subscriptions(all: &[&[(&str, &str)]]) -> Subscriptions {
        let map = |one: &&[(&str, &str)]| {
            one.iter().map(|(name, value)| (Arc::from(*name), Arc::from(*value))).collect()
        };
        Subscriptions(all.iter().filter_map(|one| Subscription::read("s", &map(one))).collect())
    }

    #[test]
    fn subscriptions_add_up() {
        let all = subscriptions(&[
            &[("metrics", "b.,a."), ("interval.ms", "1000")],
            &[("metrics", "c."), ("match", "client_id=app-[0-9]+, client_source_port=4711")],
            &[("interval.ms", "500"), ("match", "client_software_name=apache-.*")],
            &[("metrics", "*"), ("match", "client_id=all")],
            &[("metrics", "never"), ("match", "client_id=(?!a).*")],
        ]);
        let asked = |id: &str| {
            let plan = all.plan(&client(id), Uuid::nil());
            let names: Vec<_> = plan.metrics.iter().map(ToString::to_string).collect();
            (names.join(" "), plan.interval.as_millis())
        };
        assert_eq!(asked("app-7"), ("a. b. c.".to_owned(), 500));
        assert_eq!(asked("an-app-7"), ("a. b.".to_owned(), 500), "the whole id must fit");
        assert_eq!(asked("all"), ("*".to_owned(), 500));
        let nothing = Subscriptions::default().plan(&client("x"), Uuid::nil());
        assert_eq!((nothing.metrics.len(), nothing.interval), (0, INTERVAL));
    }

    #[test]
    fn a_plan_is_known_by_its_number() {
        let plan = |metrics: &str, instance: u128| {
            subscriptions(&[&[("metrics", metrics)]]).plan(&client("a"), Uuid::from_u128(instance))
        };
        assert_eq!(plan("a", 1), plan("a", 1));
        assert_ne!(plan("a", 1).id, plan("b", 1).id);
        assert_ne!(plan("a", 1).id, plan("a", 2).id);
    }
}
