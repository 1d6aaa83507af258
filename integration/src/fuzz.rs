//! What is fuzzed: every parser of bytes that come from a peer or from disk, as functions of any bytes. None may panic, loop
//! without end, or allocate without bound. `make fuzz` runs them under libFuzzer (`integration/fuzz`); `tests/fuzz.rs` runs
//! them over Kafka's own bytes, whole and damaged.

mod acls;
mod sasl;
pub mod tls;

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use controller::records::MetadataRecord;
use kafka_protocol::messages as m;
use kelda_config::properties;
use kelda_coordinator::group::records;
use kelda_coordinator::share::records::ShareRecord;
use protocol_compat::api_table::TABLE;
use protocol_compat::batch::message_set::{DowngradeRules, downgrade, upgrade};
use protocol_compat::batch::produce::{CheckedBatch, ProduceRules};
use protocol_compat::batch::{BatchHeader, TimestampType, crc32c, produce};
use protocol_compat::codec::offsets::{
    OffsetCommitRequest, OffsetFetchRequest, TxnOffsetCommitRequest,
};
use protocol_compat::codec::share_state::{
    ReadShareGroupStateSummaryRequest, WriteShareGroupStateRequest,
};
use protocol_compat::codec::streams::{
    StreamsGroupDescribeRequest, StreamsGroupHeartbeatRequest,
    StreamsGroupTopologyDescriptionUpdateRequest,
};
use protocol_compat::codec::txn_markers::TaggedMarkersRequest;
use protocol_compat::codec::{self, ExpectedNode};
use protocol_compat::compression::{Codec, Compression, Unpacker, decompress};
use protocol_compat::frame;
use protocol_compat::hot::fetch_request::FetchRequest;
use protocol_compat::hot::produce::ProduceRequestView;
use protocol_compat::ids::{LeaderEpoch, Offset, Timestamp};
use storage::disk::sim::SimDisk;
use storage::disk::{FileSystem, OpenMode};
use storage::format::{
    clean_shutdown, epoch_checkpoint, meta_properties, names, offset_checkpoint, offset_index,
    partition_metadata, producer_snapshot, time_index, txn_index,
};
use storage::log::{LeaderAppend, Log, LogConfig, LogIo, OpenArgs, ReadError};

pub use self::acls::acls;
pub use self::sasl::sasl;

/// A name and what it does with bytes.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: &[Target] = &[
    ("requests", requests),
    ("batches", batches),
    ("messages", messages),
    ("streams", streams),
    ("files", files),
    ("logs", logs),
    ("records", internal_records),
    ("acls", acls),
    ("sasl", sasl),
    ("settings", settings),
];

/// Most bytes that a compressed stream may give here.
const INFLATED_MAX: usize = 1 << 20;

/// The first bytes as numbers, and the rest.
fn chosen<const N: usize>(data: &[u8]) -> Option<([u8; N], &[u8])> {
    data.split_first_chunk::<N>().map(|(first, rest)| (*first, rest))
}

/// Frames: the header of any, and the body of the API and version that the first two bytes choose.
pub fn requests(data: &[u8]) {
    let _ = frame::read_header(Bytes::copy_from_slice(data));
    let Some(([api, version], body)) = chosen(data) else { return };
    let row = &TABLE[usize::from(api) % TABLE.len()];
    let versions = u16::try_from(row.max - row.min + 1).unwrap_or(1);
    let version = row.min + i16::try_from(u16::from(version) % versions).unwrap_or(0);
    let body = Bytes::copy_from_slice(body);
    let _ = codec::offsets_wanted(&body);
    let _ = ExpectedNode::read(&body);
    macro_rules! read {
        ($($key:literal $request:ident $response:ident),*) => {
            match row.key {
                0 => drop(ProduceRequestView::parse(version, body)),
                1 => drop(FetchRequest::parse(version, body)),
                $($key => drop(codec::decode_request::<m::$request>($key, version, body)),)*
                8 => drop(codec::decode_request::<OffsetCommitRequest>(8, version, body)),
                9 => drop(codec::decode_request::<OffsetFetchRequest>(9, version, body)),
                27 => drop(codec::decode_request::<TaggedMarkersRequest>(27, version, body)),
                28 => drop(codec::decode_request::<TxnOffsetCommitRequest>(28, version, body)),
                85 => drop(codec::decode_request::<WriteShareGroupStateRequest>(85, version, body)),
                87 => {
                    drop(codec::decode_request::<ReadShareGroupStateSummaryRequest>(87, version, body));
                }
                88 => drop(codec::decode_request::<StreamsGroupHeartbeatRequest>(88, version, body)),
                89 => drop(codec::decode_request::<StreamsGroupDescribeRequest>(89, version, body)),
                93 => drop(codec::decode_request::<StreamsGroupTopologyDescriptionUpdateRequest>(
                    93, version, body,
                )),
                94 => {
                    drop(codec::decode_request::<codec::UnregisterControllerRequest>(94, version, body));
                }
                key => panic!("no request type for key {key}"),
            }
        };
    }
    protocol_compat::cold_apis!(read);
}

