//! Erased records leave every file of every node, and the bucket.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use integration::harness::registry::Registry;
use integration::harness::{build_kelda, eventually};
use integration::wire::batch::{Batch, Record, now_ms};

use super::tiers::{Bucket, list, name};
use crate::faults::support::{execute, produce, until, values};
use crate::schemas::api::{erase, schema};

const FAST: [(&str, &str); 7] = [
    ("log.cleaner.backoff.ms", "100"),
    ("log.cleaner.max.compaction.lag.ms", "500"),
    ("log.cleaner.delete.retention.ms", "0"),
    ("log.segment.delete.delay.ms", "0"),
    ("kelda.remote.upload.max.age.ms", "100"),
    ("kelda.backup.interval.ms", "100"),
    ("kelda.backup.retention.ms", "1000"),
];

/// The files below a directory that have a text.
fn holders(directory: &Path, text: &str) -> Vec<PathBuf> {
    let mut command = Command::new("grep");
    let output = command.args(["-rlsF", text]).arg(directory).output().expect("grep runs");
    String::from_utf8_lossy(&output.stdout).lines().map(PathBuf::from).collect()
}

/// Leaves a copy of a replica as if it had been set aside a while ago.
fn set_aside(data: &Path, topic: &str) -> Result<PathBuf> {
    let (copy, stray) = (data.with_file_name("copy"), format!("{topic}-0.{:032x}-stray", 1));
    execute(Command::new("cp").arg("-r").arg(data.join(format!("{topic}-0"))).arg(&copy))?;
    execute(Command::new("touch").args(["-d", "-2 minutes"]).args(list(&copy)).arg(&copy))?;
    fs::rename(copy, data.join(&stray))?;
    Ok(data.join(stray))
}

#[test]
fn a_value_that_was_erased_in_any_way_is_in_no_file() -> Result<()> {
    let bucket = Bucket::new();
    let mut registry = Registry::start(2, &bucket.settings(&FAST))?;
    let (router, mut http) = (registry.router(), registry.http(1));
    let nodes = [1, 2].map(|id| registry.cluster.node(id).data());
    let places = [nodes[0].clone(), nodes[1].clone(), bucket.root()];
    let kelda = |line: &str| {
        let address = ["--bootstrap-server".to_owned(), registry.bootstrap()];
        execute(Command::new(build_kelda()).args(line.split(' ')).args(address))
    };

    // The first append creates the journals.
    http.register("kept", &schema("kept_field"))?;
    http.register("erased", &schema("secret_field"))?;
    let tiered = [("remote.storage.enable", "true")];
    let topics =
        ["removed", "expired", "trimmed", "compacted", "tiered", "emptied", "divided", "kept"];
    for topic in topics {
        let is_tiered = matches!(topic, "tiered" | "divided");
        router.create(topic, &[&[1, 2]], if is_tiered { &tiered } else { &[] })?;
        let (key, value) = (format!("secret-key-{topic}"), format!("secret-{topic}"));
        let mut records = vec![Record::keyed(&key, &value), Record::keyed("k", "stays")];
        match topic {
            "compacted" => records.push(Record { value: None, ..Record::keyed(&key, "") }),
            "kept" => records = vec![Record::value("only-copy")],
            _ => {}
        }
        let records = records.into_iter().map(|it| it.at(now_ms())).collect();
        produce(&router, topic, 0, &Batch::of(records).bytes())?;
    }
    eventually(|| {
        for text in
            topics[..7].iter().map(|it| format!("secret-{it}")).chain(["secret_field".into()])
        {
            ensure!(
                places.iter().all(|it| !holders(it, &text).is_empty()),
                "{text} is not everywhere"
            );
        }
        for topic in ["tiered", "divided"] {
            ensure!(!bucket.objects(topic, ".log").is_empty(), "{topic} is not uploaded");
        }
        ensure!(!holders(&nodes[0].join("kept-0"), "only-copy").is_empty(), "not written");
        Ok(())
    })?;
    assert!(holders(&nodes[0], "secret").iter().any(|it| name(it).starts_with(".kelda_journal")));
    set_aside(&nodes[0], "emptied")?;
    let (kept, removed) = (set_aside(&nodes[0], "kept")?, set_aside(&nodes[0], "removed")?);

    kelda("topic delete removed")?;
    kelda("topic trim trimmed --before-offset 1 --execute")?;
    kelda("topic trim divided --before-offset 1 --execute")?;
    kelda("config set --topic compacted cleanup.policy=compact")?;
    kelda("config set --topic expired retention.ms=1ms")?;
    kelda("config set --topic tiered retention.ms=1ms")?;
    erase(&mut http, "erased")?;
    // The broker visits the entries in the order of their names, so it then knows the other log starts.
    until("the deleted topic's copy is gone", || Ok(!removed.exists()))?;
    kelda("topic trim emptied --before-offset 2 --execute")?;
    eventually(|| {
        let left = Vec::from_iter(places.iter().flat_map(|it| holders(it, "secret")));
        ensure!(left.is_empty(), "{left:#?}");
        Ok(())
    })?;

    assert_eq!(holders(&kept, "only-copy").len(), 1);
    assert_eq!(http.get("/subjects")?, serde_json::json!(["kept"]));
    let settings = registry.cluster.nodes[0].settings();
    for topic in ["trimmed", "divided", "compacted"] {
        let settings = settings.display();
        kelda(&format!("restore {settings} --topic {topic} --as {topic}-restored --apply"))?;
        assert_eq!(values(&router, topic, 0)?, ["stays"]);
        assert_eq!(values(&router, &format!("{topic}-restored"), 0)?, ["stays"]);
    }
    Ok(())
}
