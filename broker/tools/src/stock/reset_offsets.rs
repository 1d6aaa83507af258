//! `kafka-consumer-groups --reset-offsets`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::Args;
use kelda_client::CliError;
use kelda_client::admin::{Cluster, Committer, Place};
use protocol_compat::ErrorCode;
use protocol_compat::hashing::java_string_hash;

use super::columns::{Column, print};
use super::consumer_groups::{Named, Refusal, has_consumers, message};
use super::reset_plan::{self, Plan};
use super::{HASH_MAP_CAPACITY, failed, in_hash_order, log, partition_hash, told};
use crate::group::ago;
use crate::output::{payload, print_raw};
use crate::{say, time};
use kelda_client::admin::Way;

/// What Java throws at a partition that is not there.
const UNKNOWN: &str = "org.apache.kafka.common.errors.UnknownTopicOrPartitionException";
/// Texts that are longer stand in quotes in an export.
const PLAIN_SIZE_MAX: usize = 24;

// Where offsets are reset to, and what is done about it. Other actions take these, too, and have no use for them. No `///`: clap
// would take it for what the tool is about.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("way"))]
pub(super) struct Reset {
    /// Reset all topics for which the group has offsets.
    #[arg(long)]
    all_topics: bool,
    #[arg(long, group = "way")]
    to_earliest: bool,
    #[arg(long, group = "way")]
    to_latest: bool,
    #[arg(long, group = "way")]
    to_current: bool,
    #[arg(long, group = "way", allow_negative_numbers = true)]
    to_offset: Option<i64>,
    /// Shift the current offsets by this number, which may be negative.
    #[arg(long, group = "way", allow_negative_numbers = true)]
    shift_by: Option<i64>,
    /// Reset to a time, such as 2026-12-17T06:21:00.000.
    #[arg(long, group = "way")]
    to_datetime: Option<String>,
    /// Reset to this long ago, such as PT30M.
    #[arg(long, group = "way")]
    by_duration: Option<String>,
    /// CSV file of TOPIC,PARTITION,OFFSET rows. For several groups, each row starts with the group.
    #[arg(long, group = "way")]
    from_file: Option<PathBuf>,
    /// Show the change without applying it.
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Commit the new offsets.
    #[arg(long)]
    execute: bool,
    /// Print the offsets as CSV for --from-file.
    #[arg(long)]
    export: bool,
}

/// As Java's CSV writer has a text.
fn quoted(text: &str) -> String {
    let is_plain = text.len() <= PLAIN_SIZE_MAX && text.chars().all(|char| char > ',');
    if is_plain { text.to_owned() } else { format!("\"{}\"", text.replace('"', "\"\"")) }
}

fn none_missing<'a>(missing: impl Iterator<Item = &'a Place>) -> Result<(), Refusal> {
    let missing: Vec<_> = missing.map(|(topic, index)| format!("{topic}-{index}")).collect();
    if missing.is_empty() {
        return Ok(());
    }
    let why = format!("The partitions \"{}\" do not exist", missing.join(","));
    Err(Refusal::Told(UNKNOWN, why))
}

