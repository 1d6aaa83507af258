//! The dialer against peers on loopback addresses that share one port.

use std::sync::Mutex;

use kafka_protocol::messages::ApiVersionsResponse;
use kafka_protocol::messages::api_versions_response::ApiVersion;
use protocol_compat::api_table::API_VERSIONS;
use protocol_compat::codec;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpSocket, TcpStream};

use super::*;
use crate::net::identity;
use crate::net::link::{frame, read_frame};

const LIMIT: Duration = Duration::from_secs(60);

/// What listens at an address.
#[derive(Clone, Copy)]
enum Peer {
    Nothing,
    Silent,
    Closes,
    NotKafka,
    /// A controller of this cluster and id.
    Kelda(&'static str, i32),
    /// A controller that ignores the expected node.
    Kafka,
}

async fn serve(peer: Peer, mut stream: TcpStream) -> io::Result<()> {
    loop {
        let request = read_frame(&mut stream).await?;
        let own = ApiVersion::default().with_api_key(API_VERSIONS).with_max_version(5);
        let mut response = ApiVersionsResponse::default().with_api_keys(vec![own]);
        let version = i16::from(request[3]).min(4);
        match peer {
            Peer::Nothing | Peer::Closes => return Ok(()),
            Peer::Silent => continue,
            Peer::NotKafka => return stream.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n").await,
            Peer::Kelda(cluster, id) if version > 1 => {
                response = identity::stated(response, cluster, BrokerId(id));
            }
            Peer::Kelda(..) | Peer::Kafka => {}
        }
        let body = codec::encode_request(version, &response).expect("encoded");
        stream.write_all(&frame(&request[4..8], &body)).await?;
    }
}

/// Controller 1 of cluster `a` has a name, which lists some of the peers' addresses.
struct Rig {
    dialer: Arc<Dialer>,
    to: Destination,
    addresses: Vec<SocketAddr>,
    listed: Arc<Mutex<Vec<SocketAddr>>>,
    /// Bound sockets that refuse connections and keep other tests off their addresses.
    _reserved: Vec<TcpSocket>,
}

impl Rig {
    async fn new(peers: &[Peer]) -> Self {
        let (mut addresses, mut reserved, mut port) = (Vec::new(), Vec::new(), 0);
        for (last, &peer) in (1..).zip(peers) {
            let address = SocketAddr::from(([127, 0, 9, last], port));
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.set_reuseaddr(true).expect("a socket option");
            socket.bind(address).expect("a port");
            addresses.push(socket.local_addr().expect("bound"));
            port = addresses[0].port();
            if matches!(peer, Peer::Nothing) {
                reserved.push(socket);
            } else {
                let listener = socket.listen(128).expect("a listener");
                tokio::spawn(async move {
                    while let Ok((stream, _)) = listener.accept().await {
                        tokio::spawn(serve(peer, stream));
                    }
                });
            }
        }
        let listed: Arc<Mutex<Vec<SocketAddr>>> = Arc::default();
        let (mut dialer, records) = (Dialer::plaintext(), Arc::clone(&listed));
        dialer.resolver = Resolver::new(move |_| Ok(records.lock().unwrap().clone()));
        let to = Destination::controller("a", BrokerId(1), "node", port);
        Self { dialer: Arc::new(dialer), to, addresses, listed, _reserved: reserved }
    }

    /// Changes the name, and waits until the resolver has seen the change.
    async fn list(&self, peers: &[usize]) {
        let listed: Vec<_> = peers.iter().map(|peer| self.addresses[*peer]).collect();
        self.listed.lock().unwrap().clone_from(&listed);
        until(|| {
            let answer = self.dialer.resolver.cached(&self.to.host, self.to.port);
            if listed.is_empty() { answer.error.is_some() } else { answer.addresses == listed }
        })
        .await;
    }

    async fn connect(&self) -> Result<Outbound, DialError> {
        let connected = connect(&self.dialer, &self.to, LIMIT).await;
        connected.map_err(|_| self.dialer.peers.failing()[0].cause)
    }

