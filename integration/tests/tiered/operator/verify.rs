//! `kelda cluster verify-bucket` and `kelda doctor`, with a directory as the store.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use integration::harness::eventually;
use integration::wire::batch::{Batch, Record};
use integration::wire::router::success;
use integration::wire::{Client, set_topic_config};
use kelda_tiered::record::TOPIC as METADATA;
use kelda_tiered::{Manifest, Segment, SegmentId, State, TopicIdPartition, layout};
use protocol_compat::ids::{BrokerId, TopicId, Uuid};
use serde_json::json;

use super::{Node, Run, TOPIC, items};
use crate::tiered::tiers::{Bucket, expect, fill};
use crate::tools::operator::Operator;

fn filled() -> Result<(Bucket, Node, Client)> {
    let bucket = Bucket::new();
    let url = format!("file://{}", bucket.root().display());
    let mut node = Node::configured(&[("kelda.remote.storage.url", url)]);
    let client = node.start_filled()?;
    Ok((bucket, node, client))
}

fn segment(bucket: &Bucket, at: usize) -> Result<(TopicIdPartition, Segment)> {
    let manifest = Manifest::parse(&fs::read(&bucket.objects(TOPIC, ".rsm-manifest")[at])?)?;
    manifest.segment().map(|it| (it.0.clone(), it.1.clone())).context("no metadata")
}

fn append(client: &mut Client, record: &kelda_tiered::Record) -> Result<()> {
    let record = Record { value: Some(record.encode().to_vec()), ..Record::value("") };
    success("Produce", client.produce(METADATA, 0, Batch::of(vec![record]).bytes()).error_code)
}

fn edit(path: &Path, change: impl FnOnce(&mut Vec<u8>)) -> Result<()> {
    let mut bytes = fs::read(path)?;
    change(&mut bytes);
    Ok(fs::write(path, bytes)?)
}

/// These fields of each item of a list in the report, sorted.
fn rows(run: &Run, list: &str, fields: &[&str]) -> Result<Vec<String>> {
    let mut rows = Vec::from_iter(items(&run.json()?[list]).map(|item| {
        Vec::from_iter(fields.iter().map(|it| item[it].to_string().replace('"', ""))).join(" ")
    }));
    rows.sort();
    Ok(rows)
}

#[test]
fn an_unreadable_metadata_record_leaves_the_result_incomplete() -> Result<()> {
    let (_bucket, node, mut client) = filled()?;
    let batch = Batch::of(vec![Record::value("unreadable")]).bytes();
    success("Produce", client.produce(METADATA, 0, batch).error_code)?;
    let run = node.verify("")?;
    assert!(run.code == 4 && run.error.contains("skipped offset"), "{run:?}");
    Ok(())
}

#[test]
fn missing_objects_wrong_sizes_damage_and_gaps_are_named() -> Result<()> {
    let (bucket, node, mut client) = filled()?;
    let run = node.verify("--checksums")?;
    assert!(run.code == 0 && run.out.contains("checksums of 9 segments"), "{run:?}");
    let [logs, indexes, manifests] =
        [".log", ".indexes", ".rsm-manifest"].map(|it| bucket.objects(TOPIC, it));
    let (partition, lost) = segment(&bucket, 7)?;
    fs::remove_file(&logs[0])?;
    edit(&logs[1], |it| it.truncate(100))?;
    edit(&indexes[1], |it| it.push(0))?;
    fs::copy(&manifests[3], &manifests[2])?;
    // A record, a base offset, a batch length and an index.
    edit(&logs[3], |it| it[300] ^= 1)?;
    edit(&logs[4], |it| it[7] = 0)?;
    edit(&logs[5], |it| it[8] = 0x7f)?;
    edit(&indexes[6], |it| it[0] ^= 1)?;
    let deletion =
        kelda_tiered::Record::update(&partition, &lost, State::DeleteFinished, BrokerId(1), 0);
    append(&mut client, &deletion)?;

    let problems = |options: &str| {
        let run = node.verify(&format!("--json {options}"))?;
        ensure!(run.code == 6, "{run:?}");
        rows(&run, "problems", &["first_offset", "last_offset", "kind"])
    };
    let mut expected =
        vec!["0 9 missing", "10 19 size", "10 19 size", "20 29 damaged", "70 79 gap"];
    assert_eq!(problems("")?, expected);
    expected.splice(4..4, ["30 39 damaged", "40 49 damaged", "50 59 damaged", "60 69 damaged"]);
    assert_eq!(problems("--checksums --topic tiered")?, expected);
    let (run, key) = (node.verify("--delete-orphans")?, logs[0].strip_prefix(bucket.root())?);
    let line = format!("tiered-0, offsets 0 to 9: {} does not exist", key.display());
    assert!(run.code == 6 && run.out.contains(&line), "{run:?}");
    assert!(logs[7].exists(), "an orphan may be the only copy of a gap's records");
    assert_eq!(node.verify("--topic tier")?.code, 3);

    // The runbook's last resort.
    assert_eq!(client.delete_records(TOPIC, 0, 80), (0, 80));
    assert_eq!(node.verify("--checksums")?.code, 0);
    expect(&mut client, TOPIC, 80..100)
}

