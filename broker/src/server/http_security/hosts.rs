//! The host names of an HTTP listener. A web site can point its own name at a node, and then read
//! the responses through a visitor's browser (DNS rebinding).

use kelda_config::BrokerConfig;

/// Top-level domains that nobody can register.
const PRIVATE_DOMAINS: [&str; 6] = ["internal", "lan", "local", "localdomain", "localhost", "svc"];

/// The names that the settings give this node.
pub(in crate::server) fn known(config: &BrokerConfig) -> Vec<String> {
    let kafka = [&config.advertised_listeners, &config.listeners, &config.controller_listeners];
    let http = [config.admin_listener.clone(), config.schema_registry_listener()];
    let hosts = kafka.into_iter().flatten().map(|it| it.host.as_str());
    let hosts = hosts.chain(http.iter().flatten().map(|(host, _)| host.as_str()));
    let hosts = hosts.chain(config.settings.list("kelda.console.hosts"));
    let mut hosts = Vec::from_iter(hosts.filter(|host| !host.is_empty()).map(str::to_owned));
    // A wildcard listener advertises the qualified form of this name.
    let machine = kelda_config::host_name::short();
    if hosts.iter().any(|it| it.split('.').next() == Some(&machine)) {
        hosts.push(machine);
    }
    let short = Vec::from_iter(hosts.iter().flat_map(|it| in_kubernetes(it)));
    [hosts, short].concat()
}

/// The other forms of `[POD.]SERVICE.NAMESPACE.svc.DOMAIN`, and those of its Service.
fn in_kubernetes(host: &str) -> Vec<String> {
    let Some((name, domain)) = host.split_once(".svc.") else { return Vec::new() };
    let service = name.split_once('.').map(|(_, rest)| rest).filter(|it| it.contains('.'));
    let forms = |it: &str| [it.to_owned(), format!("{it}.svc.{domain}")];
    let pod = service.and_then(|_| name.rsplit_once('.')).map(|(pod, _)| pod.to_owned());
    [name].into_iter().chain(service).flat_map(forms).chain(pod).collect()
}

/// Whether the name can be in the public DNS, whose top-level domains have only letters, or start
/// with `xn--`. A single label, such as a Compose service, cannot.
pub(super) fn is_public(host: &str) -> bool {
    let Some((_, top)) = host.trim_end_matches('.').rsplit_once('.') else { return false };
    let top = top.to_ascii_lowercase();
    (top.starts_with("xn--") || top.bytes().all(|it| it.is_ascii_alphabetic()))
        && !PRIVATE_DOMAINS.contains(&top.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_name_that_someone_can_register_is_public() {
        for host in ["site.example", "SITE.COM.", "a.svc.site.com", "local.com", "a.xn--p1ai"] {
            assert!(is_public(host), "{host}");
        }
        let compose = ["kelda", "kelda.shop_default", "host.docker.internal"];
        let kubernetes = ["kelda-0.kelda-nodes", "kelda.kafka.svc", "kelda.a.svc.cluster.local."];
        for host in [""].iter().chain(&compose).chain(&kubernetes) {
            assert!(!is_public(host), "{host}");
        }
    }

    #[test]
    fn a_pod_is_also_known_by_its_short_names_and_its_service() {
        assert_eq!(
            in_kubernetes("p.s.ns.svc.k8s.org"),
            ["p.s.ns", "p.s.ns.svc.k8s.org", "s.ns", "s.ns.svc.k8s.org", "p.s"]
        );
        assert_eq!(in_kubernetes("s.ns.svc.k8s.org"), ["s.ns", "s.ns.svc.k8s.org"]);
        assert!(in_kubernetes("kafka.co.example.com").is_empty());
    }
}
