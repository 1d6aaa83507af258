//! Fences a broker whose process has ended, long before its session would.
//!
//! Such a broker's connections break, and its host refuses new ones. That is evidence only at an
//! address which this controller has reached before, because advertised addresses are meant for clients.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use controller::ControllerHandle;
use controller::image::BrokerRegistration;
use protocol_compat::ids::{BrokerEpoch, BrokerId};
use tokio::time::sleep;

use super::{Links, lock};
use crate::net::dial;
use crate::runtime::resolver::Resolver;
use crate::runtime::tasks::{self, Task};

/// The time in which every running broker sends a heartbeat to a new controller.
const GRACE: Duration = Duration::from_millis(50);
/// The time of two heartbeats. A container's name ends with it, but DNS may also be down.
const NAMELESS_GRACE: Duration = Duration::from_millis(500);
/// The pauses between probes, in milliseconds. A killed process closes its sockets one by one.
const PAUSES_MS: [u64; 7] = [0, 5, 10, 20, 40, 80, 160];
/// The limit of a probe, and the time between two attempts to reach new brokers.
const CONNECT: Duration = Duration::from_millis(500);

/// The connection that carried a broker's heartbeats has ended.
pub(crate) async fn cut(links: Links, id: BrokerId, epoch: BrokerEpoch) {
    let Some(controller) = links.controller().cloned() else { return };
    controller.broker_cut(id).await;
    check(links, id, epoch, Duration::ZERO).await;
}

/// Notes the address of each broker, and checks all whenever this node becomes the active controller.
pub(super) async fn watch(links: Links, controller: ControllerHandle) {
    let note_addresses = async {
        loop {
            for broker in controller.image().brokers().filter(|broker| !broker.fenced) {
                if reached_at(&links, broker).is_none()
                    && let Some(address) = open_address(&Resolver::system(), broker).await
                {
                    lock(&links.shared.reached).insert(broker.id, (broker.epoch, address));
                }
            }
            sleep(CONNECT).await;
        }
    };
    let (own, mut leadership, mut led) = (links.shared.speaker.id, controller.leadership(), None);
    let check_after_elections = async {
        while let Ok(epoch) = leadership
            .wait_for(|it| it.leader == Some(own) && it.is_current && led != Some(it.epoch))
            .await
            .map(|it| it.epoch)
        {
            led = Some(epoch);
            for broker in controller.image().brokers().filter(|broker| broker.id != own) {
                tasks::spawn_send(Task::Step, check(links.clone(), broker.id, broker.epoch, GRACE));
            }
        }
    };
    tokio::select! { biased; () = check_after_elections => tasks::retire(), () = note_addresses => {} }
}

/// Fences a broker that could be reached before, if it is gone and sends no heartbeat within `grace`.
async fn check(links: Links, id: BrokerId, epoch: BrokerEpoch, grace: Duration) {
    let Some(controller) = links.controller() else { return };
    let image = controller.image();
    let Some(broker) = image.broker(id).filter(|it| !it.fenced && it.epoch == epoch) else {
        return;
    };
    let Some(address) = reached_at(&links, broker) else { return };
    for pause_ms in PAUSES_MS {
        sleep(Duration::from_millis(pause_ms)).await;
        let Some(least) = absence(&Resolver::system(), broker, address).await else { continue };
        sleep(grace.max(least)).await;
        if controller.broker_gone(id, epoch.0).await {
            tracing::warn!(broker = %id, "detected broker failure (no heartbeat, port closed): fencing the broker");
        }
        return;
    }
}

/// The address at which this incarnation of a broker has accepted a connection.
fn reached_at(links: &Links, broker: &BrokerRegistration) -> Option<SocketAddr> {
    let reached = lock(&links.shared.reached).get(&broker.id).copied();
    reached.filter(|(epoch, _)| *epoch == broker.epoch).map(|(_, address)| address)
}

async fn open_address(resolver: &Arc<Resolver>, broker: &BrokerRegistration) -> Option<SocketAddr> {
    for endpoint in &broker.endpoints {
        let answer = resolver.resolve(&endpoint.host, endpoint.port).await;
        if let Ok(address) = dial::probe(&answer.addresses, CONNECT).await {
            return Some(address);
        }
    }
    None
}

/// If a broker seems gone, the time in which a heartbeat may still refute that. This probes the
/// address that was open, because a wrong DNS answer says nothing about the process.
async fn absence(
    dns: &Arc<Resolver>,
    broker: &BrokerRegistration,
    at: SocketAddr,
) -> Option<Duration> {
    if dial::probe(&[at], CONNECT).await.err()? == ErrorKind::ConnectionRefused {
        // A dynamic config may have removed that listener.
        let has_other = broker.endpoints.len() > 1 && open_address(dns, broker).await.is_some();
        return (!has_other).then_some(Duration::ZERO);
    }
    let endpoint = broker.endpoints.iter().find(|it| it.port == at.port())?;
    dns.resolve(&endpoint.host, endpoint.port).await.error.map(|_| NAMELESS_GRACE)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use controller::image::Endpoint;

    use super::*;

    #[tokio::test]
    async fn a_wrong_dns_answer_does_not_make_a_running_broker_count_as_failed() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = socket.local_addr().unwrap();
        let endpoint = Endpoint {
            name: "PLAINTEXT".to_owned(),
            host: "broker.test".to_owned(),
            port: address.port(),
            security_protocol: 0,
        };
        let broker = BrokerRegistration {
            id: BrokerId(1),
            epoch: BrokerEpoch(1),
            incarnation_id: uuid::Uuid::nil(),
            endpoints: vec![endpoint],
            features: std::collections::BTreeMap::new(),
            rack: None,
            fenced: false,
            in_controlled_shutdown: false,
            is_migrating_zk_broker: false,
            log_dirs: Vec::new(),
            cordoned_log_dirs: None,
        };
        let answering = |last| Resolver::new(move |_| Ok(vec![([127, 0, 0, last], 0).into()]));
        assert_eq!(open_address(&answering(1), &broker).await, Some(address));
        // The wrong address refuses connections, as the host of a crashed broker does.
        assert_eq!(open_address(&answering(2), &broker).await, None);
        assert_eq!(absence(&answering(2), &broker, address).await, None);
        let missing = Resolver::new(|_| Err(ErrorKind::NotFound.into()));
        assert_eq!(absence(&missing, &broker, address).await, None);
        drop(socket);
        // A child process of another test holds a copy of the socket until it calls exec.
        let closed = async {
            while absence(&answering(2), &broker, address).await != Some(Duration::ZERO) {}
        };
        tokio::time::timeout(Duration::from_secs(60), closed).await.expect("a closed port");
    }
}
