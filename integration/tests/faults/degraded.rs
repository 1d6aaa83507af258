//! A node that cannot do all of its work says so to clients and to its operator.

use std::fs;
use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use integration::harness::{
    Broker, Cluster, Kind, LoopDisk, build_kelda, free_port_pair, http, wait_for,
};
use integration::wire::batch::Batch;
use integration::wire::create_topic;
use integration::wire::requests::text;
use kafka_protocol::ResponseError::{NotEnoughReplicas, OutOfOrderSequenceNumber, PolicyViolation};
use kafka_protocol::messages::{FindCoordinatorRequest, InitProducerIdRequest, TransactionalId};
use rustix::process::{Pid, Signal, kill_process};

use super::support::{execute, start, until, write};

const LIMIT: Duration = Duration::from_secs(60);

fn write_and_terminate(broker: &Broker, fault: impl FnOnce()) {
    let mut client = broker.connect();
    let topic = create_topic(&mut client, "t", 1);
    assert_eq!(client.produce(&topic, 0, Batch::value("x").bytes()).error_code, 0);
    fault();
    let pid = broker.pid().and_then(|pid| Pid::from_raw(pid.try_into().ok()?)).expect("it runs");
    kill_process(pid, Signal::TERM).expect("a signal");
}

#[test]
fn a_shutdown_that_is_not_clean_exits_with_an_error() {
    let mut broker = Broker::start_kind(Kind::Kelda, &[]);
    let marker = broker.data().join(".kafka_cleanshutdown");
    write_and_terminate(&broker, || fs::create_dir(marker).expect("a directory in its place"));
    assert_eq!(broker.wait().code(), Some(1));
    assert!(broker.has_logged("the shutdown was not clean"), "{}", broker.log_tail());
}

#[test]
fn a_shutdown_on_a_hung_disk_says_so_and_ends() {
    let mut broker = Broker::configured(Kind::Kelda, &[]);
    let Some(disk) = LoopDisk::new(256) else { return };
    broker.set("log.dirs", &disk.path().join("data").to_string_lossy());
    broker.start_again();
    write_and_terminate(&broker, || disk.stall());
    let timed_out =
        wait_for(2 * LIMIT, || broker.has_logged("the shutdown timed out").then_some(()));
    // The kernel ends a process only once its threads have left the frozen file system.
    disk.go_on();
    assert!(timed_out.is_some() && broker.has_logged("is waiting for"), "{}", broker.log_tail());
    assert_eq!(broker.wait().code(), Some(1));
}

#[test]
fn the_limit_on_transactional_ids_is_in_the_log_and_in_a_metric() {
    let admin = format!("127.0.0.1:{}", free_port_pair());
    let settings = [("kelda.transactional.ids.max", "1"), ("kelda.admin.listener", &admin)];
    let broker = Broker::start_kind(Kind::Kelda, &settings);
    let (mut client, mut ids) = (broker.connect(), 0..);
    let rejected = wait_for(LIMIT, || {
        let id = TransactionalId(text(&format!("job-{}", ids.next()?)));
        let find = FindCoordinatorRequest::default().with_key_type(1);
        client.call(3, &find.with_key(id.0.clone()));
        let request = InitProducerIdRequest::default().with_transaction_timeout_ms(60_000);
        let response = client.call(4, &request.with_transactional_id(Some(id)));
        (response.error_code == PolicyViolation.code()).then_some(())
    });
    assert!(rejected.is_some());
    broker.await_logged("kelda.transactional.ids.max is reached");
    let page = http::get(&admin, "/metrics").expect("metrics").body;
    assert!(page.contains("kelda_limit_rejections_total{limit=\"transactional_ids\"} 1\n"));
}

