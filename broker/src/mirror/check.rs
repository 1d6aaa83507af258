//! Tries what a link would do from this broker, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use controller::acl::WILDCARD_PRINCIPAL;
use controller::config_defs::is_topic_config;
use controller::mirror::{self, Cause, Difference, LinkSettings, Severity};
use kelda_client::mirror::Findings;
use protocol_compat::ids::Offset;
use protocol_compat::system_topics::SCHEMAS;

use super::halt::{Failure, Subject};
use super::rules::acls::Resources;
use super::rules::comparison;
use super::rules::homes::Topics;
use super::rules::marks::{Marks, Named};
use super::rules::selection::Selection;
use super::source::{Address, GroupKind, Interest, Listed, Source, SourceClient, SourceView};
use super::survey::facts::{self, Sides};
use super::{census, group_configs, schemas, shares};
use crate::core::Core;
use crate::net::peer::requests::{EARLIEST, FOREIGN_FETCH_VERSION, ForeignFetch};
use crate::runtime::concurrent;

const WITHOUT_SCHEMAS: &str = "A mirror copies the schemas that give its records their meaning. \
    --schemas=false gives them up, and --schemas leaves this to a later repair";

pub(crate) async fn run(core: &Rc<Core>, name: &str, settings: &LinkSettings) -> Findings {
    let mut findings = Findings::default();
    findings.errors.extend(mirror::name_error(name).map(str::to_owned));
    if findings.errors.is_empty() {
        check_settings(core, settings, &mut findings);
        let outcome = check_source(core, (name, settings), &mut findings).await;
        findings.errors.extend(outcome.err().map(|it| it.to_string()));
    }
    let serious = findings.differences.iter().filter(|it| it.cause.severity() >= Severity::Problem);
    let (mut refused, mut others) = (Vec::new(), Vec::new());
    for it in serious {
        let line = || Difference::lines([it]).concat();
        match it.cause {
            // Their texts name the options.
            Cause::LowerMinIsr { .. } | Cause::FailedGroupConfigs { .. } => refused.push(it),
            _ if settings.schemas_are_optional && concerns_schemas(it) => {
                findings.errors.insert(format!("{}. {WITHOUT_SCHEMAS}", line()));
            }
            _ => others.push(it),
        }
    }
    findings.errors.extend(Difference::lines(refused));
    findings.warnings.extend(Difference::lines(others));
    findings
}

fn concerns_schemas(difference: &Difference) -> bool {
    matches!(difference.cause, Cause::FailedSchemas { .. } | Cause::NoSubjects)
        || difference.topic.as_deref() == Some(SCHEMAS.name)
            && difference.cause.severity() == Severity::Loss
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
}

async fn check_source(
    core: &Core,
    (name, settings): (&str, &LinkSettings),
    findings: &mut Findings,
) -> Result<(), Failure> {
    let selection = Selection::new(&settings.topics, &settings.groups, settings.schemas)?;
    let source = Arc::new(Source::new(name));
    source.reload(&core.shared).await?;
    findings.warnings.extend(source.warnings(settings.schemas));
    selection.select_schemas(schemas::selects_topic(settings, &source));
    findings.differences.extend(schemas::predict(core, (name, settings), &source).await);
    let client = SourceClient::new(core, &source);
    let view = client.view_of(&client.bootstrap()).await?;
    let selected = Vec::from_iter(view.topics.keys().filter(|it| view.selects(&selection, it)));
    (findings.cluster_id, findings.brokers, findings.topics) =
        (view.cluster_id.clone(), view.brokers.len(), selected.len());
    let link = mirror::MirrorLink { settings: settings.clone(), ..mirror::MirrorLink::default() };
    let sides = Sides { core, link: (name, &link), selection: &selection, view: &view };
    check_groups(&client, &sides, findings).await?;
    if selected.is_empty() {
        findings
            .warnings
            .insert("no topic that the login may describe matches --topics".to_owned());
    }
    let (via, partitions) = (
        view.brokers.values().next().ok_or(Failure::Unreachable)?,
        view.partitions(|it| view.selects(&selection, it)),
    );
    let (starts, failure) = client.offsets_at(&view, partitions.clone(), EARLIEST).await;
    let ends = failure.map_or(Ok(()), Err).and(client.marks(&view, partitions).await)?;
    let counts = ends
        .values()
        .zip(starts.values())
        .map(|(end, start)| end.offset.saturating_sub(start.offset));
    (findings.partitions, findings.records) = (ends.len(), counts.fold(0, i64::saturating_add));
    check_reads(&client, &view, &ends, findings).await?;
    let described = facts::describe((core, settings), (&client, via), selected.iter().copied());
    findings.differences.extend(sides.predict(&described.await?));
    let topics = BTreeSet::from_iter(selected.iter().map(ToString::to_string));
    let (new_topics, groups) = (topics.clone(), findings.groups.clone());
    let new_groups = groups.clone();
    let resources = Resources { topics, groups, new_topics, new_groups, ..Resources::default() };
    check_acls((&source, &client), (via, &sides), &resources, findings).await;
    Ok(())
}

