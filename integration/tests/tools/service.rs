//! What a node tells systemd, and what it does at SIGHUP. The tests play the service manager.

use std::fs;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use anyhow::{Context, Result};
use integration::harness::{Broker, Cluster, Kind, free_port_pair};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

const LIMIT: Duration = Duration::from_secs(120);
const READY: &str = "READY=1";

struct Manager {
    socket: UnixDatagram,
    /// Everything that has arrived.
    history: String,
    _directory: TempDir,
}

impl Manager {
    /// Gives the node a socket with a path, or with an abstract name.
    fn of(node: &mut Broker, is_abstract: bool) -> Result<Self> {
        let directory = tempfile::tempdir()?;
        let path = directory.path().join("notify").display().to_string();
        let (address, name) = if is_abstract {
            (SocketAddr::from_abstract_name(&path)?, format!("@{path}"))
        } else {
            (SocketAddr::from_pathname(&path)?, path)
        };
        let socket = UnixDatagram::bind_addr(&address)?;
        socket.set_read_timeout(Some(LIMIT))?;
        node.set_variable("NOTIFY_SOCKET", &name);
        Ok(Self { socket, history: String::new(), _directory: directory })
    }

    /// The next message that has this text.
    fn next(&mut self, text: &str) -> Result<String> {
        let mut buffer = [0; 4096];
        loop {
            let received = self.socket.recv(&mut buffer);
            let length = received.with_context(|| format!("no {text} in:\n{}", self.history))?;
            let message = String::from_utf8(buffer[..length].to_vec())?;
            self.history.push_str(&message);
            if message.contains(text) {
                return Ok(message);
            }
        }
    }

    /// Sends SIGHUP, and returns the message that ends the reload.
    fn reload(&mut self, node: &Broker) -> Result<String> {
        hang_up(node)?;
        self.next("RELOADING=1\nMONOTONIC_USEC=")?;
        self.next(READY)
    }
}

fn hang_up(node: &Broker) -> Result<()> {
    let pid = node.pid().and_then(|pid| Pid::from_raw(pid.cast_signed())).context("no process")?;
    Ok(kill_process(pid, Signal::HUP)?)
}

#[test]
fn a_node_is_ready_when_it_serves_and_reports_its_stop() -> Result<()> {
    for is_abstract in [false, true] {
        let mut node = Broker::configured(Kind::Kelda, &[]);
        let mut manager = Manager::of(&mut node, is_abstract)?;
        node.spawn();
        manager.next("STATUS=serving\n")?;
        assert!(manager.history.contains(READY), "{}", manager.history);
        assert_eq!(node.connect().metadata(12, &[], false).brokers.len(), 1);
        node.stop();
        manager.next("STOPPING=1")?;
    }
    Ok(())
}

#[test]
fn the_nodes_of_a_cluster_can_start_one_after_the_other() -> Result<()> {
    let mut cluster = Cluster::unstarted(3, &[]);
    let mut first = Manager::of(cluster.node(1), false)?;
    cluster.node(1).spawn();
    let ready = first.next(READY)?;
    assert!(ready.contains("STATUS=waiting for the metadata quorum"), "{ready}");
    first.reload(cluster.node(1))?;
    let mut second = Manager::of(cluster.node(2), false)?;
    cluster.node(2).spawn();
    second.next(READY)?;
    first.next("STATUS=serving\n")?;
    cluster.node(2).kill();
    first.next("STATUS=waiting for the metadata quorum")?;
    Ok(())
}

