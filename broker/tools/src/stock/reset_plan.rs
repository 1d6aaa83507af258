//! Reads the CSV file of `kafka-consumer-groups --from-file`, also as a spreadsheet saves it.

use std::collections::BTreeMap;
use std::error::Error;
use std::fs::File;
use std::path::Path;

use kelda_client::admin::Place;
use kelda_client::lines::read_text;

use crate::encoding::TEXT_MEBIBYTES_MAX;

/// The offsets of `group`. Rows may omit the group if it is the only one that is reset.
pub(super) fn read(
    path: &Path,
    group: &str,
    is_only_group: bool,
) -> Result<BTreeMap<Place, i64>, Box<dyn Error>> {
    let text = read_text(File::open(path)?, TEXT_MEBIBYTES_MAX)?;
    // Only a group id can contain a delimiter, and it is never the last field.
    let delimiter = text.trim_ascii_end().iter().rfind(|byte| b",;\t".contains(byte));
    let rows = csv::ReaderBuilder::new()
        .delimiter(delimiter.copied().unwrap_or(b','))
        .has_headers(false)
        .flexible(true)
        .trim(csv::Trim::All)
        .from_reader(&*text);
    let mut offsets = BTreeMap::new();
    for row in rows.into_records() {
        let row = row?;
        let invalid = || {
            let line = row.position().map_or(0, csv::Position::line);
            let group = if is_only_group { "" } else { "GROUP," };
            let found: Vec<_> = row.iter().collect();
            format!("line {line}: expected {group}TOPIC,PARTITION,OFFSET, found {found:?}")
        };
        // The CSV reader keeps quotes that follow a space.
        let mut fields: Vec<_> = row.iter().map(|field| field.trim_matches('"')).collect();
        while fields.pop_if(|field| field.is_empty()).is_some() {}
        let (id, topic, partition, offset) = match *fields {
            [] | ["sep="] => continue,
            [.., header, _] if header.eq_ignore_ascii_case("partition") => continue,
            [topic, partition, offset] if is_only_group => (group, topic, partition, offset),
            [_, topic, partition, offset] => (&row[0], topic, partition, offset),
            _ => return Err(invalid().into()),
        };
        let place = (topic.to_owned(), partition.parse().map_err(|_| invalid())?);
        let offset = offset.parse().map_err(|_| invalid())?;
        if id == group {
            offsets.insert(place, offset);
        }
    }
    Ok(offsets)
}