/// The bytes as a batch with right magic, length and checksum, so that what is behind them is reached.
fn framed(data: &[u8]) -> Option<Vec<u8>> {
    let mut batch = data.to_vec();
    if batch.len() < 61 {
        return None;
    }
    let length = i32::try_from(batch.len() - 12).ok()?;
    batch[..8].fill(0);
    batch[8..12].copy_from_slice(&length.to_be_bytes());
    batch[16] = 2;
    let crc = crc32c(&batch[21..]);
    batch[17..21].copy_from_slice(&crc.to_be_bytes());
    Some(batch)
}

fn rules(choice: u8) -> ProduceRules {
    let target = Codec::from_id(choice >> 4 & 7).map(Compression::from);
    ProduceRules {
        timestamp_type: if choice & 1 == 0 {
            TimestampType::CreateTime
        } else {
            TimestampType::LogAppendTime
        },
        timestamp_before_max_ms: if choice & 2 == 0 { i64::MAX } else { 1000 },
        compacted: choice & 4 != 0,
        target_compression: target.filter(|_| choice & 8 != 0),
        max_decompressed_bytes: INFLATED_MAX,
        now: Timestamp(1_700_000_000_000),
        ..ProduceRules::default()
    }
}

fn checked(choice: u8, data: &[u8]) -> Option<CheckedBatch> {
    produce::check(Bytes::from(framed(data)?), &rules(choice), &mut Unpacker::default()).ok()
}

/// Batches as a producer sends them, by the rules that the first byte chooses.
pub fn batches(data: &[u8]) {
    let Some(([choice], data)) = chosen(data) else { return };
    let _ = BatchHeader::parse(data);
    let _ = produce::check(Bytes::copy_from_slice(data), &rules(choice), &mut Unpacker::default());
    if let Some(batch) = checked(choice, data) {
        let _ = produce::finish(batch);
    }
}

/// Messages of the formats before batches, from producers and for consumers, by what the first byte chooses.
pub fn messages(data: &[u8]) {
    let Some(([choice], data)) = chosen(data) else { return };
    let rules = ProduceRules { api_version: 2, ..rules(choice) };
    let magic = choice >> 7;
    let asked = |from| DowngradeRules {
        magic,
        from,
        max_bytes: 1000,
        max_decompressed_bytes: INFLATED_MAX,
    };
    let _ = downgrade(&Bytes::copy_from_slice(data), &asked(Offset(0)));
    if let Some(batch) = framed(data) {
        let _ = downgrade(&Bytes::from(batch), &asked(Offset(0)));
    }
    let mut set = data.to_vec();
    // One message with a right size and checksum, so that what is behind them is reached.
    if set.len() > 30 {
        let size = i32::try_from(set.len() - 12).unwrap_or(i32::MAX);
        set[8..12].copy_from_slice(&size.to_be_bytes());
        set[16] = magic;
        let mut crc = flate2::Crc::new();
        crc.update(&set[16..]);
        set[12..16].copy_from_slice(&crc.sum().to_be_bytes());
    }
    for set in [Bytes::copy_from_slice(data), set.into()] {
        let Ok(Some(batch)) = upgrade(&set, &rules) else { continue };
        let made = downgrade(&batch.bytes, &asked(Offset(0)));
        // Zstandard is of no use to old consumers; all else that is taken can be read again.
        let is_zstd = batch.header.attributes.codec() == Some(Codec::Zstd);
        assert!(is_zstd || made.is_ok_and(|made| made.count > 0));
    }
}

/// Compressed streams.
pub fn streams(data: &[u8]) {
    let Some(([codec], data)) = chosen(data) else { return };
    let codec = Codec::from_id(codec % 5).unwrap_or(Codec::None);
    let data = Bytes::copy_from_slice(data);
    if let Ok(inflated) = decompress(codec, &data, INFLATED_MAX)
        && codec != Codec::None
    {
        assert!(inflated.len() <= INFLATED_MAX);
    }
}

