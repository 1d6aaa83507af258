//! The output of `kelda mirror`.

use std::collections::{BTreeMap, BTreeSet};

use kelda_client::error::CliError;
use serde_json::Value;

use super::status::{MirrorStatus, TopicStatus};
use crate::group::table;
use crate::{counted, say};

/// The most lines of one kind. `status --json` has all.
const LINES_MAX: usize = 20;

pub(super) fn seconds(ms: Option<u64>) -> String {
    ms.map_or_else(|| "unknown".to_owned(), |ms| format!("{:.1} s", ms as f64 / 1e3))
}

pub(super) fn number(value: Option<u64>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |it| it.to_string())
}

pub(super) fn some_of(names: &[&str]) -> String {
    let rest = names.len().saturating_sub(LINES_MAX);
    let listed = names[..names.len() - rest].join(", ");
    if rest > 0 { format!("{listed} and {rest} more") } else { listed }
}

pub(super) fn lines(label: &str, lines: &[String]) {
    lines.iter().take(LINES_MAX).for_each(|line| say!("{label}: {line}"));
    if lines.len() > LINES_MAX {
        say!("{label}: and {} more", lines.len() - LINES_MAX);
    }
}

/// The results of a check, by broker.
pub(super) fn findings(by_broker: &BTreeMap<i32, Value>) -> Result<(), CliError> {
    let texts = |list: &Value| {
        Vec::from_iter(
            list.as_array().into_iter().flatten().filter_map(|it| it.as_str().map(str::to_owned)),
        )
    };
    let mut errors = BTreeMap::<_, Vec<_>>::new();
    for (id, found) in by_broker {
        texts(&found["errors"])
            .into_iter()
            .for_each(|it| errors.entry(it).or_default().push(id.to_string()));
    }
    if let Some(found) = by_broker.values().find(|it| texts(&it["errors"]).is_empty()) {
        let count = |field: &str, what| counted(found[field].as_u64().unwrap_or(0), what);
        say!(
            "Source: cluster {}, {}",
            found["cluster_id"].as_str().unwrap_or("without an id"),
            count("brokers", "broker")
        );
        let groups = counted(texts(&found["groups"]).len(), "group");
        say!(
            "Selected: {}, {}, {}, {groups}",
            count("topics", "topic"),
            count("partitions", "partition"),
            count("records", "record")
        );
        let principals = texts(&found["principals"]);
        if !principals.is_empty() {
            say!(
                "Users to create here: {}",
                some_of(&Vec::from_iter(principals.iter().map(String::as_str)))
            );
        }
    }
    let warnings = BTreeSet::from_iter(by_broker.values().flat_map(|it| texts(&it["warnings"])));
    lines("Warning", &Vec::from_iter(warnings));
    let ids = BTreeSet::from_iter(by_broker.values().filter_map(|it| it["cluster_id"].as_str()));
    let mut errors = Vec::from_iter(
        errors.iter().map(|(text, ids)| format!("broker {}: {text}", ids.join(", "))),
    );
    errors.extend(
        (ids.len() > 1).then(|| "the brokers' files name different source clusters".to_owned()),
    );
    lines("Error", &errors);
    if errors.is_empty() {
        Ok(())
    } else {
        Err(CliError::Failed("the source cannot be mirrored yet".to_owned()))
    }
}

fn row(topic: &TopicStatus) -> Vec<String> {
    let mut states = BTreeMap::<_, usize>::new();
    topic.partitions.iter().for_each(|it| *states.entry(&it.state).or_default() += 1);
    let states = Vec::from_iter(states.iter().map(|(state, count)| format!("{count} {state}")));
    let lag = topic.partitions.iter().try_fold(0, |sum: u64, it| Some(sum.saturating_add(it.lag?)));
    let lag_ms = topic.partitions.iter().try_fold(0, |most: u64, it| Some(most.max(it.lag_ms?)));
    let (is_copying, dash) = (topic.phase.is_copying(), || "-".to_owned());
    vec![
        topic.name.clone(),
        serde_json::json!(topic.phase).as_str().unwrap_or_default().replace('_', " "),
        states.join(", "),
        if is_copying || topic.phase.is_writing_back() { number(lag) } else { dash() },
        if is_copying { seconds(lag_ms) } else { dash() },
    ]
}

