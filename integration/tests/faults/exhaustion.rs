//! Nodes that run short of file descriptors or disk space.

use std::process::Command;

use anyhow::Result;
use integration::harness::{FileSystem, LoopDisk, build_kelda};
use integration::wire::requests::produce_request;
use integration::wire::router::Router;
use integration::wire::{set_topic_config, try_set_topic_config};

use super::support::{
    ALL, await_removal, batch, execute, find, lead, metadata_files, start, unstarted, until,
    values, write,
};

#[test]
fn emfile_delays_a_metadata_snapshot_without_stopping_the_node() -> Result<()> {
    let (mut cluster, router) = start(1, &[("metadata.log.max.snapshot.interval.ms", "500")]);
    router.create("t", &[&[1]], &[])?;
    let mut written = write(&router, "t", 0, "before", 2)?;
    let node = cluster.node(1);
    let mut client = node.connect();
    assert!(client.metadata_has_brokers());
    node.exhaust_descriptors();
    set_topic_config(&mut client, "t", "retention.ms", "-1");
    until("a snapshot fails", || {
        Ok(node.log().lines().any(|it| it.contains("snapshot") && it.contains("os error 24")))
    })?;
    assert!(client.metadata_has_brokers());
    let newest = metadata_files(node, ".checkpoint").pop();
    node.restore_descriptors();
    until("a new snapshot", || Ok(metadata_files(node, ".checkpoint").pop() > newest))?;
    written.extend(write(&router, "t", 0, "after", 2)?);
    assert_eq!(values(&router, "t", 0)?, written);
    cluster.await_healthy()
}

#[test]
fn a_follower_below_its_low_space_mark_stops_replicating() -> Result<()> {
    let mut cluster = unstarted(3, &[("replica.lag.time.max.ms", "2000")]);
    cluster.node(3).set("kelda.low.space.bytes", &(1_u64 << 60).to_string());
    cluster.start_all();
    until("low space", || Ok(cluster.metric(3, "kelda_log_dir_low_space")? > 0.0))?;
    let router = cluster.router();
    router.create("t", &[ALL], &[])?;
    let written = write(&router, "t", 0, "payload", 10)?;
    assert_eq!(find(&cluster.node(3).data(), "payload"), None);
    for (topic, value) in [("_schemas", "a schema"), ("__remote_log_metadata", "a segment")] {
        router.create(topic, &[ALL], &[])?;
        write(&router, topic, 0, value, 1)?;
        until("a system topic replicates", || Ok(find(&cluster.node(3).data(), value).is_some()))?;
    }

    cluster.node(3).stop();
    cluster.node(3).set("kelda.low.space.bytes", "0");
    cluster.start_nodes(&[3]);
    assert_eq!(values(&lead(&mut cluster, 3)?, "t", 0)?, written);
    Ok(())
}

#[test]
fn first_appends_to_many_partitions_stop_at_the_low_space_mark() -> Result<()> {
    const PARTITIONS: usize = 300;
    const KAFKA_STORAGE_ERROR: i16 = 56;
    let Some(disk) = LoopDisk::of(FileSystem::Tmpfs, 32) else { return Ok(()) };
    let mut cluster = unstarted(1, &[("kelda.low.space.bytes", "1000000")]);
    let node = cluster.node(1);
    node.set("metadata.log.dir", &node.data().display().to_string());
    node.set("log.dirs", &disk.path().join("data").display().to_string());
    cluster.start_all();
    let (router, indexes) = (cluster.router(), 0..i32::try_from(PARTITIONS)?);
    router.create("t", &[&[1][..]; PARTITIONS], &[])?;
    indexes.clone().try_for_each(|index| values(&router, "t", index).map(drop))?;
    let mut request = produce_request("t", 0, -1, batch("first"));
    let part = request.topic_data[0].partition_data.remove(0);
    request.topic_data[0].partition_data.extend(indexes.map(|it| part.clone().with_index(it)));
    let count = |code| {
        let response = router.leader("t", 0)?.try_call(9, &request)?;
        let parts = &response.responses[0].partition_responses;
        anyhow::Ok(parts.iter().filter(|it| it.error_code == code).count())
    };

    // The records fit, but the files of their logs do not.
    disk.fill_leaving(2 << 20);
    until("little space", || Ok(cluster.metric(1, "kelda_log_dir_usable_bytes")? < 3e6))?;
    let refused = count(KAFKA_STORAGE_ERROR)?;
    assert!((1..PARTITIONS).contains(&refused), "{refused} appends were refused");
    disk.make_room();
    until("every partition accepts", || Ok(count(0)? == PARTITIONS))?;
    cluster.node(1).await_logged("too little free disk space for a journal");
    Ok(())
}

