//! `kelda pod replace-stuck`. A StatefulSet's rollout waits for a pod that is not ready, even if
//! the new revision would repair that pod.

use std::collections::BTreeMap;
use std::ops::Range;

use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::connect::Failure;
use serde::Deserialize;

use super::api::{Api, Kind, Metadata, Name};
use crate::consent::Consent;
use crate::say;

const REVISION_LABEL: &str = "controller-revision-hash";

#[derive(Debug, Deserialize)]
struct StatefulSet {
    metadata: Metadata,
    spec: Spec,
    #[serde(default)]
    status: Status,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Spec {
    replicas: i32,
    #[serde(default)]
    selector: Selector,
    #[serde(default)]
    update_strategy: UpdateStrategy,
    #[serde(default)]
    ordinals: Ordinals,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Selector {
    match_labels: BTreeMap<String, String>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct UpdateStrategy {
    #[serde(rename = "type")]
    strategy_type: StrategyType,
    rolling_update: RollingUpdate,
}

#[derive(Debug, Default, PartialEq, Eq, Deserialize)]
enum StrategyType {
    #[default]
    RollingUpdate,
    /// OnDelete, or a strategy of a later Kubernetes release.
    #[serde(other)]
    Other,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct RollingUpdate {
    partition: i32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Ordinals {
    start: i32,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Status {
    observed_generation: i64,
    update_revision: String,
}

#[derive(Debug, Deserialize)]
struct Pod {
    metadata: Metadata,
    #[serde(default)]
    status: PodStatus,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct PodStatus {
    conditions: Vec<Condition>,
}

#[derive(Debug, Deserialize)]
struct Condition {
    #[serde(rename = "type")]
    condition_type: String,
    status: String,
}

impl Pod {
    fn is_ready(&self) -> bool {
        self.status.conditions.iter().any(|it| it.condition_type == "Ready" && it.status == "True")
    }
}

impl StatefulSet {
    /// Whether `status.updateRevision` is the revision of the newest spec.
    fn is_observed(&self) -> bool {
        self.status.observed_generation >= self.metadata.generation
            && !self.status.update_revision.is_empty()
    }

    /// The ordinals of the pods that the controller's rollout replaces.
    fn rolled_ordinals(&self) -> Range<i64> {
        let Spec { replicas, update_strategy, ordinals, .. } = &self.spec;
        if update_strategy.strategy_type != StrategyType::RollingUpdate {
            return 0..0;
        }
        let start = i64::from(ordinals.start);
        start + i64::from(update_strategy.rolling_update.partition)..start + i64::from(*replicas)
    }

    /// A pod that is only starting or catching up is not ready either. It may be deleted because
    /// the rollout would replace it anyway, so every other pod is left alone.
    fn is_stuck(&self, pod: &Pod) -> bool {
        let Metadata { name, labels, owner_references, deletion_timestamp, .. } = &pod.metadata;
        owner_references.iter().any(|owner| owner.uid == self.metadata.uid)
            && name.ordinal().is_some_and(|ordinal| self.rolled_ordinals().contains(&ordinal))
            && labels.get(REVISION_LABEL) != Some(&self.status.update_revision)
            && deletion_timestamp.is_none()
            && !pod.is_ready()
    }
}

/// `None` if the StatefulSet has no rolling update.
fn stuck_pods(api: &Api, name: &Name) -> Result<Option<Vec<Metadata>>, Failure> {
    let set: StatefulSet = api.get(Kind::StatefulSet, name)?;
    if set.rolled_ordinals().is_empty() {
        return Ok(None);
    }
    if !set.is_observed() {
        return Err(Failure::Passing(format!(
            "the controller has not yet observed generation {} of StatefulSet {name}",
            set.metadata.generation
        )));
    }
    let pods: Vec<Pod> = api.list(Kind::Pod, &set.spec.selector.match_labels)?;
    Ok(Some(pods.into_iter().filter(|pod| set.is_stuck(pod)).map(|pod| pod.metadata).collect()))
}

fn preview(name: &Name, pods: &[Metadata]) -> Preview {
    pods.iter().fold(Preview::new(&name.to_string()), |preview, pod| {
        let text = format!("This deletes pod {}, which is outdated and not ready.", pod.name);
        preview.depends_on(&pod.uid).say(Weight::Caution, text)
    })
}

pub(super) fn replace_stuck(api: &Api, name: &Name, consent: Consent) -> Result<(), CliError> {
    let mut confirmed = None;
    if consent == Consent::Ask {
        let plan = || Ok(api.persist(|| stuck_pods(api, name))?.unwrap_or_default());
        confirmed = Some(consent.confirm_plan(plan()?, plan, |pods| preview(name, pods))?);
    }
    let is_confirmed = |pod: &&Metadata| {
        confirmed.as_ref().is_none_or(|all| all.iter().any(|it| it.uid == pod.uid))
    };
    let (done, tense) = (consent.verb("Deleted", "Would delete"), consent.verb("was", "is"));
    let mut has_deleted = false;
    // Each attempt reads everything again, so a pod that has become ready meanwhile stays.
    api.persist(|| {
        let Some(pods) = stuck_pods(api, name)? else {
            say!("StatefulSet {name} has no rolling update, so no pod is deleted.");
            return Ok(());
        };
        for pod in pods.iter().filter(is_confirmed) {
            if api.delete(Kind::Pod, pod, consent.is_dry_run())? {
                say!("{done} pod {}, which {tense} outdated and not ready.", pod.name);
                has_deleted = true;
            }
        }
        if !has_deleted {
            say!("No pod of StatefulSet {name} is stuck.");
        }
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, from_value, json};

    use super::*;

    /// A StatefulSet and its stuck pod, with one field replaced.
    fn objects(pointer: &str, value: Value) -> (StatefulSet, Pod) {
        let mut both = json!({
            "set": {
                "metadata": {"name": "k", "uid": "set", "generation": 2},
                "spec": {
                    "replicas": 3,
                    "ordinals": {},
                    "updateStrategy": {"type": "RollingUpdate", "rollingUpdate": {"partition": 0}},
                },
                "status": {"observedGeneration": 2, "updateRevision": "new"},
            },
            "pod": {
                "metadata": {
                    "name": "k-1",
                    "labels": {REVISION_LABEL: "old"},
                    "ownerReferences": [{"uid": "set"}],
                    "deletionTimestamp": null,
                },
                "status": {"conditions": [
                    {"type": "PodScheduled", "status": "True"},
                    {"type": "Ready", "status": "False"},
                ]},
            },
        });
        *both.pointer_mut(pointer).unwrap() = value;
        (from_value(both["set"].take()).unwrap(), from_value(both["pod"].take()).unwrap())
    }

    #[test]
    fn only_a_pod_that_the_rollout_would_replace_is_stuck() {
        for (pointer, value, expected) in [
            ("/pod/status/conditions/1/status", json!("False"), true),
            ("/pod/status/conditions/1/status", json!("Unknown"), true),
            ("/pod/status/conditions/1/status", json!("True"), false),
            ("/pod/status", json!({"phase": "Pending"}), true),
            ("/pod/metadata/labels", json!({REVISION_LABEL: "new"}), false),
            ("/pod/metadata/labels", json!({}), true),
            ("/pod/metadata/deletionTimestamp", json!("2026-01-01T00:00:00Z"), false),
            ("/pod/metadata/ownerReferences", json!([{"uid": "a job"}]), false),
            ("/pod/metadata/ownerReferences", json!([]), false),
            ("/pod/metadata/name", json!("k-check"), false),
            ("/set/spec/replicas", json!(2), true),
            ("/set/spec/replicas", json!(1), false),
            ("/set/spec/ordinals", json!({"start": 2}), false),
            ("/set/spec/updateStrategy", json!({}), true),
            ("/set/spec/updateStrategy", json!({"type": "OnDelete"}), false),
            ("/set/spec/updateStrategy/rollingUpdate/partition", json!(1), true),
            ("/set/spec/updateStrategy/rollingUpdate/partition", json!(2), false),
        ] {
            let (set, pod) = objects(pointer, value.clone());
            assert_eq!(set.is_stuck(&pod), expected, "{pointer} = {value}");
        }
    }

    #[test]
    fn a_stale_status_is_not_used() {
        for (status, expected) in [
            (json!({"observedGeneration": 2, "updateRevision": "new"}), true),
            (json!({"observedGeneration": 1, "updateRevision": "old"}), false),
            (json!({"observedGeneration": 2}), false),
            (json!({"replicas": 0}), false),
        ] {
            assert_eq!(
                objects("/set/status", status.clone()).0.is_observed(),
                expected,
                "{status}"
            );
        }
    }
}
