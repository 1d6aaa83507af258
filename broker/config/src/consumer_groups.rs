//! The broker's settings of consumer groups (KIP-848).

use std::time::Duration;

use kelda_coordinator::group::assignor::Assignor;
use kelda_coordinator::group::consumer::config::{ConsumerConfig, MigrationPolicy};
use protocol_compat::ids::BrokerId;

use super::bounded::{self, Names};
use super::settings::Settings;

/// A default with the bounds of what groups may have.
const BOUNDED: [Names; 3] = [
    [
        "group.consumer.session.timeout.ms",
        "group.consumer.min.session.timeout.ms",
        "group.consumer.max.session.timeout.ms",
    ],
    [
        "group.consumer.heartbeat.interval.ms",
        "group.consumer.min.heartbeat.interval.ms",
        "group.consumer.max.heartbeat.interval.ms",
    ],
    [
        "group.consumer.assignment.interval.ms",
        "group.consumer.min.assignment.interval.ms",
        "group.consumer.max.assignment.interval.ms",
    ],
];
const ASSIGNORS: &str = "group.consumer.assignors";

/// Reads them for broker `node`.
pub(super) fn read(settings: &Settings, node: BrokerId) -> ConsumerConfig {
    let number = |name: &str| bounded::number(settings, name);
    let [session_timeout, heartbeat_interval, assignment_interval] =
        bounded::read(settings, BOUNDED);
    let mut protocols = settings.list("group.coordinator.rebalance.protocols");
    ConsumerConfig {
        is_enabled: protocols.any(|name| name.eq_ignore_ascii_case("consumer")),
        node,
        session_timeout,
        heartbeat_interval,
        assignment_interval,
        size_max: usize::try_from(number("group.consumer.max.size")).unwrap_or(usize::MAX),
        assignors: settings.list(ASSIGNORS).filter_map(Assignor::named).collect(),
        migration: MigrationPolicy::named(settings.text("group.consumer.migration.policy"))
            .unwrap_or_default(),
        regex_refresh_interval: Duration::from_millis(number(
            "group.consumer.regex.refresh.interval.ms",
        )),
    }
}

/// What is wrong, each with what would be valid.
pub(super) fn wrong(settings: &Settings) -> Vec<(&'static str, String)> {
    let mut wrong = bounded::wrong(settings, &BOUNDED);
    wrong.extend(bounded::late_heartbeat(settings, BOUNDED[0], BOUNDED[1]));
    let mut assignors = settings.list(ASSIGNORS).peekable();
    if assignors.peek().is_none() || assignors.any(|name| Assignor::named(name).is_none()) {
        wrong.push((
            ASSIGNORS,
            "expected uniform, range or both: Kelda cannot load JVM plug-ins".into(),
        ));
    }
    wrong
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_kafkas_and_what_cannot_work_is_refused() {
        let load = |overrides: &[&str]| {
            let overrides: Vec<_> = overrides.iter().map(|text| (*text).to_owned()).collect();
            Settings::load(None, [], &overrides).expect("typed")
        };
        let settings = load(&[]);
        assert_eq!(read(&settings, BrokerId(1)), ConsumerConfig::default());
        assert_eq!(wrong(&settings), []);
        let settings = load(&[
            "group.consumer.session.timeout.ms=5000",
            "group.consumer.assignors=org.example.Mine",
        ]);
        let names: Vec<_> = wrong(&settings).into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, [BOUNDED[0][0], BOUNDED[1][0], ASSIGNORS]);
    }
}
