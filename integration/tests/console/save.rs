//! The button Save, and the records of transactions, in a browser.

use anyhow::{Result, ensure};
use integration::harness::{eventually, retry_write};
use integration::wire::router::Router;
use integration::wire::transactions::{Generation, Transactional};
use integration::wire::{Client, create_named};
use serde_json::{Value, json};

use super::browser::Browser;
use super::node::{Node, Pki};
use super::{contains_all, page};
use crate::tools::input::run;

#[test]
fn a_saved_file_is_an_exact_copy_or_says_what_it_lacks() -> Result<()> {
    let pki = Pki::new()?;
    let (mut node, mut second) =
        (Node::new(1, &pki, &["PLAINTEXT", "CONTROLLER"])?, Node::new(2, &pki, &["PLAINTEXT"])?);
    let voters = format!("1@{}", node.address("CONTROLLER"));
    second.set(&[("process.roles", "broker"), ("controller.quorum.voters", &voters)]);
    node.set(&[
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("offsets.topic.replication.factor", "1"),
    ]);
    node.spawn()?;
    second.start()?;
    node.wait_until_started()?;
    let (admin, address) = (node.address("admin"), node.address("PLAINTEXT"));
    let kelda = |words: &str, input: &[u8]| run(&format!("kelda {words} -b {address}"), input);
    for topic in ["split", "__consumer_offsets"] {
        retry_write(|| Router::new(vec![address.clone()]).create(topic, &[&[1], &[2]], &[]))?;
    }
    kelda("produce split -p 0", b"online\n")?;
    kelda("produce split -p 1", b"offline\n")?;
    retry_write(|| Router::new(vec![address.clone()]).commit("g", "split", 0))?;
    second.stop()?;

    let browser = Browser::start()?;
    let open = |topic: &str, query: &str| {
        browser.open(&format!("http://{admin}/console/topics/{topic}/records?{query}"))
    };
    let save = |topic: &str, shown: &[&str]| {
        browser.click("Save")?;
        browser.shows(shown)?;
        browser.take_download(&format!("{topic}.jsonl"))
    };
    let save_part = |topic: &str, shown: &str| {
        browser.click("Save")?;
        browser.shows(&["Not saved", "incomplete, with 1 record", shown])?;
        browser.has_no_download()?;
        browser.click("Download the incomplete file")?;
        browser.take_download(&format!("{topic}-incomplete.jsonl"))
    };

    let odd = [
        json!({"key": "", "payload": "é".repeat(15_000), "headers": vec!["x".repeat(1_000); 80]}),
        json!({"key_base64": "/wA=", "payload_base64": "AAE=", "headers_base64": ["YQ==", "/w==", "Yg==", null]}),
        json!({"key": "gone", "payload": null}),
    ];
    let lines = odd.into_iter().chain((0..60).map(|it| json!({"payload": it.to_string()})));
    kelda("produce t --json", String::from_iter(lines.map(|it| format!("{it}\n"))).as_bytes())?;
    open("t", "")?;
    // Save starts with the first page, also on a later one.
    browser.click("Older records")?;
    browser.shows(&["gone"])?;
    kelda("produce copy --json", save("t", &["Saved all 63 records"])?.as_bytes())?;
    let dump = |topic: &str| {
        let text = String::from_utf8(kelda(&format!("consume {topic} -e --json"), b"")?)?;
        anyhow::Ok(text.replace(&format!("\"topic\":\"{topic}\""), ""))
    };
    assert_eq!(dump("copy")?, dump("t")?);

    open("split", "")?;
    let saved = save_part("split", "Offline partitions")?;
    ensure!(saved.contains("online") && saved.lines().count() == 1, "{saved}");
    // The lists say what the stopped broker takes from them.
    for (path, shown) in [
        ("/groups", &["at least", "of <code>__consumer_offsets</code> are missing"][..]),
        ("/topics/split", &["of <code>__consumer_offsets</code> are missing"]),
        ("/topics?sort=size", &["1 topic of unknown size"]),
    ] {
        eventually(|| contains_all(&page(&admin, "", path, 200)?, shown))?;
    }

    let mut client = Client::connect(&address)?;
    create_named(&mut client, "txn", 1, &[]);
    let mut producer = Transactional::named(&mut client, "writer", Generation::Second, 600_000);
    for (value, commits) in [("v-kept", true), ("v-undone", false)] {
        producer.write(&mut client, "txn", 0, value);
        producer.end(&mut client, commits);
    }
    producer.write(&mut client, "txn", 0, "v-pending");
    kelda("produce txn", b"v-later\n")?;
    open("txn", "")?;
    let text = browser.check("committed", &["v-kept", "An open transaction hides"])?;
    ensure!(text.matches("v-").count() == 1, "{text}");
    assert_eq!(save_part("txn", "An open transaction")?.lines().count(), 1);
    browser.evaluate("document.querySelector('[name=uncommitted]').click()")?;
    browser.click("Filter")?;
    browser.check("uncommitted", &["v-kept", "aborted v-undone", "open v-pending", "v-later"])?;
    assert_eq!(browser.evaluate("document.querySelectorAll('#records .badge').length")?, 2);
    save("txn", &["Saved all 4 records", "would write as ordinary"])?;

    let json = |query: &str| {
        page(&admin, "", &format!("/topics/txn/records?format=json&uncommitted=1&{query}"), 200)
    };
    let found: Value = serde_json::from_str(&json("from=time&at=2h")?)?;
    let marks =
        found["records"].as_array().into_iter().flatten().map(|it| it["transaction"].as_str());
    assert_eq!(Vec::from_iter(marks), [None, Some("aborted"), Some("open"), None]);
    let alone = json("from=offset&at=2&limit=1")?;
    contains_all(&alone, &["v-undone", r#""transaction":"aborted""#])
}
