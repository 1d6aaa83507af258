//! Every action in a browser: with a stale preview or form, sent twice, and after Back.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result, ensure};
use integration::harness::{eventually, free_port_pair, http, repository, retry_write};
use integration::wire::router::Router;
use serde_json::Value;

use super::browser::Browser;
use super::node::{Node, Pki, password};
use super::{contains_all, encode, hidden_fields, log_in, page};
use crate::tools::input::run;

/// Commands are those of `kelda`, separated by ` && `, with their input after ` < `.
struct Case {
    setup: &'static str,
    link: &'static str,
    fields: &'static [(&'static str, &'static str)],
    /// The name that confirms the preview, if there is one.
    name: &'static str,
    /// What a colleague does before the last click, and what the page says after that click.
    meanwhile: [&'static str; 2],
    /// Makes the action possible again, if it no longer is.
    repair: &'static str,
    /// A command, with a text that it prints (`+`) or no longer prints (`-`) only after the action.
    effect: [&'static str; 2],
}

const STALE: &str = "no longer the one that you saw";
const AGAIN: &str = "acted only the first time";
const CASE: Case = Case {
    setup: "",
    link: "",
    fields: &[],
    name: "",
    meanwhile: ["", STALE],
    repair: "",
    effect: ["", ""],
};

#[rustfmt::skip]
const CASES: &[Case] = &[
    Case { link: "topic/create", fields: &[("name", "a"), ("retention.ms", "3d")],
        meanwhile: ["topic create a", "TOPIC_ALREADY_EXISTS"], repair: "topic delete a",
        effect: ["config list -t a", "+259200000"], ..CASE },
    Case { link: "topic/partitions?topic=a", fields: &[("count", "3")], name: "a",
        meanwhile: ["topic alter a -p 2", STALE], effect: ["kafka-topics --describe --topic a", "+PartitionCount: 3"], ..CASE },
    Case { setup: "topic create b", link: "topic/produce?topic=b", fields: &[("key", "k"), ("value", "refund"), ("headers", "a=b")],
        meanwhile: ["topic delete b", "does not exist"], repair: "topic create b",
        effect: ["consume b -e", "+refund"], ..CASE },
    Case { link: "config?topic=b&name=segment.bytes", fields: &[("value", "64MiB")],
        meanwhile: ["config set -t b segment.bytes=32MiB", STALE], effect: ["config list -t b", "+67108864"], ..CASE },
    Case { setup: "config set -t b retention.ms=1h", link: "config?topic=b&name=retention.ms", fields: &[("value", "2h")], name: "b",
        meanwhile: ["config set -t b retention.ms=forever", STALE], effect: ["config list -t b", "+7200000"], ..CASE },
    Case { link: "config?topic=b&name=max.message.bytes", fields: &[("value", "10KiB")], name: "b",
        meanwhile: ["topic delete b && topic create b", STALE], effect: ["config list -t b", "+10240"], ..CASE },
    Case { setup: "produce b < r0\nr1\nr2\nr3\nr4\nr5 && consume b -g g -c 1", link: "group/reset?group=g",
        fields: &[("way", "shift"), ("at", "3"), ("topic", "b")], name: "g",
        meanwhile: ["group reset g --all-topics --to-offset 2 --execute", STALE], effect: ["kafka-consumer-groups --describe --group g", "+ 5 "], ..CASE },
    Case { link: "group/delete?group=g", name: "g",
        meanwhile: ["consume b -g g -e", STALE], effect: ["group list --json", "-\"g\""], ..CASE },
    Case { link: "topic/trim?topic=b", fields: &[("way", "offset"), ("at", "1")], name: "b",
        meanwhile: ["topic delete b && produce b < oldest\nnewest", STALE], effect: ["consume b -e", "-oldest"], ..CASE },
    Case { link: "topic/delete?topic=b", name: "b",
        meanwhile: ["produce b < more\nrecords", STALE], effect: ["topic list --json", "-\"b\""], ..CASE },
    Case { link: "reassignment/start?topic=shared&partition=0", fields: &[("replicas", "1")], name: "shared-0",
        meanwhile: ["reassign shared 2 1", STALE], effect: ["kafka-topics --describe --topic shared", "+Replicas: 1\t"], ..CASE },
    Case { setup: "reassign shared 2", link: "reassignment/cancel?topic=shared&partition=0", name: "shared-0",
        meanwhile: ["reassign shared 1 2", STALE], effect: ["kafka-topics --describe --topic shared", "+Replicas: 1\t"], ..CASE },
    Case { link: "schema/register", fields: &[("new_subject", "s"), ("schema", "\"string\"")],
        meanwhile: ["schema register s - < \"int\"", "incompatible"], repair: "schema compatibility s --set NONE",
        effect: ["schema show s", "+string"], ..CASE },
    Case { setup: "schema register p - --type protobuf < syntax = 'proto3'; message A { int32 n = 1; int32 m = 2; }",
        link: "schema/register?subject=p", name: "p",
        fields: &[("schema", "syntax = 'proto3'; message A { repeated int32 n = 1; repeated int32 m = 2; string last = 3; }")],
        meanwhile: ["schema register p - --type protobuf < syntax = 'proto3'; message A { repeated int32 n = 1; int32 m = 2; }", STALE],
        effect: ["schema show p", "+last"], ..CASE },
    Case { link: "schema/delete?subject=s", name: "s",
        meanwhile: ["schema register s - < \"long\"", STALE], effect: ["schema list --json", "-\"s\""], ..CASE },
    Case { link: "schema/delete?subject=s", name: "s",
        meanwhile: ["schema delete s -v 1 --permanent", STALE], effect: ["schema list --deleted --json", "-\"s\""], ..CASE },
    Case { link: "acl/create", fields: &[("principal", "carol"), ("resource", "a"), ("READ", "on")], name: "User:carol",
        meanwhile: ["acl allow dave -o read -t a", STALE], effect: ["acl list", "+carol"], ..CASE },
    Case { link: "acl/delete?principal=User:carol&resource=a&host=*&type=2&pattern=3&operation=3&permission=3", name: "User:carol",
        meanwhile: ["acl remove dave -t a", "to everyone"], effect: ["acl list", "-carol"], ..CASE },
    Case { link: "user/create", fields: &[("user", "carol"), ("password", "first"), ("repeated", "first")],
        meanwhile: ["user create carol < other", "already exists"], repair: "user delete carol",
        effect: ["login carol first", "+accepted"], ..CASE },
    Case { link: "user/password?user=carol", fields: &[("password", "second"), ("repeated", "second"), ("confirm", "carol")],
        meanwhile: ["user password carol --iterations 5000 < other", STALE], effect: ["login carol second", "+accepted"], ..CASE },
    Case { link: "user/delete?user=carol", name: "carol",
        meanwhile: ["acl allow carol -o read -t a", STALE], effect: ["user list", "-carol"], ..CASE },
    Case { setup: "quota set -u carol producer_byte_rate=1MiB", link: "quota/set?user=carol&quota=producer_byte_rate", fields: &[("value", "3MiB")],
        meanwhile: ["quota set -u carol producer_byte_rate=2MiB", STALE], effect: ["quota list --json", "+3145728"], ..CASE },
    Case { link: "quota/delete?user=carol&quota=producer_byte_rate", name: "carol",
        meanwhile: ["quota set -u carol producer_byte_rate=4MiB", STALE], effect: ["quota list", "-carol"], ..CASE },
];

/// Fails unless the links lead to all actions that the console's source declares.
pub(super) fn covers_every_action<'a>(links: impl Iterator<Item = &'a str>) -> Result<()> {
    let mut declared = BTreeSet::new();
    for file in fs::read_dir(repository().join("broker/console/src/pages/actions"))? {
        let source = fs::read_to_string(file?.path())?;
        let paths = source.split(" path: \"").skip(1).filter_map(|rest| rest.split('"').next());
        declared.extend(paths.map(str::to_owned));
    }
    let tested =
        BTreeSet::from_iter(links.filter_map(|it| it.split('?').next()).map(str::to_owned));
    ensure!(declared == tested, "the console has {declared:?}, and the cases {tested:?}");
    Ok(())
}

struct Rig {
    node: Node,
    router: Router,
    browser: Browser,
}

impl Rig {
    /// Broker 2 has stopped, and has a replica of the topic `shared`.
    fn start() -> Result<Self> {
        let pki = Pki::new()?;
        let mut node = Node::new(1, &pki, &["PLAINTEXT", "SASL_PLAINTEXT", "CONTROLLER"])?;
        let mut second = Node::new(2, &pki, &["PLAINTEXT"])?;
        let voters = format!("1@{}", node.address("CONTROLLER"));
        second.set(&[("process.roles", "broker"), ("controller.quorum.voters", &voters)]);
        node.set(&[
            ("kelda.console.actions", "on"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("allow.everyone.if.no.acl.found", "true"),
            ("super.users", "User:node;User:ANONYMOUS"),
            ("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256"),
            ("group.initial.rebalance.delay.ms", "0"),
            ("offsets.topic.replication.factor", "1"),
            ("default.replication.factor", "1"),
            ("kelda.schema.registry.listener", &format!("127.0.0.1:{}", free_port_pair())),
        ]);
        node.spawn()?;
        second.start()?;
        node.wait_until_started()?;
        let router = Router::new(vec![node.address("PLAINTEXT")]);
        retry_write(|| router.create("shared", &[&[1, 2]], &[]))?;
        second.stop()?;
        let browser = Browser::start()?;
        browser.open(&format!("http://{}/console/login", node.address("admin")))?;
        browser.fill("user", "node")?;
        browser.fill("password", &password("node"))?;
        browser.click("Log in")?;
        browser.shows(&["User:node"])?;
        Ok(Self { node, router, browser })
    }

    /// Returns the output of the last command. `reassign` and `login` are the test's own.
    fn run(&self, commands: &str) -> Result<String> {
        let mut output = Vec::new();
        for command in commands.split_terminator(" && ") {
            let (words, input) = command.split_once(" < ").unwrap_or((command, ""));
            let address = self.node.address("PLAINTEXT");
            output = match Vec::from_iter(words.split(' '))[..] {
                ["reassign", topic, ref ids @ ..] => {
                    let ids: Vec<i32> =
                        ids.iter().map(|it| it.parse()).collect::<Result<_, _>>()?;
                    retry_write(|| self.router.reassign(topic, 0, &ids)).map(|()| Vec::new())
                }
                ["login", user, password] => {
                    Ok(log_in(&self.node.address("admin"), user, password)
                        .map_or("", |_| "accepted")
                        .into())
                }
                ["schema", ..] => {
                    let login = format!("-X basic.auth.user.info=alice:{}", password("alice"));
                    run(&format!("kelda {words} -b {address} {login}"), input.as_bytes())
                }
                _ if words.starts_with("kafka-") => {
                    run(&format!("{words} --bootstrap-server {address}"), b"")
                }
                _ => run(&format!("kelda {words} -b {address}"), input.as_bytes()),
            }
            .with_context(|| command.to_owned())?;
        }
        Ok(String::from_utf8(output)?)
    }

    /// The successful changes of the browser's user, as the audit log has them.
    fn changes(&self) -> Result<Vec<Value>> {
        let log = fs::read_to_string(self.node.file("audit.log"))?;
        let events: Vec<Value> = log.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
        let fields = [("event", "change"), ("principal", "User:node"), ("outcome", "success")];
        // The controller logs a forwarded request again, under its own listener.
        let is_own = |it: &Value| it["listener"] == "KELDA_ADMIN" || it["api"] == "SchemaRegistry";
        let is_change = |it: &Value| fields.iter().all(|(name, value)| it[name] == *value);
        Ok(events.into_iter().filter(|it| is_own(it) && is_change(it)).collect())
    }

    /// Goes to the page before the last click.
    fn prepare(&self, case: &Case) -> Result<()> {
        let Self { node, browser, .. } = self;
        eventually(|| {
            browser.open(&format!(
                "http://{}/console/actions/{}",
                node.address("admin"),
                case.link
            ))?;
            browser.evaluate("document.querySelector('form.action').action")
        })?;
        browser.set_fields(case.fields)?;
        if !case.name.is_empty() {
            if !case.fields.is_empty() {
                let form = browser.fields()?;
                browser.submit()?;
                let preview = browser.fields()?;
                self.returns_to("back", &form, case)?;
                self.returns_to("forward", &preview, case)?;
            }
            browser.set_fields(&[("confirm", case.name)]).with_context(|| browser.text())?;
        }
        Ok(())
    }

    /// Moves in the history, which must lead to a form with these fields and with a way out. Only
    /// passwords and the confirmation are entered again.
    fn returns_to(&self, direction: &str, fields: &[(String, String)], case: &Case) -> Result<()> {
        let browser = &self.browser;
        browser.navigate(direction)?;
        let is_cleared = |name: &str| ["password", "repeated", "confirm"].contains(&name);
        let cleared = fields.iter().filter(|it| is_cleared(&it.0) && !it.1.is_empty());
        browser.set_fields(&Vec::from_iter(cleared.map(|it| (&*it.0, &*it.1))))?;
        eventually(|| {
            let shown = browser.fields()?;
            ensure!(shown == fields, "{direction} in {}: {shown:?} is not {fields:?}", case.link);
            Ok(())
        })?;
        let way_out = browser.evaluate("document.querySelector('form.action #cancel').pathname")?;
        ensure!(way_out.as_str().is_some_and(|it| !it.contains("/actions/")), "{way_out}");
        Ok(())
    }

    /// `changes` counts the requests that all cases so far should have sent.
    fn test(&self, case: &Case, changes: &mut usize) -> Result<()> {
        let (browser, [probe, text]) = (&self.browser, case.effect);
        let is_done = || anyhow::Ok(self.run(probe)?.contains(&text[1..]) == text.starts_with('+'));
        self.run(case.setup)?;
        self.prepare(case)?;
        self.run(case.meanwhile[0])?;
        browser.submit()?;
        contains_all(&browser.text(), &[case.meanwhile[1]])?;
        // The probe fails where the colleague has deleted its subject.
        ensure!(!is_done().unwrap_or_default(), "the stale form took effect");

        // The page of the refusal has the new state, and can be sent as it is.
        if !case.repair.is_empty() {
            self.run(case.repair)?;
            self.prepare(case)?;
        } else if case.name.is_empty() {
            browser.set_fields(case.fields)?;
        } else {
            browser.set_fields(&[("confirm", case.name)])?;
        }
        ensure!(!is_done().unwrap_or_default(), "the probe does not tell the states apart");
        let (sent, form) = (browser.fields()?, browser.submit_twice()?);
        let result = browser.evaluate("document.querySelector('.notice.good').textContent");
        let result = result.with_context(|| browser.text())?;
        let result = result
            .as_str()
            .and_then(|it| it.split(" The form was sent").next())
            .context("no result")?;
        self.returns_to("back", &sent, case)?;
        browser.submit()?;
        contains_all(&browser.text(), &[result, AGAIN])?;
        browser.send_form(&form)?;
        let shown = browser.text();
        contains_all(&shown, &[result, AGAIN])?;
        ensure!(!shown.contains("Nothing was changed") && !shown.contains("To confirm"), "{shown}");

        // Each of a user's two credentials takes a request.
        *changes += if case.link.starts_with("user/") { 2 } else { 1 };
        eventually(|| {
            ensure!(is_done()?, "no effect: {}", self.run(probe)?);
            let logged = self.changes()?;
            ensure!(logged.len() == *changes, "expected {changes} changes: {logged:#?}");
            Ok(())
        })
    }
}

#[test]
fn each_action_refuses_a_stale_form_and_acts_once_if_it_is_sent_twice_or_after_back() -> Result<()>
{
    covers_every_action(CASES.iter().map(|case| case.link))?;
    let (rig, mut changes) = (Rig::start()?, 0);
    for case in CASES {
        rig.test(case, &mut changes).context(case.link)?;
    }

    // A reload of the result, and Back to the preview with a reload, change nothing more.
    let browser = &rig.browser;
    rig.run("produce c < old")?;
    rig.prepare(&Case {
        link: "topic/trim?topic=c",
        fields: &[("way", "all")],
        name: "c",
        ..CASE
    })?;
    browser.submit()?;
    rig.run("produce c < new")?;
    browser.navigate("refresh")?;
    browser.shows(&["The records are deleted"])?;
    browser.navigate("back")?;
    browser.navigate("refresh")?;
    browser.set_fields(&[("confirm", "c")])?;
    browser.submit()?;
    browser.shows(&["The records are deleted", AGAIN])?;
    assert_eq!(rig.run("consume c -e")?, "new\n");

    // A page that the broker has forgotten does not become a new form by itself.
    let start =
        format!("http://{}/console/actions/topic/produce?topic=c", rig.node.address("admin"));
    browser.open(&format!("{start}&step=0"))?;
    browser.shows(&["This form has expired"])?;
    browser.click("Start again")?;
    browser.shows(&["Key format"])?;
    browser.click("Cancel")?;
    browser.shows(&["Live tail", "new"])?;

    // Back also returns to a failed login.
    browser.click("Log out")?;
    for (secret, shown) in [("wrong", "Wrong user name"), (&password("node"), "User:node")] {
        browser.shows(&["Password"])?;
        browser.fill("user", "node")?;
        browser.fill("password", secret)?;
        browser.click("Log in")?;
        browser.shows(&[shown])?;
    }
    browser.navigate("back")?;
    browser.shows(&["Wrong user name"])?;
    Ok(())
}

#[test]
fn a_form_can_be_corrected_but_not_reused_and_ends_with_its_broker() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.set(&[("kelda.console.actions", "loopback")]);
    node.start()?;
    let (admin, address) = (node.address("admin"), node.address("PLAINTEXT"));
    let kelda = |words: &str| run(&format!("kelda {words} -b {address}"), b"");
    let open = |link: &str| {
        anyhow::Ok(hidden_fields(&page(&admin, "", &format!("/actions/{link}"), 200)?))
    };
    let send = |path: &str, body: &str, status: u16| {
        let (what, origin) = (format!("POST /console/actions/{path}"), format!("http://{admin}"));
        let response = http::send(&admin, &what, &[("Origin", &origin)], body)?;
        ensure!(response.status == status, "{body}: {response:?}");
        Ok(response.body)
    };