/// Files of a log directory, of the kind that the first byte chooses.
pub fn files(data: &[u8]) {
    let Some(([kind], data)) = chosen(data) else { return };
    match kind % 10 {
        0 => drop(offset_index::parse_rising(data)),
        1 => drop(time_index::parse_rising(data)),
        2 => drop(txn_index::parse(data)),
        3 => drop(producer_snapshot::parse(data)),
        4 => drop(epoch_checkpoint::parse(data)),
        5 => drop(offset_checkpoint::parse(data)),
        6 => drop(meta_properties::MetaProperties::parse(data)),
        7 => drop(partition_metadata::parse(data)),
        8 => drop(clean_shutdown::parse(data)),
        _ => {
            let name = String::from_utf8_lossy(data);
            drop(names::PartitionDirName::parse(&name));
            let _ = names::parse_file_name(&name, names::LOG_SUFFIX);
        }
    }
}

/// A log whose files hold any bytes: it opens, says what it can give, and goes on.
pub fn logs(data: &[u8]) {
    let Some(([clean, share, point], data)) = chosen(data) else { return };
    let (log, index) = data.split_at(data.len() * usize::from(share) / 256);
    let disk = SimDisk::new(1);
    let fs: Arc<dyn FileSystem> = Arc::new(disk);
    let dir = Path::new("/data/t-0");
    fs.create_dir_all(dir).expect("the simulated disk works");
    let put = |suffix: &str, bytes: &[u8]| {
        let path = dir.join(names::file_name(Offset(0), suffix));
        let file = fs.open(&path, OpenMode::Create).expect("opens");
        file.write_all_at(&[Bytes::copy_from_slice(bytes)], 0).expect("writes");
    };
    // Batches with right checksums, as far as their lengths go.
    let mut batches = log.to_vec();
    let mut at = 0;
    while let Some(rest) = batches.get_mut(at..).filter(|rest| rest.len() >= 61) {
        let size = 61 + usize::from(rest[11]).min(rest.len() - 61);
        let length = i32::try_from(size - 12).expect("small");
        rest[8..12].copy_from_slice(&length.to_be_bytes());
        rest[16] = 2;
        let crc = crc32c(&rest[21..size]);
        rest[17..21].copy_from_slice(&crc.to_be_bytes());
        at += size;
    }
    put(names::LOG_SUFFIX, if clean & 2 == 0 { &batches } else { log });
    for (bit, suffix) in [
        (4, names::INDEX_SUFFIX),
        (8, names::TIME_INDEX_SUFFIX),
        (16, names::TXN_INDEX_SUFFIX),
        (32, names::SNAPSHOT_SUFFIX),
    ] {
        if clean & bit != 0 {
            put(suffix, index);
        }
    }
    let args = OpenArgs {
        recovery_point: Offset(i64::from(point)),
        log_start: Offset(0),
        clean_shutdown: clean & 1 != 0,
        in_cache: false,
        now: Timestamp(1),
    };
    let opened = Log::open(fs, dir.to_path_buf(), LogConfig::default(), args);
    let Ok((mut log, _)) = opened else { return };
    carry_out(&mut log);
    let end = log.written();
    log.advance_high_watermark(end);
    let mut from = log.log_start_offset();
    for _ in 0..200 {
        match log.read(from, 100, end, true) {
            Ok(slice) if slice.len > 0 => from = Offset(from.0 + 1),
            Err(ReadError::Cold(cold)) => {
                if cold.warm().is_err() {
                    break;
                }
            }
            Ok(_) | Err(_) => break,
        }
    }
    let _ = log.aborted_transactions(log.log_start_offset(), end);
    if let Some(batch) = checked(0, data) {
        let append = LeaderAppend { leader_epoch: LeaderEpoch(1), now: Timestamp(2) };
        let _ = log.stage(batch, append);
        carry_out(&mut log);
        assert!(log.written() >= end, "the log end never goes back");
    }
}

fn carry_out(log: &mut Log) {
    while let Some(io) = log.next_io() {
        let done = match io {
            LogIo::Write { file, pos, chunks } => log.write_done(file.write_all_at(&chunks, pos)),
            LogIo::Sync { file } => log.sync_done(file.sync_data()),
            LogIo::Job(job) => log.job_done(job.run()),
        };
        if done.is_err() {
            return;
        }
    }
}

/// Records that the broker and the controller write for themselves.
pub fn internal_records(data: &[u8]) {
    let Some(([kind], data)) = chosen(data) else { return };
    if kind % 2 == 0 {
        return drop(MetadataRecord::decode(data));
    }
    let (key, value) = data.split_at(usize::from(kind / 2).min(data.len()));
    drop(records::read(key, Some(value)));
    drop(ShareRecord::read(key, Some(value)));
}

/// `server.properties`.
pub fn settings(data: &[u8]) {
    let _ = properties::parse(data);
}

#[cfg(test)]
mod tests;
