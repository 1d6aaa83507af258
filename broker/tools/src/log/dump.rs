//! Prints segments, indexes and producer snapshots in the format of Kafka's `kafka-dump-log`.

use std::error::Error;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use clap::{Args, Parser};
use controller::records::MetadataRecord;
use kelda_client::error::CliError;
use kelda_client::lines::read_file;
use kelda_coordinator::group;
use kelda_coordinator::share::records::ShareRecord;
use protocol_compat::batch::{BATCH_OVERHEAD_BYTES, BatchHeader, Record, TimestampType, records};
use protocol_compat::compression::Codec;
use storage::format::{marker, offset_index, producer_snapshot, time_index, txn_index};

use crate::gaps::Gaps;
use crate::output::{exit_at_closed_pipe, payload, print_raw};
use crate::say;

/// The largest batch that is read, and the most that it may decompress to.
const BATCH_BYTES_MAX: usize = 1 << 30;
/// The largest index or snapshot that is read. An index has 10 MiB by default.
const INDEX_MEBIBYTES_MAX: u32 = 256;

type Dumped<T = ()> = Result<T, Box<dyn Error>>;

#[derive(Debug, Parser)]
#[command(
    name = "kafka-dump-log",
    version,
    about = "Print segments, indexes and producer snapshots"
)]
pub(crate) struct DumpLog {
    /// The files to dump, separated by commas.
    #[arg(long, required = true, value_delimiter = ',')]
    files: Vec<PathBuf>,
    /// Accepted for compatibility: batches of any size are read.
    #[arg(long = "max-message-size", value_name = "BYTES")]
    _max_message_size: Option<u64>,
    #[command(flatten)]
    options: DumpOptions,
}

impl DumpLog {
    pub(crate) fn run(self) -> Result<(), CliError> {
        exit_at_closed_pipe();
        let gaps = Gaps::default();
        self.files.iter().try_for_each(|file| self.options.dump(file, &gaps))?;
        gaps.check()
    }
}

#[derive(Debug, Args)]
pub(super) struct DumpOptions {
    /// Print each record with its key and value.
    #[arg(long)]
    print_data_log: bool,
    /// Print each record without its key and value.
    #[arg(long)]
    deep_iteration: bool,
    /// Omit the offset, timestamp, sizes and header keys of each record.
    #[arg(long)]
    skip_record_metadata: bool,
    /// Read at most this many bytes of each segment.
    #[arg(long)]
    max_bytes: Option<u64>,
    /// Compare an index with its segment without printing its entries.
    #[arg(long)]
    verify_index_only: bool,
    /// Check only the size and the order of an index.
    #[arg(long)]
    index_sanity_check: bool,
    /// Decode the records of __cluster_metadata.
    #[arg(long, group = "decoder")]
    cluster_metadata_decoder: bool,
    /// Decode the records of __consumer_offsets.
    #[arg(long, group = "decoder")]
    offsets_decoder: bool,
    /// Decode the records of __share_group_state.
    #[arg(long, group = "decoder")]
    share_group_state_decoder: bool,
}

/// Whether [`DumpOptions::dump`] prints this file. Like Kafka's tool, it ignores all others.
pub(super) fn is_supported(path: &Path) -> bool {
    let known = ["log", "checkpoint", "index", "timeindex", "txnindex", "snapshot"];
    path.extension().is_some_and(|extension| known.iter().any(|it| extension == *it))
}

impl DumpOptions {
    pub(super) fn dump(&self, path: &Path, gaps: &Gaps) -> Result<(), CliError> {
        say!("Dumping {}", path.display());
        let dumped = match path.extension().and_then(|extension| extension.to_str()) {
            Some("log" | "checkpoint") => self.segment(path, gaps),
            Some("index") => self.offset_index(path),
            Some("timeindex") => self.time_index(path),
            Some("txnindex") => transaction_index(path),
            Some("snapshot") => producers(path),
            _ => {
                gaps.report(&format!("Ignoring unknown file {}", path.display()));
                Ok(())
            }
        };
        dumped.map_err(|error| CliError::Failed(format!("{}: {error}", path.display())))
    }

