//! Gathers both sides of the comparison of topics, for a link that exists or that is being checked.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use controller::MetadataImage;
use controller::acl::AccessControlEntry;
use controller::config_defs::validate_topic;
use controller::copies::{MinIsr, ReplicaCount};
use controller::mirror::{
    self, Cause, Difference, LinkSettings, MirrorLink, MirroredTopic, Phase, Severity,
};
use controller::stated::Files;
use kelda_config::topic::TopicConfig;
use protocol_compat::ids::TopicId;
use protocol_compat::system_topics::SCHEMAS;

use crate::core::Core;
use crate::mirror::halt::Failure;
use crate::mirror::rules::acls::{self, Guard, Plan, Policy, Resources};
use crate::mirror::rules::comparison::{
    self, Configs, Coverage, MIN_ISR, Owner, Shape, SourceConfigs,
};
use crate::mirror::rules::selection::Selection;
use crate::mirror::rules::services::Service;
use crate::mirror::schemas::are_needed;
use crate::mirror::source::{Address, SourceClient, SourceView};

pub(super) const TOPICS_PER_REQUEST: usize = 200;

pub(in crate::mirror) type Described = BTreeMap<Arc<str>, Result<SourceConfigs, Failure>>;

pub(in crate::mirror) async fn describe<'a>(
    (core, settings): (&Core, &LinkSettings),
    (client, via): (&SourceClient, &Address),
    names: impl Iterator<Item = &'a Arc<str>>,
) -> Result<Described, Failure> {
    let (mut all, allowance) = (Described::new(), client.allowance());
    for names in Vec::from_iter(names).chunks(TOPICS_PER_REQUEST) {
        let configs = match client.configs(via, names).await {
            Err(failure @ Failure::Unsupported(_)) => {
                all.extend(names.iter().map(|it| (Arc::clone(it), Err(failure.clone()))));
                continue;
            }
            configs => configs?,
        };
        let (image, (inherited, new_replicas)) = (core.image(), defaults(core, settings));
        for (name, mut configs) in configs {
            let replicas = image.topics().by_name(&name).map(|it| ReplicaCount::of_topic(it));
            let default =
                inherited.value(replicas.unwrap_or_else(|| ReplicaCount::settled(new_replicas)));
            if let Ok(configs) = &mut configs {
                configs.adopt(settings, &overrides(&image, &name), default);
            }
            allowance
                .take(configs.as_ref().map_or(0, SourceConfigs::size_bytes), "topic configs")?;
            all.insert(
                name.into(),
                configs.map_err(|code| Failure::Source(code, "DESCRIBE_CONFIGS")),
            );
        }
    }
    Ok(all)
}

/// The minimum ISR that a copy inherits, and the replication factor of a new one.
fn defaults(core: &Core, settings: &LinkSettings) -> (MinIsr, usize) {
    let (image, explicit) = (core.image(), core.config().settings.explicit());
    let replicas = settings.new_replication_factor(Files::new(&image, &explicit));
    // No topic has the empty name.
    let inherited = TopicConfig::effective(core.config(), image.configs(), "");
    (inherited.min_insync_replicas, usize::from(replicas.unsigned_abs()))
}

pub(super) fn overrides(image: &MetadataImage, topic: &str) -> Configs {
    let all = image.configs().of_topic(topic).into_iter().flatten();
    all.map(|(name, value)| (name.to_string(), value.to_string())).collect()
}

pub(in crate::mirror) fn may_return(phase: Phase) -> bool {
    matches!(phase, Phase::Promoted | Phase::PreparingReturn)
}

/// Whether a link's topic follows neither the source's partitions nor its configs.
pub(super) fn is_frozen(
    image: &MetadataImage,
    view: &SourceView,
    name: &str,
    (id, topic): (TopicId, &MirroredTopic),
) -> bool {
    !topic.phase.is_copying()
        || view.is_recreated(name, topic.source_id.as_deref())
        || mirror::notes(image, id).iter().any(|(_, note)| note.stopped.is_some())
}