#[test]
fn only_orphans_with_a_recorded_deletion_are_deleted_and_only_on_request() -> Result<()> {
    let (bucket, node, mut client) = filled()?;
    let (partition, expired) = segment(&bucket, 0)?;
    assert_eq!(client.delete_records(TOPIC, 0, 10), (0, 10));
    bucket.await_objects(TOPIC, |bases| bases.first() == Some(&10))?;
    let put = |partition: &TopicIdPartition, segment: &Segment| {
        let path = bucket.root().join(layout::key("", partition, segment, layout::Kind::Log));
        fs::create_dir_all(path.parent().context("no parent")?)?;
        anyhow::Ok(fs::write(&path, "records").map(|()| path)?)
    };
    let [mut unrecorded, mut uploading] = [expired.clone(), expired.clone()];
    (unrecorded.id, uploading.id) =
        (SegmentId::from(Uuid::new_v4()), SegmentId::from(Uuid::new_v4()));
    uploading.end_offset.0 = 1_000;
    let lost = TopicIdPartition::new(TOPIC, TopicId(Uuid::new_v4()), partition.partition);
    append(&mut client, &kelda_tiered::Record::add(&partition, &uploading))?;
    append(&mut client, &kelda_tiered::Record::add(&lost, &expired))?;
    let (late, notes) = (put(&partition, &expired)?, bucket.root().join("notes.txt"));
    fs::write(&notes, "")?;
    let kept =
        [put(&partition, &unrecorded)?, put(&partition, &uploading)?, put(&lost, &expired)?, notes];

    let orphans = |options: &str| {
        let run = node.verify(&format!("--json {options}"))?;
        ensure!(run.code == 0 && run.json()?["unfinished_segments"] == 1, "{run:?}");
        rows(&run, "orphans", &["cause", "removed"])
    };
    assert_eq!(
        eventually(|| orphans(""))?,
        ["deleted false", "no_topic false", "unrecorded false"]
    );
    let run = node.verify("--delete-orphans --override kelda.remote.storage.read.only=true")?;
    assert!(run.code == 2 && late.exists(), "{run:?}");
    let run = node.verify("--delete-orphans --dry-run")?;
    assert!(run.code == 0 && run.out.contains("Would remove 1 orphan") && late.exists(), "{run:?}");
    let line =
        format!("cluster verify-bucket {} --delete-orphans", node.broker.settings().display());
    let operator = Operator::of(&node.broker.address());
    operator.declines(&line, "This deletes 1 object", || Ok(late.exists()))?;
    assert_eq!(
        orphans("--delete-orphans")?,
        ["deleted true", "no_topic false", "unrecorded false"]
    );
    assert!(!late.exists() && kept.iter().all(|it| it.exists()));
    expect(&mut client, TOPIC, 10..100)?;

    // A cluster that knows none of the segments deletes none.
    let mut other = Node::configured(&[("remote.log.storage.system.enable", "false")]);
    other.broker.start_again();
    assert_eq!(other.verify("")?.code, 2);
    let url = format!("kelda.remote.storage.url=file://{}", bucket.root().display());
    let run = other.verify(&format!("--json --delete-orphans --override {url}"))?;
    assert_eq!(rows(&run, "orphans", &["cause", "removed"])?, ["unrecorded false"; 27]);

    let run = node.kelda(&format!("topic delete {METADATA}"))?;
    assert!(run.error.contains("loses the list of all remote segments"), "{run:?}");
    Ok(())
}

#[test]
fn concurrent_uploads_and_retention_are_no_problem() -> Result<()> {
    let (_bucket, node, mut client) = filled()?;
    set_topic_config(&mut client, TOPIC, "retention.bytes", "20000");
    std::thread::scope(|scope| {
        let load = scope.spawn(move || {
            [400, 700, 1_000].into_iter().try_for_each(|end| {
                fill(&mut client, TOPIC, end)?;
                crate::tiered::tiers::await_local_start(&mut client, TOPIC, end - 20).map(drop)
            })
        });
        loop {
            let run = node.verify("--checksums --json")?;
            ensure!(run.code == 0 && run.json()?["orphans"] == json!([]), "{run:?}");
            if load.is_finished() {
                return load.join().expect("the load does not panic");
            }
        }
    })
}

#[test]
fn a_single_node_needs_no_url() -> Result<()> {
    let mut node = Node::configured(&[("remote.log.storage.system.enable", "true")]);
    let root = format!("{}-remote", node.broker.data().display());
    let finding = node.doctor(&[])?;
    assert!(finding.starts_with(&format!("warn {root} does not exist")), "{finding}");
    assert!(node.verify("")?.code == 3 && !Path::new(&root).exists());
    let below_file =
        format!("kelda.remote.storage.url=file://{}/x", node.broker.settings().display());
    assert!(node.doctor(&[&below_file])?.starts_with("fail"));
    expect(&mut node.start_filled()?, TOPIC, 0..100)?;
    assert!(node.doctor(&[])?.starts_with(&format!("ok file://{root} passed")));
    assert_eq!(node.verify("--json")?.json()?["segments"], 9);
    Ok(())
}
