//! The addresses that brokers use and advertise, and the limits that must not come between them.

use std::fs;
use std::io::ErrorKind::WouldBlock;
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{Broker, Cluster, Kind, eventually, free_port_pair};
use integration::wire::Client;
use integration::wire::requests::{list_offsets_request, metadata_request};
use integration::wire::router::create_request;
use kafka_protocol::messages::MetadataRequest;
use kelda_client::Security;
use kelda_tls::ca::Authority;

/// Creates the topic `t`, which node 1 leads.
fn create(cluster: &mut Cluster) {
    let response = cluster.connect().call(7, &create_request("t", &[&[1, 2, 3]], &[]));
    assert_eq!(response.topics[0].error_code, 0);
}

/// Asks node 3, because node 1 may be full.
fn await_isr(cluster: &mut Cluster, size: usize) -> Result<()> {
    let mut client = cluster.node(3).connect();
    eventually(|| {
        let response = client.try_metadata(12, &["t"])?;
        let partition = response.topics[0].partitions.first();
        ensure!(partition.is_some_and(|it| it.isr_nodes.len() == size), "{response:?}");
        Ok(())
    })
}

#[test]
fn a_follower_reconnects_to_a_listener_that_clients_have_filled() -> Result<()> {
    for limit in ["max.connections", "max.connections.per.ip"] {
        let mut cluster = Cluster::unstarted(3, &[]);
        cluster.node(1).set(limit, "20");
        cluster.start_all();
        create(&mut cluster);
        cluster.node(2).stop();
        await_isr(&mut cluster, 2)?;
        // More than the limit and the reserve hold together.
        let mut clients: Vec<_> = (0..160).map(|_| cluster.node(1).connect()).collect();
        // This one is in the reserve, and too new to be evicted.
        let mut last = clients.remove(100);
        for client in &mut clients {
            drop(client.send(12, &metadata_request(&[], false)));
        }
        cluster.node(2).start_again();
        await_isr(&mut cluster, 3)?;
        // The limit still holds for clients: this one waits or is disconnected.
        if last.send(12, &metadata_request(&[], false)).is_ok() {
            let is_closed = last.is_closed_within(Duration::from_millis(100))?;
            if limit == "max.connections" {
                assert!(!is_closed);
                drop(clients);
                last.read_frame()?;
            }
        } else {
            assert_eq!(limit, "max.connections.per.ip");
        }
    }
    Ok(())
}

#[test]
fn a_follower_rejoins_while_clients_above_the_limit_keep_reconnecting() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    cluster.node(1).set("max.connections", "20");
    cluster.start_all();
    create(&mut cluster);
    cluster.node(2).stop();
    await_isr(&mut cluster, 2)?;
    let address: SocketAddr = cluster.node(1).address().parse()?;
    let connect = || {
        let stream = TcpStream::connect_timeout(&address, Duration::from_millis(100)).ok()?;
        stream.set_nonblocking(true).ok().map(|()| stream)
    };
    // Replaces each connection that the broker has closed, and returns their number.
    let mut clients: Vec<_> = (0..160).map(|_| connect()).collect();
    let mut reconnect = || {
        let is_open = |it: &TcpStream| it.peek(&mut [0]).is_err_and(|it| it.kind() == WouldBlock);
        let closed = clients.iter_mut().filter(|client| !client.as_ref().is_some_and(is_open));
        closed.map(|client| *client = connect()).count()
    };
    eventually(|| (reconnect() > 0).then_some(()).context("no client was disconnected"))?;
    cluster.node(2).spawn();
    let mut observer = cluster.node(3).connect();
    eventually(|| {
        reconnect();
        let response = observer.try_metadata(12, &["t"])?;
        let partition = response.topics[0].partitions.first();
        ensure!(partition.is_some_and(|it| it.isr_nodes.len() == 3), "{response:?}");
        Ok(())
    })
}

#[test]
fn brokers_replicate_on_the_listener_named_plaintext() -> Result<()> {
    let map = "OUTSIDE:PLAINTEXT,PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT";
    let mut cluster = Cluster::unstarted(
        3,
        &[("inter.broker.listener.name", ""), ("listener.security.protocol.map", map)],
    );
    for (index, node) in cluster.nodes.iter().enumerate() {
        let (port, own) = (free_port_pair(), format!("PLAINTEXT://{}", node.address()));
        let bound = format!("OUTSIDE://127.0.0.1:{port},{own},CONTROLLER://{}", node.controller());
        node.set("listeners", &bound);
        // Nothing listens on the advertised port. The last node has another order.
        let outside = format!("OUTSIDE://127.0.0.1:{}", port + 1);
        let advertised = if index < 2 { [outside, own] } else { [own, outside] };
        node.set("advertised.listeners", &advertised.join(","));
    }
    cluster.start_all();
    create(&mut cluster);
    cluster.write("t", "a");
    await_isr(&mut cluster, 3)
}

