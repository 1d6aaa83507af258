//! Operations that set client quotas and exceed them.
//!
//! Every quota is either far below one request or far above a whole sequence, so whether a response
//! is throttled does not depend on timing.

use anyhow::Result;
use serde_json::{Value, json};

use super::sequence::Sequence;
use super::topics::{self, TIMEOUT_MS};
use super::{fetch, produce};

const KEYS: [&str; 3] = ["producer_byte_rate", "consumer_byte_rate", "controller_mutation_rate"];

pub(super) fn step(s: &mut Sequence) -> Result<()> {
    let suffix = format!("client{}", s.rng.u32(..));
    let client = s.name(&suffix);
    let mut entity =
        vec![json!({"EntityType": s.mostly("client-id", &["ip", "rack"]), "EntityName": client})];
    if s.chance(30) {
        let user = s.pick(&[None, Some("ANONYMOUS"), Some("other")]);
        entity.push(json!({"EntityType": "user", "EntityName": user}));
    }
    let kind = s.rng.usize(..KEYS.len());
    let key = s.mostly(KEYS[kind], &["connection_creation_rate", "no_such_rate"]);
    let low = [1.0, 1.0, 0.001][kind];
    let operation =
        json!({"Key": key, "Value": s.pick(&[low, low, low, low, 1e9, 0.0, -1.0, 0.002])});
    let entry = json!({"Entity": entity, "Ops": vec![operation; s.mostly(1, &[0, 2])]});
    let request = json!({"Entries": [entry], "ValidateOnly": s.chance(10)});
    s.call_any("AlterClientQuotas", request)?;
    s.sync_metadata()?;
    let filter = json!({"EntityType": "client-id", "Match": client});
    let request = json!({"Components": vec![filter; s.mostly(1, &[2])], "Strict": s.chance(50)});
    s.call_any("DescribeClientQuotas", request)?;

    for _ in 0..2 {
        let topic = topics::existing(s);
        match kind {
            0 => {
                let request = produce::request(&topic, 0, &produce::batch(s));
                call_once(s, &client, "Produce", request)?;
                produce::await_clock_tick();
            }
            1 => {
                // Unlike Kafka, Kelda sends one response that is larger than the quota window.
                let request = fetch::request(&topic, 0, &json!(0));
                s.prime_kelda(&client, "Fetch", &request)?;
                call_once(s, &client, "Fetch", request)?;
            }
            _ => {
                let entry =
                    json!({"Name": topic.name, "Count": topic.partitions + 1, "Assignments": null});
                let request = json!({"Topics": [entry], "TimeoutMs": TIMEOUT_MS});
                call_once(s, &client, "CreatePartitions", request)?;
                topics::refresh(s)?;
            }
        }
    }
    let entry = json!({"Entity": entity, "Ops": [{"Key": key, "Remove": true}]});
    s.call_any("AlterClientQuotas", json!({"Entries": [entry]})).map(drop)
}

/// Uses a new connection, because a broker stops reading from a throttled one.
fn call_once(s: &mut Sequence, client: &str, api: &str, request: Value) -> Result<()> {
    let version = s.version(api);
    let pending = s.send(client, api, version, request)?;
    s.receive(pending)?;
    s.disconnect(client);
    Ok(())
}
