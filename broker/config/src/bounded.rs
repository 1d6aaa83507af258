//! Settings of groups that come in threes: a default, and the bounds of what a single group may set.

use kelda_coordinator::group::consumer::config::Bounded;

use super::settings::Settings;

/// The names of the default, of the least and of the most.
pub(super) type Names = [&'static str; 3];

/// A number that is not negative.
pub(super) fn number(settings: &Settings, name: &str) -> u64 {
    u64::try_from(settings.int(name)).unwrap_or(0)
}

/// Reads each of `names`.
pub(super) fn read<const N: usize>(settings: &Settings, names: [Names; N]) -> [Bounded; N] {
    names.map(|names| {
        let [value, min, max] = names.map(|name| number(settings, name));
        Bounded { value, min, max }
    })
}

/// Defaults that no group may have, each with what would be valid.
pub(super) fn wrong(settings: &Settings, names: &[Names]) -> Vec<(&'static str, String)> {
    let outside = |&[value, min, max]: &Names| {
        let range = settings.int(min)..=settings.int(max);
        let due =
            format!("expected a value from {min} ({}) to {max} ({})", range.start(), range.end());
        (!range.contains(&settings.int(value))).then_some((value, due))
    };
    names.iter().filter_map(outside).collect()
}

/// A heartbeat that does not come before the session ends.
pub(super) fn late_heartbeat(
    settings: &Settings,
    [session, ..]: Names,
    [heartbeat, ..]: Names,
) -> Option<(&'static str, String)> {
    let due = settings.int(session);
    (settings.int(heartbeat) >= due)
        .then(|| (heartbeat, format!("expected less than {session} ({due})")))
}
