//! The output of `kelda mirror`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use controller::mirror::{Cause, Difference, GroupHome, Phase, Severity};
use indicatif::HumanDuration;
use kelda_client::error::CliError;
use kelda_client::escape;
use kelda_client::mirror::{CopyState, Findings, MirrorStatus, ReturnLimit, TopicStatus};

use crate::group::table;
use crate::{counted, say};

/// The most lines of one kind. `status --json` has all.
const LINES_MAX: usize = 20;

fn seconds(ms: Option<u64>) -> String {
    ms.map_or_else(|| "unknown".to_owned(), |ms| format!("{:.1} s", ms as f64 / 1e3))
}

fn number(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "unknown".to_owned(), |it| it.to_string())
}

pub(super) fn some_of(names: &[&str]) -> String {
    let rest = names.len().saturating_sub(LINES_MAX);
    let listed = names[..names.len() - rest].join(", ");
    if rest > 0 { format!("{listed} and {rest} more") } else { listed }
}

pub(super) fn lines(label: &str, lines: &[String]) {
    lines.iter().take(LINES_MAX).for_each(|line| say!("{label}: {}", escape::line(line)));
    if lines.len() > LINES_MAX {
        say!("{label}: and {} more", lines.len() - LINES_MAX);
    }
}

/// The results of a check, by broker.
pub(super) fn findings(by_broker: &BTreeMap<i32, Findings>) -> Result<(), CliError> {
    let mut errors = BTreeMap::<_, Vec<_>>::new();
    for (id, found) in by_broker {
        found.errors.iter().for_each(|it| errors.entry(it).or_default().push(id.to_string()));
    }
    if let Some(found) = by_broker.values().find(|it| it.errors.is_empty()) {
        let id = found.cluster_id.as_deref().unwrap_or("without an id");
        say!("Source: cluster {id}, {}", counted(found.brokers, "broker"));
        say!(
            "Selected: {}, {}, {}, {}",
            counted(found.topics, "topic"),
            counted(found.partitions, "partition"),
            counted(found.records.max(0), "record"),
            counted(found.groups.len(), "group")
        );
        if !found.principals.is_empty() {
            say!(
                "Users to create here: {}",
                some_of(&Vec::from_iter(found.principals.iter().map(String::as_str)))
            );
        }
        lines(
            "Note",
            &Difference::lines(
                found.differences.iter().filter(|it| it.cause.severity() < Severity::Problem),
            ),
        );
    }
    let warnings =
        BTreeSet::from_iter(by_broker.values().flat_map(|it| it.warnings.iter().cloned()));
    lines("Warning", &Vec::from_iter(warnings));
    let ids = BTreeSet::from_iter(by_broker.values().filter_map(|it| it.cluster_id.as_ref()));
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
    let (is_copying, dash) = (topic.phase.is_copying(), || "-".to_owned());
    vec![
        topic.name.clone(),
        topic.phase_name(),
        states.join(", "),
        if is_copying || topic.phase.is_writing_back() { number(topic.lag()) } else { dash() },
        if is_copying { seconds(topic.lag_ms()) } else { dash() },
    ]
}

pub(super) fn status(mirrors: &[MirrorStatus], is_json: bool) -> Result<(), CliError> {
    if is_json {
        crate::output::print_raw(serde_json::json!(mirrors).to_string().as_bytes());
    } else if mirrors.is_empty() {
        say!("No mirrors. `kelda mirror create` adds one.");
    }
    for mirror in mirrors.iter().filter(|_| !is_json) {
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
        let (at_source, here) =
            (mirror.groups_at(GroupHome::Source), mirror.groups_at(GroupHome::Here));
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
        let following = mirror.following_groups.iter().map(|(id, topics)| {
            format!(
                "group {id} has the source's offsets in {}",
                some_of(&Vec::from_iter(topics.iter().map(String::as_str)))
            )
        });
        lines("Following", &Vec::from_iter(following));
        way_back(mirror);
        lines("Waiting", mirror.awaited.as_slice());
        lines("Note", &mirror.notes());
        lines("Problem", &mirror.problems());
    }
    match mirrors.iter().find(|it| !it.problems().is_empty()) {
        Some(mirror) => Err(CliError::Unhealthy(format!("mirror {} has problems", mirror.name))),
        None => Ok(()),
    }
}

/// Fails if one of the differences, which were printed, needs an operator.
pub(super) fn check_problems<'a>(
    mirror: &str,
    differences: impl IntoIterator<Item = &'a Difference>,
) -> Result<(), CliError> {
    match differences.into_iter().any(|it| it.cause.severity() >= Severity::Problem) {
        true => Err(CliError::Unhealthy(format!("mirror {mirror} has problems"))),
        false => Ok(()),
    }
}

/// The differences that have not kept a command from succeeding, for some topics.
pub(super) fn omissions(mirror: &MirrorStatus, is_selected: impl Fn(&str) -> bool) {
    let own = |severity| {
        mirror
            .differences_of(severity)
            .filter(|it| it.concerns(&is_selected) && it.cause != Cause::Unawaited)
    };
    lines("Note", &Difference::lines(own(Severity::Note)));
    lines("Warning", &Difference::lines(own(Severity::Problem)));
}

