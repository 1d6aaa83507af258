//! Reads the CSV file of `kafka-consumer-groups --from-file`, also as a spreadsheet saves it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::path::Path;

use kelda_client::admin::Place;
use kelda_client::lines::read_text;

use crate::encoding::TEXT_MEBIBYTES_MAX;

/// The offsets of each group.
pub(super) type Plan = BTreeMap<String, BTreeMap<Place, i64>>;

/// Each row must belong to one of `groups`, and may omit it if it is the only one. Each group needs
/// a row, unless `groups` are all that exist.
pub(super) fn read(path: &Path, groups: &[String], is_all: bool) -> Result<Plan, Box<dyn Error>> {
    let is_only_group = groups.len() == 1;
    let text = read_text(File::open(path)?, TEXT_MEBIBYTES_MAX)?;
    // Only a group id can contain a delimiter, and it is never the last field.
    let delimiter = text.trim_ascii_end().iter().rfind(|byte| b",;\t".contains(byte));
    let rows = csv::ReaderBuilder::new()
        .delimiter(delimiter.copied().unwrap_or(b','))
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(&*text);
    let mut plan = Plan::new();
    for row in rows.into_records() {
        let row = row?;
        let line = row.position().map_or(0, csv::Position::line);
        let invalid = || {
            let group = if is_only_group { "" } else { "GROUP," };
            let found: Vec<_> = row.iter().collect();
            format!("line {line}: expected {group}TOPIC,PARTITION,OFFSET, found {found:?}")
        };
        // The CSV reader keeps quotes that follow a space.
        let mut fields: Vec<_> = row.iter().map(|field| field.trim_matches('"')).collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        let (id, topic, partition, offset) = match *fields {
            [] | ["sep="] => continue,
            [.., partition, offset] if is_header(partition, offset) => continue,
            [topic, partition, offset] if is_only_group => (&*groups[0], topic, partition, offset),
            [_, topic, partition, offset] => (&row[0], topic, partition, offset),
            _ => return Err(invalid().into()),
        };
        let place = (topic.to_owned(), partition.parse().map_err(|_| invalid())?);
        let offset = offset.parse().map_err(|_| invalid())?;
        if !groups.iter().any(|group| group == id) {
            let why = if is_all { "does not exist" } else { "is not selected" };
            return Err(format!(
                "line {line}: group {id} {why}; name it with --group, or remove its rows"
            )
            .into());
        }
        let earlier = plan.entry(id.to_owned()).or_default().insert(place, offset);
        if earlier.is_some_and(|earlier| earlier != offset) {
            return Err(format!(
                "line {line}: an earlier row has another offset for {topic}-{partition}"
            )
            .into());
        }
    }
    match groups.iter().find(|group| !plan.contains_key(*group)) {
        Some(group) if !is_all || plan.is_empty() => {
            Err(format!("no row has an offset for group {group}").into())
        }
        _ => Ok(plan),
    }
}

fn is_header(partition: &str, offset: &str) -> bool {
    partition.eq_ignore_ascii_case("partition") && offset.to_ascii_lowercase().contains("offset")
}
