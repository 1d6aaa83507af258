//! A large registry: its load time, its memory, and lookups by id.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use integration::harness::eventually;
use integration::harness::registry::{Http, PASSWORD, Registry};
use serde_json::json;

use super::{KELDA, Scale, cpu_seconds, megabytes};
use crate::figures::Recorder;

const VERSIONS: usize = 5;
const CONNECTIONS: usize = 32;
const ROUND: Duration = Duration::from_secs(1);
const WORDS: [&str; 8] =
    ["customer", "created", "amount", "status", "region", "sku", "payment", "source"];

/// The format and the distinct text of a schema. Each version adds a field.
fn schema(subject: usize, version: usize) -> (&'static str, String) {
    let fields = |separator, field: &dyn Fn(String, usize) -> String| {
        let name = |at: usize| format!("{}_{}", WORDS[(subject + at) % 8], WORDS[at / 8]);
        let numbers = 1..=4 + subject % 13 + version;
        numbers.map(|at| field(name(at), at)).collect::<Vec<_>>().join(separator)
    };
    let name = format!("Event{subject}");
    match subject % 5 {
        0 => {
            let types = ["string", "int64", "repeated double"];
            let body = fields("", &|name, at| format!("  {} {name} = {at};\n", types[at % 3]));
            let head = "syntax = \"proto3\";\npackage com.example.shop;\n";
            ("PROTOBUF", format!("{head}\nmessage {name} {{\n{body}}}\n"))
        }
        1 => {
            let types = ["string", "integer", "boolean"];
            let body =
                fields(",", &|name, at| format!(r#""{name}":{{"type":"{}"}}"#, types[at % 3]));
            let head = r#""type":"object","additionalProperties":false"#;
            ("JSON", format!(r#"{{"title":"{name}",{head},"properties":{{{body}}}}}"#))
        }
        _ => {
            let types = [
                r#"["null","string"],"default":null"#,
                r#"{"type":"long","logicalType":"timestamp-millis"},"default":0"#,
                r#""int","doc":"Set by the order service.","default":0"#,
            ];
            let body =
                fields(",", &|name, at| format!(r#"{{"name":"{name}","type":{}}}"#, types[at % 3]));
            let head = format!(r#""type":"record","name":"{name}","namespace":"com.example.shop""#);
            ("AVRO", format!(r#"{{{head},"fields":[{body}]}}"#))
        }
    }
}

fn subject(id: usize) -> String {
    format!("shop.events.{}-value", (id - 1) / VERSIONS)
}

/// The records of `_schemas`, and the bytes of schema text in them.
fn records(count: usize) -> (Vec<(String, Option<String>)>, usize) {
    let mut bytes = 0;
    let record = |id| {
        let version = (id - 1) % VERSIONS + 1;
        let (format, text) = schema((id - 1) / VERSIONS, version);
        bytes += text.len();
        let (name, text) =
            (format!(r#""subject":"{}","version":{version}"#, subject(id)), json!(text));
        let value = format!(
            r#"{{{name},"id":{id},"schemaType":"{format}","schema":{text},"deleted":false}}"#
        );
        (format!(r#"{{"keytype":"SCHEMA",{name},"magic":1}}"#), Some(value))
    };
    ((1..=count).map(record).collect(), bytes)
}

fn look_up(http: &mut Http, id: usize) -> Result<()> {
    let (status, body) =
        http.send("GET", &format!("/schemas/ids/{id}?subject={}", subject(id)), "")?;
    ensure!(status == 200, "id {id}: {status} {body}");
    Ok(())
}

/// Seconds from the start of the process until `path` is served, and the memory at that time.
fn restart(registry: &mut Registry, path: &str) -> Result<[f64; 3]> {
    let mut http = registry.http(1);
    let node = registry.cluster.node(1);
    node.stop();
    let start = Instant::now();
    node.spawn();
    eventually(|| http.get(path))?;
    Ok([start.elapsed().as_secs_f64(), megabytes(node, "VmRSS")?, megabytes(node, "VmHWM")?])
}

/// For each round, the lookups per CPU-second and per second.
fn lookups(registry: &Registry, scale: Scale, client: impl Fn() -> Http) -> Result<Vec<[f64; 2]>> {
    let mut clients = [(); CONNECTIONS].map(|()| client());
    clients.iter_mut().try_for_each(|http| eventually(|| look_up(http, scale.schemas)))?;
    let node = &registry.cluster.nodes[0];
    let round = |_| {
        let (cpu, start) = (cpu_seconds(node)?, Instant::now());
        let work = |http: &mut Http| {
            let mut count = 0.0;
            while start.elapsed() < ROUND {
                look_up(http, fastrand::usize(1..=scale.schemas))?;
                count += 1.0;
            }
            anyhow::Ok(count)
        };
        let count = thread::scope(|scope| {
            let threads = clients.each_mut().map(|http| scope.spawn(move || work(http)));
            threads.into_iter().map(|it| it.join().expect("no panic")).sum::<Result<f64>>()
        })?;
        Ok([count / (cpu_seconds(node)? - cpu), count / start.elapsed().as_secs_f64()])
    };
    (0..scale.rounds).map(round).collect()
}

pub(crate) fn measure(scale: Scale, recorder: &mut Recorder) -> Result<()> {
    let Scale { schemas, rounds } = scale;
    let (records, bytes) = records(schemas);
    let text = bytes as f64 / 1e6;
    let mut registry = Registry::start(1, &[])?;
    let [_, empty, _] = restart(&mut registry, "/subjects")?;
    registry.fill(records.iter().cloned())?;
    for _ in 0..rounds {
        let [seconds, resident, peak] = restart(&mut registry, &format!("/schemas/ids/{schemas}"))?;
        let memory = resident - empty;
        let measures = [
            ("seconds", seconds),
            ("memory", memory),
            ("overhead", memory / text),
            ("peak", peak - empty),
        ];
        recorder.note_all("load", KELDA, &measures);
    }
    let plain = lookups(&registry, scale, || registry.http(1))?;
    drop(registry);

    let registry = Registry::start_secured(1, &[])?;
    registry.add_user("reader", &["-o read --prefixed -t shop."])?;
    registry.fill(records)?;
    let secured = lookups(&registry, scale, || registry.http(1).with_login("reader", PASSWORD))?;
    for (load, rounds) in [("plaintext", plain), ("secured", secured)] {
        for [cpu, rate] in rounds {
            recorder.note_all(load, KELDA, &[("cpu", cpu), ("rate", rate)]);
        }
    }
    recorder.save()
}
