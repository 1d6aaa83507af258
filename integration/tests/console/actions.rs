//! Every action in a browser: switched off, from another origin, denied by the ACLs, and allowed.

use anyhow::{Context, Result, ensure};
use integration::harness::{eventually, free_port_pair, http, retry_write};
use integration::wire::router::Router;
use serde_json::{Value, json};

use super::browser::{Browser, MARKUP};
use super::node::{Node, Pki, password};
use super::once::covers_every_action;
use super::{contains_all, log_in, page};
use crate::tools::input::run;

/// The link, the fields, the name that confirms (if any) with a part of the preview, the API in the
/// audit log, and a page with a text that appears (`+`) or disappears (`-`).
struct Case(
    &'static str,
    &'static [(&'static str, &'static str)],
    [&'static str; 2],
    &'static str,
    [&'static str; 2],
);

const AVRO: &str = r#"{"type":"record","name":"Sale","fields":[{"name":"id","type":"long"}]}"#;
const AT_ONCE: [&str; 2] = ["", ""];

#[rustfmt::skip]
const CASES: &[Case] = &[
    Case("topic/create", &[("name", "sales"), ("partitions", "2"), ("retention.ms", "3d")], AT_ONCE, "CreateTopics",
        ["/topics", "+sales"]),
    Case("topic/partitions?topic=sales", &[("count", "3")], ["sales", "from 2 to 3"], "CreatePartitions",
        ["/topics/sales", "+Partition 2"]),
    Case("config?topic=sales&name=segment.bytes", &[("value", "64MiB")], AT_ONCE, "IncrementalAlterConfigs",
        ["/topics/sales/configs?q=segment.bytes", "+67108864"]),
    Case("config?topic=orders&name=retention.ms", &[("value", "30d")], ["orders", "Records stay longer"],
        "IncrementalAlterConfigs", ["/topics/orders/configs", "+2592000000"]),
    Case("config?broker=2&name=log.cleaner.backoff.ms", &[("value", "17s")], AT_ONCE, "IncrementalAlterConfigs",
        ["/brokers/2?q=backoff", "+17000"]),
    Case("config?group=billing&name=consumer.session.timeout.ms", &[("value", "50s")], AT_ONCE, "IncrementalAlterConfigs",
        ["/groups/configs?id=billing", "+50000"]),
    Case("schema/register", &[("new_subject", "sales-value"), ("schema", AVRO)], AT_ONCE, "SchemaRegistry",
        ["/schemas", "+sales-value"]),
    Case("topic/produce?topic=sales", &[("key", "7"), ("key_format", "int64"), ("value", "{\"id\": 4711}")], AT_ONCE,
        "Produce", ["/topics/sales/records?key_format=int64&where=key%3D7", "+4711"]),
    Case("topic/produce?topic=orders", &[("value", MARKUP), ("headers", "source=console")], AT_ONCE, "Produce",
        ["/topics/orders/records", "+onerror"]),
    Case("group/reset?group=billing", &[("way", "offset"), ("at", "2")], ["billing", "skip 2 records"], "OffsetCommit",
        ["/groups/detail?id=billing", "+at=2&"]),
    Case("topic/trim?topic=orders", &[("way", "offset"), ("at", "1")], ["orders", "deletes 1 record in"], "DeleteRecords",
        ["/topics/orders/records", "-first"]),
    Case("group/delete?group=billing", &[], ["billing", "deletes 1 offset"], "DeleteGroups", ["/groups", "-billing"]),
    Case("reassignment/cancel?topic=stuck&partition=0", &[], ["stuck-0", "stays on brokers 2"],
        "AlterPartitionReassignments", ["/reassignments", "-stuck"]),
    Case("reassignment/start?topic=orders&partition=0", &[("replicas", "3")], ["orders-0", "from brokers 2 to 3"],
        "AlterPartitionReassignments", ["/topics/orders", "+Broker 3"]),
    Case("schema/delete?subject=sales-value", &[], ["sales-value", "softly"], "SchemaRegistry", ["/schemas", "-sales-value"]),
    Case("schema/delete?subject=sales-value&version=1", &[], ["sales-value", "permanently"], "SchemaRegistry",
        ["/schemas?deleted=1", "-sales-value"]),
    Case("topic/delete?topic=sales", &[], ["sales", "loses 1 record in 3 partitions"], "DeleteTopics", ["/topics", "-sales"]),
    Case("acl/create", &[("principal", "carol"), ("resource", "orders"), ("READ", "on")], AT_ONCE, "CreateAcls",
        ["/acls", "+User:carol"]),
    Case("acl/delete?principal=User:carol&resource=orders&host=*&type=2&pattern=3&operation=3&permission=3", &[],
        ["User:carol", "1 ACL at once"], "DeleteAcls", ["/acls", "-User:carol"]),
    Case("user/create", &[("user", "carol"), ("password", "first"), ("repeated", "first")], AT_ONCE,
        "AlterUserScramCredentials", ["/users", "+carol"]),
    Case("user/password?user=carol", &[("password", "second"), ("repeated", "second"), ("confirm", "carol")], AT_ONCE,
        "AlterUserScramCredentials", ["login as carol", "+second"]),
    Case("user/delete?user=carol", &[], ["carol", "no longer log in"], "AlterUserScramCredentials", ["/users", "-carol"]),
    Case("quota/set", &[("new_user", "<default>"), ("value", "10MiB")], AT_ONCE, "AlterClientQuotas", ["/quotas", "+10485760"]),
    Case("quota/delete?user=<default>&quota=consumer_byte_rate", &[], ["<default>", "10 MiB/s"], "AlterClientQuotas",
        ["/quotas", "-10485760"]),
];

/// Node 1 has actions, node 2 the default, and node 3 has them for loopback. Node 4 has stopped.
/// The topics are on node 2, so that node 1 must forward requests.
fn start() -> Result<Vec<Node>> {
    let pki = Pki::new()?;
    let node = |id| {
        Node::new(
            id,
            &pki,
            &["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER"][..if id < 4 { 3 } else { 2 }],
        )
    };
    let mut nodes = (1..=4).map(node).collect::<Result<Vec<_>>>()?;
    let voters = nodes[..3].iter().map(|it| format!("{}@{}", it.id, it.address("CONTROLLER")));
    let voters = voters.collect::<Vec<_>>().join(",");
    nodes[0].set(&[("kelda.console.actions", "on")]);
    nodes[2].set(&[("kelda.console.actions", "loopback")]);
    nodes[3].set(&[("process.roles", "broker")]);
    for node in &mut nodes {
        node.set(&[
            ("controller.quorum.voters", &voters),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:node;User:ANONYMOUS"),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
            ("kelda.schema.registry.listener", &format!("127.0.0.1:{}", free_port_pair())),
        ]);
        node.spawn()?;
    }
    nodes.iter_mut().try_for_each(Node::wait_until_started)?;
    let router = Router::new(nodes[..3].iter().map(|it| it.address("PLAINTEXT")).collect());
    for topic in ["orders", "stuck"] {
        retry_write(|| router.create(topic, &[&[2]], &[]))?;
    }
    nodes[3].stop()?;
    retry_write(|| router.reassign("stuck", 0, &[4]))?;
    let kelda = |words: &str, input| {
        run(&format!("kelda {words} -b {}", nodes[0].address("PLAINTEXT")), input)
    };
    kelda("acl allow alice -o describe,describe-configs --topic * --group * --cluster", b"")?;
    kelda("produce orders", b"first\nsecond\nthird\n")?;
    retry_write(|| router.commit("billing", "orders", 0))?;
    Ok(nodes)
}

/// Goes to the last step of an action, and returns what its button will send.
fn prepare(
    browser: &Browser,
    url: &str,
    Case(link, fields, [name, effect], ..): &Case,
) -> Result<Value> {
    let label = link.replace(|it: char| !it.is_alphanumeric(), "-");
    browser.open(&format!("{url}/actions/{link}"))?;
    if !fields.is_empty() {
        browser.set_fields(fields)?;
        browser.check(&format!("form-{label:.40}"), &[])?;
        browser.check_narrow(&format!("form-{label:.40}"))?;
    }
    if !name.is_empty() {
        if !fields.is_empty() {
            browser.submit()?;
        }
        browser.check(&format!("preview-{label:.40}"), &["To confirm, enter", effect])?;
        browser.check_narrow(&format!("preview-{label:.40}"))?;
        browser.set_fields(&[("confirm", "another")])?;
        browser.submit()?;
        browser.shows(&["Nothing was changed: the name differs"])?;
        browser.set_fields(&[("confirm", name)])?;
    }
    browser.evaluate("[...new FormData(document.querySelector('form.action'))]")
}

#[test]
fn an_action_needs_the_setting_this_origin_and_the_acls() -> Result<()> {
    covers_every_action(CASES.iter().map(|case| case.0))?;
    let (nodes, browser) = (start()?, Browser::start()?);
    let [on, off, local] =
        [0, 1, 2].map(|at: usize| format!("http://{}/console", nodes[at].address("admin")));
    for (url, user) in [(&on, "node"), (&off, "node"), (&local, "alice")] {
        browser.open(&format!("{url}/login"))?;
        browser.fill("user", user)?;
        browser.fill("password", &password(user))?;
        browser.click("Log in")?;
        browser.shows(&[&format!("User:{user}")])?;
    }
    let admin = nodes[0].address("admin");
    let cookie = log_in(&admin, "node", &password("node"))?;
    for case @ Case(link, _, _, api, [probe, text]) in CASES {
        let is_done = || match probe.strip_prefix("login as ") {
            Some(user) => Ok(log_in(&admin, user, &text[1..]).is_ok()),
            None => anyhow::Ok(
                page(&admin, &cookie, probe, 200)?.contains(&text[1..]) == text.starts_with('+'),
            ),
        };
        let run = || {
            let (fields, path) =
                (prepare(&browser, &on, case)?, link.split('?').next().context("no path")?);
            // A page without the console's security policy, on the same host and so with its cookie.
            let foreign = off.replace("/console", "/readyz");
            for (from, to, refusal) in [
                (&format!("{off}/quotas"), &off, "Actions are off"),
                (&foreign, &on, "Cross-site request"),
                (&format!("{local}/quotas"), &local, "Not allowed"),
            ] {
                browser.open(from)?;
                browser.send_form(&json!([format!("{to}/actions/{path}"), fields]))?;
                browser.shows(&[refusal])?;
            }
            // The link already denies it, unless the permission depends on a name in the form.
            if !["topic/create", "schema/register"].contains(link) {
                browser.open(&format!("{local}/actions/{link}"))?;
                let text = browser.shows(&["Not allowed", "which User:alice lacks"])?;
                ensure!(!text.contains("To confirm"), "{text}");
            }
            ensure!(!eventually(is_done)?, "a refused action took effect");
            prepare(&browser, &on, case)?;
            browser.submit()?;
            browser
                .evaluate("document.querySelector('.notice.good').textContent")
                .with_context(|| format!("{:?}", browser.shows(&[])))?;
            browser.check(&format!("done-{}", path.replace('/', "-")), &[])?;
            eventually(|| {
                is_done().and_then(|is_done| is_done.then_some(()).context("no effect"))
            })?;
            nodes[0].await_audit(&[
                ("event", "change"),
                ("api", api),
                ("principal", "User:node"),
                ("outcome", "success"),
            ])
        };
        run().with_context(|| link.to_string())?;
    }
    browser.open(&format!("{off}/topics"))?;
    let text = browser.shows(&["orders", "read-only"])?;
    ensure!(!text.contains("Create topic"), "{text}");
    browser.open(&format!("{on}/topics"))?;
    browser.click("Create topic")?;
    browser.shows(&["Other configs"]).map(drop)
}

/// One node without logins, which has actions for loopback.
fn start_alone() -> Result<Node> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("kelda.console.actions", "loopback"), ("kelda.console.access", "open")]);
    node.start().map(|()| node)
}