    // The console rejects the first input, and the broker the second.
    let form = open("topic/create")?;
    for (fields, status) in [("t&partitions=x", 400), ("a+b", 400), ("t", 303), ("t", 303)] {
        send("topic/create", &format!("{form}&name={fields}"), status)?;
    }
    let refusal = send("topic/create", &format!("{form}&name=u"), 409)?;
    contains_all(&refusal, &["already used", "first submission took effect", "value=\"u\""])?;
    assert_eq!(kelda("topic list")?, b"t\n");
    send("topic/create", &format!("{}&name=u", hidden_fields(&refusal)), 303)?;

    let record = |value: &str| {
        anyhow::Ok(format!("{}&value={}", open("topic/produce?topic=t")?, encode(value)))
    };
    let (sent, unsent) = (record("once")?, record("never")?);
    std::thread::scope(|scope| {
        let senders = [(); 8].map(|()| scope.spawn(|| send("topic/produce", &sent, 303)));
        senders.into_iter().try_for_each(|it| it.join().expect("no panic").map(drop))
    })?;
    node.stop()?;
    node.start()?;
    for form in [&sent, &unsent] {
        contains_all(&eventually(|| send("topic/produce", form, 409))?, &["has expired"])?;
    }
    assert_eq!(kelda("consume t -e")?, b"once\n");
    Ok(())
}
