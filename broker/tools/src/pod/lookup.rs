//! Finds a broker's rack and external address in a Kubernetes node or Service.

use clap::ValueEnum;
use kelda_client::CliError;
use kelda_client::connect::Failure;
use serde::Deserialize;

use super::api::Metadata;

#[derive(Debug, Deserialize)]
pub(super) struct Node {
    metadata: Metadata,
    #[serde(default)]
    status: NodeStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct NodeStatus {
    addresses: Vec<NodeAddress>,
}

#[derive(Debug, Deserialize)]
struct NodeAddress {
    #[serde(rename = "type")]
    address_type: String,
    address: String,
}

/// The types of a node's addresses.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(super) enum AddressType {
    #[value(name = Self::ExternalIp.name())]
    ExternalIp,
    #[value(name = Self::InternalIp.name())]
    InternalIp,
    #[value(name = Self::ExternalDns.name())]
    ExternalDns,
    #[value(name = Self::InternalDns.name())]
    InternalDns,
    #[value(name = Self::Hostname.name())]
    Hostname,
}

impl AddressType {
    fn name(self) -> &'static str {
        match self {
            Self::ExternalIp => "ExternalIP",
            Self::InternalIp => "InternalIP",
            Self::ExternalDns => "ExternalDNS",
            Self::InternalDns => "InternalDNS",
            Self::Hostname => "Hostname",
        }
    }
}

#[derive(Debug, Deserialize)]
pub(super) struct Service {
    metadata: Metadata,
    spec: ServiceSpec,
    #[serde(default)]
    status: ServiceStatus,
}

#[derive(Debug, Deserialize)]
struct ServiceSpec {
    #[serde(rename = "type")]
    service_type: String,
    #[serde(default)]
    ports: Vec<ServicePort>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ServicePort {
    node_port: Option<u16>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct ServiceStatus {
    load_balancer: LoadBalancer,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct LoadBalancer {
    ingress: Vec<Ingress>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ingress {
    hostname: String,
    ip: String,
}

fn failed(text: String) -> Failure {
    Failure::Lasting(CliError::Failed(text))
}

impl Node {
    pub(super) fn label(&self, key: &str) -> Result<String, Failure> {
        let name = &self.metadata.name;
        self.metadata.labels.get(key).filter(|value| !value.is_empty()).cloned().ok_or_else(|| {
            failed(format!(
                "Node {name} has no value for the label {key}; set one with `kubectl label node`"
            ))
        })
    }

    /// The first address of the `wanted` type. The default is an ExternalIP, or else an InternalIP.
    pub(super) fn address(&self, wanted: Option<AddressType>) -> Result<String, Failure> {
        let types = match wanted {
            Some(wanted) => vec![wanted.name()],
            None => vec![AddressType::ExternalIp.name(), AddressType::InternalIp.name()],
        };
        let addresses = || self.status.addresses.iter().filter(|it| !it.address.is_empty());
        let found = types.iter().find_map(|name| addresses().find(|it| it.address_type == *name));
        found.map(|it| it.address.clone()).ok_or_else(|| {
            let (name, types) = (&self.metadata.name, types.join(" or "));
            failed(format!("Node {name} has no address of type {types}"))
        })
    }
}

impl Service {
    /// The load balancer's address. A host name is preferred, because its IP addresses may change.
    pub(super) fn ingress(self) -> Result<String, Failure> {
        let (name, service_type) = (self.metadata.name, self.spec.service_type);
        if service_type != "LoadBalancer" {
            return Err(failed(format!(
                "Service {name} has type {service_type}, not LoadBalancer"
            )));
        }
        let ingress = self.status.load_balancer.ingress.into_iter();
        ingress.flat_map(|it| [it.hostname, it.ip]).find(|it| !it.is_empty()).ok_or_else(|| {
            Failure::Passing(format!("no load balancer has given Service {name} an address yet"))
        })
    }

    pub(super) fn node_port(self) -> Result<u16, Failure> {
        let (name, service_type) = (self.metadata.name, self.spec.service_type);
        let port = self.spec.ports.iter().find_map(|it| it.node_port);
        port.ok_or_else(|| {
            failed(format!("Service {name} of type {service_type} has no node port"))
        })
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    fn outcome(result: Result<impl ToString, Failure>) -> String {
        match result {
            Ok(value) => value.to_string(),
            Err(Failure::Passing(_)) => "wait".to_owned(),
            Err(Failure::Lasting(_)) => "fail".to_owned(),
        }
    }

    #[test]
    fn a_missing_or_empty_label_fails() {
        let node = json!({"metadata": {"name": "n", "labels": {"zone": "a", "empty": ""}}});
        let node: Node = from_value(node).unwrap();
        for (key, expected) in [("zone", "a"), ("empty", "fail"), ("other", "fail")] {
            assert_eq!(outcome(node.label(key)), expected, "{key}");
        }
    }

    #[test]
    fn an_external_address_is_preferred() {
        let (host, inner, outer) = (("Hostname", "h"), ("InternalIP", "i"), ("ExternalIP", "e"));
        for (addresses, wanted, expected) in [
            (vec![host, inner, outer], None, "e"),
            (vec![host, inner, ("InternalIP", "second")], None, "i"),
            (vec![("ExternalIP", ""), inner], None, "i"),
            (vec![host], None, "fail"),
            (vec![host, inner, outer], Some(AddressType::InternalIp), "i"),
            (vec![host, inner], Some(AddressType::Hostname), "h"),
            (vec![host, inner], Some(AddressType::ExternalIp), "fail"),
        ] {
            let list: Value =
                addresses.iter().map(|it| json!({"type": it.0, "address": it.1})).collect();
            let node = json!({"metadata": {"name": "n"}, "status": {"addresses": list}});
            let found = from_value::<Node>(node).unwrap().address(wanted);
            assert_eq!(outcome(found), expected, "{addresses:?} {wanted:?}");
        }
    }

    #[test]
    fn only_a_load_balancer_is_awaited() {
        for (service_type, balancer, expected) in [
            ("LoadBalancer", json!({}), "wait"),
            ("LoadBalancer", json!({"ingress": [{}]}), "wait"),
            ("LoadBalancer", json!({"ingress": [{}, {"ip": "i"}]}), "i"),
            ("LoadBalancer", json!({"ingress": [{"ip": "i", "hostname": "h"}]}), "h"),
            ("NodePort", json!({}), "fail"),
        ] {
            let service = json!({
                "metadata": {"name": "s"},
                "spec": {"type": service_type},
                "status": {"loadBalancer": balancer},
            });
            let found = from_value::<Service>(service).unwrap().ingress();
            assert_eq!(outcome(found), expected, "{service_type} {balancer}");
        }
    }

    #[test]
    fn the_first_node_port_is_found() {
        for (ports, expected) in [
            (json!([{"nodePort": 30001}, {"nodePort": 30002}]), "30001"),
            (json!([{"port": 9092}]), "fail"),
            (json!([]), "fail"),
        ] {
            let service = json!({"metadata": {"name": "s"}, "spec": {"type": "", "ports": ports}});
            assert_eq!(outcome(from_value::<Service>(service).unwrap().node_port()), expected);
        }
    }
}
