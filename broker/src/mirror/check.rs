//! Tries what a link would do from this broker, and changes nothing.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use controller::config_defs::is_topic_config;
use controller::mirror::{self, Cause, Difference, LinkSettings, Severity};
use kelda_client::mirror::Findings;
use protocol_compat::ids::Offset;

use super::halt::{Failure, Subject};
use super::rules::acls::Resources;
use super::rules::comparison;
use super::rules::homes::Topics;
use super::rules::marks::{Marks, Named};
use super::rules::selection::Selection;
use super::source::{Address, Listed, Source, SourceClient, SourceView};
use super::survey::facts::{self, Sides};
use crate::core::Core;
use crate::net::peer::requests::{EARLIEST, FOREIGN_FETCH_VERSION, ForeignFetch};
use crate::runtime::concurrent;

pub(crate) async fn run(core: &Rc<Core>, name: &str, settings: &LinkSettings) -> Findings {
    let mut findings = Findings::default();
    findings.errors.extend(mirror::name_error(name).map(str::to_owned));
    if findings.errors.is_empty() {
        check_settings(core, settings, &mut findings);
        let outcome = check_source(core, (name, settings), &mut findings).await;
        findings.errors.extend(outcome.err().map(|it| it.to_string()));
    }
    let serious = findings.differences.iter().filter(|it| it.cause.severity() >= Severity::Problem);
    findings.warnings.extend(Difference::lines(serious));
    findings
}

/// Finds what the controller would refuse.
fn check_settings(core: &Core, settings: &LinkSettings, findings: &mut Findings) {
    let invalid = settings.configs.iter().filter(|(name, value)| !is_topic_config(name, value));
    findings
        .errors
        .extend(invalid.map(|(name, value)| format!("{name}={value} is not a valid topic config")));
    let brokers = core.image().brokers().count();
    if settings.replication_factor.is_some_and(|it| usize::from(it.unsigned_abs()) > brokers) {
        findings.errors.insert("the replication factor exceeds the number of brokers".to_owned());
    }
    if settings.acls && core.config().authorizer().is_none() {
        findings.errors.insert("--acls needs an authorizer on this cluster".to_owned());
    }
}

async fn check_source(
    core: &Core,
    (name, settings): (&str, &LinkSettings),
    findings: &mut Findings,
) -> Result<(), Failure> {
    let selection = Selection::new(&settings.topics, &settings.groups, settings.schemas)?;
    let source = Arc::new(Source::new(name));
    source.reload(&core.shared).await?;
    findings.warnings.extend(source.warnings());
    let client = SourceClient::new(core, &source);
    let view = client.view_of(&client.bootstrap()).await?;
    let selected = Vec::from_iter(view.topics.keys().filter(|it| selection.has_topic(it)));
    (findings.cluster_id, findings.brokers, findings.topics) =
        (view.cluster_id.clone(), view.brokers.len(), selected.len());
    let mut link = mirror::MirrorLink::default();
    link.settings = settings.clone();
    let sides = Sides { core, link: (name, &link), selection: &selection, view: &view };
    check_groups(&client, &sides, findings).await?;
    if selected.is_empty() {
        findings
            .warnings
            .insert("no topic that the login may describe matches --topics".to_owned());
    }
    let (via, partitions) = (
        view.brokers.values().next().ok_or(Failure::Unreachable)?,
        view.partitions(|it| selection.has_topic(it)),
    );
    let (starts, failure) = client.offsets_at(&view, partitions.clone(), EARLIEST).await;
    let ends = failure.map_or(Ok(()), Err).and(client.marks(&view, partitions).await)?;
    let counts = ends
        .values()
        .zip(starts.values())
        .map(|(end, start)| end.offset.saturating_sub(start.offset));
    (findings.partitions, findings.records) = (ends.len(), counts.fold(0, i64::saturating_add));
    check_reads(&client, &view, &ends, findings).await?;
    findings
        .differences
        .extend(sides.predict(&facts::describe(&client, via, selected.iter().copied()).await?));
    let topics = selected.iter().map(ToString::to_string).collect();
    let resources = Resources { topics, groups: findings.groups.clone(), ..Resources::default() };
    check_acls(&client, (via, &sides), &resources, findings).await
}

async fn check_groups(
    client: &SourceClient,
    sides: &Sides<'_>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    if !sides.selection.has_groups() {
        return Ok(());
    }
    for (broker, list) in client.group_lists(sides.view.brokers.values()).await {
        let compare = async |(id, listed): (&String, &Listed)| {
            let is_selected = sides.selection.has_group(id);
            if *listed == Listed::Share {
                return Vec::from_iter(is_selected.then(|| Cause::ShareGroup.of_group(id)));
            }
            // A group may move to another coordinator meanwhile. A link's status has its offsets' errors.
            let offsets = client.group_offsets(&broker, id, false).await.unwrap_or_default();
            let topics = Topics::from_iter(offsets.into_keys().map(|(name, _)| name));
            let causes = comparison::of_group(is_selected, (&topics, &Topics::new()), |it| {
                sides.coverage(it)
            });
            causes.into_iter().map(|it| it.of_group(id)).collect()
        };
        let list = list?;
        findings.differences.extend(concurrent::map(&list, compare).await.into_iter().flatten());
        let selected = list
            .into_iter()
            .filter(|(id, listed)| *listed != Listed::Share && sides.selection.has_group(id));
        findings.groups.extend(selected.map(|(id, _)| id));
    }
    if findings.groups.is_empty() {
        findings
            .warnings
            .insert("no group that the login may describe matches --groups".to_owned());
    }
    Ok(())
}

/// Fetches at the end of each topic's first partition.
async fn check_reads(
    client: &SourceClient,
    view: &SourceView,
    ends: &Marks,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let mut by_leader = BTreeMap::<_, Vec<(Named, i32, Offset)>>::new();
    for (name, mark) in ends.iter().filter(|(name, _)| name.1 == 0) {
        by_leader.entry(view.leader(name)?.0).or_default().push((
            name.clone(),
            mark.epoch,
            Offset(mark.offset),
        ));
    }
    for (leader, wanted) in by_leader {
        let fetch = ForeignFetch::once(wanted, 1);
        for topic in client
            .call(leader, FOREIGN_FETCH_VERSION, |version| fetch.request(version))
            .await?
            .responses
        {
            let failed = topic.partitions.iter().filter(|it| it.error_code != 0);
            let subject = || Subject::Topic(topic.topic.as_str().into());
            findings.errors.extend(
                failed.map(|it| Failure::Source(it.error_code, "READ").of(subject()).to_string()),
            );
        }
    }
    Ok(())
}

async fn check_acls(
    client: &SourceClient,
    (via, sides): (&Address, &Sides<'_>),
    resources: &Resources,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let is_selected = sides.link.1.settings.acls;
    let theirs = match client.acls(via).await {
        Err(failure) if is_selected => return Err(failure.of(Subject::Acls)),
        acls => acls.unwrap_or_default(),
    };
    findings.principals = theirs.iter().map(|it| it.principal.clone()).collect();
    let plan =
        facts::compare_acls(&sides.core.image(), sides.link.0, (resources, is_selected), &theirs);
    findings
        .differences
        .extend(plan.differences.into_iter().filter(|it| it.cause.severity() != Severity::Pending));
    Ok(())
}