    fn prints_data(&self) -> bool {
        self.print_data_log
            || self.cluster_metadata_decoder
            || self.offsets_decoder
            || self.share_group_state_decoder
    }

    fn segment(&self, path: &Path, gaps: &Gaps) -> Dumped {
        let file = File::open(path)?;
        let stem = path.file_stem().unwrap_or_default().to_string_lossy();
        match stem.split('-').map(str::parse::<i64>).collect::<Vec<_>>()[..] {
            [Ok(base)] => say!("Log starting offset: {base}"),
            [Ok(end), Ok(epoch)] => say!("Snapshot end offset: {end}, epoch: {epoch}"),
            _ => {}
        }
        let size = file.metadata()?.len().min(self.max_bytes.unwrap_or(u64::MAX));
        let (mut position, mut is_whole) = (0, true);
        while let Some(header) = header_at(&file, position, size)? {
            let mut bytes = vec![0; header.batch_size()];
            file.read_exact_at(&mut bytes, position)?;
            say!("{}", batch_line(&header, position, header.crc_matches(&bytes)));
            if self.deep_iteration || self.prints_data() {
                is_whole &= self.records(&header, &bytes.into()).unwrap_or_else(|error| {
                    say!("| the records cannot be read: {error}");
                    false
                });
            }
            position += header.batch_size() as u64;
        }
        if position < size && self.max_bytes.is_none() {
            let name = path.file_name().unwrap_or_default().display();
            say!("Found {} invalid bytes at the end of {name}", size - position);
            is_whole &= has_only_zeros(&file, position)?;
        }
        if !is_whole {
            gaps.report(&format!("a part of {} cannot be read", path.display()));
        }
        Ok(())
    }

    /// Returns whether the decoder could read each record.
    fn records(&self, header: &BatchHeader, batch: &Bytes) -> Dumped<bool> {
        let mut is_whole = true;
        for record in records(batch, BATCH_BYTES_MAX)? {
            let (record, mut line) = (record?, String::new());
            if !self.skip_record_metadata {
                line += &record_metadata(header, batch, &record);
            }
            if self.prints_data() && !header.attributes.is_control() {
                let contents = self.contents(&record);
                is_whole &= contents.is_ok();
                line += &contents.unwrap_or_else(|error| format!(" error: {error}"));
            }
            print_raw(&payload(format!("|{line}").as_bytes()));
        }
        Ok(is_whole)
    }

    fn contents(&self, record: &Record) -> Dumped<String> {
        let (key, value) = (record.key.as_deref(), record.value.as_deref());
        Ok(if self.cluster_metadata_decoder {
            format!(" payload: {:?}", MetadataRecord::decode(value.unwrap_or_default())?)
        } else if self.offsets_decoder {
            format!(" payload: {:?}", group::records::read(key.unwrap_or_default(), value)?)
        } else if self.share_group_state_decoder {
            let record = ShareRecord::read(key.unwrap_or_default(), value)?;
            format!(" payload: {:?}", record.ok_or("unknown record type")?)
        } else {
            let field = |(name, bytes): (&str, Option<&[u8]>)| {
                Some(format!(" {name}: {}", String::from_utf8_lossy(bytes?)))
            };
            [("key", key), ("payload", value)].into_iter().filter_map(field).collect()
        })
    }

    /// Checks that only zeros follow the valid entries. Returns whether to go on to the entries.
    fn check_index(&self, path: &Path, bytes: &[u8], valid: usize) -> Dumped<bool> {
        if bytes.iter().skip(valid).any(|byte| *byte != 0) {
            return Err(
                format!("the entry at position {valid} is incomplete or out of order").into()
            );
        }
        if valid == 0 {
            say!("{} is empty.", path.display());
        } else if self.index_sanity_check {
            say!("{} passed sanity check.", path.display());
        }
        Ok(valid > 0 && !self.index_sanity_check)
    }

