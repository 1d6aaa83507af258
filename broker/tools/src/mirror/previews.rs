//! What a terminal confirms before `kelda mirror` makes a change that it cannot take back.

use std::collections::BTreeSet;

use controller::mirror::{Cause, Difference, LinkSettings, Risk, SettingsChange};
use kelda_client::admin::preview::{Preview, Weight, topic_config_risk};
use kelda_client::mirror::{MirrorStatus, Operation};

use super::print::{self, some_of};
use crate::counted;

/// A preview that depends on the source, and on the phases of these topics.
fn of(mirror: &MirrorStatus, topics: &BTreeSet<String>) -> Preview {
    let own = mirror.topics.iter().filter(|it| topics.contains(&it.name));
    let phases = Vec::from_iter(own.map(|it| (&it.name, it.phase)));
    let source = (&mirror.settings.cluster_id, mirror.has_failed_over);
    Preview::new(&mirror.name).depends_on((source, topics, phases))
}

fn all_topics(mirror: &MirrorStatus) -> BTreeSet<String> {
    mirror.topics.iter().map(|it| it.name.clone()).collect()
}

pub(super) fn names(topics: &BTreeSet<String>) -> String {
    let names = Vec::from_iter(topics.iter().map(String::as_str));
    format!("{} ({})", counted(names.len(), "topic"), some_of(&names))
}

fn say_all(preview: Preview, weight: Weight, lines: impl IntoIterator<Item = String>) -> Preview {
    lines.into_iter().fold(preview, |preview, line| preview.say(weight, line))
}

pub(super) fn alter(before: &LinkSettings, change: &SettingsChange) -> Preview {
    let after = change.clone().applied_to(before.clone());
    let mut warnings = Vec::new();
    if before.keep && !after.keep {
        warnings.push("The copy deletes the records that the source no longer has.".to_owned());
    }
    if after.acls && !before.acls {
        warnings.push("The source's ACLs take effect in this cluster.".to_owned());
    }
    if let Some((old, new)) = before.cluster_id.as_ref().zip(after.cluster_id.as_ref())
        && old != new
    {
        warnings.push(format!("The copy follows cluster {new} in place of cluster {old}."));
    }
    let mut preview = say_all(Preview::new("alter").depends_on(before), Weight::Loss, warnings);
    for name in change.configs.keys() {
        let [old, new] = [before, &after].map(|it| it.configs.get(name).map(String::as_str));
        if let Some((weight, risk)) = topic_config_risk(name, old, new) {
            let value = new.unwrap_or("the source's value");
            preview = preview.say(weight, format!("In the copy, {name} becomes {value}. {risk}"));
        }
    }
    preview
}

pub(super) fn promote(operation: &Operation, mirror: &MirrorStatus) -> Preview {
    let text = format!(
        "The mirror stops copying {}, and producers can write here. Only a return or a resync \
         reverses that.",
        names(operation.topics())
    );
    let expiring = operation.expiring();
    let risk_of = |it: &Difference| Risk::of_promotion(&it.cause, &mirror.settings);
    let topics = Vec::from_iter(expiring.iter().map(|it| (&it.topic, risk_of(it))));
    let preview = of(mirror, operation.topics()).depends_on(topics).say(Weight::Caution, text);
    say_all(preview, Weight::Loss, Difference::lines(expiring))
}

pub(super) fn fail_over(mirror: &MirrorStatus) -> Preview {
    let (topics, known) = (all_topics(mirror), print::known_loss(mirror));
    let text = format!(
        "Producers can write to {} here. What the copy lacks is lost: at least {}.",
        names(&topics),
        counted(known, "record")
    );
    of(mirror, &topics).loses(known).say(Weight::Loss, text)
}

pub(super) fn resync(operation: &Operation, mirror: &MirrorStatus) -> Preview {
    let own = mirror.topics.iter().filter(|it| operation.topics().contains(&it.name));
    let written: u64 = own.filter(|it| !it.phase.is_copying()).map(print::written_here).sum();
    let text = format!(
        "This makes {} read-only, and sets aside the records that the source lacks.",
        names(operation.topics())
    );
    of(mirror, operation.topics()).loses(written).say(Weight::Loss, text)
}

pub(super) fn go_back(operation: &Operation, mirror: &MirrorStatus, is_final: bool) -> Preview {
    let text = format!(
        "The records of {} since the promotion are written to the source{}.",
        names(operation.topics()),
        if is_final { ", and producers can no longer write here" } else { "" }
    );
    let mut unequal = mirror.topics_with(|it| {
        matches!(it, Cause::ExpiredAfterCut | Cause::UnequalOffsets | Cause::UnequalTransactions)
    });
    unequal.extend(mirror.topics.iter().filter(|it| it.late_records.is_some()).map(|it| &*it.name));
    unequal.retain(|name| operation.topics().contains(*name));
    let translation = (!unequal.is_empty()).then(|| {
        let names = some_of(&Vec::from_iter(unequal.iter().copied()));
        format!("Records of these topics get other offsets: {names}")
    });
    let preview = of(mirror, operation.topics()).depends_on(&unequal).say(Weight::Caution, text);
    say_all(preview, Weight::Caution, translation)
}

/// `held` has the groups whose offsets still follow the source.
pub(super) fn delete(mirror: &MirrorStatus, held: &[&str]) -> Preview {
    let topics = all_topics(mirror);
    let text = format!(
        "Mirror {} is deleted. {} can then no longer return to the source.",
        mirror.name,
        names(&topics)
    );
    let groups = (!held.is_empty()).then(|| {
        format!("The offsets of these groups stop following the source: {}", some_of(held))
    });
    say_all(
        of(mirror, &topics).depends_on(held).say(Weight::Caution, text),
        Weight::Caution,
        groups,
    )
}
