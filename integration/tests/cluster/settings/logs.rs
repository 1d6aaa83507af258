//! Validation, compression, segments, retention, flushing and log directories.

use std::fs;

use anyhow::{Result, ensure};
use integration::wire::batch::{Batch, Record, now_ms};
use integration::wire::create_named;
use integration::wire::requests::{text, topic_name};
use kafka_protocol::ResponseError::{
    InvalidRecord, InvalidTimestamp, KafkaStorageError, MessageTooLarge,
};
use kafka_protocol::messages::AlterReplicaLogDirsRequest;
use kafka_protocol::messages::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic,
};

use super::rig::{Rig, equal, record, rejected, stays, takes_at_least, until};
use super::{Case, case};

const HOUR: i64 = 3_600_000;
const RARE_CHECKPOINTS: &str = "replica.high.watermark.checkpoint.interval.ms=3600000";
const SCRUB_PASSES: &str = "kelda_scrub_passes_total";

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("replica.alter.log.dirs.io.max.bytes.per.second=500000", moves_slowly)
            .given("log.dirs=$DATA,$DATA2"),
        case("topic:flush.ms=1", flushes).given("kelda.durability=page-cache"),
        case("topic:flush.messages=2", flushes).given("kelda.durability=page-cache"),
        case("topic:kelda.durability=page-cache", |rig| {
            until(|| {
                rig.write([record(1)]).is_ok()
                    && durable_offsets(rig).iter().any(|(flushed, committed)| flushed < committed)
            })
        })
        .given("kelda.journal.bytes=0"),
        case("kelda.direct.io.min.bytes=1", |rig| {
            until(|| {
                rig.write([record(1)]).is_ok()
                    && rig.metric("kelda_direct_written_bytes_total") > 0.0
            })
        }),
        case("kelda.disk.bytes.per.second=1000000000", |rig| {
            equal(of_directory(rig, "kelda_log_dir_bandwidth_limit_bytes"), 1e9)
        }),
        case("kelda.disk.operations.per.second=2", |rig| {
            until(|| {
                rig.write([record(1)]).is_ok()
                    && of_directory(rig, "kelda_log_dir_shared_journal") > 0.0
            })
        })
        .given("kelda.cores=2"),
        case("kelda.journal.bytes=65536", |rig| {
            until(|| {
                rig.write([record(1)]).is_ok()
                    && rig.metric("kelda_journal_writes_total") > 20.0
                    && rig.metric("kelda_journal_segment_syncs_total") > 0.0
            })?;
            equal(rig.metric("kelda_journal_size_bytes"), 65536.0)
        }),
        case("log.flush.offset.checkpoint.interval.ms=1000", checkpoints).given(RARE_CHECKPOINTS),
        case("log.flush.start.offset.checkpoint.interval.ms=1000", checkpoints)
            .given(RARE_CHECKPOINTS),
        case("replica.high.watermark.checkpoint.interval.ms=1000", checkpoints)
            .given(RARE_CHECKPOINTS),
        case("topic:file.delete.delay.ms=0", |rig| {
            expires(rig)?;
            until(|| rig.files("t-0", "00000.log").is_empty())
        })
        .given("log.retention.hours=1"),
        case("topic:retention.ms=3600000", expires),
        case("log.retention.check.interval.ms=100", expires)
            .given("log.retention.hours=1 log.retention.check.interval.ms=$UNSET"),
        case("kelda.retention.paused=true", |rig| {
            rig.write([record(1).at(now_ms() - 2 * HOUR)])?;
            stays(2500, || log_start(rig) == 0)
        })
        .given("log.retention.hours=1"),
        case("topic:retention.bytes=1", |rig| {
            rolls_after(rig, 2)?;
            until(|| log_start(rig) == 1)
        })
        .given("log.roll.ms=1"),
        case("topic:segment.ms=3600000", |rig| rolls_after(rig, HOUR + 1)),
        case("topic:segment.jitter.ms=36000000", |rig| rolls_after(rig, 10 * HOUR))
            .given("log.roll.hours=10"),
        case("topic:segment.bytes=1048576", |rig| rolls(rig, vec![record(530_000); 2])),
        case("topic:segment.index.bytes=36", |rig| rolls(rig, vec![record(5000); 8])),
        case("topic:index.interval.bytes=1", |rig| {
            rig.write(vec![record(1); 6])?;
            rig.cluster.node(1).stop();
            let entries = fs::metadata(&rig.files("t-0", ".index")[0])?.len() / 8;
            ensure!(entries >= 5);
            Ok(())
        }),
        case("topic:cleanup.policy=compact", |rig| {
            rejected(rig.produce(vec![Record::value("no key")]), InvalidRecord)
        }),
        case(
            "topic:max.message.bytes=1000 topic:message.timestamp.before.max.ms=60000
             topic:message.timestamp.after.max.ms=60000",
            |rig| {
                rejected(rig.produce(vec![record(1000)]), MessageTooLarge)?;
                for shift in [-HOUR / 2, HOUR / 2] {
                    rejected(rig.produce(vec![record(1).at(now_ms() + shift)]), InvalidTimestamp)?;
                }
                rig.write([record(900)])
            },
        ),
        case("topic:message.timestamp.type=LogAppendTime topic:compression.type=gzip", |rig| {
            let before = now_ms();
            rig.write([record(1).at(before - HOUR)])?;
            let (batches, _) = rig.client().read_all("t", 0, 0);
            equal((batches[0].attributes & 7, batches[0].max_timestamp >= before), (1, true))
        }),
        case(
            "topic:compression.gzip.level=1 topic:compression.lz4.level=1
             topic:compression.zstd.level=-100",
            compresses_less,
        ),
        case("kelda.scrub.interval.ms=10", |rig| until(|| rig.metric(SCRUB_PASSES) >= 2.0)),
        case("kelda.scrub.bytes.per.second=0", |rig| {
            stays(500, || rig.metric(SCRUB_PASSES) == 0.0)
        })
        .given("kelda.scrub.interval.ms=10"),
        case("kelda.low.space.bytes=1000000000000000000", |rig| {
            // The start waits for a log that this mark keeps from being created.
            let mut leader = rig.start_without_waiting()?;
            until(|| leader.list_offset(7, "t", 0, -1).error_code == KafkaStorageError.code())?;
            rejected(rig.produce(vec![record(1)]), KafkaStorageError)
        })
        .unstarted(),
    ]
}

