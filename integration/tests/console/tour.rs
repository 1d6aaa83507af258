//! Every page in a browser, on three nodes with TLS, SASL and ACLs.

use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::{build_kelda, eventually, retry_write, run};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::requests::{produce_request, text};
use integration::wire::router::{Router, success};
use integration::wire::transactions::{Generation, Transactional};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::{JoinGroupRequest, SyncGroupRequest};
use kelda_client::{Client, report};

use super::browser::{Browser, MARKUP};
use super::node::{LIMIT, Node, Pki, password};
use super::{contains_all, log_in, page};

const ORDER: &str =
    r#"{"id":12345678901234567890,"items":[{"sku":"<b>A-7</b>","count":2}],"paid":true}"#;

struct Rig {
    nodes: Vec<Node>,
    router: Router,
    pki: Pki,
}

impl Rig {
    /// Alice may read `orders` and the group `billing`, and describe `ledger`. `node` may do all.
    fn start() -> Result<Self> {
        let pki = Pki::new()?;
        let node = |id| Node::new(id, &pki, &["PLAINTEXT", "SASL_SSL", "CONTROLLER"]);
        let mut nodes = (1..=3).map(node).collect::<Result<Vec<_>>>()?;
        let voters = nodes.iter().map(|it| format!("{}@{}", it.id, it.address("CONTROLLER")));
        let voters = voters.collect::<Vec<_>>().join(",");
        for node in &mut nodes {
            node.set(&[
                ("controller.quorum.voters", &voters),
                ("inter.broker.listener.name", "SASL_SSL"),
                ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
                (
                    "authorizer.class.name",
                    "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
                ),
                ("super.users", "User:node;User:ANONYMOUS"),
                ("group.initial.rebalance.delay.ms", "0"),
            ]);
            node.spawn()?;
        }
        nodes.iter_mut().try_for_each(Node::wait_until_started)?;
        let router = Router::new(nodes.iter().map(|it| it.address("PLAINTEXT")).collect());
        let rig = Self { nodes, router, pki };
        retry_write(|| rig.router.create("orders", &[&[1, 2, 3], &[2, 3, 1], &[3, 1, 2]], &[]))?;
        rig.router.create("ledger", &[&[2]], &[("retention.ms", "3600000")])?;
        rig.router.create("payroll", &[&[2]], &[])?;
        rig.acl("allow alice -o read --topic orders --group billing")?;
        rig.acl("allow alice -o describe --topic ledger")?;
        for (topic, partition, value) in [
            ("orders", 0, "first"),
            ("orders", 0, MARKUP),
            ("orders", 1, ORDER),
            ("orders", 2, "third"),
            ("ledger", 0, "confidential"),
            ("payroll", 0, "confidential"),
        ] {
            rig.produce(topic, partition, value)?;
        }
        for (group, topic) in [("billing", "orders"), ("billing", "payroll"), (MARKUP, "payroll")] {
            retry_write(|| rig.router.commit(group, topic, 0))?;
        }
        rig.join("billing")?;
        let mut client = eventually(|| rig.router.coordinator(1, "checkout"))?;
        let producer = Transactional::named(&mut client, "checkout", Generation::First, 600_000);
        success("AddPartitionsToTxn", producer.add(&mut client, 3, &[("orders", &[0])])[0])?;
        Ok(rig)
    }

    fn acl(&self, words: &str) -> Result<()> {
        let mut command = Command::new(build_kelda());
        command.arg("acl").args(words.split(' ')).args(["-b", &self.nodes[0].address("PLAINTEXT")]);
        run(&command, LIMIT).map(drop)
    }

    fn produce(&self, topic: &str, partition: i32, value: &str) -> Result<()> {
        let batch = Batch::of(vec![Record::keyed("<i>key</i>", value).at(now_ms())]);
        let request = produce_request(topic, partition, -1, batch.bytes());
        retry_write(|| {
            let response = self.router.leader(topic, partition)?.try_call(9, &request)?;
            success("Produce", response.responses[0].partition_responses[0].error_code)
        })
    }

    /// Adds a member whose client id is markup.
    fn join(&self, group: &str) -> Result<()> {
        let mut client = self.router.coordinator(0, group)?.named("<u>client</u>");
        let request = JoinGroupRequest::default()
            .with_group_id(text(group).into())
            .with_session_timeout_ms(900_000)
            .with_rebalance_timeout_ms(900_000)
            .with_protocol_type(text("consumer"))
            .with_protocols(vec![JoinGroupRequestProtocol::default().with_name(text("range"))]);
        let joined = client.try_call(3, &request)?;
        success("JoinGroup", joined.error_code)?;
        let request = SyncGroupRequest::default()
            .with_group_id(text(group).into())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id);
        success("SyncGroup", client.try_call(3, &request)?.error_code)
    }

    fn connect(&self, node: &Node, user: &str) -> Result<Client> {
        node.connect("SASL_SSL", &self.pki.user("SASL_SSL", "PLAIN", user)?)
    }
}

