//! How a copy differs from its source, as the comparison of the two reports it.

use serde::{Deserialize, Serialize};

use super::is_default;

/// What a difference means for an operator.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Severity {
    /// The commands name it, and succeed unless it has a [`Risk`](super::Risk).
    Note,
    /// The mirror is removing it. A promotion waits for that.
    Pending,
    /// It needs an operator, who may accept its [`Risk`](super::Risk) for a promotion.
    Problem,
    /// The copy lacks something that was selected. A promotion and a verification fail.
    Loss,
}

/// Why the two sides differ. Its text follows the name of a topic or a group.
#[derive(
    Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, thiserror::Error,
)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[allow(missing_docs, reason = "each text explains its variant")]
pub enum Cause {
    #[error("exists here, and is copied only after `kelda mirror resync {mirror}`")]
    ExistsHere { mirror: String },
    #[error("belongs to mirror {mirror}, which copies another cluster")]
    OtherSource { mirror: String },
    #[error("is left to mirror {mirror}, which copies the same cluster")]
    OtherMirror { mirror: String },
    #[error("has partitions that do not exist here yet")]
    NotCreated,
    #[error("cannot follow the source: {reason}")]
    Refused { reason: String },
    #[error(
        "is not copied, because the mirror was promoted: `kelda mirror alter --topics` continues it"
    )]
    AfterPromotion,
    #[error("is not copied, because the mirror has failed over")]
    AfterFailover,
    #[error(
        "is not at the source: the source has deleted the topic, or the login lacks DESCRIBE on it"
    )]
    Deleted,
    #[error(
        "starts later here than at the source, which has no topic ids and may have created it again: `resync --topics` copies it anew"
    )]
    MaybeRecreated,
    #[error("was deleted and created again at the source")]
    Recreated,
    #[error(
        "exists on both sides, but is no part of the mirror: `resync --topics` makes it a copy"
    )]
    OwnAfterCut,
    #[error(
        "is a copy on both sides, each of the other, so no client can write to it: promote one"
    )]
    Circular,
    #[error(
        "has {name}={ours} here, but {theirs} at the source, which would delete records after a return: change it there"
    )]
    ShorterAtSource { name: String, theirs: String, ours: String },
    #[error("has {name}={ours} here, which a return replaces with the source's {theirs}")]
    ChangedHere { name: String, theirs: String, ours: String },
    #[error("has more partitions here than at the source")]
    ExtraPartitions,
    #[error("has partitions at the source that were added after the cut")]
    LatePartitions,
    #[error(
        "lacks {}{} beyond the cut, which only the source has",
        if *is_partial { "at least " } else { "" },
        records(*count)
    )]
    LateRecords {
        count: u64,
        #[serde(default, skip_serializing_if = "is_default")]
        is_partial: bool,
    },
    #[error("lacks {} that the source deleted before they were copied", records(*count))]
    SkippedRecords { count: u64 },
    #[error("lacks the source's oldest {}, which this cluster has deleted: `resync --topics` copies it anew", records(*count))]
    StartsLater { count: u64 },
    #[error(
        "has lost records after the cut to retention, so only `return --translate` takes it back"
    )]
    ExpiredAfterCut,
    #[error(
        "has other offsets at the source after the cut, so only `return --translate` takes it back"
    )]
    UnequalOffsets,
    #[error(
        "cannot return: the source has deleted it, or has fewer partitions, which you can add there"
    )]
    NoWayBack,
    #[error(
        "no longer holds back the group offsets: after a failover, it may lack results of records that a group has passed"
    )]
    Unawaited,
    #[error("has configs that are not copied yet")]
    StaleConfigs,
    #[error("gets retention.ms=-1 if it is new, and none of its configs: {reason}")]
    UnreadableConfigs { reason: String },
    #[error("has {name}={theirs} at the source, which is not valid here")]
    InvalidConfig { name: String, theirs: String },
    #[error("has {name}={ours} here, and {theirs} at the source")]
    OtherConfig { name: String, theirs: String, ours: String },
    #[error("has a replication factor of {ours} here, and {theirs} at the source")]
    FewerReplicas { theirs: usize, ours: usize },
    #[error(
        "commits a record on {ours} of its replicas here, but on {theirs} at the source: raise its replication factor, or give that up with --min-isr=false"
    )]
    LowerMinIsr { theirs: usize, ours: usize },
    #[error(
        "the records have schema ids, but the source shows no schemas, so this cluster's registry would give them other schemas: set schema.registry.url in the mirror's file, allow the login to read the registry's topic, or give the schemas up with --schemas=false"
    )]
    UnknownSchemas,
    #[error(
        "is not at the source, so --schemas copies nothing: set schema.registry.url in the mirror's file, allow the login to read the topic, or alter the mirror with --schemas=false"
    )]
    NoSchemas,
    #[error("has the source's schemas, which only --schemas copies")]
    UnselectedSchemas,
    #[error("the mirror's file names a schema registry, which only --schemas copies")]
    UnselectedRegistry,
    #[error("the schemas are not all copied yet")]
    StaleSchemas,
    #[error("the copy of the schemas is incomplete: {reason}")]
    FailedSchemas { reason: String },
    #[error("the schema registries differ: {reason}")]
    OtherSchemas { reason: String },
    #[error(
        "the source's schema registry shows no subject to the login: let it read all subjects, or alter the mirror with --schemas=false"
    )]
    NoSubjects,
    #[error(
        "schemas that are registered here do not return to the source's registry: import them there with their ids"
    )]
    SchemasStay,
    #[error("has ACLs that are not copied yet")]
    StaleAcls,
    #[error("the ACLs are not copied, so the records wait too: {reason}")]
    FailedAcls { reason: String },
    #[error(
        "the copy cannot be protected as its source is, so the records wait: {reason}. `alter --acls=false` gives that up"
    )]
    Unprotected { reason: String },
    #[error(
        "allows {grant} here but not at the source, so its records wait: remove or deny that here, or `alter --acls=false`"
    )]
    WiderAcls { grant: String },
    #[error("has ACLs at the source, which only --acls copies")]
    UnselectedAcls,
    #[error("has ACLs here that the source lacks")]
    ExtraAcls,
    #[error(
        "this cluster lacks {count} of the source's ACLs on {resources}, which no mirror copies"
    )]
    OtherAcls { resources: String, count: usize },
    #[error(
        "has a DENY for {principal} at the source that would have no effect here, so its ALLOW for {user} is not copied: add ACLs for the users here, or replace that DENY at the source with one for each user"
    )]
    HeldAcls { principal: String, user: String },
    #[error(
        "has a DENY for {principal} at the source, which does not limit the ACLs that were added here"
    )]
    IneffectiveDenial { principal: String },
    #[error(
        "has ACLs for {principal} at the source that cannot apply here: allow each user by name"
    )]
    IneffectiveGrant { principal: String },
    #[error("cannot get the source's ACLs, because its name is the wildcard, or empty")]
    WildcardName,
    #[error("consumes here, so the mirror does not give it the source's ACLs")]
    LocalGroupAcls,
    #[error(
        "gets no ACL from the source, so the mirror closes it despite allow.everyone.if.no.acl.found: any ACL replaces that"
    )]
    ClosedHere,
    #[error("has no ACL, so allow.everyone.if.no.acl.found opens it to all users here")]
    OpenHere,
    #[error(
        "{service} also grants access through {grants}, which no client can read: add ACLs for them here"
    )]
    InvisibleGrants { service: String, grants: String },
    #[error("belongs to the source's vendor, so only --topics selects it")]
    VendorTopic,
    #[error(
        "the source lists only groups with members, so idle ones get no offsets here: name all groups, as in --groups 'a|b'"
    )]
    UnlistedGroups,
    #[error("the source has more unselected groups than the comparison has memory for")]
    UncomparedGroups,
    #[error("has {} that retention deletes here as soon as the topic is writable", records(*count))]
    Expiring { count: u64 },
    #[error(
        "has {} that the source keeps although retention deletes them here as soon as the topic is writable: raise its retention at the source, or in the mirror's --config, which replaces the source's",
        records(*count)
    )]
    Overdue { count: u64 },
    #[error(
        "has transactions after the cut that cannot keep their offsets at this source, so only `return --translate` takes it back"
    )]
    UnequalTransactions,
    #[error("is not selected by --groups, so its offsets are not copied")]
    UnselectedGroup,
    #[error("has group offsets that are not copied yet")]
    StaleOffsets,
    #[error("is a share group, whose start offsets only --share-groups copies")]
    ShareGroup,
    #[error(
        "is a share group for which the source tells no start offset in topic {topic}, so it may skip records here: reset its offsets there"
    )]
    UnknownStart { topic: String },
    #[error("cannot get the source's configs, which --group-configs=false gives up: {reason}")]
    FailedGroupConfigs { reason: String },
    #[error("only groups with offsets get the source's group configs: {reason}")]
    UnlistedGroupConfigs { reason: String },
    #[error("also reads topic {topic}, which no mirror copies")]
    ReadsUncopied { topic: String },
    #[error("has offsets in topic {topic} that are copied only once all brokers are upgraded")]
    UnfollowedOffsets { topic: String },
    #[error("has offsets in topic {topic} here that the source lacks")]
    ExtraOffsets { topic: String },
    #[error(
        "has offsets in topic {topic} at the source that it lacks here, and keeps them after a return"
    )]
    OffsetsOnlyAtSource { topic: String },
    #[error(
        "has moved here, but still commits at the source: both sides process its records. Stop it there, or stop and delete it here"
    )]
    CommitsAtSource,
    #[error("stays at the source of mirror {mirror}, so its members wait")]
    HeldByOther { mirror: String },
    #[error("the comparison found {count} further omissions")]
    More { count: usize },
    #[error("differs in a way that only a later release can explain")]
    #[serde(other)]
    Unknown,
}

