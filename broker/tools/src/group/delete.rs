//! `kelda group delete`: whole groups, or their offsets in some topics.

use std::collections::BTreeSet;

use clap::Args;
use kelda_client::CliError;
use kelda_client::admin::preview::Preview;
use kelda_client::admin::{Cluster, SHARE, failed};
use kelda_client::client::name_of;
use protocol_compat::ErrorCode;

use super::{described_group, is_live};
use crate::consent::Acts;
use crate::{counted, say};

#[derive(Debug, Args)]
pub(super) struct Delete {
    /// Group ids.
    #[arg(required = true)]
    groups: Vec<String>,
    /// Delete only the offsets of this topic, to which no member may subscribe. Repeatable.
    #[arg(long, short)]
    topic: Vec<String>,
    #[command(flatten)]
    mode: Acts,
}

impl Delete {
    pub(super) fn run(mut self, cluster: &mut Cluster) -> Result<(), CliError> {
        let mut seen = BTreeSet::new();
        self.groups.retain(|id| seen.insert(id.clone()));
        let acts = self.mode.consent().obtain(|| self.preview(cluster))?;
        for id in &self.groups {
            match (acts, self.topic.is_empty()) {
                (true, true) => delete_group(cluster, id)?,
                (true, false) => delete_offsets(cluster, id, &self.topic)?,
                (false, true) => say!("would delete group {id}"),
                (false, false) => {
                    say!("would delete the offsets of {} from group {id}", self.topic.join(", "))
                }
            }
        }
        Ok(())
    }

    fn preview(&self, cluster: &mut Cluster) -> Result<Preview, CliError> {
        let topics = BTreeSet::from_iter(self.topic.iter().map(String::as_str));
        let ids = self.groups.iter().map(String::as_str).collect();
        let mut batched = cluster.preview_empty_groups(&ids, &topics);
        self.groups.iter().try_fold(Preview::new(""), |all, id| {
            if let Some(preview) = batched.remove(id) {
                return Ok(all.and(preview));
            }
            let group = described_group(cluster, id)?;
            let mut assigned = group.members.iter().flat_map(|it| &it.partitions);
            if let Some((topic, _)) = assigned.find(|(topic, _)| topics.contains(topic.as_str())) {
                return Err(CliError::Failed(is_subscribed(id, topic)));
            }
            let is_share = group.kind == SHARE;
            Ok(all.and(match topics.is_empty() {
                true if group.is_live() => return Err(is_live(&group, "deleting the group")),
                true => cluster.preview_group_deletion(id, is_share)?,
                false => cluster.preview_offset_deletion(id, is_share, &topics)?,
            }))
        })
    }
}

fn is_subscribed(id: &str, topic: &str) -> String {
    format!("group {id} is subscribed to topic {topic}: stop its members first")
}

fn delete_group(cluster: &mut Cluster, id: &str) -> Result<(), CliError> {
    let code = cluster.delete(id)?;
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => say!("deleted group {id}"),
        Some(ErrorCode::GroupIdNotFound) => return Err(cluster.not_found(id)),
        Some(ErrorCode::NonEmptyGroup) => {
            return Err(is_live(&described_group(cluster, id)?, "deleting the group"));
        }
        _ => return Err(failed(id, code, None)),
    }
    Ok(())
}

fn delete_offsets(cluster: &mut Cluster, id: &str, topics: &[String]) -> Result<(), CliError> {
    if described_group(cluster, id)?.kind == SHARE {
        let deleted = |topic: &str| say!("deleted the offsets of {topic} from group {id}");
        return cluster.forget_share(id, topics, deleted);
    }
    let committed = cluster.offsets(id)?.into_keys();
    let own = committed.filter(|(topic, _)| topics.contains(topic));
    let (code, codes) = cluster.forget(id, own)?;
    match ErrorCode::from_code(code) {
        Some(ErrorCode::None) => {}
        Some(ErrorCode::GroupIdNotFound) => return Err(cluster.not_found(id)),
        _ => return Err(failed(id, code, None)),
    }
    for topic in topics {
        let own = codes.iter().filter(|((name, _), _)| name == topic);
        let text = match own.clone().map(|(_, code)| *code).find(|code| *code != 0) {
            None => {
                say!("deleted {} of {topic} from group {id}", counted(own.count(), "offset"));
                continue;
            }
            Some(code) if code == ErrorCode::GroupSubscribedToTopic.code() => {
                is_subscribed(id, topic)
            }
            Some(code) => format!("topic {topic} of group {id}: {}", name_of(code)),
        };
        return Err(CliError::Failed(text));
    }
    Ok(())
}