#[test]
fn a_broker_with_a_full_metadata_disk_gives_up_leadership_until_it_has_space() -> Result<()> {
    let Some(disk) = LoopDisk::of(FileSystem::Tmpfs, 16) else { return Ok(()) };
    let mut cluster = unstarted(3, &[]);
    cluster.node(3).set("metadata.log.dir", &disk.path().join("metadata").to_string_lossy());
    cluster.start_all();
    cluster.router().create("t", &[&[3, 1, 2]], &[])?;
    let mut written = write(&lead(&mut cluster, 3)?, "t", 0, "before", 2)?;

    // These changes exceed the preallocated space and the ballast.
    disk.fill();
    let mut admin = cluster.node(1).connect();
    for index in 0..40 {
        let replicas = vec![format!("{index}:1"); 6000].join(",");
        let (name, value) = ("leader.replication.throttled.replicas", replicas.as_str());
        until("a change", || Ok(try_set_topic_config(&mut admin, "t", name, value)? == 0))?;
    }
    cluster.node(3).await_logged("broker stalled: the metadata log made no progress");
    let router = Router::new(vec![cluster.node(1).address()]);
    until("another broker leads", || {
        let metadata = router.any()?.try_metadata(12, &["t"])?;
        Ok(metadata.topics[0].partitions.iter().any(|it| [1, 2].contains(&it.leader_id.0)))
    })?;
    written.extend(write(&router, "t", 0, "during", 2)?);

    disk.make_room();
    cluster.node(3).await_logged("broker recovered from a stall");
    assert_eq!(values(&lead(&mut cluster, 3)?, "t", 0)?, written);
    Ok(())
}

#[test]
fn a_trim_frees_a_full_disk_while_topics_expire_and_are_deleted() -> Result<()> {
    let Some(disk) = LoopDisk::of(FileSystem::Tmpfs, 32) else { return Ok(()) };
    let settings =
        [("log.retention.check.interval.ms", "200"), ("log.segment.delete.delay.ms", "0")];
    let mut cluster = unstarted(1, &settings);
    let node = cluster.node(1);
    node.set("metadata.log.dir", &node.data().display().to_string());
    node.set("log.dirs", &disk.path().join("data").display().to_string());
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1]], &[("segment.bytes", "1048576")])?;
    let written = write(&router, "t", 0, &"x".repeat(300_000), 8)?;
    for topic in ["expiring", "deleted"] {
        router.create(topic, &[&[1]], &[])?;
        write(&router, topic, 0, "record", 1)?;
    }
    let address = cluster.node(1).address();
    let kelda = |line: &str| {
        execute(Command::new(build_kelda()).args(line.split(' ')).args(["-b", &address]))
    };

    // After a restart, no roll is in progress and no preallocated space is released later.
    cluster.node(1).stop();
    cluster.start_nodes(&[1]);
    for topic in ["t", "expiring", "deleted"] {
        values(&router, topic, 0)?;
    }
    until("no space", || {
        disk.fill();
        Ok(cluster.metric(1, "kelda_log_dir_usable_bytes")? == 0.0)
    })?;
    set_topic_config(&mut cluster.node(1).connect(), "expiring", "retention.ms", "1");
    kelda("topic delete deleted")?;
    kelda("topic trim t --before-offset 7 --execute")?;
    assert_eq!(router.leader("t", 0)?.try_offset("t", 0, -2)?, 7);
    until("the record expires", || {
        Ok(router.leader("expiring", 0)?.try_offset("expiring", 0, -2)? == 1)
    })?;
    await_removal(&[disk.path().join("data")], "deleted")?;
    assert!(!cluster.node(1).has_logged("log directory failed"));

    cluster.node(1).kill();
    disk.make_room();
    cluster.start_nodes(&[1]);
    assert_eq!(values(&router, "t", 0)?, written[7..]);
    Ok(())
}

#[test]
fn a_follower_with_a_full_directory_stores_a_trim_and_replicates_its_other_one() -> Result<()> {
    let Some(disk) = LoopDisk::of(FileSystem::Tmpfs, 32) else { return Ok(()) };
    let mut cluster = unstarted(3, &[("kelda.journal.bytes", "0"), ("kelda.cores", "1")]);
    let (healthy, full) = (cluster.node(3).data(), disk.path().join("data"));
    cluster.node(3).set("log.dirs", &format!("{},{}", healthy.display(), full.display()));
    cluster.start_all();
    let router = cluster.router();
    router.create("t", &[&[1, 3], &[1, 3]], &[("min.insync.replicas", "2")])?;
    (0..2).try_for_each(|index| write(&router, "t", index, "before", 3).map(drop))?;
    let trimmed = i32::from(full.join("t-1").exists());
    assert!(full.join(format!("t-{trimmed}")).exists());
    assert!(healthy.join(format!("t-{}", 1 - trimmed)).exists());
    until("no space", || {
        disk.fill();
        Ok(rustix::fs::statvfs(&full)?.f_bavail == 0)
    })?;

    let mut trim = Command::new(build_kelda());
    trim.args(["topic", "trim", "t", "--all", "--execute", "--timeout", "3"]);
    trim.args(["-p", &trimmed.to_string(), "-b", &cluster.node(1).address()]);
    until("the trim succeeds", || Ok(trim.output()?.status.success()))?;
    write(&router, "t", 1 - trimmed, "during", 3).map(drop)
}

#[test]
fn an_idle_node_trims_its_metadata_log() -> Result<()> {
    let settings = [
        ("metadata.log.max.snapshot.interval.ms", "500"),
        ("metadata.log.segment.ms", "300"),
        ("metadata.max.idle.interval.ms", "50"),
        ("metadata.max.retention.ms", "1"),
    ];
    let (mut cluster, router) = start(1, &settings);
    router.create("t", &[&[1]], &[])?;
    let written = write(&router, "t", 0, "record", 2)?;
    let node = cluster.node(1);
    // In the second round only idle records are left to trim.
    for _ in 0..2 {
        let active = metadata_files(node, ".log").pop();
        until("old segments are deleted", || {
            Ok(metadata_files(node, ".log").first().copied() > active)
        })?;
    }
    node.kill();
    node.start_again();
    assert_eq!(values(&router, "t", 0)?, written);
    Ok(())
}