fn records(count: u64) -> String {
    format!("{count} record{}", if count == 1 { "" } else { "s" })
}

impl Cause {
    /// Whether it says what retention deletes once a topic is writable.
    #[must_use]
    pub fn is_expiry(&self) -> bool {
        matches!(self, Self::Expiring { .. } | Self::Overdue { .. })
    }

    /// Whether the records of its topic must wait, or all records if it is of the link.
    #[must_use]
    pub fn holds_records(&self) -> bool {
        matches!(self, Self::FailedAcls { .. } | Self::Unprotected { .. } | Self::WiderAcls { .. })
    }

    /// What the cause means for an operator.
    #[must_use]
    pub fn severity(&self) -> Severity {
        use Cause::*;
        match self {
            NotCreated | StaleConfigs | StaleAcls | StaleOffsets => Severity::Pending,
            StaleSchemas => Severity::Pending,
            Unprotected { .. } | WiderAcls { .. } => Severity::Loss,
            NoSchemas | NoSubjects | FailedSchemas { .. } | HeldAcls { .. } => Severity::Loss,
            UnknownSchemas | LowerMinIsr { .. } | FailedGroupConfigs { .. } => Severity::Loss,
            UnknownStart { .. } => Severity::Problem,
            LatePartitions | LateRecords { .. } | UnreadableConfigs { .. } => Severity::Problem,
            CommitsAtSource | Circular | Unknown => Severity::Problem,
            ExistsHere { .. } | OtherSource { .. } | Refused { .. } | Deleted | Recreated => {
                Severity::Loss
            }
            ExtraPartitions | FailedAcls { .. } | UnfollowedOffsets { .. } | More { .. } => {
                Severity::Loss
            }
            _ => Severity::Note,
        }
    }
}

