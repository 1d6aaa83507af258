//! `kelda group reset`: the ways of Kafka's own tool. Nothing changes without `--execute`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use kelda_client::admin::{Cluster, Move, Place, SHARE, Way};
use kelda_client::error::CliError;
use serde_json::{Value, json};

use super::print::table;
use super::{described_group, is_live};
use crate::consent::{Consent, Plans};
use crate::{counted, say, time};

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("way").required(true))]
#[command(group = clap::ArgGroup::new("scope").required(true))]
pub(super) struct Reset {
    /// Group id.
    group: String,
    /// A topic, or some of its partitions as TOPIC:0,2. Repeatable.
    #[arg(long, short, group = "scope")]
    topic: Vec<String>,
    /// All topics that the group has committed offsets for.
    #[arg(long, group = "scope")]
    all_topics: bool,
    /// Reset to the log start offset.
    #[arg(long, group = "way")]
    to_earliest: bool,
    /// Reset to the end of the log.
    #[arg(long, group = "way")]
    to_latest: bool,
    /// Commit the current offsets again.
    #[arg(long, group = "way")]
    to_current: bool,
    /// Reset to this offset.
    #[arg(long, group = "way", value_name = "OFFSET")]
    to_offset: Option<i64>,
    /// Shift the current offsets by this number, which may be negative.
    #[arg(long, group = "way", value_name = "RECORDS", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to a time, such as 2026-12-17T06:21:00.000. UTC unless an offset like +01:00 follows.
    #[arg(long, group = "way", value_name = "TIME", value_parser = time::parse)]
    to_datetime: Option<i64>,
    /// Reset to this long ago, such as PT30M, P1DT2H or 90s.
    #[arg(long, group = "way", value_name = "DURATION", value_parser = time::parse_duration)]
    by_duration: Option<Duration>,
    #[command(flatten)]
    mode: Plans,
    /// Print a JSON object.
    #[arg(long)]
    json: bool,
}

/// The milliseconds since 1970 of so long ago.
pub(crate) fn ago(age: Duration) -> i64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    i64::try_from(now.saturating_sub(age).as_millis()).unwrap_or(i64::MAX)
}

impl Reset {
    pub(super) fn run(self, cluster: &mut Cluster) -> Result<(), CliError> {
        // A group that is not there yet may be given its first offsets.
        let group = cluster.describe(&self.group)?;
        let is_share = group.as_ref().is_some_and(|group| group.kind == SHARE);
        let recorded = cluster.recorded(&self.group, is_share)?;
        if self.all_topics && recorded.lacks_topics {
            return Err(CliError::Failed(
                "the group has offsets in topics that you may not describe; name the others with --topic"
                    .to_owned(),
            ));
        }
        let committed = recorded.positions();
        let is_relative = self.shift_by.is_some() || self.to_current;
        let needs_group = self.all_topics || (is_relative && committed.is_empty());
        let is_new = group.is_none();
        if is_new && needs_group {
            return Err(cluster.not_found(&self.group));
        }
        if let Some(group) = group.filter(|group| group.is_live()) {
            return Err(is_live(&group, "resetting offsets"));
        }
        let mut places = self.scope(cluster, &committed)?;
        // Any first commit could make the group skip or repeat records.
        places.retain(|place| !self.to_current || committed.contains_key(place));
        let moves = cluster.plan_moves(&places, &committed, self.way())?;
        let lost = moves.iter().find(|(_, step)| self.shift_by.is_some() && !step.is_found);
        if let Some(((topic, index), _)) = lost {
            return Err(CliError::Usage(format!(
                "{topic}-{index} has no committed offset to shift; use an option such as --to-earliest"
            )));
        }
        let is_outside = |(_, step): &(_, &Move)| self.to_offset.is_some_and(|it| it != step.to);
        if let Some(((topic, index), step)) = moves.iter().find(is_outside) {
            let (start, end) = (step.start, step.end);
            errln!(
                "warning: {topic}-{index} has the offsets {start} to {end}, so the nearest one applies"
            );
        }
        let offsets =
            BTreeMap::from_iter(moves.iter().map(|(place, step)| (place.clone(), step.to)));
        let (consent, preview) =
            (self.mode.consent(), || cluster.preview_reset(&self.group, is_share, &offsets));
        // A script must learn that it has misspelled the group.
        let acts =
            if is_new { consent.obtain_with_warnings(preview) } else { consent.obtain(preview) }?;
        // A question comes with its own table.
        if self.json || consent != Consent::Ask {
            self.print(&moves, acts);
        }
        if !acts {
            return Ok(());
        }
        let refused = cluster.set_positions(&self.group, is_share, &offsets)?;
        if let Some(((topic, index), why)) = refused.first() {
            let now = described_group(cluster, &self.group)?;
            if now.is_live() {
                return Err(is_live(&now, "resetting offsets"));
            }
            return Err(CliError::Failed(format!("{topic}-{index}: {why}")));
        }
        if !self.json {
            say!("committed {} of group {}", counted(offsets.len(), "offset"), self.group);
        }
        Ok(())
    }