impl Reset {
    pub(super) fn run(
        &self,
        cluster: &mut Cluster,
        mut groups: Vec<String>,
        is_all: bool,
        topics: &[String],
    ) -> Result<(), Refusal> {
        if topics.is_empty() && !self.all_topics && self.from_file.is_none() {
            let what = "One of the reset scopes should be defined: --all-topics, --topic.";
            return Err(failed(what).into());
        }
        if !self.execute && !self.dry_run {
            errln!(
                "WARN: no offsets are changed without --execute. Pass --dry-run to suppress this warning."
            );
        }
        let way = self.way()?;
        let is_one = groups.len() == 1;
        let mut plan = match &self.from_file {
            Some(path) => reset_plan::read(path, &groups, is_all)
                .map_err(|error| failed(format!("{}: {error}", path.display())))?,
            None => Plan::new(),
        };
        groups.retain(|id| way.is_some() || plan.contains_key(id));
        let (mut planned, mut rows, mut is_refused) = (Vec::new(), Vec::new(), false);
        in_hash_order(&mut groups, HASH_MAP_CAPACITY, |group| java_string_hash(group));
        for id in groups {
            let group = cluster.describe(&id)?;
            // An empty streams group would accept the commit (KAFKA-20454).
            if group.as_ref().is_some_and(|group| group.kind == "streams") {
                say!("");
                say!(
                    "Error: '{id}' is a streams group: reset its offsets with `kelda group reset`."
                );
                is_refused = true;
                continue;
            }
            if let Some(group) = group.filter(|group| has_consumers(group) && group.is_live()) {
                say!("");
                say!(
                    "Error: Assignments can only be reset if the group '{id}' is inactive, but the current state is {}.",
                    group.state
                );
                is_refused = true;
                continue;
            }
            let offsets = match way {
                Some(way) => self.moved(cluster, &id, topics, way)?,
                None => within_logs(cluster, &plan.remove(&id).unwrap_or_default())?,
            };
            planned.push((id, offsets));
        }
        // A file is applied whole, or not at all.
        if is_refused && self.from_file.is_some() {
            return Err(CliError::Said.into());
        }
        for (id, offsets) in planned {
            if self.execute {
                let refusals = cluster.commit(&id, &Committer::default(), &offsets)?;
                if let Some(((topic, index), why)) = refusals.first() {
                    return Err(failed(format!("{topic}-{index}: {why}")).into());
                }
            }
            let mut offsets: Vec<_> = offsets.into_iter().collect();
            in_hash_order(&mut offsets, HASH_MAP_CAPACITY, |(place, _)| partition_hash(place));
            rows.extend(offsets.into_iter().map(|((topic, index), offset)| {
                vec![id.clone(), topic, index.to_string(), offset.to_string()]
            }));
        }
        if self.export {
            for row in rows {
                let cells = row.iter().skip(usize::from(is_one)).map(|cell| quoted(cell));
                // `--from-file` reads this back, so group ids stay exact in a file.
                print_raw(&payload(cells.collect::<Vec<_>>().join(",").as_bytes()));
            }
            return Ok(told(is_refused)?);
        }
        let columns = [
            Column::wide("GROUP", 15),
            Column::wide("TOPIC", 15),
            Column::wide("PARTITION", 10),
            Column::last("NEW-OFFSET"),
        ];
        say!("");
        print(&columns, &rows);
        Ok(told(is_refused)?)
    }

    /// Where a way leads a group.
    fn moved(
        &self,
        cluster: &mut Cluster,
        id: &str,
        topics: &[String],
        way: Way,
    ) -> Result<BTreeMap<Place, i64>, Refusal> {
        let committed = cluster.offsets(id)?;
        let places = if self.all_topics {
            committed.keys().cloned().collect()
        } else {
            let named = Named::find(cluster, topics)?;
            if !named.missing.is_empty() {
                return Err(Refusal::Told(
                    UNKNOWN,
                    message(ErrorCode::UnknownTopicOrPartition.code()),
                ));
            }
            let missing = named.places.iter().filter(|(_, is_there)| !**is_there);
            none_missing(missing.map(|(place, _)| place))?;
            named.places.into_keys().collect()
        };
        let moves = cluster.plan_moves(&places, &committed, way)?;
        for ((topic, index), step) in &moves {
            match way {
                Way::ShiftBy(_) if !step.is_found => {
                    return Err(failed(format!(
                        "Cannot shift offset for partition {topic}-{index} since there is no current committed offset"
                    ))
                    .into());
                }
                Way::Time(_) if !step.is_found => {
                    say!("");
                    say!(
                        "Warn: Partition {index} from topic {topic} is empty. Falling back to latest known offset."
                    );
                }
                Way::Offset(offset) if offset != step.to => {
                    log(&format!(
                        "WARN offset {offset} is out of range for {topic}-{index}; using {}",
                        step.to
                    ));
                }
                _ => {}
            }
        }
        Ok(moves.into_iter().map(|(place, step)| (place, step.to)).collect())
    }

