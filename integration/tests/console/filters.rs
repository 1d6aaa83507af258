//! Field filters on plain JSON, and the groups of a topic.

use anyhow::{Result, ensure};
use integration::harness::{Cluster, eventually, http, retry_write};
use integration::scrape::Scrape;
use integration::wire::router::Router;

use super::node::{Node, Pki};
use super::{contains_all, encode, fill, offsets, page};
use crate::tools::input::run;

#[test]
fn fields_of_plain_json_are_compared() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.start()?;
    let deep = format!("{}1{}", "[".repeat(20_000), "]".repeat(20_000));
    let records = [
        ("a", Some(r#"{"x": {"id": 7, "s": "}"}, "c": {"id": 42}, "n": 9007199254740993}"#)),
        ("42", Some(r#"{"c":{"id":"42","name":"Zo\u00eb and Al"},"n":9007199254740992}"#)),
        (r#"{"k":1}"#, Some(r#"{"c":{"id":-1.5e1},"items":[{"q":[]},{"q":[2,3]}],"a.b":true}"#)),
        ("d", Some(r#"{"c":null,"at":"2026-12-17"}"#)),
        ("e", Some(r#"{"c":{"id":42}"#)),
        ("f", None),
        ("g", Some(&deep)),
    ];
    fill(&node, "t", records.map(|(key, value)| (key.into(), value.map(Vec::from))))?;
    let admin = node.address("admin");
    for (filter, expected) in [
        ("value.c.id = 42", &[0, 1][..]),
        ("value.c.id==42.0", &[0, 1]),
        (r#"value.c.id = "42""#, &[1]),
        ("value.c.id != 42", &[2]),
        ("value.c.id < 5", &[2]),
        ("value.c.id <= -15", &[2]),
        ("value.c.id > 42", &[]),
        ("value.c.id >= 42 AND key = a", &[0]),
        ("value.id = 7", &[]),
        ("value.n = 9007199254740993", &[0]),
        (r#"value.c.name contains "ë and A""#, &[1]),
        ("value.items.q = 3", &[2]),
        ("value.items[1].q[0] = 2", &[2]),
        ("value.items[0].q = 2", &[]),
        (r#"value."a.b" = true"#, &[2]),
        ("value.c = null", &[3]),
        ("value.c != null", &[0, 1, 2]),
        ("value.at > 2026-12-01", &[3]),
        ("value = null", &[5]),
        ("value != null", &[0, 1, 2, 3, 4, 6]),
        ("value contains 42", &[0, 1, 4]),
        ("key = 42", &[1]),
        (r#"key = "42""#, &[1]),
        ("key.k = 1", &[2]),
    ] {
        assert_eq!(
            offsets(&admin, "", "t", &format!("where={}", encode(filter)))?,
            expected,
            "{filter}"
        );
    }
    assert_eq!(offsets(&admin, "", "t", "where=value.c.id%3D42&q=Al")?, [1]);
    for (filter, expected) in [
        ("id = 1", "`key` or `value` at `id = 1`"),
        ("kéy", "`key` or `value`"),
        ("value.", "a field name at the end"),
        ("value[x] = 1", "an index"),
        ("value.a ~ 1", "`contains` at `~ 1`"),
        ("value.a = \"b", "double quotes"),
        ("value.a = 'b'", "double quotes"),
        ("key = 1 xor key = 2", "`and`"),
        (&["key = 1"; 9].join(" and "), "at most 8"),
    ] {
        let path = format!("/topics/t/records?format=json&where={}", encode(filter));
        contains_all(&page(&admin, "", &path, 400)?, &[expected])?;
    }
    Ok(())
}

#[test]
fn the_pages_of_a_topic_list_each_of_its_groups_once() -> Result<()> {
    let mut node = Node::new(1, &Pki::new()?, &["PLAINTEXT", "CONTROLLER"])?;
    node.start()?;
    let (admin, router) = (node.address("admin"), Router::new(vec![node.address("PLAINTEXT")]));
    for topic in ["t", "other"] {
        fill(&node, topic, (0..300).map(|_| (Vec::new(), None)))?;
    }
    contains_all(&page(&admin, "", "/topics/t", 200)?, &["Consumer groups", "No groups"])?;
    for number in 0..280 {
        let topic = if number % 5 == 0 { "t" } else { "other" };
        retry_write(|| router.commit(&format!("g{number:03}"), topic, number))?;
    }
    let (mut next, mut rows) = (Some("/topics/t".to_owned()), Vec::new());
    while let Some(path) = next {
        let body = page(&admin, "", &path, 200)?;
        rows.extend(body.split("detail?id=").skip(1).map(str::to_owned));
        let link = body.split_once(r#"rel="next" href="/console"#);
        next = link.and_then(|it| it.1.split('#').next()).map(str::to_owned);
    }
    assert_eq!(rows.len(), 56);
    rows.iter().zip((0..).step_by(5)).try_for_each(|(row, number)| {
        contains_all(row, &[&format!(">g{number:03}<"), &format!(">{}</td></tr>", 300 - number)])
    })
}

/// In a cluster, each Metadata and FindCoordinator request takes 5 ms.
#[test]
fn the_sort_by_lag_requests_offsets_in_batches() -> Result<()> {
    let mut cluster = Cluster::start(&[("offsets.topic.num.partitions", "1")]);
    let router = Router::new([1, 2, 3].map(|id| cluster.node(id).address()).to_vec());
    retry_write(|| router.create("t", &[&[1]], &[]))?;
    run(&format!("kelda produce t -b {}", cluster.node(1).address()), &b"x\n".repeat(200))?;
    for lag in 0..120 {
        retry_write(|| router.commit(&format!("g{lag:03}"), "t", 200 - lag))?;
    }
    eventually(|| {
        // A broker does not count the requests of its own console.
        let coordinator = cluster.leader("__consumer_offsets", 0);
        let offset_fetches = || {
            let page = http::send(cluster.pages(coordinator), "GET /metrics", &[], "")?.body;
            let scrape = Scrape::parse(&page).map_err(anyhow::Error::msg)?;
            let all = scrape.of("kafka_network_requestmetrics_requests_total");
            anyhow::Ok(all.filter(|it| it.0.contains("OffsetFetch")).map(|it| it.1).sum::<f64>())
        };
        let before = offset_fetches()?;
        let body = page(cluster.pages(coordinator % 3 + 1), "", "/groups?sort=lag", 200)?;
        ensure!(body.contains(">g119<") && !body.contains("not measured"), "{body}");
        body.split("detail?id=").skip(1).zip((0..120).rev()).try_for_each(|(row, lag)| {
            contains_all(row, &[&format!(">g{lag:03}<"), &format!(">{lag}</td></tr>")])
        })?;
        let requests = offset_fetches()? - before;
        ensure!((1.0..10.0).contains(&requests), "{requests} requests");
        Ok(())
    })
}
