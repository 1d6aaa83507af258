//! Scripted runs in which nodes run short of file descriptors or disk space, or stop their work.

use std::rc::Rc;
use std::time::Duration;

use storage::checkpointer::Pace;
use storage::disk::sim::{Call, Fault};
use storage::disk::{FileSystem, OpenMode};
use storage::log::CleaningOrder;
use tokio::time::{sleep, timeout};

use super::checks::{self, eventually};
use super::client::{Client, Outcome, ensure};
use super::cluster::Cluster;
use super::model::LogModel;
use super::node::{DiskFault, Node, Stop};
use super::scenario::{await_health, start_workload};
use super::workload::{BULK, COMPACTED, QUIET, Workload, delete_records};
use crate::core::Core;

/// Stops all nodes while they cannot open the files that their deferred appends need.
pub(super) async fn shutdown_without_descriptors() -> usize {
    // Nodes with an even number of cores defer every append that they can.
    let (workload, log) = start(
        QUIET,
        &["kelda.cores=2", "kelda.journal.bytes=524288", "kelda.direct.io.min.bytes=0"],
    )
    .await;
    let (cluster, nodes) = (&workload.cluster, &workload.cluster.nodes);
    // A new leader epoch needs a descriptor even if the segment is open.
    drop(leader(cluster, &log).stop(Stop::Terminate).await);
    await_health(cluster).await;
    // Only idle logs defer their appends.
    sleep(Duration::from_secs(5)).await;
    let node = leader(cluster, &log);
    let size_bytes = segment_bytes(node, &log);
    workload.produce(&log, 1).await;
    assert_eq!(segment_bytes(node, &log), size_bytes, "the append was not deferred");

    let stop = async |node: &Node| {
        let process = node.process().expect("a running node");
        let (path_part, errno) = (log.to_string(), libc::EMFILE);
        process.disk.inject(Fault {
            call: Call::Open,
            path_part,
            after: 0,
            times: u32::MAX,
            errno,
        });
        // The shutdown ends by failing the log directory.
        process.exposure.io_errors.set(true);
        node.machine.had_disk_errors.set(true);
        node.stop(Stop::Terminate).await
    };
    let down = tokio::join!(stop(&nodes[0]), stop(&nodes[1]), stop(&nodes[2]));
    node.disk().heal();
    assert_eq!(segment_bytes(node, &log), size_bytes, "the append needed no descriptor");
    drop(down);

    await_health(cluster).await;
    workload.share(Rc::clone(&log));
    eventually("replicas are wrong", async || checks::replicas_are_equal(&workload).await).await;
    log.committed_count()
}

/// Stops a cleaning before its first job, as a shutdown or the deletion of its topic can.
pub(super) async fn cleaning_stopped_between_jobs() -> usize {
    let cluster = Cluster::start_configured(&["log.cleaner.enable=false"]);
    let workload = start_workload(&cluster, false).await;
    let log = workload.logs_of(&[COMPACTED]).remove(0);
    eventually("no cleaning starts", async || {
        let process = leader(&cluster, &log).process().ok_or("no process")?;
        let place = |core: &Rc<Core>| {
            core.partitions.topic_by_id(log.topic_id).map(|it| it.place(log.index))
        };
        let cores = process.cores.borrow().clone();
        let mut owned = cores.iter().filter_map(|core| Some((core, place(core)?.here()?.clone())));
        let (core, partition) = owned.next().ok_or("no replica")?;
        let order = CleaningOrder {
            now: core.wall_clock(),
            map_bytes: 65_536,
            map_load: 0.9,
            buffer_bytes: 65_536,
            secret: 0,
            pace: core.shared.cleaner.clone(),
        };
        // Any other completion would wake the waiter too.
        let _ = workload.stop();
        sleep(Duration::from_secs(5)).await;
        let has_started = partition.replica.borrow_mut().log_mut().start_cleaning(order);
        if !has_started {
            workload.produce(&log, 40).await;
            return Err("nothing is dirty".into());
        }
        partition.replica.borrow_mut().log_mut().stop_cleaning();
        core.partitions.mark_dirty(core, &partition);
        let ended = timeout(Duration::from_millis(50), partition.cleaned()).await;
        assert!(ended.is_ok(), "nothing wakes the task that waits for a stopped cleaning");
        Ok(())
    })
    .await;
    log.committed_count()
}

