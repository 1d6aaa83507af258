//! The plots survive their broker, and a search continues by itself.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use integration::harness::{Cluster, eventually, retry_write};
use integration::wire::router::Router;
use kelda_client::Client;
use kelda_client::history::{Point, Series};

use super::browser::Browser;
use super::node::{Node, Pki};
use super::{contains_all, page};
use crate::tools::input::run;

/// Waits until a broker has a point of each series whose first value is positive.
fn await_points(address: &str, series: &[Series]) -> Result<Vec<Point>> {
    let find = |series: &Series| {
        let response =
            Client::connect(address, Duration::from_secs(10))?.call(&series.request())?;
        let points = Point::all_of(&response).context("no history")?;
        points
            .into_iter()
            .find(|it| it.values[0] > 0.0)
            .with_context(|| format!("nothing of {series:?}"))
    };
    series.iter().map(|series| eventually(|| find(series))).collect()
}

#[test]
fn traffic_and_lag_outlive_the_broker_that_measured_them() -> Result<()> {
    let mut cluster = Cluster::start(&[("offsets.topic.num.partitions", "1")]);
    let addresses = [1, 2, 3].map(|id| cluster.node(id).address());
    let router = Router::new(addresses.to_vec());
    retry_write(|| router.create("t", &[&[1, 2, 3]], &[]))?;
    retry_write(|| router.commit("g", "t", 0))?;
    let victim = cluster.leader("__consumer_offsets", 0);
    retry_write(|| router.lead_all(victim))?;
    eventually(|| (cluster.leader("t", 0) == victim).then_some(()).context("another leader"))?;
    run(&format!("kelda produce t -b {}", addresses[0]), &b"x\n".repeat(300))?;
    let series =
        [Series::Brokers, Series::Topic("t".into()), Series::Lag("g".into(), vec!["t".into()])];
    let others = Vec::from_iter((1..=3).filter(|id| *id != victim));
    let address = |id: i32| &addresses[id as usize - 1];
    let before = await_points(address(victim), &series)?;
    assert_eq!((before[1].broker, before[2].broker, before[2].values[0]), (victim, victim, 300.0));
    for id in &others {
        await_points(address(*id), &series)?;
    }

    cluster.node(victim).kill();
    let (browser, admin) = (Browser::start()?, cluster.pages(others[0]).to_owned());
    for (name, path, shown) in [
        ("history-cluster", String::new(), "As a result"),
        ("history-broker", format!("/brokers/{victim}"), "Fenced"),
        ("history-topic", "/topics/t/traffic".to_owned(), "Bytes per second"),
        ("history-group", "/groups/detail?id=g".to_owned(), "Lag over time"),
    ] {
        eventually(|| contains_all(&page(&admin, "", &path, 200)?, &[shown, "<svg"]))?;
        browser.open(&format!("http://{admin}/console{path}"))?;
        let text = browser.check(name, &[shown])?;
        ensure!(!text.contains("plots lack"), "{text}");
        browser.check_narrow(name)?;
    }
    eventually(|| {
        let body = page(&admin, "", "", 200)?;
        ensure!(
            body.contains("lost contact with voter")
                && body.matches("class=\"notice ").count() == 2,
            "{body}"
        );
        Ok(())
    })?;

    cluster.node(victim).start_again();
    let after = await_points(address(victim), &series[1..])?;
    assert_eq!(after[0], before[1]);
    Ok(())
}

#[test]
fn a_search_crosses_all_partitions_without_a_click_and_its_records_can_be_saved() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.start()?;
    let kelda = |words: &str, input: &[u8]| {
        run(&format!("kelda {words} -b {}", node.address("PLAINTEXT")), input)
    };
    kelda("topic create t -p 350", b"")?;
    kelda("produce t -p 0 -K : --key-format int64", b"13:hay\n")?;
    kelda("produce t -p 349 -K : --key-format int64", b"14:needle\n15:pin\n")?;
    let (browser, url) =
        (Browser::start()?, format!("http://{}/console/topics/t/records", node.address("admin")));
    browser.open(&format!("{url}?key_format=int64&where=key+%3D+14+or+value+%3D+pin"))?;
    let text = browser
        .check("search", &["needle", "pin", "Records on this page: 2", "The search is complete"])?;
    ensure!(!text.contains("hay") && !text.contains("hex"), "{text}");
    browser.check_narrow("search")?;
    browser.click("Save exact")?;
    browser.shows(&["Saved all 2 records"])?;
    let saved = browser.take_download("t.jsonl")?;
    assert_eq!(saved.lines().count(), 2);
    contains_all(&saved, &["needle", r#""key_base64":"AAAAAAAAAA4=""#])?;
    browser.click("Save readable")?;
    contains_all(
        &browser.take_download("t-readable.jsonl")?,
        &[r#""key":14"#, r#""key_format":"int64""#],
    )?;

    // The network fails after the first 100 partitions.
    browser.block(&["*skip=*"])?;
    browser.open(&format!("{url}?q=a"))?;
    browser.shows(&["hay", "The search stopped before its end", "Continue the search"])?;
    browser.click("Save")?;
    browser.shows(&["Not saved: the broker did not respond"])?;
    browser.has_no_download()
}