    /// Nothing where a file says where to.
    fn way(&self) -> Result<Option<Way>, Refusal> {
        Ok(Some(if self.from_file.is_some() {
            return Ok(None);
        } else if let Some(text) = &self.by_duration {
            Way::Time(duration(text)?)
        } else if let Some(text) = &self.to_datetime {
            Way::Time(datetime(text)?)
        } else if let Some(offset) = self.to_offset {
            Way::Offset(offset)
        } else if let Some(records) = self.shift_by {
            Way::ShiftBy(records)
        } else if self.to_earliest {
            Way::Earliest
        } else if self.to_latest {
            Way::Latest
        } else if self.to_current {
            Way::Current
        } else {
            let what = "--reset-offsets takes one of --to-earliest, --to-latest, --to-current, --to-offset, --shift-by, --to-datetime, --by-duration and --from-file";
            return Err(failed(what).into());
        }))
    }
}

/// The offsets of a file. One whose record was deleted becomes the start of its log.
fn within_logs(
    cluster: &mut Cluster,
    offsets: &BTreeMap<Place, i64>,
) -> Result<BTreeMap<Place, i64>, Refusal> {
    let there = cluster.places(&offsets.keys().map(|(topic, _)| topic.clone()).collect())?;
    let places: BTreeSet<_> = offsets.keys().cloned().collect();
    none_missing(places.difference(&there))?;
    let moves = cluster.plan_moves(&places, offsets, Way::Current)?;
    for (place @ (topic, index), offset) in offsets {
        let range = format!("offset {offset} is out of range for {topic}-{index}");
        match moves.get(place).map(|step| step.to) {
            Some(end) if end < *offset => {
                return Err(failed(format!("{range}, which ends at {end}")).into());
            }
            Some(start) if start > *offset => log(&format!("WARN {range}; using {start}")),
            _ => {}
        }
    }
    Ok(moves.into_iter().map(|(place, step)| (place, step.to)).collect())
}

/// The time of so long ago: `PT1H`.
fn duration(text: &str) -> Result<i64, Refusal> {
    let duration = Some(text).filter(|text| text.starts_with(['P', 'p']));
    // Java reads a comma in the seconds as a decimal point, and accepts none in other units.
    let as_java_reads = |text: &str| match text.ends_with(['S', 's']) {
        true => text.replace(',', "."),
        false => text.to_owned(),
    };
    let duration = duration.and_then(|text| time::parse_duration(&as_java_reads(text)).ok());
    duration.map(ago).ok_or_else(|| {
        let why = "Text cannot be parsed to a Duration";
        Refusal::Told("java.time.format.DateTimeParseException", why.to_owned())
    })
}

/// `2026-12-18T16:00:00.000`, in which milliseconds have to be.
fn datetime(text: &str) -> Result<i64, Refusal> {
    let wrong = |why: String| {
        let why = format!("java.text.ParseException: {why}");
        Refusal::Told("java.lang.RuntimeException", why)
    };
    if !text.contains('T') {
        let why = "Error parsing timestamp. It does not contain a 'T' according to ISO8601 format";
        return Err(wrong(why.to_owned()));
    }
    let time = Some(text).filter(|text| text.contains('.'));
    let time = time.and_then(|text| time::parse(text).ok());
    time.ok_or_else(|| wrong(format!("Unparseable date: \"{text}\"")))
}

#[cfg(test)]
mod tests {
    use super::duration;

    #[test]
    fn a_comma_in_the_seconds_is_a_decimal_point_as_in_java() {
        assert!(duration("PT1,500S").is_ok() && duration("PT8,760H").is_err());
    }
}
