//! The releases of Apache Kafka, and the feature levels of each.

use kelda_client::error::CliError;

pub(super) const METADATA_VERSION: &str = "metadata.version";
/// The newest that is out.
pub(super) const DEFAULT_RELEASE: &str = "4.4-IV2";
/// The first level of `metadata.version` that can be asked about.
const LEVEL_MIN: i16 = 7;
/// Its levels by their names.
const RELEASES: [&str; 28] = [
    "3.3-IV3", "3.4-IV0", "3.5-IV0", "3.5-IV1", "3.5-IV2", "3.6-IV0", "3.6-IV1", "3.6-IV2",
    "3.7-IV0", "3.7-IV1", "3.7-IV2", "3.7-IV3", "3.7-IV4", "3.8-IV0", "3.9-IV0", "4.0-IV0",
    "4.0-IV1", "4.0-IV2", "4.0-IV3", "4.1-IV0", "4.1-IV1", "4.2-IV0", "4.2-IV1", "4.3-IV0",
    "4.4-IV0", "4.4-IV1", "4.4-IV2", "4.5-IV0",
];
/// Other features: each level with the one of `metadata.version` that brings it.
const FEATURES: [(&str, &[(i16, i16)]); 6] = [
    ("kraft.version", &[(1, 21)]),
    ("transaction.version", &[(2, 24)]),
    ("group.version", &[(1, 22)]),
    ("eligible.leader.replicas.version", &[(1, 26)]),
    ("share.version", &[(1, 28), (2, 31)]),
    ("streams.version", &[(1, 29)]),
];

/// A level of another feature, and the `metadata.version` that it requires.
const DEPENDENCIES: [(&str, i16, i16); 1] = [("eligible.leader.replicas.version", 1, 23)];

/// The name of a `metadata.version` level, such as `3.9-IV0`.
pub(super) fn release_name(level: i16) -> Option<&'static str> {
    (LEVEL_MIN..).zip(RELEASES).find(|(known, _)| *known == level).map(|(_, name)| name)
}

/// A level as people know it.
pub(super) fn level_name(feature: &str, level: i16) -> String {
    match feature {
        METADATA_VERSION => {
            release_name(level).map_or_else(|| format!("UNKNOWN {level}"), str::to_owned)
        }
        _ => level.to_string(),
    }
}

/// The highest level of a feature other than `metadata.version`.
pub(super) fn newest_level(feature: &str) -> Option<i16> {
    FEATURES.iter().find(|(name, _)| *name == feature)?.1.last().map(|(level, _)| *level)
}

/// The `metadata.version` that a feature level requires, if any.
pub(super) fn dependency(feature: &str, level: i16) -> Option<i16> {
    DEPENDENCIES.iter().find(|it| (it.0, it.1) == (feature, level)).map(|it| it.2)
}

/// Each feature with its level in a release.
pub(super) fn levels(release: &str) -> Result<Vec<(&'static str, i16)>, CliError> {
    // Kafka ignores the patch number, as in 3.9.1.
    let minor = release.match_indices('.').nth(1).map_or(release, |(at, _)| &release[..at]);
    // A release without its step is its last one, once it is out.
    let is_it = |name: &&str| {
        *name == release
            || (name.split_once("-IV").is_some_and(|(major, _)| major == minor)
                && **name <= *DEFAULT_RELEASE)
    };
    let known = (LEVEL_MIN..).zip(RELEASES);
    let found = known.filter(|(_, name)| is_it(name)).last().ok_or_else(|| {
        CliError::Failed(format!(
            "Unknown metadata.version '{release}'. Supported metadata.version are: {}",
            RELEASES.join(", ")
        ))
    })?;
    let metadata = found.0;
    let others = FEATURES.iter().map(|(name, levels)| {
        let reached = levels.iter().rfind(|(_, since)| metadata >= *since);
        (*name, reached.map_or(0, |(level, _)| *level))
    });
    Ok([(METADATA_VERSION, metadata)].into_iter().chain(others).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_have_their_levels() {
        let of = |release: &str| levels(release).expect("known");
        assert_eq!(of("3.9")[..2], [(METADATA_VERSION, 21), ("kraft.version", 1)]);
        assert_eq!(of("4.4")[0], (METADATA_VERSION, 33));
        assert!(levels("5.0").is_err());
    }
}
