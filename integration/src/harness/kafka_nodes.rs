//! A cluster of Apache Kafka nodes whose properties files Kelda can use too.

use super::broker::temporary;
use super::{Broker, Kind, free_port_pair};

/// The directory ids of a dynamic quorum's first voters.
const DIRECTORIES: [&str; 3] =
    ["JEXY6aqzQY-32P5TStzaFg", "MvDxzVmcRsaTz33bUuRU6A", "07R5amHmR32VDA6jHkGbTA"];

/// How the controllers of a cluster are set up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Controllers {
    /// The three brokers are the controllers, listed in `controller.quorum.voters`.
    Combined,
    /// Nodes 4 to 6 are the controllers.
    Separate,
    /// The three brokers are the controllers of a dynamic quorum.
    Dynamic,
}

/// Formats the nodes with Kafka's own tool, without starting them. Nodes 1 to 3 are the brokers.
#[must_use]
pub fn kafka_nodes(
    release: &'static str,
    controllers: Controllers,
    settings: &[(&str, &str)],
) -> Vec<Broker> {
    let first_voter = if controllers == Controllers::Separate { 4 } else { 1 };
    let node = |_| Broker::unstarted(Kind::Kafka, free_port_pair(), temporary());
    let mut nodes: Vec<_> = (1..first_voter + 3).map(node).collect();
    let addresses: Vec<_> = nodes[first_voter - 1..].iter().map(Broker::controller).collect();
    let voters: Vec<_> =
        (first_voter..).zip(&addresses).map(|(id, at)| format!("{id}@{at}")).collect();
    let initial: Vec<_> =
        voters.iter().zip(DIRECTORIES).map(|(at, id)| format!("{at}:{id}")).collect();
    let (servers, voters) = (addresses.join(","), voters.join(","));
    for (id, node) in (1_usize..).zip(&mut nodes) {
        let name = id.to_string();
        let as_broker = format!("PLAINTEXT://{}", node.address());
        let as_controller = format!("CONTROLLER://{}", node.controller());
        let mut own = vec![("node.id", &*name), ("kelda.admin.listener", ""), ("kelda.cores", "1")];
        if controllers == Controllers::Dynamic {
            own.push(("controller.quorum.voters", ""));
            own.push(("controller.quorum.bootstrap.servers", &servers));
            let options = format!("--initial-controllers {}", initial.join(","));
            node.set_variable("KAFKA_FORMAT_OPTS", &options);
        } else {
            own.push(("controller.quorum.voters", &voters));
        }
        if controllers == Controllers::Separate {
            let (role, listener) = if id < first_voter {
                ("broker", &as_broker)
            } else {
                ("controller", &as_controller)
            };
            own.extend([("process.roles", role), ("listeners", listener)]);
            own.push(("advertised.listeners", listener));
        }
        node.set_release(release);
        node.configure(&[&own, settings].concat());
    }
    nodes
}