pub(in crate::mirror) fn compare_acls(
    (core, client): (&Core, &SourceClient),
    (name, link): (&str, &MirrorLink),
    (resources, view): (&Resources, &SourceView),
    theirs: &[AccessControlEntry],
) -> Plan {
    let (image, is_selected) = (core.image(), link.settings.acls);
    let is_open = core.config().authorizer().is_some_and(|it| it.allow_everyone_if_no_acl_found);
    let invisible = view.service().filter(|_| is_selected).and_then(Service::invisible_grants);
    let guard = link.settings.is_guarded.then(|| Guard {
        super_users: core.config().authorizer().map(|it| it.super_users).unwrap_or_default(),
        hides_grants: invisible.is_some(),
    });
    let policy = Policy { is_selected, is_open, guard, allowance: client.allowance() };
    let copied = mirror::copied_acls(&image, name);
    let ours = image.acls().iter().map(|(id, it)| (it, copied.contains(&id)));
    let mut plan = acls::compare((resources, &policy), theirs, ours);
    plan.differences.extend(invisible.map(Cause::of_link));
    plan
}

pub(in crate::mirror) struct Sides<'a> {
    pub(in crate::mirror) core: &'a Core,
    pub(in crate::mirror) link: (&'a str, &'a MirrorLink),
    pub(in crate::mirror) selection: &'a Selection,
    pub(in crate::mirror) view: &'a SourceView,
}

