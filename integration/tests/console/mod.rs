//! The web console: over HTTP, and in headless Chromium.

mod access;
mod actions;
mod browser;
mod filters;
mod history;
mod newcomer;
mod once;
mod records;
mod save;
mod schemas;
mod tour;

use anyhow::{Context, Result, ensure};
use integration::harness::http;
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::router::success;
use integration::wire::{Client, create_named};
use kelda_client::registry::segment as encode;
use serde_json::Value;

use crate::security::listeners::node;

/// Logs in with a password, and returns the session's cookie.
fn log_in(admin: &str, user: &str, password: &str) -> Result<String> {
    let (origin, form) = (format!("http://{admin}"), format!("user={user}&password={password}"));
    let response = http::send(admin, "POST /console/login", &[("Origin", &origin)], &form)?;
    ensure!(response.status == 303, "status {}: {}", response.status, response.body);
    let cookie = response.head.lines().find_map(|line| line.strip_prefix("set-cookie: "));
    let (cookie, attributes) = cookie.and_then(|it| it.split_once(';')).context("no cookie")?;
    ensure!(attributes.contains("HttpOnly") && attributes.contains("SameSite"), "{attributes}");
    Ok(cookie.to_owned())
}

/// The body of a page under `/console`, which must have this status.
fn page(admin: &str, cookie: &str, path: &str, status: u16) -> Result<String> {
    let response = http::send(admin, &format!("GET /console{path}"), &[("Cookie", cookie)], "")?;
    ensure!(response.status == status, "{path}: status {}: {}", response.status, response.body);
    Ok(response.body)
}

/// Creates a topic with these keys and values in one partition.
fn fill(
    node: &node::Node,
    topic: &str,
    records: impl IntoIterator<Item = (Vec<u8>, Option<Vec<u8>>)>,
) -> Result<()> {
    let mut client = Client::connect(&node.address("PLAINTEXT"))?;
    create_named(&mut client, topic, 1, &[]);
    let record = |(key, value)| Record { key: Some(key), value, ..Record::value("").at(now_ms()) };
    let batch = Batch::of(records.into_iter().map(record).collect());
    success("Produce", client.try_produce(9, topic, 0, -1, batch.bytes())?.error_code)
}

/// The offsets of the records that a search finds on all of its pages, oldest first.
fn offsets(admin: &str, cookie: &str, topic: &str, query: &str) -> Result<Vec<i64>> {
    let mut next = Some(format!("/topics/{topic}/records?format=json&from=oldest&{query}"));
    let mut offsets = Vec::new();
    while let Some(path) = next {
        let found: Value = serde_json::from_str(&page(admin, cookie, &path, 200)?)?;
        let records = found["records"].as_array().context("no records")?;
        offsets.extend(records.iter().filter_map(|record| record["offset"].as_i64()));
        next = found["next"].as_str().map(|next| next.replacen("/console", "", 1));
    }
    Ok(offsets)
}

/// The hidden fields of a page, as the body of a form.
fn hidden_fields(page: &str) -> String {
    let fields = page.split("type=\"hidden\" name=\"").skip(1).filter_map(|rest| {
        let (name, rest) = rest.split_once("\" value=\"")?;
        Some(format!("{name}={}", encode(rest.split('"').next()?)))
    });
    Vec::from_iter(fields).join("&")
}

fn contains_all(text: &str, parts: &[&str]) -> Result<()> {
    let missing: Vec<_> = parts.iter().filter(|part| !text.contains(**part)).collect();
    ensure!(missing.is_empty(), "{missing:?} is not in: {text}");
    Ok(())
}