fn post(node: &Node, path: &str, body: &str, more: (&str, &str)) -> Result<(u16, String)> {
    let (admin, what) = (node.address("admin"), format!("POST /console/actions/{path}"));
    let response =
        http::send(&admin, &what, &[("Origin", &format!("http://{admin}")), more], body)?;
    Ok((response.status, response.body))
}

#[test]
fn a_confirmation_does_only_what_its_preview_showed() -> Result<()> {
    let node = start_alone()?;
    let kelda = |words: &str, input: &[u8]| {
        run(&format!("kelda {words} -b {}", node.address("PLAINTEXT")), input)
    };
    let send = |path: &str, body: &str| post(&node, path, body, ("Accept", "*/*"));
    let confirmation = |path: &str, body: &str| -> Result<String> {
        let (_, preview) = send(path, body)?;
        let planned =
            preview.split("name=\"planned\" value=\"").nth(1).and_then(|it| it.split('"').next());
        Ok(format!("{body}&confirm=t&planned={}", super::encode(planned.context(preview.clone())?)))
    };
    kelda("produce t", b"a\nb\n")?;
    let (trim, delete) =
        (confirmation("topic/trim", "topic=t&way=all")?, confirmation("topic/delete", "topic=t")?);
    kelda("consume t -e -g t", b"")?;
    let reset = confirmation("group/reset", "group=t&topic=t&way=latest")?;
    kelda("produce t", b"later\n")?;
    // A link cannot confirm, and a browser elsewhere has no actions.
    contains_all(
        &page(&node.address("admin"), "", &format!("/actions/topic/delete?{delete}"), 200)?,
        &["To confirm"],
    )?;
    assert_eq!(post(&node, "topic/delete", &delete, ("X-Forwarded-For", "192.0.2.1"))?.0, 403);
    assert_eq!(send("topic/trim", &trim)?.0, 303);
    assert_eq!(kelda("consume t -e", b"")?, b"later\n");

    kelda("topic delete t", b"")?;
    kelda("produce t", b"new\n")?;
    kelda("consume t -e -g t", b"")?;
    for (path, body) in [("topic/trim", &trim), ("topic/delete", &delete), ("group/reset", &reset)]
    {
        let (status, body) = send(path, body)?;
        assert_eq!(status, 409, "{body}");
        contains_all(&body, &["no longer the one that you saw"])?;
    }
    assert_eq!(kelda("consume t -e", b"")?, b"new\n");
    Ok(())
}