impl Sides<'_> {
    fn owner<'a>(&self, image: &MetadataImage, topic: Option<&'a MirroredTopic>) -> Owner<'a> {
        match topic.filter(|it| !it.link.is_empty()) {
            None => Owner::Cluster,
            Some(it) if it.link == self.link.0 => Owner::Link(it.phase),
            Some(it) => {
                let source = mirror::link(image, &it.link).and_then(|it| it.settings.cluster_id);
                let has_same_source = source.is_some() && source == self.view.cluster_id;
                Owner::OtherLink { name: &it.link, has_same_source }
            }
        }
    }

    /// What a topic of the source is to the link.
    pub(in crate::mirror) fn coverage(&self, name: &str) -> Coverage {
        let image = self.core.image();
        let local = image.topics().by_name(name).map(|it| mirror::topic(&image, it.id()));
        match local {
            Some(Some(it)) if it.link == self.link.0 && it.phase.is_copying() => Coverage::Copied,
            Some(Some(_)) => Coverage::Elsewhere,
            None if self.view.selects(self.selection, name) && !self.link.1.is_closed => {
                Coverage::Copied
            }
            _ => Coverage::Uncopied,
        }
    }

    /// `refusals` has the controller's reasons against changes of topics.
    pub(in crate::mirror) fn compare(
        &self,
        described: &Described,
        refusals: &BTreeMap<Arc<str>, String>,
    ) -> Vec<Difference> {
        let (image, mut differences) = (self.core.image(), Vec::new());
        let own = mirror::topics_of(&image, self.link.0);
        let selected =
            self.view.topics.keys().filter(|name| self.view.selects(self.selection, name));
        for name in BTreeSet::from_iter(selected.chain(own.keys())) {
            let source = self.view.topics.get(name).map(|it| Shape {
                id: it.id.as_deref(),
                partitions: it.partitions.len(),
                replicas: it.replicas,
            });
            let local = image.topics().by_name(name).map(|it| (it, mirror::topic(&image, it.id())));
            let local = local.as_ref().map(|(topic, mirrored)| {
                let replicas =
                    topic.partitions().map(|(_, it)| it.replicas.len()).min().unwrap_or(0);
                let id = mirrored.as_ref().and_then(|it| it.source_id.as_deref());
                (
                    Shape { id, partitions: topic.partition_count(), replicas },
                    self.owner(&image, mirrored.as_ref()),
                )
            });
            let mut causes = comparison::of_topic(self.link, source, local);
            if let Some((id, topic)) = own.get(name).filter(|_| source.is_some()) {
                if is_frozen(&image, self.view, name, (*id, topic)) {
                    causes.retain(|it| it.severity() != Severity::Pending);
                    if let Some(Ok(theirs)) =
                        described.get(name).filter(|_| may_return(topic.phase))
                    {
                        let ours = self.promoted_configs(&image, name, (*id, topic));
                        causes.extend(comparison::of_promoted_configs(
                            &self.link.1.settings,
                            &theirs.copied,
                            &ours,
                        ));
                    }
                } else if let Some(theirs) = described.get(name) {
                    let replicas = image.topics().by_id(*id).map(|it| ReplicaCount::of_topic(it));
                    let min_isr = self.core.partitions.topic_by_id(*id).map(|it| {
                        it.config().min_insync_replicas.value(replicas.unwrap_or_default())
                    });
                    let ours = (&overrides(&image, name), min_isr.unwrap_or(usize::MAX));
                    let replicas = source.zip(local).map(|it| (it.0.replicas, it.1.0.replicas));
                    causes.extend(self.of_configs(theirs, ours, replicas.unwrap_or_default()));
                }
            }
            if let Some(reason) = refusals.get(name) {
                causes.retain(|it| it.severity() != Severity::Pending);
                causes.push(Cause::Refused { reason: reason.clone() });
            }
            differences.extend(causes.into_iter().map(|it| it.of_topic(name)));
        }
        let vendors = self.view.topics.iter().filter(|(name, it)| {
            self.selection.omits_vendor_topic(name, it.is_internal) && !own.contains_key(*name)
        });
        differences.extend(vendors.map(|(name, _)| Cause::VendorTopic.of_topic(name)));
        let needs_topic =
            self.selection.has_topic(SCHEMAS.name, false) && are_needed(self.link.1, &own);
        let (link, is_shown) = (self.link.1, self.view.topics.contains_key(SCHEMAS.name));
        differences.extend(match (link.settings.schemas, is_shown) {
            (true, false) if needs_topic && !own.contains_key(SCHEMAS.name) => {
                match link.settings.schemas_are_optional {
                    true => link.has_schema_ids.then(|| Cause::UnknownSchemas.of_link()),
                    false => Some(Cause::NoSchemas.of_topic(SCHEMAS.name)),
                }
            }
            (false, true) if self.coverage(SCHEMAS.name) == Coverage::Uncopied => {
                Some(Cause::UnselectedSchemas.of_topic(SCHEMAS.name))
            }
            _ => None,
        });
        differences
    }

    /// The overrides, and the effective retention unless a return has suspended it.
    fn promoted_configs(
        &self,
        image: &MetadataImage,
        name: &str,
        (id, topic): (TopicId, &MirroredTopic),
    ) -> Configs {
        let mut configs = overrides(image, name);
        if let Some(local) =
            self.core.partitions.topic_by_id(id).filter(|_| topic.phase == Phase::Promoted)
        {
            let ms = local.config().log.retention_ms.unwrap_or(-1);
            configs.entry("retention.ms".to_owned()).or_insert_with(|| ms.to_string());
            let bytes = local
                .config()
                .log
                .retention_bytes
                .map_or_else(|| "-1".to_owned(), |it| it.to_string());
            configs.entry("retention.bytes".to_owned()).or_insert(bytes);
        }
        configs
    }

    fn of_configs(
        &self,
        theirs: &Result<SourceConfigs, Failure>,
        ours: (&Configs, usize),
        replicas: (usize, usize),
    ) -> Vec<Cause> {
        let settings = &self.link.1.settings;
        match theirs {
            Ok(theirs) => {
                let mut causes = comparison::of_configs(settings, theirs, ours);
                causes.extend(comparison::of_min_isr(settings, theirs, replicas));
                causes
            }
            Err(failure) if !failure.is_lasting() => vec![Cause::StaleConfigs],
            Err(failure) => vec![Cause::UnreadableConfigs { reason: failure.to_string() }],
        }
    }

    /// As [`Self::compare`], as if the link had created the topics that do not exist here yet.
    pub(in crate::mirror) fn predict(&self, described: &Described) -> Vec<Difference> {
        let (image, settings) = (self.core.image(), &self.link.1.settings);
        let mut differences = self.compare(described, &BTreeMap::new());
        differences.retain(|it| it.cause.severity() != Severity::Pending);
        let explicit = self.core.config().settings.explicit();
        let (inherited, replicas) = defaults(self.core, settings);
        for (name, theirs) in
            described.iter().filter(|(name, _)| image.topics().by_name(name).is_none())
        {
            let Some(topic) = self.view.topics.get(name) else { continue };
            let ours = settings
                .new_configs(&theirs.as_ref().map(|it| it.copied.clone()).unwrap_or_default());
            let min_isr = ours.get(MIN_ISR).and_then(|it| it.parse().ok());
            let min_isr = MinIsr(min_isr.or(inherited.0)).value(ReplicaCount::settled(replicas));
            let shape = |replicas| Shape { id: None, partitions: topic.partitions.len(), replicas };
            let local = (shape(replicas), Owner::Link(Phase::Mirroring));
            let mut causes =
                comparison::of_topic(self.link, Some(shape(topic.replicas)), Some(local));
            causes.extend(self.of_configs(theirs, (&ours, min_isr), (topic.replicas, replicas)));
            causes.extend(
                validate_topic(&ours, &explicit)
                    .err()
                    .map(|it| Cause::Refused { reason: it.message }),
            );
            differences.extend(causes.into_iter().map(|it| it.of_topic(name)));
        }
        differences
    }
}