#[test]
fn the_batch_behind_a_rejected_one_gets_the_same_retriable_error() {
    let mut cluster = Cluster::start(&[]);
    let topic = cluster.create_topic("t", 1, &[("min.insync.replicas", "3")]);
    let leader = cluster.leader(&topic, 0);
    let mut client = cluster.node(leader).connect();
    let mut send = |sequence, acks| {
        let batch = Batch::value("x").from_producer(7, 0, sequence).bytes();
        client.produce_at(9, &topic, 0, acks, batch).error_code
    };
    assert_eq!(send(0, -1), 0);
    cluster.node(leader % 3 + 1).stop();
    let mut observer = cluster.node(leader).connect();
    let mut isr = || observer.metadata(9, &[&topic], false).topics[0].partitions[0].isr_nodes.len();
    assert!(wait_for(LIMIT, || (isr() == 2).then_some(())).is_some());
    cluster.await_metadata().expect("applied metadata");
    assert_eq!(send(1, -1), NotEnoughReplicas.code());
    // With acks=1, the cause of the error does not apply to this batch.
    assert_eq!(send(2, 1), NotEnoughReplicas.code());
    assert_eq!([send(1, 1), send(2, 1)], [0, 0]);
    let gaps = [send(9, 1), send(9, 1)];
    assert_eq!(gaps[1], OutOfOrderSequenceNumber.code(), "a real gap is still reported");
}

#[test]
fn a_command_leaves_a_leader_that_hangs_once_it_is_fenced() -> Result<()> {
    let (mut cluster, router) = start(3, &[("broker.session.timeout.ms", "4000")]);
    let controller = cluster.controller();
    let [leader, third] = [0, 1].map(|step| (controller + step) % 3 + 1);
    router.create("t", &[&[leader, controller, third]], &[])?;
    write(&router, "t", 0, "record", 1)?;
    let address = cluster.node(controller).address();
    cluster.node(leader).freeze();
    // Without the other broker's report, the first request would take all of this time.
    let arguments = ["consume", "t", "-e", "--timeout", "20min", "-b", &address];
    assert_eq!(execute(Command::new(build_kelda()).args(arguments))?.trim(), "record-0");
    Ok(())
}

#[test]
fn the_last_broker_sends_clients_away_only_while_another_may_serve_them() -> Result<()> {
    let (mut cluster, router) = start(3, &[("broker.session.timeout.ms", "2000")]);
    router.create("t", &[&[1, 2, 3]], &[("min.insync.replicas", "3")])?;
    write(&router, "t", 0, "record", 1)?;
    cluster.node(3).freeze();
    cluster.node(2).freeze();
    cluster.node(1).await_logged("cut off from the cluster");
    let leader = |node: &Broker| {
        let metadata = node.connect().try_metadata(9, &["t"])?;
        ensure!(!metadata.brokers.is_empty(), "a client would forget its bootstrap servers");
        Ok(metadata.topics[0].partitions[0].leader_id.0)
    };
    until("it disowns its partition", || Ok(leader(cluster.node(1))? == -1))?;
    cluster.node(3).kill();
    cluster.node(2).kill();
    until("it serves its partition", || Ok(leader(cluster.node(1))? == 1))?;
    let mut client = cluster.node(1).connect();
    assert_eq!(client.fetch("t", 0, 0).high_watermark, 1);
    for acks in [1, -1] {
        assert_ne!(client.produce_at(9, "t", 0, acks, Batch::value("x").bytes()).error_code, 0);
    }
    Ok(())
}

#[test]
fn a_trim_below_min_isr_names_its_partition_and_trims_the_others() -> Result<()> {
    let (mut cluster, router) = start(3, &[]);
    router.create("t", &[&[1, 3], &[2, 1]], &[("min.insync.replicas", "2")])?;
    (0..2).try_for_each(|index| write(&router, "t", index, "record", 2).map(drop))?;
    cluster.node(3).stop();
    until("the ISR shrinks", || Ok(router.partition("t", 0)?.isr_nodes.len() == 1))?;
    let mut trim = Command::new(build_kelda());
    trim.args(["topic", "trim", "t", "--all", "--execute", "--timeout", "5", "-b"]);
    let output = trim.arg(cluster.node(1).address()).output()?;
    let error = String::from_utf8(output.stderr)?;
    assert_eq!(output.status.code(), Some(5), "{error}");
    for part in ["min.insync.replicas", "the records of t-0 may already be deleted (1 of 2"] {
        assert!(error.contains(part), "{error}");
    }
    assert_eq!(trim.output()?.status.code(), Some(5), "a retry confirms nothing");
    Ok(())
}
