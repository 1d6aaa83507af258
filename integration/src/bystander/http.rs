//! Registry clients, console users and scrapers as parties.

use std::io::Read;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::rig::Rig;
use super::{Cell, Needs, Party, cell};
use crate::harness::{http, wait_for};
use crate::wire::Client;

const ADMIN: usize = 0;
const REGISTRY: usize = 1;
const CONSOLE: &str = "GET /console/topics";
const METRICS: &str = "GET /metrics";
const CHECK: &str = "POST /compatibility/subjects/party-value/versions";
const PAUSE: Duration = Duration::from_millis(100);

const fn party(name: &'static str, threads: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    let prepare = |rig: &Rig| rig.create(200, &[]);
    Cell { needs: Needs::Kelda(&[]), prepare, ..cell(name, threads, act) }
}

const fn busy(name: &'static str, threads: usize, act: fn(&Party<'_>) -> Result<()>) -> Cell {
    Cell { is_busy: true, ..party(name, threads, act) }
}

pub(super) const CELLS: &[Cell] = &[
    party("registry/slow", 8, send_slowly),
    party("registry/stalled", 1, |party| {
        let request = request(CHECK, &protobuf(24_000));
        let begin = |_| send(party, REGISTRY, &request[..100_000]);
        party.keep((0..100).map(begin).collect::<Vec<_>>())
    }),
    busy("registry/huge", 4, |party| {
        let nested =
            vec![format!("{}0{}", r#"{"":"#.repeat(100), "}".repeat(100)); 1_900].join(",");
        let schema = format!(r#"{{"type":"string","note":[{nested}]}}"#);
        call(party, REGISTRY, &request(CHECK, &json!({ "schema": schema }).to_string()))
    }),
    busy("registry/numerous", 100, |party| {
        call(party, REGISTRY, &request(CHECK, &protobuf(5_000)))
    }),
    busy("registry/vanished", 8, |party| {
        vanish(party, REGISTRY, &request(CHECK, &protobuf(5_000)))
    }),
    party("registry/anonymous", 1, |party| stay_silent(party, REGISTRY)),
    party("console/stalled", 1, |party| read_nothing(party, CONSOLE)),
    busy("console/numerous", 20, |party| call(party, ADMIN, &request(CONSOLE, ""))),
    busy("console/vanished", 8, |party| vanish(party, ADMIN, &request(CONSOLE, ""))),
    party("console/anonymous", 1, |party| stay_silent(party, ADMIN)),
    party("scraper/slow", 1, scrape_slowly),
    party("scraper/stalled", 1, |party| read_nothing(party, METRICS)),
    busy("scraper/numerous", 20, |party| call(party, ADMIN, &request(METRICS, ""))),
    busy("scraper/vanished", 8, |party| vanish(party, ADMIN, &request(METRICS, ""))),
];

/// The bystander's calls: a serializer's registration, and a readiness probe.
pub(super) fn call_each(rig: &Rig) -> Result<()> {
    let Some([admin, registry]) = &rig.http else { return Ok(()) };
    let (headers, body) = ([("Content-Type", "application/json")], r#"{"schema":"\"string\""}"#);
    let registered =
        http::send(registry, "POST /subjects/bystander-value/versions", &headers, body)?;
    ensure!(registered.status == 200, "a registration got {}", registered.body);
    ensure!(http::get(admin, "/readyz")?.status == 200, "the broker is not ready");
    Ok(())
}

/// Waits until the registry has created its topic.
pub(super) fn await_registry(rig: &Rig) -> Result<()> {
    wait_for(Duration::from_secs(60), || call_each(rig).ok()).context("the registry does not start")
}

fn protobuf(messages: usize) -> String {
    let text: String = (0..messages)
        .map(|at| format!("message M{at}{{optional M0 a=1;}}"))
        .collect::<Vec<_>>()
        .concat();
    json!({ "schemaType": "PROTOBUF", "schema": format!("syntax=\"proto2\";{text}") }).to_string()
}

fn request(line: &str, body: &str) -> Vec<u8> {
    let headers = "Host: localhost\r\nConnection: close\r\nContent-Type: application/json";
    format!("{line} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).into()
}

fn send(party: &Party<'_>, listener: usize, bytes: &[u8]) -> Result<Client> {
    let mut client = party.connect(&party.rig.http.as_ref().context("no listener")?[listener])?;
    client.send_bytes(bytes)?;
    Ok(client)
}

fn response(client: Client) -> Result<String> {
    let mut text = String::new();
    client.into_stream().read_to_string(&mut text)?;
    Ok(text)
}

fn call(party: &Party<'_>, listener: usize, request: &[u8]) -> Result<()> {
    party.repeat(PAUSE, || response(send(party, listener, request)?))
}

fn vanish(party: &Party<'_>, listener: usize, request: &[u8]) -> Result<()> {
    party.repeat(PAUSE, || send(party, listener, request).map(drop))
}

fn stay_silent(party: &Party<'_>, listener: usize) -> Result<()> {
    party.keep((0..600).map(|_| send(party, listener, b"")).collect::<Vec<_>>())
}

fn read_nothing(party: &Party<'_>, line: &str) -> Result<()> {
    party.keep((0..20).map(|_| send(party, ADMIN, &request(line, ""))).collect::<Vec<_>>())
}

/// Registers a schema of 240 kB in 12 s.
fn send_slowly(party: &Party<'_>) -> Result<()> {
    let schema = json!({ "type": "string", "note": "x".repeat(240_000) }).to_string();
    let line = format!("POST /subjects/party-{}-value/versions", party.number);
    let mut client = send(party, REGISTRY, b"")?;
    for part in request(&line, &json!({ "schema": schema }).to_string()).chunks(2_000) {
        client.send_bytes(part)?;
        sleep(PAUSE);
    }
    let response = response(client)?;
    ensure!(response.starts_with("HTTP/1.1 200"), "{response}");
    Ok(())
}

fn scrape_slowly(party: &Party<'_>) -> Result<()> {
    let (mut stream, mut page) =
        (send(party, ADMIN, &request(METRICS, ""))?.into_stream(), Vec::new());
    while stream.by_ref().take(10_000).read_to_end(&mut page)? > 0 {
        sleep(PAUSE);
    }
    ensure!(
        String::from_utf8_lossy(&page).contains("kelda_memory_budget_bytes"),
        "the page is incomplete"
    );
    Ok(())
}