    fn offset_index(&self, path: &Path) -> Dumped {
        let bytes = read_file(path, INDEX_MEBIBYTES_MAX)?;
        let entries = offset_index::parse_rising(&bytes);
        if !self.check_index(path, &bytes, entries.len() * offset_index::ENTRY_BYTES)? {
            return Ok(());
        }
        let (base, log, size) = segment_of(path)?;
        for entry in entries {
            let offset = base.saturating_add(entry.relative_offset.into());
            if !self.verify_index_only {
                say!("offset: {offset} position: {}", entry.position);
            }
            batch_holding(&log, &mut entry.position.into(), size, offset)?;
        }
        Ok(())
    }

    fn time_index(&self, path: &Path) -> Dumped {
        let bytes = read_file(path, INDEX_MEBIBYTES_MAX)?;
        let entries = time_index::parse_rising(&bytes);
        if !self.check_index(path, &bytes, entries.len() * time_index::ENTRY_BYTES)? {
            return Ok(());
        }
        let ((base, log, size), mut position) = (segment_of(path)?, 0);
        for entry in entries {
            let offset = base.saturating_add(entry.relative_offset.into());
            if !self.verify_index_only {
                say!("timestamp: {} offset: {offset}", entry.timestamp);
            }
            let found = batch_holding(&log, &mut position, size, offset)?.max_timestamp;
            if found != entry.timestamp {
                return Err(format!("the segment has timestamp {found} at offset {offset}").into());
            }
        }
        Ok(())
    }
}

/// The base offset, file and size of the segment that an index belongs to.
fn segment_of(index: &Path) -> Dumped<(i64, File, u64)> {
    let base = index.file_stem().and_then(|stem| stem.to_str()?.parse().ok());
    let log = File::open(index.with_extension("log"))
        .map_err(|error| format!("cannot open its segment: {error}"))?;
    let size = log.metadata()?.len();
    Ok((base.ok_or("the file name is not an offset")?, log, size))
}

/// Whether the rest of the file is preallocated space.
fn has_only_zeros(file: &File, mut position: u64) -> Dumped<bool> {
    let mut bytes = vec![0; 1 << 20];
    loop {
        match file.read_at(&mut bytes, position)? {
            0 => return Ok(true),
            count if bytes[..count].iter().any(|byte| *byte != 0) => return Ok(false),
            count => position += count as u64,
        }
    }
}

/// `None` if no complete batch starts at `position`.
fn header_at(file: &File, position: u64, size: u64) -> Dumped<Option<BatchHeader>> {
    let left = usize::try_from(size.saturating_sub(position)).unwrap_or(usize::MAX);
    let mut bytes = [0; BATCH_OVERHEAD_BYTES];
    if left < bytes.len() {
        return Ok(None);
    }
    file.read_exact_at(&mut bytes, position)?;
    Ok(BatchHeader::parse(&bytes).ok().filter(|it| it.batch_size() <= left.min(BATCH_BYTES_MAX)))
}

/// Advances `position` to the batch that holds `offset`.
fn batch_holding(file: &File, position: &mut u64, size: u64, offset: i64) -> Dumped<BatchHeader> {
    while let Some(header) =
        header_at(file, *position, size)?.filter(|it| it.base_offset.0 <= offset)
    {
        if header.last_offset().0 >= offset {
            return Ok(header);
        }
        *position += header.batch_size() as u64;
    }
    Err(format!("the entry for offset {offset} does not match the segment").into())
}

/// As Java prints an `OptionalLong`.
fn optional(value: Option<i64>) -> String {
    value.map_or_else(|| "OptionalLong.empty".to_owned(), |value| format!("OptionalLong[{value}]"))
}

