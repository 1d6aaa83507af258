//! Rules of the config APIs. A config resource belongs to a topic, a group or the cluster.

use controller::acl::AclOperation::{self, Alter, AlterConfigs, ClusterAction, DescribeConfigs};
use controller::acl::ResourceType::{Group, Topic};
use kafka_protocol::messages as m;
use kafka_protocol::protocol::StrBytes;
use protocol_compat::api_table::ListenerKind;
use serde_json::Value;

use super::{CLUSTER_DENIED, GROUP_DENIED, INVALID_REQUEST, Rule, TOPIC_DENIED, Verdict, message};
use crate::authorization::{Caller, changes, mirrors};

const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const BROKER_LOGGER: i8 = 8;
const CLIENT_METRICS: i8 = 16;
const GROUP: i8 = 32;

/// Removes the denied resources, and returns them with their error codes and messages.
fn remove_denied<T>(
    caller: &Caller<'_>,
    operation: AclOperation,
    resources: &mut Vec<T>,
    key: impl Fn(&T) -> (i8, &StrBytes),
) -> impl Iterator<Item = (i8, StrBytes, i16, Option<StrBytes>)> {
    let on_controller = caller.origin.listener == ListenerKind::Controller;
    let mut denied = Vec::new();
    resources.retain(|resource| {
        let (kind, name) = key(resource);
        let (is_allowed, code) = match kind {
            TOPIC => (caller.allows(operation, Topic, name), TOPIC_DENIED),
            GROUP => (caller.allows(operation, Group, name), GROUP_DENIED),
            BROKER_LOGGER if on_controller && operation == AlterConfigs => {
                (caller.allows_cluster(ClusterAction), CLUSTER_DENIED)
            }
            BROKER | BROKER_LOGGER | CLIENT_METRICS => {
                (caller.allows_cluster(operation), CLUSTER_DENIED)
            }
            controller::mirror::RESOURCE_TYPE if operation == AlterConfigs => {
                (caller.is_node() || caller.allows_cluster(Alter), CLUSTER_DENIED)
            }
            _ => (caller.may_cluster(operation), INVALID_REQUEST),
        };
        if !is_allowed {
            // Kafka has no message where a broker denies the change without forwarding it.
            let is_local = matches!(kind, BROKER | BROKER_LOGGER) && !on_controller;
            let message = message(code).filter(|_| !is_local || operation == DescribeConfigs);
            denied.push((kind, name.clone(), code, message));
        }
        is_allowed
    });
    denied.into_iter()
}

impl Rule for m::DescribeConfigsRequest {
    type Response = m::DescribeConfigsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = remove_denied(caller, DescribeConfigs, &mut self.resources, |it| {
            (it.resource_type, &it.resource_name)
        });
        let results = Vec::from_iter(denied.map(|(kind, name, code, message)| {
            m::describe_configs_response::DescribeConfigsResult::default()
                .with_resource_type(kind)
                .with_resource_name(name)
                .with_error_code(code)
                .with_error_message(message)
        }));
        Verdict::partly(&self.resources, results, |it: &mut Self::Response| &mut it.results)
    }
}

impl Rule for m::AlterConfigsRequest {
    type Response = m::AlterConfigsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = remove_denied(caller, AlterConfigs, &mut self.resources, |it| {
            (it.resource_type, &it.resource_name)
        });
        let results = Vec::from_iter(denied.map(|(kind, name, code, message)| {
            m::alter_configs_response::AlterConfigsResourceResponse::default()
                .with_resource_type(kind)
                .with_resource_name(name)
                .with_error_code(code)
                .with_error_message(message)
        }));
        Verdict::partly(&self.resources, results, |it: &mut Self::Response| &mut it.responses)
    }

    fn changes(&self) -> Vec<Value> {
        let mut list = Vec::new();
        for resource in self.resources.iter().filter(|_| !self.validate_only) {
            let key = (resource.resource_type, resource.resource_name.as_str());
            // The request resets every config that it does not name.
            list.push(changes::config(key, "*", None));
            let configs = resource.configs.iter();
            list.extend(configs.map(|it| changes::config(key, &it.name, it.value.as_ref())));
        }
        list
    }
}

impl Rule for m::IncrementalAlterConfigsRequest {
    type Response = m::IncrementalAlterConfigsResponse;

    fn screen(&mut self, caller: &Caller<'_>) -> Verdict<Self::Response> {
        let denied = remove_denied(caller, AlterConfigs, &mut self.resources, |it| {
            (it.resource_type, &it.resource_name)
        });
        let results = Vec::from_iter(denied.map(|(kind, name, code, message)| {
            m::incremental_alter_configs_response::AlterConfigsResourceResponse::default()
                .with_resource_type(kind)
                .with_resource_name(name)
                .with_error_code(code)
                .with_error_message(message)
        }));
        Verdict::partly(&self.resources, results, |it: &mut Self::Response| &mut it.responses)
    }

    fn changes(&self) -> Vec<Value> {
        let mut list = Vec::new();
        for resource in self.resources.iter().filter(|_| !self.validate_only) {
            let key = (resource.resource_type, resource.resource_name.as_str());
            if resource.resource_type == controller::mirror::RESOURCE_TYPE {
                let chunks = resource.configs.iter().filter_map(|it| it.value.as_deref());
                list.extend(mirrors::of_request(key.1, &String::from_iter(chunks)));
                continue;
            }
            list.extend(resource.configs.iter().map(|config| {
                let mut change = changes::config(key, &config.name, config.value.as_ref());
                change["action"] = match config.config_operation {
                    0 => "set",
                    1 => "delete",
                    2 => "append",
                    3 => "subtract",
                    _ => "unknown",
                }
                .into();
                change
            }));
        }
        list
    }
}
