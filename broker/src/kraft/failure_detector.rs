//! Finds out early that a broker is gone: long before its session ends, and without taking one for gone that lives.
//!
//! A process that ends breaks its connections, and the system that it ran on refuses new ones. Only where the controller could connect
//! before does that say anything: the addresses of brokers are for their clients, and may mean something else here. A controller that has
//! just begun to lead does not know; but all who live send heartbeats then at once.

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

/// How long brokers may take to be heard of by a controller that has just begun to lead.
const GRACE: Duration = Duration::from_millis(50);
/// How long one without a name may take, which is two heartbeats.
const NAMELESS_GRACE: Duration = Duration::from_millis(500);
/// The longest wait between two looks at a port.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// How long a connection may take: on a network where it takes longer sessions tell who is gone.
const CONNECT: Duration = Duration::from_millis(500);
/// How often a controller looks whether there are brokers that it has not tried to reach.
const ROUND: Duration = Duration::from_millis(500);

/// What came of a connection to a broker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Port {
    Open,
    /// Nobody listens.
    Closed,
    /// Its name is unknown: a container that is gone takes it along. Or names cannot be asked for.
    Nameless,
    /// The network tells nothing.
    Unclear,
}

/// The connection by which a broker has sent its heartbeats has ended.
pub(crate) async fn cut(links: Links, id: BrokerId, epoch: BrokerEpoch) {
    let Some(controller) = links.controller().cloned() else { return };
    controller.broker_cut(id).await;
    look(links, id, epoch, Duration::ZERO).await;
}

/// Looks at all brokers whenever this node begins to lead: the one that has led may have been a broker, too.
pub(super) async fn watch(links: Links) {
    let controller = loop {
        // It is attached a moment after the thread has begun.
        match links.controller() {
            Some(controller) => break controller.clone(),
            None => sleep(Duration::from_millis(1)).await,
        }
    };
    tokio::select! {
        () = reach(links.clone(), controller.clone()) => {}
        () = look_after_elections(&links, &controller) => tasks::retire(),
    }
}

/// Returns when the controller stops.
async fn look_after_elections(links: &Links, controller: &ControllerHandle) {
    let own = links.shared.speaker.id;
    let mut leadership = controller.leadership();
    let mut led = None;
    loop {
        let now = *leadership.borrow_and_update();
        if now.leader == Some(own) && now.is_current && led != Some(now.epoch) {
            led = Some(now.epoch);
            for broker in controller.image().brokers().filter(|broker| broker.id != own) {
                tasks::spawn_send(Task::Step, look(links.clone(), broker.id, broker.epoch, GRACE));
            }
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}

/// Notes the brokers that can be connected to, for as long as the thread of the connections lives.
async fn reach(links: Links, controller: ControllerHandle) {
    loop {
        let image = controller.image();
        for broker in image.brokers().filter(|broker| !broker.fenced) {
            if reached_at(&links, broker).is_none()
                && let Some(address) = open_address(&Resolver::system(), broker).await
            {
                lock(&links.shared.reached).insert(broker.id, (broker.epoch, address));
            }
        }
        sleep(ROUND).await;
    }
}

/// Looks whether a broker is gone that could be reached before.
async fn look(links: Links, id: BrokerId, epoch: BrokerEpoch, grace: Duration) {
    let Some(controller) = links.controller() else { return };
    let image = controller.image();
    let broker = image.broker(id).filter(|broker| !broker.fenced && broker.epoch == epoch);
    let Some((broker, address)) = broker.zip(broker.and_then(|it| reached_at(&links, it))) else {
        return;
    };
    // A process that is killed gives up its sockets one after the other.
    let mut pause = Duration::from_millis(5);
    let grace = loop {
        match port(&Resolver::system(), broker, address).await {
            Port::Closed => break grace,
            Port::Nameless => break grace.max(NAMELESS_GRACE),
            Port::Open | Port::Unclear if pause > PAUSE_MAX => return,
            Port::Open | Port::Unclear => sleep(pause).await,
        }
        pause *= 2;
    };
    sleep(grace).await;
    if controller.broker_gone(id, epoch.0).await {
        tracing::warn!(broker = %id, "detected broker failure (no heartbeat, port closed): fencing the broker");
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

/// Probes the address that was open, because a wrong DNS answer says nothing about the process.
async fn port(resolver: &Arc<Resolver>, broker: &BrokerRegistration, address: SocketAddr) -> Port {
    match dial::probe(&[address], CONNECT).await {
        Ok(_) => return Port::Open,
        // A dynamic config may have removed that listener.
        Err(ErrorKind::ConnectionRefused) if broker.endpoints.len() > 1 => {
            return open_address(resolver, broker).await.map_or(Port::Closed, |_| Port::Open);
        }
        Err(ErrorKind::ConnectionRefused) => return Port::Closed,
        Err(_) => {}
    }
    for endpoint in broker.endpoints.iter().filter(|it| it.port == address.port()) {
        if resolver.resolve(&endpoint.host, endpoint.port).await.error.is_some() {
            return Port::Nameless;
        }
    }
    Port::Unclear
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
        assert_eq!(port(&answering(2), &broker, address).await, Port::Open);
        let missing = Resolver::new(|_| Err(ErrorKind::NotFound.into()));
        assert_eq!(port(&missing, &broker, address).await, Port::Open);
        drop(socket);
        // A child process of another test holds a copy of the socket until it calls exec.
        let closed = async { while port(&answering(2), &broker, address).await != Port::Closed {} };
        tokio::time::timeout(Duration::from_secs(60), closed).await.expect("a closed port");
    }
}
