//! The configs of topics and brokers.

use std::collections::BTreeMap;

use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::DescribeConfigsResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::{DescribeConfigsRequest, IncrementalAlterConfigsRequest};
use protocol_compat::ErrorCode;

use super::{Broker, Cluster};
use crate::client::{ClientError, text};
use crate::refusal::{Refusal, check};

/// The `config_operation` that removes a config.
const DELETE: i8 = 1;
/// The most topics in one DescribeConfigs request.
const TOPICS_PER_REQUEST: usize = 1_000;

/// The owner of configs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Resource<'a> {
    /// A topic, by name.
    Topic(&'a str),
    /// A broker, by id.
    Broker(i32),
}

/// The effective value of a config.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Config {
    /// `None` if the config is unset or sensitive.
    pub value: Option<String>,
    /// Kafka's `ConfigSource`: 1 topic, 2 broker, 3 cluster, 4 properties file, 5 default.
    pub source: i8,
    /// Whether the broker hides the value.
    pub is_sensitive: bool,
}

/// Configs by name.
pub type Configs = BTreeMap<String, Config>;

impl Resource<'_> {
    fn kind(self) -> i8 {
        match self {
            Self::Topic(_) => 2,
            Self::Broker(_) => 4,
        }
    }

    fn name(self) -> String {
        match self {
            Self::Topic(name) => name.to_owned(),
            Self::Broker(id) => id.to_string(),
        }
    }

    fn describe(self, keys: Option<&[&str]>) -> DescribeConfigsResource {
        DescribeConfigsResource::default()
            .with_resource_type(self.kind())
            .with_resource_name(text(&self.name()))
            .with_configuration_keys(keys.map(|keys| keys.iter().copied().map(text).collect()))
    }
}

/// A request that sets dynamic configs, and deletes those whose value is `None`.
pub fn alter_configs_request<'a, C: IntoIterator<Item = (&'a str, Option<&'a str>)>>(
    resources: impl IntoIterator<Item = (Resource<'a>, C)>,
) -> IncrementalAlterConfigsRequest {
    let resources = resources.into_iter().map(|(resource, changes)| {
        let changes = changes.into_iter().map(|(name, value)| {
            AlterableConfig::default()
                .with_name(text(name))
                .with_config_operation(if value.is_some() { 0 } else { DELETE })
                .with_value(value.map(text))
        });
        AlterConfigsResource::default()
            .with_resource_type(resource.kind())
            .with_resource_name(text(&resource.name()))
            .with_configs(changes.collect())
    });
    IncrementalAlterConfigsRequest::default().with_resources(resources.collect())
}

impl Cluster {
    /// All configs of a topic or broker.
    pub fn configs(&mut self, resource: Resource<'_>) -> Result<Configs, Refusal> {
        let address = self.owner(resource)?;
        self.describe_configs(&address, resource.describe(None))
    }

    /// Some configs of a broker whose address is known.
    pub(crate) fn broker_configs(
        &mut self,
        broker: &Broker,
        keys: &[&str],
    ) -> Result<Configs, Refusal> {
        self.describe_configs(&broker.address, Resource::Broker(broker.id).describe(Some(keys)))
    }

    fn describe_configs(
        &mut self,
        address: &str,
        resource: DescribeConfigsResource,
    ) -> Result<Configs, Refusal> {
        let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
        let response = self.call(address, &request)?;
        let Some(result) = response.results.first() else { return Ok(Configs::new()) };
        check(result.error_code, result.error_message.as_deref())?;
        Ok(configs_of(result))
    }

    /// Some configs of many topics. Topics that are unknown or not authorized are omitted.
    pub fn topic_configs<'a>(
        &mut self,
        topics: impl IntoIterator<Item = &'a str>,
        keys: &[&str],
    ) -> Result<BTreeMap<String, Configs>, ClientError> {
        let described = self.describe_topics(topics, keys)?.into_iter();
        Ok(described.filter_map(|(topic, configs)| Some((topic, configs.ok()?))).collect())
    }

    /// As [`Cluster::topic_configs`], with the error of each topic that was not described.
    pub fn describe_topics<'a>(
        &mut self,
        topics: impl IntoIterator<Item = &'a str>,
        keys: &[&str],
    ) -> Result<BTreeMap<String, Result<Configs, Refusal>>, ClientError> {
        let mut all = BTreeMap::new();
        for chunk in Vec::from_iter(topics).chunks(TOPICS_PER_REQUEST) {
            let resources = chunk.iter().map(|name| Resource::Topic(name).describe(Some(keys)));
            let request = DescribeConfigsRequest::default().with_resources(resources.collect());
            for result in self.call_any(&request)?.results {
                let checked = check(result.error_code, result.error_message.as_deref());
                all.insert(result.resource_name.to_string(), checked.map(|()| configs_of(&result)));
            }
        }
        Ok(all)
    }

    /// Sets dynamic configs, and deletes those whose value is `None`.
    pub fn alter_configs(
        &mut self,
        resource: Resource<'_>,
        changes: &[(&str, Option<&str>)],
    ) -> Result<(), Refusal> {
        let address = self.owner(resource)?;
        let request = alter_configs_request([(resource, changes.iter().copied())]);
        let results = self.call(&address, &request)?.responses;
        results.iter().try_for_each(|it| check(it.error_code, it.error_message.as_deref()))
    }

    /// The address for config requests. A broker rejects those for other brokers.
    fn owner(&mut self, resource: Resource<'_>) -> Result<String, Refusal> {
        match resource {
            Resource::Broker(id) if !self.bootstrap()?.is_controller() => {
                let broker = self.brokers()?.into_iter().find(|it| it.id == id && !it.is_fenced);
                broker.map(|broker| broker.address).ok_or_else(|| {
                    let message = format!("Broker {id} is fenced or not registered.");
                    Refusal::Broker(ErrorCode::BrokerNotAvailable.code(), Some(message))
                })
            }
            _ => Ok(self.connect.bootstrap_server.clone()),
        }
    }
}

fn configs_of(result: &DescribeConfigsResult) -> Configs {
    let configs = result.configs.iter().map(|it| {
        let value = it.value.as_deref().map(str::to_owned);
        let config = Config { value, source: it.config_source, is_sensitive: it.is_sensitive };
        (it.name.to_string(), config)
    });
    configs.collect()
}