/// Keeps a leader below its low space mark for two checkpoint intervals.
pub(super) async fn checkpoints_with_low_space() -> usize {
    let (workload, log) =
        start(BULK, &["kelda.low.space.bytes=1073741824", "kelda.journal.bytes=0"]).await;
    let node = leader(&workload.cluster, &log);
    // After this checkpoint, the next is a whole interval away.
    eventually("no checkpoint at first", async || is_checkpointed(node, &log)).await;
    // An append may exceed the bound on unscanned bytes, which starts a checkpoint at once.
    eventually("every append is checkpointed", async || {
        workload.produce(&log, 1).await;
        sleep(Duration::from_secs(2)).await;
        ensure!(is_checkpointed(node, &log).is_err(), "{log} is checkpointed");
        Ok(())
    })
    .await;
    let interval = Duration::from_secs(Pace::default().idle_calls.into());
    node.suffer(DiskFault::Full(512 << 20), 2 * interval).await;
    assert!(is_checkpointed(node, &log).is_err(), "{log} was checkpointed with low space");
    eventually("checkpoints do not resume", async || is_checkpointed(node, &log)).await;
    log.committed_count()
}

/// Fills a leader's disk completely, and trims its partition meanwhile.
pub(super) async fn trim_on_a_full_disk() -> usize {
    let (workload, log) = start(QUIET, &["kelda.journal.bytes=0"]).await;
    // The members of the groups expire, which appends records.
    sleep(Duration::from_secs(20)).await;
    workload.produce(&log, 40).await;
    let (cluster, node) = (&workload.cluster, leader(&workload.cluster, &log));
    let (process, trim) = (node.process().expect("a running node"), async || {
        delete_records(&mut Client::new(cluster), &log).await
    });
    tokio::join!(
        async {
            sleep(Duration::from_millis(10)).await;
            checks::within(Duration::from_secs(10), "the trim needs free space", trim).await;
        },
        node.suffer(DiskFault::Full(0), Duration::from_secs(40))
    );
    assert!(node.process().is_some_and(|it| Rc::ptr_eq(&it, &process)), "the node exited");
    let core = Rc::clone(&process.cores.borrow()[0]);
    assert!(core.shared.directories.all().all(|it| !it.is_offline()), "a log directory failed");
    drop(node.stop(Stop::PowerLoss).await);
    await_health(cluster).await;
    workload.share(Rc::clone(&log));
    eventually("replicas are wrong", async || checks::replicas_are_equal(&workload).await).await;
    log.committed_count()
}

/// An idle cluster, and a partition with records in a segment that does not roll.
pub(super) async fn start(
    topic: &str,
    overrides: &'static [&'static str],
) -> (Rc<Workload>, Rc<LogModel>) {
    let workload = start_workload(&Cluster::start_configured(overrides), false).await;
    eventually("clients do not finish", async || workload.stop()).await;
    let log = workload.create_private_topic(topic).await;
    workload.produce(&log, 1).await;
    await_health(&workload.cluster).await;
    (workload, log)
}

fn leader<'a>(cluster: &'a Cluster, log: &LogModel) -> &'a Node {
    let image = cluster.metadata.image();
    let id = image.topics().partition(log.topic_id, log.index).and_then(|it| it.leader);
    cluster.node(id.expect("a leader"))
}

fn segment_bytes(node: &Node, log: &LogModel) -> u64 {
    let (disk, name) = (node.disk(), format!("{log}/00000000000000000000.log"));
    let file =
        node.log_dirs.iter().find_map(|dir| disk.open(&dir.join(&name), OpenMode::Read).ok());
    file.expect("a segment").size().expect("a size")
}

fn is_checkpointed(node: &Node, log: &LogModel) -> Outcome {
    let process = node.process().expect("a running node");
    let cores = process.cores.borrow();
    let mut partitions = cores.iter().flat_map(|core| core.partitions.all());
    let partition = partitions.find(|it| it.topic.id == log.topic_id).expect("a replica");
    let bytes = partition.replica.borrow().log().unscanned_bytes();
    ensure!(bytes == 0, "{log} has {bytes} bytes above its recovery point");
    Ok(())
}
