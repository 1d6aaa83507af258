//! What a new user tries in a browser. All cases share one node and one browser.

use anyhow::{Context, Result, ensure};
use integration::harness::{eventually, free_port_pair, retry_write};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::{Router, success};
use serde_json::{Value, json};

use super::browser::Browser;
use super::node::{Node, Pki};
use super::{contains_all, encode, fill};
use crate::tools::input::run;

const TAB: char = '\u{e004}';
const ENTER: char = '\u{e007}';
const SALE: &str = r#"{"type":"record","name":"Sale","fields":[{"name":"id","type":"long"}]}"#;

struct Rig {
    node: Node,
    router: Router,
    browser: Browser,
}

impl Rig {
    fn start() -> Result<Self> {
        let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
        node.set(&[
            ("kelda.console.actions", "loopback"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:ANONYMOUS"),
            ("log.retention.check.interval.ms", "1000"),
            ("log.initial.task.delay.ms", "0"),
            ("kelda.schema.registry.listener", &format!("127.0.0.1:{}", free_port_pair())),
        ]);
        node.start()?;
        let router = Router::new(vec![node.address("PLAINTEXT")]);
        Ok(Self { node, router, browser: Browser::start()? })
    }

    fn kelda(&self, words: &str, input: &str) -> Result<String> {
        let command = format!("kelda {words} -b {}", self.node.address("PLAINTEXT"));
        Ok(String::from_utf8(run(&command, input.as_bytes())?)?)
    }

    /// Writes the records `v0;`, `v1;` and so on to a new topic.
    fn numbered(&self, topic: &str, count: usize) -> Result<()> {
        fill(&self.node, topic, (0..count).map(|it| (Vec::new(), Some(format!("v{it};").into()))))
    }

    /// Opens a page under `/console`, which must show these texts.
    fn open(&self, path: &str, parts: &[&str]) -> Result<String> {
        self.browser.open(&format!("http://{}/console{path}", self.node.address("admin")))?;
        self.browser.check("newcomer", parts)
    }

    /// Fills in the form of an action, and sends it.
    fn act(&self, link: &str, fields: &[(&str, &str)], parts: &[&str]) -> Result<String> {
        self.open(&format!("/actions/{link}"), &[])?;
        self.browser.set_fields(fields)?;
        self.browser.submit()?;
        self.browser.check("newcomer", parts)
    }

    fn holds(&self, expression: &str) -> Result<()> {
        ensure!(
            self.browser.evaluate(expression)? == true,
            "{expression}: {}",
            self.browser.text()
        );
        Ok(())
    }
}

type Case = fn(&Rig) -> Result<()>;

#[test]
fn the_console_does_what_a_new_user_expects() -> Result<()> {
    let cases: &[Case] = &[
        a_file_has_what_the_page_shows,
        a_file_can_have_readable_values,
        the_page_of_a_record_has_all_of_it_and_no_other,
        a_search_covers_the_topic_and_doubts_curly_quotes,
        a_user_has_only_their_own_acls,
        an_action_that_changes_nothing_says_so,
        a_retention_preview_tells_what_goes_when,
        a_preview_has_all_rows,
        a_system_topic_is_not_deleted,
        a_live_page_keeps_the_focus_and_the_scrolling,
        the_keyboard_reaches_a_config_quickly,
        the_live_tail_keeps_an_opened_record,
    ];
    let rig = Rig::start()?;
    cases
        .iter()
        .enumerate()
        .try_for_each(|(at, case)| case(&rig).with_context(|| format!("case {at}")))
}

fn a_file_has_what_the_page_shows(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    let saved = || browser.take_download("saved.jsonl").map(|it| it.lines().count());
    rig.numbered("saved", 81)?;
    rig.open("/topics/saved/records", &["v80;"])?;
    browser.double_click("[data-save]")?;
    browser.shows(&["Saved all 81 records"])?;
    assert_eq!(saved()?, 81);
    browser.check_narrow("saved")?;

    browser.fill("q", "v7")?;
    for control in ["Save", "JSON", "Live tail"] {
        browser.click(control)?;
        browser.shows(&["Press Filter first"])?;
    }
    browser.click("Filter")?;
    browser.shows(&["Records on this page: 11"])?;
    browser.click("Save")?;
    assert_eq!(saved()?, 11);
    browser.navigate("back")?;
    eventually(|| rig.holds("document.querySelector('[name=q]').value == ''"))?;

    rig.open("/topics/saved/records?partition=0&from=offset&at=3&limit=1", &["v3;"])?;
    browser.click("Save")?;
    assert_eq!(saved()?, 1);
    browser.has_no_download()
}

fn a_file_can_have_readable_values(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    // JavaScript would round the second number.
    let values = "{\"id\":1}\n{\"id\":9007199254740993}\n";
    rig.kelda("schema register sales-value -", SALE)?;
    rig.kelda("produce sales --value-format schema", values)?;
    rig.open("/topics/sales/records?where=value.id+%3E+1", &["9007199254740993"])?;
    browser.click("Save readable values")?;
    let saved = browser.take_download("sales-readable.jsonl")?;
    contains_all(&saved, &[r#""payload":{"id":9007199254740993}"#])?;
    let printed = rig.kelda("consume sales -e -o 1 --decode --json", "")?;
    let [saved, printed]: [Value; 2] =
        [serde_json::from_str(&saved)?, serde_json::from_str(&printed)?];
    for (name, value) in saved.as_object().context("no object")? {
        assert_eq!(printed[name], *value, "{name}");
    }
    browser.click("Save exact bytes")?;
    contains_all(&browser.take_download("sales.jsonl")?, &["payload_base64"])?;

    // No schema has the id 999.
    rig.kelda("produce sales --value-format hex", "00000003e702\n")?;
    rig.open("/topics/sales/records", &[])?;
    browser.click("Save readable values")?;
    browser.shows(&["Not saved", "not readable"])?;
    browser.screenshot("not-saved")?;
    browser.has_no_download()
}

fn the_page_of_a_record_has_all_of_it_and_no_other(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    let long = format!("{}end", "x".repeat(307));
    let others = (0..40).flat_map(|it| [format!("h{it}"), format!("last{it}")]);
    let headers = Vec::from_iter([format!("n{long}"), long.clone()].into_iter().chain(others));
    let record = json!({"payload": "kept", "headers": headers});
    rig.kelda("produce one --json", &format!("{{\"payload\": \"gone\"}}\n{record}\n"))?;
    rig.open("/topics/one/records", &[])?;
    browser.click("kept")?;
    browser.shows(&[&format!("n{long}: {long}"), "and 9 more"])?;
    browser.click("Link to this record")?;
    browser.shows(&[&format!("n{long}: {long}"), "h39: last39"])?;

    rig.kelda("topic trim one --before-offset 1 --execute", "")?;
    for (offset, reason) in
        [(0, "is deleted. The partition starts at offset 1"), (2, "end before offset 2")]
    {
        let path = format!("/topics/one/records?partition=0&from=offset&at={offset}&limit=1");
        let text = rig.open(&path, &[&format!("No record at offset {offset}"), reason])?;
        ensure!(!text.contains("kept"), "{text}");
    }
    rig.open("/topics/one/records?from=offset&at=0", &["is deleted", "kept"]).map(drop)
}

fn a_search_covers_the_topic_and_doubts_curly_quotes(
    rig @ Rig { browser, .. }: &Rig,
) -> Result<()> {
    rig.numbered("searched", 3)?;
    rig.act("topic/produce?topic=searched", &[("value", "v3;")], &["The record is committed"])?;
    browser.fill("q", "v")?;
    browser.click("Filter")?;
    browser.shows(&["Records on this page: 4", "The search is complete"])?;
    rig.open("/topics/searched/records?q=v&from=offset&at=3", &["only the chosen"])?;
    browser.click("Search the whole topic")?;
    browser.shows(&["Records on this page: 4"])?;

    rig.open(
        &format!("/topics/searched/records?where={}", encode("value = “v1;”")),
        &["straight"],
    )?;
    for path in ["/topics/searched/records", "/topics"] {
        rig.open(&format!("{path}?q={}", encode("“v1”")), &["curly quotes"])?;
    }
    Ok(())
}

fn a_user_has_only_their_own_acls(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    rig.kelda("user create al", "secret")?;
    for (user, topic) in [("al", "own"), ("alice", "other"), ("*", "shared")] {
        rig.kelda(&format!("acl allow {user} -o describe --topic {topic}"), "")?;
    }
    rig.open("/users", &["al"])?;
    browser.evaluate("document.querySelector('td a').click()")?;
    let text = browser.check("acls-of-user", &["1 ACL", "own", "Those of all users"])?;
    ensure!(!text.contains("alice"), "{text}");
    Ok(())
}

fn an_action_that_changes_nothing_says_so(rig: &Rig) -> Result<()> {
    let register =
        |schema, shown| rig.act("schema/register?subject=old", &[("schema", schema)], &[shown]);
    register("\"int\"", "The schema is registered")?;
    register("\"long\"", "The schema is registered")?;
    let text = register("\"int\"", "Nothing was added")?;
    ensure!(text.contains("Version 1") && !text.contains("is registered"), "{text}");
    rig.numbered("same", 1)?;
    for (link, fields) in [
        ("acl/create", &[("principal", "bo"), ("resource", "same"), ("READ", "on")][..]),
        ("config?topic=same&name=segment.bytes", &[("value", "64MiB")]),
        ("quota/set", &[("new_user", "bo"), ("value", "10MiB")]),
    ] {
        ensure!(!rig.act(link, fields, &[])?.contains("Nothing was"), "{link}");
        rig.act(link, fields, &["Nothing was"])?;
    }
    Ok(())
}

fn a_retention_preview_tells_what_goes_when(rig @ Rig { browser, router, .. }: &Rig) -> Result<()> {
    rig.kelda("topic create aged -p 1 -c retention.ms=forever -c segment.bytes=1MiB", "")?;
    // Each batch fills most of a segment. The second has two old records and a new one.
    let (now, large) = (now_ms(), "x".repeat(200_000));
    for times in [[1, 1, 1], [1, 1, now]] {
        let batch = Batch::of(times.map(|ms| Record::value(&large).at(ms)).into());
        let response = router.leader("aged", 0)?.try_produce(9, "aged", 0, -1, batch.bytes())?;
        success("Produce", response.error_code)?;
    }
    let expiry = kelda_client::time::format(now + 86_400_000);
    let shown = ["check deletes 3 of 6 records", "keep 2 records", &expiry];
    rig.act("config?topic=aged&name=retention.ms", &[("value", "1d")], &shown)?;
    browser.set_fields(&[("confirm", "aged")])?;
    browser.submit()?;
    eventually(|| {
        let count = rig.kelda("consume aged -e", "")?.lines().count();
        ensure!(count == 3, "{count} records");
        Ok(())
    })
}

fn a_preview_has_all_rows(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    rig.kelda("topic create wide -p 30", "")?;
    rig.kelda("group reset readers -t wide --to-earliest --execute", "")?;
    let lines = (0..30).map(|it| json!({"partition": it, "payload": "x"}).to_string() + "\n");
    rig.kelda("produce wide --json", &String::from_iter(lines))?;
    for (link, way) in [("topic/trim?topic=wide", "all"), ("group/reset?group=readers", "latest")] {
        rig.act(link, &[("way", way)], &["To confirm"])?;
        browser.screenshot("preview-rows")?;
        rig.holds("document.querySelectorAll('tbody tr').length == 30")?;
    }
    browser.click("Cancel")?;
    browser.shows(&["Lag in records\n30"]).map(drop)
}

fn a_system_topic_is_not_deleted(rig: &Rig) -> Result<()> {
    let text = rig.open("/topics/__consumer_offsets", &["System topic"])?;
    ensure!(!text.contains("Delete"), "{text}");
    rig.open("/actions/topic/delete?topic=__consumer_offsets", &["The console does not do that"])?;
    rig.holds("document.querySelector('form.action') == null")
}

fn a_live_page_keeps_the_focus_and_the_scrolling(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    const TABLE: &str = "document.querySelector('#live .scroll')";
    rig.numbered("followed", 7)?;
    retry_write(|| rig.router.commit("follower", "followed", 7))?;
    browser.set_narrow(true)?;
    rig.open("/groups/detail?id=follower", &["Lag in records\n0"])?;
    browser.press(TAB)?;
    browser.evaluate(&format!("(window.link = {TABLE}.querySelector('a')).focus()"))?;
    browser.evaluate(&format!("{TABLE}.scrollLeft = 60"))?;
    retry_write(|| rig.router.commit("follower", "followed", 2))?;
    browser.shows(&["Lag in records\n5"])?;
    rig.holds(&format!("{TABLE}.scrollLeft == 60 && link.matches(':focus-visible')"))?;
    // A return to the tab updates at once.
    browser.evaluate("getSelection().selectAllChildren(link), document.onvisibilitychange()")?;
    browser.shows(&["Updates are paused"])?;
    browser.set_narrow(false)
}

fn the_keyboard_reaches_a_config_quickly(rig @ Rig { browser, .. }: &Rig) -> Result<()> {
    rig.kelda("topic create keys -p 1", "")?;
    rig.open("/topics/keys/configs", &["retention.ms"])?;
    browser.press(TAB)?;
    rig.holds("document.activeElement.textContent == 'Skip to the content'")?;
    browser.press(ENTER)?;
    for _ in 0..15 {
        browser.press(TAB)?;
        if browser.evaluate("document.activeElement.ariaLabel")? == "Edit: retention.ms" {
            return Ok(());
        }
    }
    anyhow::bail!("15 presses of Tab do not reach retention.ms")
}

fn the_live_tail_keeps_an_opened_record(rig @ Rig { browser, router, .. }: &Rig) -> Result<()> {
    fill(&rig.node, "t", ["opened", "closed"].map(|value| (Vec::new(), Some(value.into()))))?;
    rig.open("/topics/t/records", &[])?;
    browser.click("Live tail")?;
    browser.shows(&["Stop live tail", "closed"])?;
    browser.click("opened")?;
    let mut text = String::new();
    for burst in 0..5 {
        let value = format!("burst-{burst}");
        let batch = Batch::of((0..45).map(|_| Record::value(&value).at(now_ms())).collect());
        let response = router.leader("t", 0)?.try_produce(9, "t", 0, -1, batch.bytes())?;
        success("Produce", response.error_code)?;
        text = browser.shows(&[&value])?;
    }
    ensure!(text.contains("opened") && !text.contains("closed"), "{text}");
    Ok(())
}
