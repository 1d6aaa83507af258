//! The differences that stop a promotion or a return until an operator accepts them by name.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::{Cause, Difference, LinkSettings};

/// A way in which records would be lost, skipped or misread. `--accept` takes these names.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Risk {
    /// Retention deletes records here that the source's segments still hold.
    ExpiredRecords,
    /// As [`Self::ExpiredRecords`], but segments do not explain why the source has them.
    OverdueRecords,
    /// Retention has deleted records before the other side got them.
    MissingRecords,
    /// Only the source has some records or partitions beyond a cut.
    LateRecords,
    /// A group would continue at another offset than on the other side.
    GroupOffsets,
    /// A topic or a group may lack a config of the source.
    Configs,
    /// The other side lacks schemas.
    Schemas,
    /// Share groups have no start offsets here.
    ShareGroups,
}

/// The risks that an operator has accepted.
pub type Risks = BTreeSet<Risk>;

impl Risk {
    /// Every risk.
    pub const ALL: [Self; 8] = [
        Self::ExpiredRecords,
        Self::OverdueRecords,
        Self::MissingRecords,
        Self::LateRecords,
        Self::GroupOffsets,
        Self::Configs,
        Self::Schemas,
        Self::ShareGroups,
    ];
    /// What `--allow-expiry` accepts.
    pub const EXPIRY: [Self; 3] =
        [Self::ExpiredRecords, Self::OverdueRecords, Self::MissingRecords];

    /// The name for `--accept`.
    #[must_use]
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }

    /// The risk of a promotion despite this cause. A part that the settings leave out by name has none.
    #[must_use]
    pub fn of_promotion(cause: &Cause, settings: &LinkSettings) -> Option<Self> {
        use Cause::*;
        Some(match cause {
            Expiring { .. } => Self::ExpiredRecords,
            Overdue { .. } | MaybeRecreated => Self::OverdueRecords,
            SkippedRecords { .. } | StartsLater { .. } => Self::MissingRecords,
            LateRecords { .. } | LatePartitions => Self::LateRecords,
            ExtraOffsets { .. } | UnknownStart { .. } | UnlistedGroups | CommitsAtSource => {
                Self::GroupOffsets
            }
            UnreadableConfigs { .. } | InvalidConfig { .. } | UnlistedGroupConfigs { .. } => {
                Self::Configs
            }
            UnselectedSchemas | UnselectedRegistry if !settings.omits_schemas => Self::Schemas,
            ShareGroup if settings.share_groups != Some(false) => Self::ShareGroups,
            _ => return None,
        })
    }

    /// The risk of a return despite this cause.
    #[must_use]
    pub fn of_return(cause: &Cause) -> Option<Self> {
        match cause {
            Cause::ExpiredAfterCut => Some(Self::MissingRecords),
            Cause::LateRecords { .. } => Some(Self::LateRecords),
            Cause::OffsetsOnlyAtSource { .. } => Some(Self::GroupOffsets),
            Cause::SchemasStay => Some(Self::Schemas),
            _ => None,
        }
    }
}

/// Differences whose risks nobody has accepted. Its text names the option that accepts them.
#[derive(Clone, PartialEq, Debug)]
pub struct Unaccepted {
    /// At least one.
    pub differences: Vec<Difference>,
    /// Their risks.
    pub risks: Risks,
}

impl Unaccepted {
    /// Fails if one of the differences has a risk that is not `accepted`.
    ///
    /// # Errors
    /// Those differences.
    pub fn check<'a>(
        differences: impl IntoIterator<Item = &'a Difference>,
        risk_of: impl Fn(&Cause) -> Option<Risk>,
        accepted: &Risks,
    ) -> Result<(), Self> {
        let risky = differences.into_iter().filter_map(|it| Some((it, risk_of(&it.cause)?)));
        let open = risky.filter(|(_, risk)| !accepted.contains(risk));
        let (differences, risks): (Vec<_>, _) = open.map(|(it, risk)| (it.clone(), risk)).unzip();
        if differences.is_empty() { Ok(()) } else { Err(Self { differences, risks }) }
    }
}

impl std::fmt::Display for Unaccepted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let names = Vec::from_iter(self.risks.iter().map(|it| it.name())).join(",");
        write!(
            f,
            "{}. `--accept {names}` accepts that",
            Difference::lines(&self.differences).join("; ")
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_risk_needs_its_own_name_or_a_setting_that_leaves_the_part_out() {
        let all = [
            Cause::SkippedRecords { count: 1 }.of_topic("t"),
            Cause::ShareGroup.of_group("g"),
            Cause::UnselectedGroup.of_group("h"),
        ];
        let check = |share_groups, accepted: &[Risk]| {
            let settings = LinkSettings { share_groups, ..LinkSettings::default() };
            let risk_of = |it: &Cause| Risk::of_promotion(it, &settings);
            Unaccepted::check(&all, risk_of, &accepted.iter().copied().collect())
        };
        let refusal = check(None, &[Risk::Schemas]).expect_err("refused").to_string();
        assert!(refusal.contains("`--accept missing-records,share-groups`"), "{refusal}");
        assert!(check(None, &Risk::EXPIRY).is_err());
        assert_eq!(check(Some(false), &Risk::EXPIRY), Ok(()));
    }
}