#[test]
fn a_single_broker_advertises_its_bound_name_or_the_reached_address() {
    for (bound, expected) in [("localhost", "localhost"), ("", "127.0.0.1")] {
        let mut broker = Broker::configured(Kind::Kelda, &[("advertised.listeners", "")]);
        let address = broker.address().replace("127.0.0.1", bound);
        broker.set("listeners", &format!("PLAINTEXT://{address}"));
        broker.spawn();
        let target = broker.address().replace("127.0.0.1", expected);
        let mut client = eventually(|| Client::connect(&target)).expect("a listener");
        assert_eq!(client.metadata(12, &[], false).brokers[0].host.as_str(), expected);
    }
}

#[test]
fn tls_clients_get_the_host_that_the_certificate_names() -> Result<()> {
    let authority = Authority::new("test CA")?;
    for hosts in [&["localhost"][..], &["127.0.0.1", "::1"]] {
        let mut broker = Broker::configured(Kind::Kelda, &[("advertised.listeners", "")]);
        let [keys, ca] = ["keys.pem", "ca.pem"].map(|it| broker.settings().with_file_name(it));
        fs::write(&keys, authority.issue("CN=node", hosts)?.keystore_pem())?;
        fs::write(&ca, authority.certificate_pem())?;
        let address = broker.address().replace("127.0.0.1", "localhost");
        broker.set("listeners", &format!("PLAINTEXT://{address}"));
        broker.set("listener.security.protocol.map", "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT");
        broker.set("ssl.keystore.type", "PEM");
        broker.set("ssl.keystore.location", &keys.to_string_lossy());
        broker.spawn();
        let security = Security::from_properties([
            ("security.protocol", "SSL"),
            ("ssl.truststore.location", &ca.to_string_lossy()),
            ("ssl.endpoint.identification.algorithm", ""),
        ])?;
        let response = eventually(|| {
            let timeout = Duration::from_secs(30);
            let mut client = kelda_client::Client::connect_with(&address, timeout, &security)?;
            Ok(client.call_up_to(&metadata_request(&[], false), 12)?)
        })?;
        assert!(hosts.contains(&response.brokers[0].host.as_str()), "{response:?}");
    }
    Ok(())
}

#[test]
fn an_explicit_replication_factor_waits_for_brokers_that_can_join() -> Result<()> {
    let mut cluster = Cluster::unstarted(2, &[("offsets.topic.replication.factor", "2")]);
    let voters = format!("1@{}", cluster.node(1).controller());
    cluster.nodes.iter().for_each(|node| node.set("controller.quorum.voters", &voters));
    let second = cluster.node(2);
    second.set("process.roles", "broker");
    second.set("listeners", &format!("PLAINTEXT://{}", second.address()));
    let replicas = |broker: &Broker| {
        let mut client = broker.connect();
        client.metadata(12, &["__consumer_offsets"], true);
        let topic = client.metadata(12, &["__consumer_offsets"], false).topics.remove(0);
        topic.partitions.first().map(|it| it.replica_nodes.len())
    };
    cluster.node(1).start_again();
    assert_eq!(replicas(cluster.node(1)), None);
    cluster.node(2).start_again();
    assert_eq!(eventually(|| replicas(cluster.node(1)).context("no topic"))?, 2);

    let mut alone = Broker::configured(Kind::Kelda, &[("offsets.topic.replication.factor", "3")]);
    alone.set("listeners", &format!("PLAINTEXT://{}", alone.address()));
    alone.start_again();
    assert_eq!(eventually(|| replicas(&alone).context("no topic"))?, 1);
    alone.await_logged("no other broker can join");
    Ok(())
}

#[test]
fn a_follower_lists_its_offsets_for_debugging_tools() {
    let mut cluster = Cluster::start(&[]);
    create(&mut cluster);
    cluster.write("t", "a");
    let mut client = cluster.node(2).connect();
    let mut list = |replica: i32, timestamp| {
        let request = list_offsets_request("t", 0, timestamp).with_replica_id(replica.into());
        let partition = client.call(7, &request).topics.remove(0).partitions.remove(0);
        (partition.error_code, partition.offset)
    };
    assert_eq!([list(-2, -1), list(-2, -2)], [(0, 1), (0, 0)]);
    assert_eq!([list(-1, -1), list(3, -1)], [(6, -1), (6, -1)]);
}

#[test]
fn admin_clients_are_not_sent_to_a_stopped_broker() -> Result<()> {
    let mut cluster = Cluster::start(&[]);
    create(&mut cluster);
    cluster.node(2).stop();
    let mut client = cluster.node(3).connect();
    eventually(|| {
        let response = client.try_metadata(12, &["t"])?;
        ensure!(response.topics[0].partitions.iter().any(|it| it.offline_replicas == [2]));
        Ok(())
    })?;
    for topics in [None, Some(Vec::new())] {
        let response = client.call(12, &MetadataRequest::default().with_topics(topics));
        let ids: Vec<_> = response.brokers.iter().map(|it| it.node_id.0).collect();
        assert_eq!(ids, [1, 3]);
    }
    Ok(())
}