async fn check_groups(
    client: &SourceClient,
    sides: &Sides<'_>,
    findings: &mut Findings,
) -> Result<(), Failure> {
    if !sides.selection.has_groups() {
        return Ok(());
    }
    let (view, selection) = (sides.view, sides.selection);
    let interest =
        |id: &str| if selection.has_group(id) { Interest::Required } else { Interest::Optional };
    let list = census::list_selected(client, (view, selection), interest).await?;
    list.failure.clone().map_or(Ok(()), Err)?;
    let mut groups = BTreeMap::from_iter(selection.named_groups().map(|id| (id, None)));
    groups.extend(list.groups.iter().map(|(id, it)| (id, Some(it))));
    let settings = &sides.link.1.settings;
    let compare = async |(id, listed): (&&String, &Option<&(Address, Listed)>)| {
        let (is_selected, kind) = (selection.has_group(id), listed.map(|it| it.1.kind()));
        if kind == Some(GroupKind::Share) && !shares::are_copied(sides.core, settings) {
            return Ok((false, Vec::from_iter(is_selected.then_some(Cause::ShareGroup))));
        }
        let group = (id.as_str(), kind.unwrap_or_default());
        let offsets = match client.find_offsets((view, listed.map(|it| &it.0)), group).await {
            Ok((_, offsets)) => offsets,
            Err(it) if is_selected && group.1 == GroupKind::Share && it.is_lasting() => {
                return Err(it.of(Subject::Group(id.to_string())));
            }
            // A group may move to another coordinator meanwhile. A link's status has its offsets' errors.
            Err(_) => Default::default(),
        };
        let names = offsets.into_keys().map(|(name, _)| name);
        let topics = Topics::from_iter(names.filter(|it| view.topics.contains_key(it)));
        let causes =
            comparison::of_group(is_selected, (&topics, &Topics::new()), |it| sides.coverage(it));
        Ok((is_selected && (listed.is_some() || !topics.is_empty()), causes))
    };
    for (id, compared) in groups.keys().zip(concurrent::map(&groups, compare).await) {
        match compared {
            Ok((is_copied, causes)) => {
                findings.groups.extend(is_copied.then(|| id.to_string()));
                findings.differences.extend(causes.into_iter().map(|it| it.of_group(id)));
            }
            Err(failure) => {
                findings
                    .errors
                    .insert(format!("{failure}. --share-groups=false gives share groups up"));
            }
        }
    }
    if let Some(via) = group_configs::broker(settings, (view, &list)) {
        let groups = (selection, &findings.groups);
        let differences = group_configs::predict(sides.core, (client, via), groups).await?;
        findings.differences.extend(differences);
    }
    let has_unlisted = findings.groups.iter().any(|id| !list.groups.contains_key(id));
    findings.differences.extend(census::omissions((view, selection), &list, has_unlisted));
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
            let is_asked = view.topics.contains_key(topic.topic.as_str());
            let failed = topic.partitions.iter().find(|it| is_asked && it.error_code != 0);
            let subject = || Subject::Topic(topic.topic.as_str().into());
            let failure = failed.map(|it| Failure::Source(it.error_code, "READ").of(subject()));
            findings.errors.extend(failure.map(|it| match topic.topic.as_str() == SCHEMAS.name {
                true => format!("{it}. --schemas=false gives the schemas up"),
                false => it.to_string(),
            }));
        }
    }
    Ok(())
}

async fn check_acls(
    (source, client): (&Source, &SourceClient),
    (via, sides): (&Address, &Sides<'_>),
    resources: &Resources,
    findings: &mut Findings,
) {
    let (name, mut link) = (sides.link.0, sides.link.1.clone());
    let theirs = client.acls(via).await;
    findings.needs_acls =
        link.settings.awaits_authorizer() && !theirs.as_ref().is_err_and(Failure::lacks_authorizer);
    link.settings.acls |= findings.needs_acls;
    let obstacle = match &theirs {
        _ if link.settings.awaits_authorizer() => source.missing_login(&sides.core.shared),
        Err(failure) => Some(failure.clone().of(Subject::Acls).to_string()),
        Ok(_) if sides.core.config().authorizer().is_none() => {
            Some("this cluster has no authorizer".to_owned())
        }
        Ok(_) => None,
    };
    if let Some(obstacle) = obstacle.filter(|_| link.settings.follows_access()) {
        findings.errors.insert(format!(
            "the copy cannot be protected as its source is: {obstacle}. With --acls=false, only this cluster's own ACLs protect it"
        ));
        return;
    }
    let theirs = theirs.unwrap_or_default();
    let users = theirs.iter().map(|it| &it.principal).filter(|it| it.starts_with("User:"));
    findings.principals = users.filter(|it| *it != WILDCARD_PRINCIPAL).cloned().collect();
    let plan =
        facts::compare_acls((sides.core, client), (name, &link), (resources, sides.view), &theirs);
    findings
        .differences
        .extend(plan.differences.into_iter().filter(|it| it.cause.severity() != Severity::Pending));
}