/// How long the promoted topics can return at equal offsets.
pub(super) fn way_back(mirror: &MirrorStatus) {
    let mut closed = mirror.topics_with(|it| {
        matches!(
            it,
            Cause::ExpiredAfterCut
                | Cause::UnequalOffsets
                | Cause::UnequalTransactions
                | Cause::LateRecords { .. }
                | Cause::NoWayBack
                | Cause::Recreated
        )
    });
    let promoted = Vec::from_iter(mirror.topics.iter().filter(|it| it.phase == Phase::Promoted));
    closed.retain(|name| promoted.iter().any(|it| it.name == *name));
    let gone =
        &closed & &mirror.topics_with(|it| matches!(it, Cause::NoWayBack | Cause::Recreated));
    if !gone.is_empty() {
        say!("Return: not possible: {}", some_of(&Vec::from_iter(gone.iter().copied())));
    }
    if closed != gone {
        let by = if mirror.topics_with(|it| *it == Cause::ExpiredAfterCut).is_empty() {
            ""
        } else {
            ", as after retention"
        };
        say!(
            "Return: only with --translate{by}: {}",
            some_of(&Vec::from_iter(closed.difference(&gone).copied()))
        );
    }
    let open = Vec::from_iter(promoted.iter().filter(|it| !closed.contains(it.name.as_str())));
    let limits = || open.iter().filter_map(|it| Some((it.return_limit?, &it.name)));
    match limits().filter_map(|((limit, ms), name)| Some((ms?, limit, name))).min() {
        Some((ms, limit, name)) => {
            let (time, by) = (
                HumanDuration(Duration::from_millis(ms)),
                if limit == ReturnLimit::Compaction { "compaction" } else { "retention" },
            );
            match ms {
                0..1_000 => say!(
                    "Return: at equal offsets until {by} removes a record of topic {name}, which may happen at any time"
                ),
                _ => say!(
                    "Return: at equal offsets for about {time}, until {by} may remove a record of topic {name}"
                ),
            }
        }
        None if open.is_empty() || limits().next().is_some() => {}
        None => say!("Return: at equal offsets, without a time limit"),
    }
    let sized =
        Vec::from_iter(limits().filter(|it| it.0.0 == ReturnLimit::Size).map(|it| it.1.as_str()));
    if !sized.is_empty() {
        say!(
            "Return: at equal offsets until retention.bytes removes a new record of: {}",
            some_of(&sized)
        );
    }
}

/// The records that this cluster has written after the cut.
pub(super) fn written_here(topic: &TopicStatus) -> u64 {
    topic.partitions.iter().filter_map(|it| u64::try_from(it.high_watermark - it.cut?).ok()).sum()
}

/// The records that the copy is known to lack.
pub(super) fn known_loss(mirror: &MirrorStatus) -> u64 {
    mirror.lag().max(mirror.lag_at_outage.unwrap_or(0))
}

/// Why each of these topics is resynced.
pub(super) fn resync_plan(mirror: &MirrorStatus, names: &BTreeSet<String>) {
    let topics = BTreeMap::from_iter(mirror.topics.iter().map(|it| (&it.name, it)));
    let reason = |name| {
        let Some(topic) = topics.get(name) else {
            return "it is a topic of this cluster".to_owned();
        };
        match topic.partitions.iter().find(|it| it.state == CopyState::Stopped) {
            _ if !topic.phase.is_copying() => {
                format!("this cluster has written {}", counted(written_here(topic), "record"))
            }
            Some(it) => {
                format!("partition {}: {}", it.partition, it.problem.as_deref().unwrap_or_default())
            }
            None => "it is being copied".to_owned(),
        }
    };
    table(
        &["TOPIC", "REASON"],
        &Vec::from_iter(names.iter().map(|name| vec![name.clone(), reason(name)])),
    );
}

/// What a failover would lose. The groups in `unset` have no offsets here.
pub(super) fn loss(mirror: &MirrorStatus, unset: &[&str]) {
    let copied = || mirror.partitions().filter(|(topic, _)| topic.phase.is_copying());
    let rows = copied().map(|(topic, it)| {
        let is_known = it.state != CopyState::Offline;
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
    let known = known_loss(mirror);
    say!(
        "Every record from the cut on is lost: {} known, and all that the source has accepted within the time under BEHIND.",
        counted(known, "record")
    );
    if copied().any(|(_, it)| it.last_stable < it.high_watermark) {
        say!(
            "Transactions that are open at a cut are aborted there, even if another partition has their commit."
        );
    }
    if copied().any(|(_, it)| it.state == CopyState::Resyncing) {
        say!(
            "A resync is unfinished: the records that it has not set aside yet stay, and the source lacks them. LOST omits what the source has at their offsets."
        );
    }
    let moved = mirror.groups_at(GroupHome::Here);
    if !moved.is_empty() {
        say!("These groups have moved here, and keep their own offsets: {}", some_of(&moved));
    }
    if !unset.is_empty() {
        say!(
            "These groups have no offsets here yet, and skip records unless their auto.offset.reset is earliest: {}",
            some_of(unset)
        );
    }
    let mut groups = mirror.groups_at(GroupHome::Source);
    groups.retain(|id| unset.binary_search(id).is_err());
    if !groups.is_empty() {
        say!(
            "These groups repeat their work since their offsets were copied (age: {}): {}",
            seconds(mirror.offsets_age_ms),
            some_of(&groups)
        );
    }
}