#[test]
fn each_page_shows_the_cluster_as_its_user_may_see_it() -> Result<()> {
    let mut rig = Rig::start()?;
    every_node_enforces_the_acls(&rig)?;
    let browser = Browser::start()?;
    let url = format!("http://{}/console", rig.nodes[0].address("admin"));
    let check = |name: &str, parts: &[&str]| browser.check(name, parts);
    let follow = |link: &str, name: &str, parts: &[&str]| {
        browser.click(link).and_then(|()| check(name, parts))
    };
    let enter = |user: &str| {
        check("login", &["User name"])?;
        browser.fill("user", user)?;
        browser.fill("password", &password(user))?;
        browser.click("Log in")
    };

    browser.open(&url)?;
    enter("node")?;
    check("cluster", &["User:node", "Healthy", "3 of 3", "Records per second", "Follower"])?;
    ensure!(
        browser.evaluate(
            "document.querySelector('.chart svg polyline, .chart svg circle') !== null"
        )? == true
    );
    follow("Broker 2", "broker", &["Log directories", "Online", "node.id", "hidden"])?;
    follow("Topics", "topics", &["3 topics, 5 partitions", "payroll", "In sync"])?;
    browser.fill("q", "ORD")?;
    follow("Filter", "topics-filtered", &["1 topic, 3 partitions"])?;
    follow("orders", "partitions", &["Partition 2", "Broker 3", "Replication factor"])?;
    follow("Configs", "configs", &["cleanup.policy", "Default"])?;
    follow("Records", "records", &["first", MARKUP, "<i>key</i>", "third"])?;
    browser.click("onerror")?;
    follow("A-7", "records-open", &["\"id\": 12345678901234567890", "\"sku\": \"<b>A-7</b>\""])?;
    browser.set_theme("dark")?;
    browser.click("Live tail")?;
    browser.shows(&["Stop live tail"])?;
    for (partition, value) in [(1, "<u>live</u>"), (2, "later")] {
        rig.produce("orders", partition, value)?;
        let text = check("tail", &[value, "third"])?;
        ensure!(
            text.matches("third").count() == 1 && text.matches("<u>live").count() == 1,
            "{text}"
        );
    }
    browser.set_theme("light")?;
    follow("Groups", "groups", &["2 groups", MARKUP, "Stable", "orders, payroll"])?;
    follow("onerror", "group-markup", &["Lag in records", MARKUP])?;
    browser.click("Groups")?;
    follow("billing", "group", &["Oldest unread", "<u>client</u>", "is stable"])?;
    follow("Transactions", "transactions", &["checkout", "Ongoing", "orders (1 partition)"])?;
    follow("ACLs", "acls", &["3 ACLs", "User:alice", "ledger"])?;
    follow("Reassignments", "reassignments-empty", &["No reassignment is in progress"])?;

    rig.nodes[2].stop()?;
    retry_write(|| rig.router.reassign("ledger", 0, &[3]))?;
    check("reassignments", &["ledger", "0 B of", "without a report from broker 3"])?;
    browser.set_theme("dark")?;
    follow("Cluster", "cluster-degraded", &["Degraded", "2 of 3", "Fenced", "under-replicated"])?;
    browser.set_theme("light")?;

    browser.click("Log out")?;
    enter("alice")?;
    check("cluster-restricted", &["User:alice", "need DESCRIBE on the cluster"])?;
    let topics = follow(
        "Topics",
        "topics-restricted",
        &["2 topics", "orders", "ledger", "only the topics"],
    )?;
    ensure!(!topics.contains("payroll"), "{topics}");
    browser.open(&format!("{url}/topics/payroll/records"))?;
    check("denied", &["Not allowed", "TOPIC_AUTHORIZATION_FAILED"]).map(drop)
}

/// Some node holds each resource itself, and the others forward the request to it.
fn every_node_enforces_the_acls(rig: &Rig) -> Result<()> {
    let mut timelines = 0;
    for node in &rig.nodes {
        let admin = node.address("admin");
        let cookie = log_in(&admin, "alice", &password("alice"))?;
        let get = |path: &str, status| eventually(|| page(&admin, &cookie, path, status));
        for (path, status, shown) in [
            ("/topics/orders/records", 200, &["first", "A-7", "third"][..]),
            ("/topics/orders", 200, &["Consumer groups", "billing", "Stable"]),
            ("/topics/ledger", 200, &["Partition 0"]),
            ("/topics/ledger/records", 403, &["Not allowed"]),
            ("/topics/ledger/records?format=json", 403, &["Not allowed"]),
            ("/topics/ledger/configs", 403, &["Not allowed"]),
            ("/groups", 200, &["1 group", "billing", "orders", "only the groups"]),
            ("/groups/detail?id=billing", 200, &["orders", "is stable"]),
            ("/groups/detail?id=other", 403, &["Not allowed"]),
            ("/transactions", 200, &["No open transactions", "only the transactions"]),
            ("/reassignments", 403, &["Not allowed"]),
            ("/acls", 403, &["Not allowed"]),
            ("/brokers/2", 403, &["Not allowed"]),
        ] {
            // On a busy machine, a search can reach its time limit before the last record.
            let body = eventually(|| {
                let body = page(&admin, &cookie, path, status)?;
                contains_all(&body, shown).map(|()| body)
            })?;
            ensure!(!body.contains("confidential") && !body.contains("payroll"), "{path}: {body}");
        }
        // A denial does not reveal whether the topic exists.
        let absent = get("/topics/nothing", 403)?.replace("nothing", "payroll");
        assert_eq!(get("/topics/payroll", 403)?, absent);
        let denial = [("principal", "User:alice"), ("listener", "KELDA_ADMIN"), ("api", "Fetch")];
        node.await_audit(&denial)?;

        // The reports that the console uses have the same rules on a listener.
        let (mut alice, mut bob) = (rig.connect(node, "alice")?, rig.connect(node, "bob")?);
        ensure!(report::activity(&mut rig.connect(node, "node")?)?.is_some());
        ensure!(report::activity(&mut alice)?.is_none());
        ensure!(report::timeline(&mut bob, "billing")?.is_none());
        timelines += usize::from(report::timeline(&mut alice, "billing")?.is_some());
    }
    ensure!(timelines > 0, "no node has the group's timeline");
    Ok(())
}
