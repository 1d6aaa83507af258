//! Recognizes the services with habits that no response reveals. A mirror only warns by this.

use controller::mirror::Cause;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Service {
    Aiven,
    ConfluentCloud,
    EventHubs,
    Redpanda,
}

impl Service {
    /// `host` is the name of one of its brokers.
    pub(crate) fn of(cluster_id: Option<&str>, host: &str) -> Option<Self> {
        let (id, host) = (cluster_id.unwrap_or_default(), host.to_ascii_lowercase());
        match () {
            () if id.starts_with("redpanda.") => Some(Self::Redpanda),
            () if id.starts_with("lkc-") || host.ends_with(".confluent.cloud") => {
                Some(Self::ConfluentCloud)
            }
            () if host.contains(".servicebus.") => Some(Self::EventHubs),
            () => host.ends_with(".aivencloud.com").then_some(Self::Aiven),
        }
    }

    /// The permissions that DescribeAcls does not show.
    pub(crate) fn invisible_grants(self) -> Option<Cause> {
        let (service, grants) = match self {
            Self::Aiven => ("Aiven", "ACLs of its own"),
            Self::ConfluentCloud => ("Confluent Cloud", "role bindings"),
            Self::EventHubs | Self::Redpanda => return None,
        };
        Some(Cause::InvisibleGrants { service: service.to_owned(), grants: grants.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_known_by_its_cluster_id_or_its_hosts() {
        for (id, host, expected) in [
            (Some("redpanda.1f0c"), "seed-1", Some(Service::Redpanda)),
            (Some("lkc-a1b2"), "10.0.0.1", Some(Service::ConfluentCloud)),
            (None, "Shop.servicebus.windows.net", Some(Service::EventHubs)),
            (Some("id"), "shop.aivencloud.com", Some(Service::Aiven)),
            (Some("MkU3OEVBNTcwNTJENDM2Qg"), "kafka-1", None),
        ] {
            assert_eq!(Service::of(id, host), expected);
        }
    }
}
