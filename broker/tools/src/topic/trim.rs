//! `kelda topic trim`: deletes the oldest records of a topic.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use kelda_client::admin::topics::topic_ids;
use kelda_client::admin::{Cluster, Place, Way};
use kelda_client::{CliError, time};
use serde_json::{Value, json};

use super::selected;
use crate::consent::{Consent, Plans};
use crate::gaps::Gaps;
use crate::group::table;
use crate::{counted, say};

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("way").required(true))]
pub(super) struct Trim {
    /// The topic.
    name: String,
    /// Trim only this partition. Repeatable.
    #[arg(long, short, value_delimiter = ',')]
    partition: Vec<i32>,
    /// Delete the records before this offset.
    #[arg(long, group = "way", value_name = "OFFSET", value_parser = clap::value_parser!(i64).range(0..))]
    before_offset: Option<i64>,
    /// Delete up to the first record of this time or later: 2026-12-17T06:00 (UTC unless it has an
    /// offset), or an age such as 7d.
    #[arg(long, group = "way", value_name = "TIME", value_parser = time::parse_cutoff)]
    before: Option<i64>,
    /// Delete all records.
    #[arg(long, group = "way")]
    all: bool,
    #[command(flatten)]
    mode: Plans,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

impl Trim {
    pub(super) fn run(self, cluster: &mut Cluster) -> Result<(), CliError> {
        let places = selected(cluster, &self.name, &self.partition)?.into_keys().collect();
        let id = topic_ids(cluster.bootstrap()?, [&*self.name])?;
        let way = self.before_offset.map(Way::Offset).or_else(|| self.before.map(Way::Time));
        let moves = cluster.plan_trim(&places, way.unwrap_or(Way::Latest))?;
        // After a trim that timed out, the leader's start offset has moved, but may not be replicated.
        let moved = moves.iter().filter(|(_, it)| it.to > 0);
        let offsets: BTreeMap<_, _> = moved.map(|(place, it)| (place.clone(), it.to)).collect();
        let deleted: i64 = moves.values().map(|it| it.to - it.start).sum();
        let consent = self.mode.consent();
        // A question comes with its own table.
        if !self.json && consent != Consent::Ask {
            let rows = moves.iter().map(|((_, index), it)| {
                let numbers = [i64::from(*index), it.start, it.to, it.end, it.to - it.start];
                numbers.map(|it| it.to_string()).into()
            });
            table(&["PARTITION", "START", "NEW START", "END", "DELETED"], &Vec::from_iter(rows));
        }
        let acts = consent.obtain_with_warnings(|| cluster.preview_trim(&self.name, &offsets))?;
        let gaps = Gaps::default();
        if acts {
            if topic_ids(cluster.bootstrap()?, [&*self.name])? != id {
                let text = format!("topic {} was recreated; nothing was deleted", self.name);
                return Err(CliError::Failed(text));
            }
            gaps.report_of_broker(cluster.trim(&offsets)?);
            if self.all {
                warn_of_rest(cluster, &places);
            }
        }
        if self.json {
            let partitions = moves.iter().map(|((_, index), it)| {
                json!({"partition": index, "start": it.start, "new_start": it.to, "end": it.end})
            });
            let partitions = partitions.collect::<Value>();
            say!("{}", json!({"topic": self.name, "executed": acts, "partitions": partitions}));
        } else if acts {
            say!("deleted {} of topic {}", counted(deleted, "record"), self.name);
        } else {
            say!("dry run: add --execute to delete {}", counted(deleted, "record"));
        }
        gaps.check()
    }
}

/// A trim ends at the high watermark. On full disks, that rises once the followers have space again.
fn warn_of_rest(cluster: &mut Cluster, places: &BTreeSet<Place>) {
    let rest = cluster.plan_moves(places, &BTreeMap::new(), Way::Latest).unwrap_or_default();
    if let count @ 1.. = rest.values().map(|it| it.end - it.start).sum::<i64>() {
        errln!(
            "warning: the topic has {} committed after the preview, whose segments stay on the disk",
            counted(count, "record")
        );
    }
}