/// One difference, of a topic, of a group, or of neither.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// Why the sides differ.
    #[serde(flatten)]
    pub cause: Cause,
    /// The topic that differs.
    #[serde(default, skip_serializing_if = "is_default", rename = "of_topic")]
    pub topic: Option<String>,
    /// The group that differs.
    #[serde(default, skip_serializing_if = "is_default", rename = "of_group")]
    pub group: Option<String>,
}

impl Cause {
    /// The difference of a topic.
    #[must_use]
    pub fn of_topic(self, name: &str) -> Difference {
        Difference { cause: self, topic: Some(name.to_owned()), group: None }
    }

    /// The difference of a group.
    #[must_use]
    pub fn of_group(self, id: &str) -> Difference {
        Difference { cause: self, topic: None, group: Some(id.to_owned()) }
    }

    /// A difference of the whole link.
    #[must_use]
    pub fn of_link(self) -> Difference {
        Difference { cause: self, topic: None, group: None }
    }
}

impl Difference {
    /// Whether it matters to an operation on the selected topics.
    pub fn concerns(&self, is_selected: impl Fn(&str) -> bool) -> bool {
        match &self.cause {
            Cause::UnfollowedOffsets { topic }
            | Cause::UnknownStart { topic }
            | Cause::ExtraOffsets { topic }
            | Cause::OffsetsOnlyAtSource { topic } => is_selected(topic),
            Cause::NoSchemas | Cause::UnselectedSchemas => true,
            _ => self.topic.as_deref().is_none_or(is_selected),
        }
    }

