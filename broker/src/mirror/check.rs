//! Tries what a link would do from this broker, and changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use controller::config_defs::is_topic_config;
use controller::mirror::{self, LinkSettings};
use futures_util::future::join_all;
use protocol_compat::ids::Offset;
use protocol_compat::system_topics::SCHEMAS;
use serde::Serialize;

use super::rules::marks::{Marks, Named};
use super::rules::selection::Selection;
use super::source::{Address, Source, SourceClient, SourceView, explain};
use crate::core::Core;
use crate::net::peer::requests::{EARLIEST, FOREIGN_FETCH_VERSION, ForeignFetch};

#[derive(Debug, Default, Serialize)]
pub(crate) struct Findings {
    cluster_id: Option<String>,
    brokers: usize,
    topics: usize,
    partitions: usize,
    /// The offsets between the log start and the high watermark.
    records: i64,
    groups: BTreeSet<String>,
    /// The principals of the source's ACLs. No client can read their credentials.
    principals: BTreeSet<String>,
    /// A link would not work.
    errors: BTreeSet<String>,
    warnings: BTreeSet<String>,
}

pub(crate) async fn run(core: &Rc<Core>, name: &str, settings: &LinkSettings) -> Findings {
    let mut findings = Findings::default();
    if let Err(error) = findings.check(core, name, settings).await {
        findings.errors.insert(error);
    }
    findings
}

impl Findings {
    async fn check(
        &mut self,
        core: &Core,
        name: &str,
        settings: &LinkSettings,
    ) -> Result<(), String> {
        mirror::name_error(name).map_or(Ok(()), Err)?;
        let selection = Selection::new(&settings.topics, &settings.groups, settings.schemas)?;
        self.check_settings(core, settings);
        let source = Arc::new(Source::new(name));
        source.reload(&core.shared).await?;
        self.warnings.extend(source.warnings());
        let client = SourceClient::new(core, &source);
        let mut view = client.view_of(&client.bootstrap()).await?;
        view.topics.retain(|name, _| selection.has_topic(name));
        (self.cluster_id, self.brokers, self.topics) =
            (view.cluster_id.clone(), view.brokers.len(), view.topics.len());
        for groups in join_all(view.brokers.values().map(|it| client.groups(it))).await {
            self.groups.extend(groups?.into_keys().filter(|id| selection.has_group(id)));
        }
        let via = view.brokers.values().next().ok_or("the source lists no broker")?;
        if view.topics.is_empty() {
            self.warnings
                .insert("no topic that the login may describe matches --topics".to_owned());
        }
        if settings.schemas && !view.topics.contains_key(SCHEMAS.name) {
            self.warnings.insert(format!(
                "the source has no topic {} that the login may describe",
                SCHEMAS.name
            ));
        }
        if selection.has_groups() && self.groups.is_empty() {
            self.warnings
                .insert("no group that the login may describe matches --groups".to_owned());
        }
        let image = core.image();
        for topic in view.topics.keys().filter_map(|it| image.topics().by_name(it)) {
            if mirror::topic(&image, topic.id()).is_none_or(|it| it.link != name) {
                self.warnings.insert(format!(
                    "topic {} exists here, and is copied only after a resync",
                    topic.name()
                ));
            }
        }
        let partitions = view.topics.iter().flat_map(|(name, it)| {
            (0..).zip(&it.partitions).map(|(index, _)| (Arc::clone(name), index))
        });
        let partitions = Vec::from_iter(partitions);
        let starts = client.offsets_at(&view, partitions.clone(), EARLIEST).await?;
        let ends = client.marks(&view, partitions).await?;
        self.partitions = ends.len();
        self.records = ends
            .values()
            .zip(starts.values())
            .map(|(end, start)| end.offset - start.offset)
            .fold(0, i64::saturating_add);
        self.check_reads(&client, &view, &ends).await?;
        self.check_configs(&client, via, &view).await?;
        match client.acls(via).await {
            Ok(resources) => {
                self.principals = resources
                    .iter()
                    .flat_map(|it| &it.acls)
                    .map(|it| it.principal.to_string())
                    .collect()
            }
            Err(problem) if settings.acls => {
                return Err(format!("the ACLs cannot be copied: {problem}"));
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Finds what the controller would refuse.
    fn check_settings(&mut self, core: &Core, settings: &LinkSettings) {
        let invalid = settings.configs.iter().filter(|(name, value)| !is_topic_config(name, value));
        self.errors.extend(
            invalid.map(|(name, value)| format!("{name}={value} is not a valid topic config")),
        );
        let brokers = core.image().brokers().count();
        if settings.replication_factor.is_some_and(|it| usize::from(it.unsigned_abs()) > brokers) {
            self.errors.insert("the replication factor exceeds the number of brokers".to_owned());
        }
        if settings.acls && core.config().authorizer().is_none() {
            self.errors.insert("--acls needs an authorizer on this cluster".to_owned());
        }
    }

    /// Fetches at the end of each topic's first partition.
    async fn check_reads(
        &mut self,
        client: &SourceClient,
        view: &SourceView,
        ends: &Marks,
    ) -> Result<(), String> {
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
                self.errors.extend(failed.map(|it| {
                    format!("topic {}: {}", topic.topic.as_str(), explain(it.error_code, "READ"))
                }));
            }
        }
        Ok(())
    }

    async fn check_configs(
        &mut self,
        client: &SourceClient,
        via: &Address,
        view: &SourceView,
    ) -> Result<(), String> {
        for names in Vec::from_iter(view.topics.keys()).chunks(200) {
            for (topic, configs) in client.configs(via, names).await? {
                match configs {
                    Ok(configs) => {
                        let invalid =
                            configs.iter().filter(|(name, value)| !is_topic_config(name, value));
                        self.warnings.extend(invalid.map(|(name, value)| format!("topic {topic}: {name}={value} is not valid here, so the default applies")));
                    }
                    Err(code) => {
                        let why = explain(code, "DESCRIBE_CONFIGS");
                        self.warnings.insert(format!(
                            "topic {topic} gets retention.ms=-1 and none of its configs: {why}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}