    /// The partitions that are meant.
    fn scope(
        &self,
        cluster: &mut Cluster,
        committed: &BTreeMap<Place, i64>,
    ) -> Result<BTreeSet<Place>, CliError> {
        if self.all_topics {
            return Ok(committed.keys().cloned().collect());
        }
        let mut all = BTreeSet::new();
        for item in &self.topic {
            let (topic, indexes) = item.split_once(':').unwrap_or((item, ""));
            let wrong = |_| CliError::Usage(format!("--topic {item}: expected TOPIC or TOPIC:0,2"));
            let indexes = indexes.split(',').filter(|index| !index.is_empty());
            let indexes: BTreeSet<i32> =
                indexes.map(str::parse).collect::<Result<_, _>>().map_err(wrong)?;
            let places = cluster.places(&BTreeSet::from([topic.to_owned()]))?;
            if places.is_empty() {
                return Err(CliError::NotFound(format!(
                    "topic {topic} not found; see `kelda topic list`"
                )));
            }
            let missing = indexes.iter().find(|i| !places.contains(&(topic.to_owned(), **i)));
            if let Some(missing) = missing {
                let count = places.len();
                return Err(CliError::NotFound(format!(
                    "topic {topic} has no partition {missing}: it has {count}"
                )));
            }
            let own = places.into_iter();
            all.extend(own.filter(|(_, i)| indexes.is_empty() || indexes.contains(i)));
        }
        Ok(all)
    }

    fn way(&self) -> Way {
        match (
            self.to_offset,
            self.shift_by,
            self.to_datetime.or_else(|| self.by_duration.map(ago)),
        ) {
            (Some(offset), ..) => Way::Offset(offset),
            (_, Some(records), _) => Way::ShiftBy(records),
            (.., Some(time)) => Way::Time(time),
            _ if self.to_earliest => Way::Earliest,
            _ if self.to_latest => Way::Latest,
            _ => Way::Current,
        }
    }

    fn print(&self, moves: &BTreeMap<Place, Move>, acts: bool) {
        if self.json {
            let partitions = moves.iter().map(|((topic, partition), step)| {
                json!({"topic": topic, "partition": partition, "committed": step.from, "new": step.to})
            });
            let partitions = partitions.collect::<Value>();
            say!("{}", json!({"group": self.group, "executed": acts, "partitions": partitions}));
            return;
        }
        let rows = moves.iter().map(|((topic, partition), step)| {
            let from = step.from.map_or_else(|| "-".to_owned(), |from| from.to_string());
            vec![topic.clone(), partition.to_string(), from, step.to.to_string()]
        });
        table(&["TOPIC", "PARTITION", "COMMITTED", "NEW"], &rows.collect::<Vec<_>>());
        if !acts {
            say!("dry run: add --execute to commit the new offsets");
        }
    }
}