    async fn reached(&self) -> Result<usize, DialError> {
        let address = self.connect().await?.socket_address();
        Ok(self.addresses.iter().position(|it| *it == address).expect("a peer"))
    }
}

async fn until(condition: impl Fn() -> bool) {
    let (mut polls, begin) = (tokio::time::interval(Duration::from_millis(10)), Instant::now());
    while !condition() {
        assert!(begin.elapsed() < LIMIT, "timed out");
        polls.tick().await;
    }
}

#[tokio::test]
async fn the_intended_node_is_found_behind_every_kind_of_bad_address() {
    use Peer::{Closes, Kelda, NotKafka, Nothing, Silent};
    let peers = [Silent, Nothing, Closes, NotKafka, Kelda("a", 2), Kelda("b", 1), Kelda("a", 1)];
    let rig = Rig::new(&peers).await;
    rig.list(&[0, 1, 2, 3, 4, 5, 6]).await;
    assert_eq!(rig.reached().await, Ok(6));
    let answer = rig.dialer.resolver.cached(&rig.to.host, rig.to.port);
    assert_eq!(candidates(&rig.dialer, &rig.to, answer)[0], rig.addresses[6]);
}

#[tokio::test]
async fn each_failure_is_reported_with_its_cause_until_the_name_is_right() {
    let rig = Rig::new(&[Peer::Kelda("a", 1), Peer::Nothing, Peer::Kelda("a", 2)]).await;
    for (listed, cause) in [
        (&[][..], DialError::Unresolved),
        (&[1], DialError::Refused),
        (&[1, 2], DialError::WrongNode),
    ] {
        rig.list(listed).await;
        assert_eq!(rig.reached().await, Err(cause));
    }
    rig.list(&[0]).await;
    assert_eq!(rig.reached().await, Ok(0));
    assert!(rig.dialer.peers.failing().is_empty());
}

#[tokio::test]
async fn a_confirmed_node_stays_reachable_while_its_name_is_missing_or_wrong() {
    let rig = Rig::new(&[Peer::Kelda("a", 1), Peer::Kelda("a", 2)]).await;
    for listed in [&[0][..], &[], &[1]] {
        rig.list(listed).await;
        assert_eq!(rig.reached().await, Ok(0), "{listed:?}");
    }
}

#[tokio::test]
async fn an_unconfirmed_connection_follows_the_name() {
    let rig = Rig::new(&[Peer::Kafka, Peer::Kafka, Peer::Nothing]).await;
    rig.list(&[0]).await;
    let connection = rig.connect().await.expect("connected");
    rig.list(&[2]).await;
    assert_eq!(rig.reached().await, Err(DialError::Refused));
    assert!(!connection.is_outdated(Some(&rig.to)));
    rig.list(&[1]).await;
    until(|| connection.is_outdated(Some(&rig.to))).await;
    assert_eq!(rig.reached().await, Ok(1));
}

#[tokio::test]
async fn another_controller_serves_only_while_any_is_accepted() {
    let mut rig = Rig::new(&[Peer::Kelda("b", 2), Peer::Kelda("a", 2)]).await;
    rig.to.accepts_any_controller = true;
    rig.list(&[0, 1]).await;
    let connection = rig.connect().await.expect("connected");
    assert_eq!(connection.socket_address(), rig.addresses[1]);
    assert!(!connection.is_outdated(Some(&rig.to)));
    rig.to.accepts_any_controller = false;
    assert!(connection.is_outdated(Some(&rig.to)));
}

#[tokio::test]
async fn a_connection_is_superseded_when_its_node_is_confirmed_elsewhere() {
    let rig = Rig::new(&[Peer::Kelda("a", 1), Peer::Kelda("a", 1)]).await;
    rig.list(&[0]).await;
    let connection = rig.connect().await.expect("connected");
    assert_eq!(rig.reached().await, Ok(0));
    rig.list(&[1]).await;
    assert!(!connection.is_superseded() && !connection.is_outdated(Some(&rig.to)));
    assert_eq!(rig.reached().await, Ok(1));
    assert!(connection.is_superseded());
}
