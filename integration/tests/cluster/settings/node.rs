//! A node's identity, directories, threads and monitoring.

use std::fs;

use anyhow::{Result, ensure};
use integration::harness::http;
use integration::wire::router::delete_request;
use kafka_protocol::ResponseError::{TopicDeletionDisabled, UnknownTopicOrPartition};

use super::rig::{Rig, equal, rejected, stays, until};
use super::{Case, case};

pub(super) fn cases() -> Vec<Case> {
    vec![
        case("kelda.stall.timeout.ms=500", reports_a_blocked_core).unstarted(),
        case("kelda.safe.stop.timeout.ms=6000", |rig| {
            rig.cluster.node(3).kill();
            let node = rig.cluster.node(2);
            node.terminate();
            stays(5000, || node.is_running())?;
            equal(node.wait().code(), Some(0))
        })
        .nodes(3),
        case("node.id=7", is_node_7).given("controller.quorum.voters=").unstarted(),
        case("broker.id=7", is_node_7)
            .given("controller.quorum.voters= node.id=$UNSET")
            .unstarted(),
        case("broker.rack=east kelda.cluster.id=mine", |rig| {
            let metadata = rig.client().metadata(12, &[], false);
            equal(metadata.brokers[0].rack.as_deref(), Some("east"))?;
            equal(metadata.cluster_id.as_deref(), Some("mine"))
        }),
        case("log.dirs=$DATA/a metadata.log.dir=$DATA/b", |rig| {
            exists(rig, "a/t-0")?;
            exists(rig, "b/__cluster_metadata-0")
        }),
        case("log.dir=$DATA/a", |rig| exists(rig, "a/t-0")).given("log.dirs=$UNSET"),
        case("config.providers=file", |rig| exists(rig, "1/t-0"))
            .given("log.dirs=$DATA/${file:server.properties:node.id}")
            .given(
                "config.providers.file.class=\
                 org.apache.kafka.common.config.provider.FileConfigProvider",
            ),
        case("kelda.cores=2 kelda.pool.threads=13", |rig| {
            until(|| (rig.threads("core-"), rig.threads("pool-")) == (2, 13))
        }),
        case("kelda.engine=plain", |rig| {
            let mut open =
                fs::read_dir(rig.proc("fd"))?.flatten().flat_map(|fd| fs::read_link(fd.path()));
            equal(open.find(|file| file.to_string_lossy().contains("io_uring")), None)
        }),
        case(
            "kelda.log.format=json kelda.admin.listener=$SPARE kelda.metrics.dialects=none",
            |rig| {
                serde_json::from_str::<serde_json::Value>(
                    rig.node().log().lines().next().unwrap_or(""),
                )?;
                let page = http::get(&rig.spare, "/metrics")?.body;
                ensure!(page.contains("\nkelda_") && !page.contains("\nkafka_"));
                Ok(())
            },
        ),
        case("kelda.metrics.partitions.max=0", |rig| {
            rig.client().metadata(12, &["__consumer_offsets"], true);
            let omitted = "kelda_metrics_omitted_partitions{kind=\"replica\"} ";
            until(|| {
                let page = http::get(&rig.spare, "/metrics").map(|it| it.body).unwrap_or_default();
                page.lines().filter_map(|it| it.strip_prefix(omitted)).any(|count| count != "0")
            })
        })
        .given("kelda.admin.listener=$SPARE"),
        case("kelda.console.access=open kelda.console.hosts=kafka.example", |rig| {
            equal(
                http::send(&rig.spare, "GET /console", &[("Host", "kafka.example")], "")?.status,
                200,
            )
        })
        .given("kelda.admin.listener=$SPARE"),
        case("auto.create.topics.enable=false delete.topic.enable=false", |rig| {
            rejected(
                rig.call(5, &delete_request("t")).responses[0].error_code,
                TopicDeletionDisabled,
            )?;
            stays(500, || {
                rig.client().metadata(12, &["new"], true).topics[0].error_code
                    == UnknownTopicOrPartition.code()
            })
        }),
    ]
}

fn exists(rig: &Rig, path: &str) -> Result<()> {
    ensure!(rig.node().data().join(path).exists(), "{path} is missing");
    Ok(())
}

fn is_node_7(rig: &mut Rig) -> Result<()> {
    rig.cluster.start_all();
    equal(rig.client().metadata(12, &[], false).brokers[0].node_id.0, 7)
}

/// Stops the thread of a core as a debugger does.
#[allow(unsafe_code, reason = "rustix has no ptrace")]
fn reports_a_blocked_core(rig: &mut Rig) -> Result<()> {
    rig.cluster.start_all();
    let readiness = || http::get(rig.cluster.pages(1), "/readyz");
    until(|| readiness().is_ok_and(|it| it.status == 200))?;
    let mut threads =
        fs::read_dir(format!("/proc/{}/task", rig.node().pid().expect("a process")))?.flatten();
    let core =
        threads.find(|it| fs::read(it.path().join("comm")).is_ok_and(|name| name == b"core-0\n"));
    let core: libc::pid_t = core.expect("a core").file_name().to_string_lossy().parse()?;
    // SAFETY: none of these requests reads or writes memory.
    let trace = |request| equal(unsafe { libc::ptrace(request, core, 0_usize, 0_usize) }, 0);
    trace(libc::PTRACE_SEIZE).and_then(|()| trace(libc::PTRACE_INTERRUPT))?;
    let reported =
        until(|| readiness().is_ok_and(|it| it.status == 503 && it.body.contains("500 ms")));
    trace(libc::PTRACE_DETACH).and(reported)
}