pub(super) fn status(mirrors: &[MirrorStatus], json: Option<&Value>) -> Result<(), CliError> {
    if let Some(json) = json {
        crate::output::print_raw(json.to_string().as_bytes());
    } else if mirrors.is_empty() {
        say!("No mirrors. `kelda mirror create` adds one.");
    }
    for mirror in mirrors.iter().filter(|_| json.is_none()) {
        let paused = if mirror.settings.paused { " (paused)" } else { "" };
        let source = mirror.settings.cluster_id.as_deref().unwrap_or("unknown");
        say!(
            "Mirror {}{paused}: source cluster {source}, time since contact {}",
            mirror.name,
            seconds(mirror.contact_age_ms)
        );
        table(
            &["TOPIC", "PHASE", "PARTITIONS", "LAG", "BEHIND"],
            &Vec::from_iter(mirror.topics.iter().map(row)),
        );
        let (at_source, here) = (mirror.groups_at("source"), mirror.groups_at("here"));
        if !at_source.is_empty() {
            say!(
                "Groups at the source (age of their offsets: {}): {}",
                seconds(mirror.offsets_age_ms),
                some_of(&at_source)
            );
        }
        if !here.is_empty() {
            say!("Groups here: {}", some_of(&here));
        }
        mirror.awaited.iter().for_each(|it| say!("Waiting: {it}"));
        lines("Problem", &mirror.problems());
    }
    match mirrors.iter().find(|it| !it.problems().is_empty()) {
        Some(mirror) => Err(CliError::Unhealthy(format!("mirror {} has problems", mirror.name))),
        None => Ok(()),
    }
}

/// What a failover would lose. The groups in `unset` have no offsets here.
pub(super) fn loss(mirror: &MirrorStatus, unset: &[&str]) {
    let copied = || mirror.partitions().filter(|(topic, _)| topic.phase.is_copying());
    let rows = copied().map(|(topic, it)| {
        let is_known = it.state != "offline";
        let open = (it.last_stable < it.high_watermark).then(|| format!("from {}", it.last_stable));
        vec![
            format!("{}-{}", topic.name, it.partition),
            number(is_known.then(|| it.cut.unwrap_or(it.high_watermark))),
            number(it.source_end),
            number(it.lag),
            seconds(it.lag_ms),
            open.unwrap_or_else(|| "-".to_owned()),
        ]
    });
    table(
        &["PARTITION", "CUT", "SOURCE END", "LOST", "BEHIND", "ABORTED TRANSACTIONS"],
        &Vec::from_iter(rows),
    );
    let known = mirror.lag().max(mirror.lag_at_outage.unwrap_or(0));
    say!(
        "Every record from the cut on is lost: {} known, and all that the source has accepted within the time under BEHIND.",
        counted(known, "record")
    );
    if copied().any(|(_, it)| it.last_stable < it.high_watermark) {
        say!(
            "Transactions that are open at a cut are aborted there, even if another partition has their commit."
        );
    }
    if copied().any(|(_, it)| it.state == "resyncing") {
        say!(
            "A resync is unfinished: the records that it has not set aside yet stay, and the source lacks them."
        );
    }
    let moved = mirror.groups_at("here");
    if !moved.is_empty() {
        say!("These groups have moved here, and keep their own offsets: {}", some_of(&moved));
    }
    if !unset.is_empty() {
        say!(
            "These groups have no offsets here yet, and skip records unless their auto.offset.reset is earliest: {}",
            some_of(unset)
        );
    }
    let mut groups = mirror.groups_at("source");
    groups.retain(|id| unset.binary_search(id).is_err());
    if !groups.is_empty() {
        say!(
            "These groups repeat their work since their offsets were copied (age: {}): {}",
            seconds(mirror.offsets_age_ms),
            some_of(&groups)
        );
    }
}