#[test]
fn invalid_input_returns_to_its_form_and_changes_nothing() -> Result<()> {
    let node = start_alone()?;
    let kelda = |words: &str, input: &[u8]| {
        run(&format!("kelda {words} -b {}", node.address("PLAINTEXT")), input)
    };
    kelda("produce t", b"a\n")?;
    kelda("consume t -e -g g", b"")?;
    kelda("user create u", b"first")?;
    for (path, body, shown) in [
        ("topic/create", "name=a+b", "INVALID_TOPIC"),
        ("topic/create", "name=t", "TOPIC_ALREADY_EXISTS"),
        ("topic/create", "name=u&partitions=-1", "needs a number"),
        ("topic/create", "name=u&retention.ms=6m", "for months"),
        ("topic/create", "name=u&retention.ms=7", "add the unit"),
        ("config", "topic=t&name=retention.bytes&value=10", "add the unit"),
        ("quota/set", "new_user=u&new_quota=producer_byte_rate&value=10", "add the unit"),
        ("topic/trim", "topic=__consumer_offsets&way=all", "system topic"),
        ("topic/create", "name=u&configs=retention", "NAME=VALUE"),
        ("topic/partitions", "topic=t&count=1", "INVALID_PARTITIONS"),
        ("topic/trim", "topic=t&way=offset&at=5", "ends at offset 1"),
        ("topic/trim", "topic=t&way=time&at=7", "needs a unit"),
        ("topic/trim", "topic=t&way=all&at=7d", "leave the time"),
        ("topic/produce", "topic=t&value=x&value_format=int64", "not valid int64"),
        ("topic/produce", "topic=t&value=x&partition=1", "partitions are 0 to 0"),
        ("topic/produce", "topic=__consumer_offsets&key=k&value=x", "only brokers write"),
        ("config", "broker=1&name=ssl.key.password&value=canary&reset=1", "Either enter"),
        ("user/password", "user=u&password=canary&repeated=other&confirm=u", "passwords differ"),
        ("config", "topic=t&name=cleanup.policy&value=never", "INVALID_CONFIG"),
        ("group/reset", "group=g&way=shift&at=x", "Enter a number"),
        ("reassignment/start", "topic=t&partition=0&replicas=1,1", "each once"),
        ("user/create", "user=v&password=canary&repeated=other", "passwords differ"),
        ("quota/set", "new_ip=192.0.2.1&new_quota=producer_byte_rate&value=1", "has no quota"),
    ] {
        let (status, page) = post(&node, path, body, ("Accept", "*/*"))?;
        ensure!(status == 400 && !page.contains("canary"), "{path} {body}: {status} {page}");
        contains_all(&page, &[shown, "<form"])?;
    }
    assert_eq!(kelda("topic list --exclude-internal", b"")?, b"t\n");
    assert_eq!(kelda("consume t -e", b"")?, b"a\n");
    Ok(())
}

#[test]
fn a_preview_names_the_inherited_value_and_who_loses_access() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[
        ("kelda.console.actions", "loopback"),
        ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
        ("allow.everyone.if.no.acl.found", "true"),
        ("super.users", "User:ANONYMOUS"),
    ]);
    node.start()?;
    let kelda = |words: &str| run(&format!("kelda {words} -b {}", node.address("PLAINTEXT")), b"");
    kelda("topic create t -c retention.ms=forever")?;
    kelda("config set --broker 1 message.max.bytes=2MiB")?;
    kelda("config set --cluster message.max.bytes=3MiB")?;
    let acl = "type=TOPIC&permission=ALLOW&READ=on&resource=t&principal";
    for (path, body, shown) in [
        ("config", "topic=t&name=retention.ms&reset=on", "7 d"),
        ("config", "broker=1&scope=cluster&name=message.max.bytes&value=1KiB", "3 MiB"),
        ("acl/create", &format!("{acl}=carol"), "locks out all other"),
        ("acl/create", &format!("{acl}=*"), "allows every client"),
    ] {
        eventually(|| {
            contains_all(&post(&node, path, body, ("Accept", "*/*"))?.1, &[shown, "To confirm"])
        })?;
    }
    Ok(())
}