#[test]
fn a_controller_and_a_broker_that_waits_for_it_report_and_reload() -> Result<()> {
    let address = format!("127.0.0.1:{}", free_port_pair());
    let voters = format!("2@{address}");
    let node = |id, role, listener: &str| {
        let node = Broker::configured(Kind::Kelda, &[]);
        for (name, value) in [
            ("node.id", id),
            ("process.roles", role),
            ("listeners", listener),
            ("advertised.listeners", listener),
            ("controller.quorum.voters", &voters),
        ] {
            node.set(name, value);
        }
        node
    };
    let mut broker = node("1", "broker", &format!("PLAINTEXT://127.0.0.1:{}", free_port_pair()));
    let mut of_broker = Manager::of(&mut broker, false)?;
    broker.spawn();
    let ready = of_broker.next(READY)?;
    assert!(ready.contains("STATUS=waiting for"), "{ready}");
    of_broker.reload(&broker)?;

    let mut controller = node("2", "controller", &format!("CONTROLLER://{address}"));
    let mut of_controller = Manager::of(&mut controller, false)?;
    controller.spawn();
    of_controller.next("STATUS=serving as a controller")?;
    assert!(of_controller.reload(&controller)?.ends_with("STATUS=serving as a controller\n"));
    of_broker.next("STATUS=serving\n")?;
    controller.stop();
    of_controller.next("STOPPING=1")?;
    of_broker.next("STATUS=waiting for the metadata quorum").map(drop)
}

#[test]
fn invalid_settings_have_their_own_exit_status_only_under_a_manager() -> Result<()> {
    let secured = ("listener.security.protocol.map", "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT");
    let absent = [secured, ("ssl.keystore.type", "PEM"), ("ssl.keystore.location", "absent.pem")];
    for (settings, status) in
        [(&[("log.retention.hours", "7d")][..], 78), (&[secured], 78), (&absent, 1)]
    {
        let mut node = Broker::configured(Kind::Kelda, settings);
        node.spawn();
        assert_eq!(node.wait().code(), Some(1), "{}", node.log());
        let mut manager = Manager::of(&mut node, false)?;
        node.spawn();
        assert_eq!(node.wait().code(), Some(status), "{}", node.log());
        if status == 78 {
            manager.next("STATUS=invalid")?;
            assert!(!manager.history.contains(READY), "{}", manager.history);
        }
    }
    Ok(())
}

#[test]
fn a_node_serves_although_its_manager_cannot_be_reached() {
    for name in ["/absent/notify", "vsock:2:1"] {
        let mut node = Broker::configured(Kind::Kelda, &[]);
        node.set_variable("NOTIFY_SOCKET", name);
        node.start_again();
        node.await_logged("notify the service manager");
        node.stop();
    }
}

#[test]
fn a_reload_reopens_the_audit_log_and_names_what_needs_a_restart() -> Result<()> {
    let directory = tempfile::tempdir()?;
    let audit = directory.path().join("audit.log");
    let settings = [("kelda.audit.log.file", &*audit.to_string_lossy()), ("num.partitions", "2")];
    let mut node = Broker::configured(Kind::Kelda, &settings);
    let mut manager = Manager::of(&mut node, false)?;
    node.spawn();
    manager.next("STATUS=serving\n")?;
    fs::rename(&audit, directory.path().join("audit.log.1"))?;
    assert_eq!(manager.reload(&node)?, "READY=1\nSTATUS=serving\n");
    assert!(audit.exists());

    node.unset("num.partitions");
    node.set("delegation.token.secret.key", "canary");
    let names = "need a restart: delegation.token.secret.key, num.partitions\n";
    assert!(manager.reload(&node)?.ends_with(names), "{}", manager.history);
    node.await_logged(names);

    node.set("num.partitions", "many");
    assert!(manager.reload(&node)?.contains("the last reload failed"), "{}", manager.history);
    node.await_logged("num.partitions=many");
    assert!(!node.has_logged("canary"));

    node.set("num.partitions", "2");
    node.unset("delegation.token.secret.key");
    assert_eq!(manager.reload(&node)?, "READY=1\nSTATUS=serving\n");
    node.stop();
    Ok(())
}

#[test]
fn sighup_while_the_settings_are_read_does_not_end_the_node() -> Result<()> {
    let mut node = Broker::configured(Kind::Kelda, &[]);
    let settings = fs::read(node.settings())?;
    fs::remove_file(node.settings())?;
    rustix::fs::mkfifoat(rustix::fs::CWD, node.settings(), 0o600.into())?;
    node.spawn();
    // This returns once the node has opened the pipe.
    let mut pipe = fs::File::options().write(true).open(node.settings())?;
    hang_up(&node)?;
    std::io::Write::write_all(&mut pipe, &settings)?;
    drop(pipe);
    node.await_logged("INFO reloaded\n");
    node.wait_until_served();
    node.stop();
    Ok(())
}
