//! A network for nodes that can be cut in any way: each node in a namespace of its own with an address, all on one bridge, on which
//! this process is, too.

use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use super::skip::{root_can, skip};
use super::{delay_line, run};

const LIMIT: Duration = Duration::from_secs(30);

/// Where a node lives.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Home {
    /// Its namespace.
    pub namespace: String,
    /// Its address.
    pub address: String,
}

/// The network. Gone when dropped.
#[derive(Debug)]
pub struct Network {
    name: String,
    /// Those of the nodes.
    pub homes: Vec<Home>,
}

fn command(program: &str, arguments: &str) {
    let mut command = Command::new(program);
    command.args(arguments.split(' '));
    run(&command, LIMIT).unwrap_or_else(|error| panic!("{program} {arguments}: {error:#}"));
}

/// The rule for what stays on a bridge.
fn within(bridge: &str) -> String {
    format!("-i {bridge} -o {bridge} -j ACCEPT")
}

impl Network {
    /// Makes one for so many nodes; `None` where this process may not.
    /// The test is then reported as skipped.
    ///
    /// # Panics
    /// When a tool that makes or cuts networks fails.
    #[must_use]
    pub fn new(nodes: u8) -> Option<Self> {
        static MADE: AtomicU8 = AtomicU8::new(0);
        if !root_can("unshare", &["--net", "iptables", "-w", "-S"]) {
            skip("needs root, network namespaces and iptables");
            return None;
        }
        let made = MADE.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let name = format!("k{pid}{made}");
        let net = format!("10.{}.{}", 64 + pid / 256 % 64, (pid + u32::from(made)) % 256);
        command("ip", &format!("link add {name} type bridge"));
        // Linux responds to ARP requests for the addresses of all its interfaces. The machine would
        // take the traffic of a node that has one of them.
        let arp_ignore = format!("/proc/sys/net/ipv4/conf/{name}/arp_ignore");
        std::fs::write(&arp_ignore, "1").unwrap_or_else(|error| panic!("{arp_ignore}: {error}"));
        command("ip", &format!("addr add {net}.254/24 dev {name}"));
        command("ip", &format!("link set {name} up"));
        // A Docker engine lets nothing pass a bridge but its own.
        command("iptables", &format!("-w -I FORWARD {}", within(&name)));
        let mut network = Self { name: name.clone(), homes: Vec::new() };
        for node in 1..=nodes {
            let (namespace, address) = (format!("{name}-{node}"), format!("{net}.{node}"));
            command("ip", &format!("netns add {namespace}"));
            network.homes.push(Home { namespace: namespace.clone(), address: address.clone() });
            command(
                "ip",
                &format!("link add {name}.{node} type veth peer name eth0 netns {namespace}"),
            );
            command("ip", &format!("link set {name}.{node} master {name} up"));
            command("ip", &format!("-n {namespace} addr add {address}/24 dev eth0"));
            command("ip", &format!("-n {namespace} link set eth0 up"));
            command("ip", &format!("-n {namespace} link set lo up"));
        }
        Some(network)
    }

    /// Gives a node a further address in a /24, and makes all nodes forget who had it before.
    pub(crate) fn add_address(&self, node: usize, address: Ipv4Addr) {
        command("ip", &format!("-n {} addr add {address}/24 dev eth0", self.homes[node].namespace));
        for home in &self.homes {
            command("ip", &format!("-n {} neigh flush to {address}", home.namespace));
        }
    }

    /// Undoes [`Self::add_address`]. The peers of the address's connections are not told.
    pub(crate) fn remove_address(&self, node: usize, address: Ipv4Addr) {
        command("ip", &format!("-n {} addr del {address}/24 dev eth0", self.homes[node].namespace));
    }

    /// Nothing that one node sends to another arrives any more. Nodes are counted from 0.
    pub fn cut(&self, from: usize, to: usize) {
        let (from, to) = (&self.homes[from], &self.homes[to]);
        let rule = format!("iptables -w -A INPUT -s {} -j DROP", from.address);
        command("ip", &format!("netns exec {} {rule}", to.namespace));
    }

    /// No other node reaches this port of a node any more. Clients still do.
    pub fn block_port(&self, node: usize, port: u16) {
        for from in self.homes.iter().filter(|it| it.address != self.homes[node].address) {
            let rule =
                format!("iptables -w -A INPUT -s {} -p tcp --dport {port} -j DROP", from.address);
            command("ip", &format!("netns exec {} {rule}", self.homes[node].namespace));
        }
    }

    /// So many of a hundred packets that one node sends to another get lost.
    pub fn lose(&self, from: usize, to: usize, percent: u8) {
        let (from, to) = (&self.homes[from], &self.homes[to]);
        let rule = format!(
            "iptables -w -A INPUT -s {} -m statistic --mode random --probability 0.{percent:02} -j DROP",
            from.address
        );
        command("ip", &format!("netns exec {} {rule}", to.namespace));
    }

    /// A node and the others do not hear of each other any more.
    pub fn isolate(&self, node: usize) {
        for other in (0..self.homes.len()).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Drops this share of the packets that a node sends or receives, those of clients included.
    pub(crate) fn lose_all(&self, node: usize, share: f64) {
        for rule in ["INPUT -i eth0", "OUTPUT -o eth0"] {
            let random = format!("-m statistic --mode random --probability {share}");
            self.execute(node, &format!("iptables -w -A {rule} {random} -j DROP"));
        }
    }

    /// Delays each packet that a node sends, until [`Self::end_delay`].
    pub(crate) fn delay(&self, node: usize, delay: Duration) -> anyhow::Result<()> {
        let (device, Home { namespace, address }) = (self.delay_device(node), &self.homes[node]);
        delay_line(&device, delay, |_| {})?;
        command("ip", &format!("link set {device} netns {namespace}"));
        // The node forwards its own packets when they return from the device.
        let settings = [("forwarding", 1), ("accept_local", 1), ("rp_filter", 0)];
        for (scope, (name, value)) in
            settings.into_iter().flat_map(|it| [("all", it), (&device, it)])
        {
            self.execute(node, &format!("sysctl -q net/ipv4/conf/{scope}/{name}={value}"));
        }
        self.execute(node, &format!("ip link set {device} qlen 10000 up"));
        self.execute(node, &format!("ip route add default dev {device} src {address} table 1"));
        self.execute(node, "ip rule add iif lo table 1");
        Ok(())
    }

    /// Undoes [`Self::delay`].
    pub(crate) fn end_delay(&self, node: usize) {
        self.execute(node, "ip rule del iif lo table 1");
        self.execute(node, &format!("ip link del {}", self.delay_device(node)));
    }

    fn delay_device(&self, node: usize) -> String {
        format!("{}d{node}", self.name)
    }

    /// Limits what a node sends.
    pub(crate) fn limit(&self, node: usize, megabits: u32) {
        let bucket = format!("tbf rate {megabits}mbit burst 256kb latency 20ms");
        self.execute(node, &format!("tc qdisc add dev eth0 root {bucket}"));
    }

    fn execute(&self, node: usize, line: &str) {
        command("ip", &format!("netns exec {} {line}", self.homes[node].namespace));
    }

    /// All that was cut is whole again.
    pub fn heal(&self) {
        (0..self.homes.len()).for_each(|node| self.execute(node, "iptables -w -F"));
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for home in &self.homes {
            Command::new("ip").args(["netns", "del", &home.namespace]).status().ok();
        }
        Command::new("ip").args(["link", "del", &self.name]).status().ok();
        let rule = format!("-w -D FORWARD {}", within(&self.name));
        Command::new("iptables").args(rule.split(' ')).status().ok();
    }
}