fn of_directory(rig: &Rig, metric: &str) -> f64 {
    rig.cluster.scrape(1).of(metric).map(|(_, value)| value).sum()
}

fn log_start(rig: &Rig) -> i64 {
    rig.client().list_offset(7, "t", 0, -2).offset
}

fn expires(rig: &mut Rig) -> Result<()> {
    rig.write([record(1).at(now_ms() - 2 * HOUR)])?;
    until(|| log_start(rig) == 1)
}

fn rolls(rig: &Rig, records: Vec<Record>) -> Result<()> {
    rig.write(records)?;
    until(|| rig.files("t-0", ".log").len() > 1)
}

/// A segment's age follows the timestamps of its records.
fn rolls_after(rig: &Rig, age_ms: i64) -> Result<()> {
    let now = now_ms();
    rolls(rig, vec![record(1).at(now - age_ms), record(1).at(now)])
}

/// The flushed offsets and high watermarks that the broker has recorded for crash recovery.
fn durable_offsets(rig: &Rig) -> Vec<(i64, i64)> {
    let files = [".kelda_durable_offsets", ".kelda_checkpoint"].iter();
    let text: String =
        files.flat_map(|name| fs::read_to_string(rig.node().data().join(name))).collect();
    let offsets = |line: &str| {
        let mut fields = line.split_once(" t 0 ")?.1.split(' ').skip(3);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    };
    text.lines().filter_map(offsets).collect()
}

fn flushes(rig: &mut Rig) -> Result<()> {
    rig.write([record(1), record(1)])?;
    until(|| durable_offsets(rig).contains(&(2, 2)))
}

/// The shortest of the three intervals applies to all checkpoint files.
fn checkpoints(rig: &mut Rig) -> Result<()> {
    rig.write([record(1)])?;
    let path = rig.node().data().join("replication-offset-checkpoint");
    until(|| fs::read_to_string(&path).is_ok_and(|text| text.contains("t 0 1")))
}

fn compresses_less(rig: &mut Rig) -> Result<()> {
    let defaults = [
        ("compression.gzip.level", "-1"),
        ("compression.lz4.level", "9"),
        ("compression.zstd.level", "3"),
    ];
    create_named(&mut rig.client(), "reference", 1, &defaults);
    let mut random = fastrand::Rng::with_seed(1);
    let value: String =
        (0..1000).map(|_| ["leader ", "log ", "offset "][random.usize(..3)]).collect();
    let batch = Batch::of(vec![Record::value(&value).at(now_ms())]).bytes();
    for codec in ["gzip", "lz4", "zstd"] {
        let [tested, reference] = ["t", "reference"].map(|topic| {
            assert_eq!(rig.alter((2, topic), "compression.type", codec), 0);
            let offset = rig.client().produce(topic, 0, batch.clone()).base_offset;
            rig.client().fetch(topic, 0, offset).records.unwrap_or_default().len()
        });
        ensure!(tested > reference, "{codec}: {tested} and {reference} bytes");
    }
    Ok(())
}

fn moves_slowly(rig: &mut Rig) -> Result<()> {
    rig.write(vec![record(500_000); 3])?;
    let is_in_first = rig.node().data().join("t-0").exists();
    let target = rig.node().data().with_file_name(if is_in_first { "data2" } else { "data" });
    let topic =
        AlterReplicaLogDirTopic::default().with_name(topic_name("t")).with_partitions(vec![0]);
    let dir = AlterReplicaLogDir::default()
        .with_path(text(&target.to_string_lossy()))
        .with_topics(vec![topic]);
    takes_at_least(1000, || {
        rig.call(2, &AlterReplicaLogDirsRequest::default().with_dirs(vec![dir]));
        until(|| target.join("t-0").exists())
    })
}