    /// One line for each cause, which names up to three of those that have it.
    pub fn lines<'a>(differences: impl IntoIterator<Item = &'a Self>) -> Vec<String> {
        let mut all = Vec::from_iter(differences);
        all.sort_by_key(|it| (std::cmp::Reverse(it.cause.severity()), &it.cause, &it.group, *it));
        all.dedup();
        let is_alike =
            |a: &&Self, b: &&Self| a.cause == b.cause && a.group.is_some() == b.group.is_some();
        let line = |alike: &[&Self]| {
            let named =
                alike.iter().take(3).filter_map(|it| it.group.as_deref().or(it.topic.as_deref()));
            let (names, cause) = (Vec::from_iter(named).join(", "), &alike[0].cause);
            let kind = if alike[0].group.is_some() { "group" } else { "topic" };
            match alike.len() {
                _ if alike[0].group.is_none() && alike[0].topic.is_none() => cause.to_string(),
                1 => format!("{kind} {names} {cause}"),
                2 | 3 => format!("each of the {kind}s {names} {cause}"),
                count => format!("each of the {kind}s {names} and {} more {cause}", count - 3),
            }
        };
        all.chunk_by(is_alike).map(line).collect()
    }
}

/// The selected topics that the copy lacked in the last comparison. The metadata keeps them for the
/// report of a failover, which has no source to compare with.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Omissions(Vec<Difference>);

impl Omissions {
    /// Far below the limit of a string in a metadata record.
    pub(crate) const BYTES_MAX: usize = 24_000;

    /// As many of the topics' losses as one record has room for, and the number of the others.
    #[must_use]
    pub fn of(differences: &[Difference]) -> Self {
        let is_lost = |it: &&Difference| {
            it.topic.is_some()
                && (it.cause.severity() == Severity::Loss || it.cause == Cause::NotCreated)
        };
        let (mut lost, mut bytes) =
            (Vec::from_iter(differences.iter().filter(is_lost).cloned()), 0);
        let all = lost.len();
        lost.retain(|it| {
            bytes += serde_json::to_string(it).map_or(0, |json| json.len() + 1);
            bytes < Self::BYTES_MAX - 100
        });
        let count = all - lost.len();
        lost.extend((count > 0).then(|| Cause::More { count }.of_link()));
        Self(lost)
    }

    /// The stored differences.
    #[must_use]
    pub fn into_differences(self) -> Vec<Difference> {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_causes_share_a_line_and_losses_come_first() {
        let mut all = vec![Cause::ShareGroup.of_group("g")];
        all.extend(["a", "b", "c", "d"].map(|it| Cause::Recreated.of_topic(it)));
        let expected = [
            "each of the topics a, b, c and 1 more was deleted and created again at the source",
            "group g is a share group, whose start offsets only --share-groups copies",
        ];
        assert_eq!(Difference::lines(&all), expected);
    }

    #[test]
    fn omissions_fit_a_record_and_a_later_cause_is_a_problem() {
        let all = Vec::from_iter((0..5_000).map(|it| Cause::Deleted.of_topic(&it.to_string())));
        let omissions = Omissions::of(&all);
        assert!(serde_json::to_string(&omissions).expect("JSON").len() < Omissions::BYTES_MAX);
        let count = 5_001 - omissions.0.len();
        assert_eq!(omissions.0.last(), Some(&Cause::More { count }.of_link()));
        let later: Difference = serde_json::from_str(r#"{"kind":"new","x":1}"#).expect("valid");
        assert_eq!(later.cause.severity(), Severity::Problem);
    }
}