fn batch_line(header: &BatchHeader, position: u64, is_valid: bool) -> String {
    let BatchHeader {
        base_offset,
        records_count,
        base_sequence,
        producer_id,
        producer_epoch,
        partition_leader_epoch,
        attributes,
        max_timestamp,
        crc,
        ..
    } = *header;
    format!(
        "baseOffset: {base_offset} lastOffset: {} count: {records_count} \
         baseSequence: {base_sequence} lastSequence: {} producerId: {producer_id} \
         producerEpoch: {producer_epoch} partitionLeaderEpoch: {partition_leader_epoch} \
         isTransactional: {} isControl: {} deleteHorizonMs: {} position: {position} \
         {:?}: {max_timestamp} size: {} magic: 2 compresscodec: {} crc: {crc} isvalid: {is_valid}",
        header.last_offset(),
        header.last_sequence().unwrap_or(-1),
        attributes.is_transactional(),
        attributes.is_control(),
        optional(header.delete_horizon().map(|horizon| horizon.0)),
        attributes.timestamp_type(),
        header.batch_size(),
        attributes.codec().map_or("unknown", Codec::name),
    )
}

fn record_metadata(header: &BatchHeader, batch: &[u8], record: &Record) -> String {
    let size = |bytes: Option<&[u8]>| bytes.map_or(-1, |bytes| bytes.len().cast_signed());
    let keys: Vec<_> = record.headers.iter().map(|it| String::from_utf8_lossy(&it.key)).collect();
    let kind = header.attributes.timestamp_type();
    let timestamp =
        if kind == TimestampType::CreateTime { record.timestamp } else { header.max_timestamp };
    let line = format!(
        " offset: {} {kind:?}: {timestamp} keySize: {} valueSize: {} sequence: {} headerKeys: [{}]",
        record.offset,
        size(record.key.as_deref()),
        size(record.value.as_deref()),
        record.sequence.unwrap_or(-1),
        keys.join(","),
    );
    if !header.attributes.is_control() {
        return line;
    }
    match (marker::parse(header, batch), record.key.as_deref()) {
        (Ok(Some(marker)), _) => {
            let outcome = if marker.aborted { "ABORT" } else { "COMMIT" };
            format!("{line} endTxnMarker: {outcome} coordinatorEpoch: {}", marker.coordinator_epoch)
        }
        (_, Some([_, _, high, low, ..])) => {
            format!("{line} controlType: {}", i16::from_be_bytes([*high, *low]))
        }
        _ => line,
    }
}

fn transaction_index(path: &Path) -> Dumped {
    for entry in txn_index::parse(&read_file(path, INDEX_MEBIBYTES_MAX)?)? {
        say!(
            "version: 0 producerId: {} firstOffset: {} lastOffset: {} lastStableOffset: {}",
            entry.producer_id,
            entry.first_offset,
            entry.last_offset,
            entry.last_stable_offset
        );
    }
    Ok(())
}

fn producers(path: &Path) -> Dumped {
    for entry in producer_snapshot::parse(&read_file(path, INDEX_MEBIBYTES_MAX)?)? {
        let mut line = format!(
            "producerId: {} producerEpoch: {} coordinatorEpoch: {} currentTxnFirstOffset: {} lastTimestamp: {} ",
            entry.producer_id,
            entry.epoch,
            entry.coordinator_epoch,
            optional(Some(entry.txn_first_offset.0).filter(|offset| *offset >= 0)),
            entry.timestamp
        );
        if entry.last_offset.0 >= 0 {
            let first = entry.last_sequence.wrapping_sub(entry.offset_delta) & i32::MAX;
            line += &format!(
                "firstSequence: {first} lastSequence: {} lastOffset: {} offsetDelta: {} timestamp: {}",
                entry.last_sequence, entry.last_offset, entry.offset_delta, entry.timestamp
            );
        }
        say!("{line}");
    }
    Ok(())
}
