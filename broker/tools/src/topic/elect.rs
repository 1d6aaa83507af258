//! `kelda topic elect-leader`: preferred and unclean leader elections.

use std::collections::BTreeSet;

use clap::Args;
use kelda_client::CliError;
use kelda_client::admin::preview::{Preview, Weight};
use kelda_client::admin::{Cluster, Place, examples, partition_name};
use kelda_client::client::refusal;
use protocol_compat::ErrorCode;

use super::selected;
use crate::consent::Plans;
use crate::say;

#[derive(Debug, Args)]
pub(super) struct ElectLeader {
    /// The topic.
    name: String,
    /// Only this partition. Repeatable.
    #[arg(long, short, value_delimiter = ',')]
    partition: Vec<i32>,
    /// Give offline partitions a leader from outside their ISR, which may lose committed records.
    #[arg(long)]
    unclean: bool,
    #[command(flatten)]
    mode: Plans,
}

impl ElectLeader {
    pub(super) fn run(self, cluster: &mut Cluster) -> Result<(), CliError> {
        let mut partitions = selected(cluster, &self.name, &self.partition)?;
        partitions.retain(|_, it| match self.unclean {
            true => it.leader.is_none(),
            false => it.leader.as_ref() != it.replicas.first(),
        });
        if partitions.is_empty() {
            let leader = if self.unclean { "a leader" } else { "its preferred leader" };
            say!("every selected partition has {leader}");
            return Ok(());
        }
        let consent = self.mode.consent();
        if consent.is_dry_run() {
            for (place, it) in &partitions {
                let leader = it.leader.map_or_else(|| "none".to_owned(), |id| id.to_string());
                let is_ready =
                    self.unclean || it.replicas.first().is_some_and(|id| it.isr.contains(id));
                let remark = if is_ready { "" } else { "  the preferred leader is not in the ISR" };
                say!(
                    "{}  leader {leader}  replicas {:?}{remark}",
                    partition_name(place),
                    it.replicas
                );
            }
            let risk = if self.unclean { ", which may lack committed records" } else { "" };
            say!("dry run: add --execute to elect the leaders{risk}");
            return Ok(());
        }
        let places = BTreeSet::from_iter(partitions.into_keys());
        if self.unclean {
            consent.obtain(|| self.preview_unclean(cluster, &places))?;
        }
        let mut result = Ok(());
        for (place, (code, reason)) in cluster.elect(self.unclean, Some(&places))? {
            let name = partition_name(&place);
            if code == 0 || code == ErrorCode::ElectionNotNeeded.code() {
                say!("elected a leader of {name}");
            } else {
                say!("{name}: {}", refusal(code, reason.as_deref()));
                result = Err(CliError::Failed("some elections failed".to_owned()));
            }
        }
        result
    }

    fn preview_unclean(
        &self,
        cluster: &mut Cluster,
        places: &BTreeSet<Place>,
    ) -> Result<Preview, CliError> {
        let mut partitions = selected(cluster, &self.name, &self.partition)?;
        partitions.retain(|place, it| places.contains(place) && it.leader.is_none());
        let text = format!(
            "A replica outside the ISR becomes the leader of {}. The committed records that it lacks are lost for good.",
            examples(partitions.keys().map(partition_name))
        );
        Ok(Preview::new(&self.name).depends_on(partitions).say(Weight::Loss, text))
    }
}
